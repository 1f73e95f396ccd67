{{- $name := include "storectl.name" . }}
{{- $scheme := include "storectl.scheme" . | upper }}
{{- $drives := untilStep 1 (add1 .Values.drives.count | int) 1 }}
{{- $settings := dict "node.listen" ":9000" "admin.listen" ":9001" "node.peer_listen" ":4000" "node.state" "/state" "admin.metrics_public" .Values.metrics.public }}
{{- with .Values.erasure }}
{{- $_ := set $settings "node.erasure" . }}
{{- end }}
{{- if .Values.declaration }}
{{- $_ := set $settings "apply.file" "/etc/storectl/config/store.yaml" }}
{{- end }}
{{- if .Values.secrets.tls }}
{{- $_ := set $settings "s3.tls_certificate" "/etc/storectl/secrets/tls.crt" }}
{{- $_ := set $settings "s3.tls_key" "/etc/storectl/secrets/tls.key" }}
{{- end }}
{{- range $key, $value := .Values.settings }}
{{- if or (hasKey $settings $key) (has $key (list "node.drives" "node.peer_address")) }}
{{- fail (printf "settings: the chart sets %s itself" $key) }}
{{- end }}
{{- $_ := set $settings $key $value }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No pod is ready without the others, so they must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "storectl.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "storectl.selector" . | nindent 8 }}
      annotations:
        checksum/declaration: {{ sha256sum .Values.declaration | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      # The variables for a Service named storectl would begin with STORECTL_, like settings.
      enableServiceLinks: false
      # After the preStop hook, a stop takes at most a minute. The hook's last check may take another.
      terminationGracePeriodSeconds: {{ add .Values.stop.waitSeconds .Values.stop.drainSeconds 120 }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" .Values.antiAffinity.topologyKey "labelSelector" (dict "matchLabels" (include "storectl.selector" . | fromYaml)) }}
          {{- if .Values.antiAffinity.required }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{- toYaml $term | nindent 14 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $term | nindent 16 }}
          {{- end }}
      containers:
        - name: storectl
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - node
            - start
            - --drives=/drives/{1...{{ .Values.drives.count }}}
            - --peer-address=$(POD_NAME).{{ include "storectl.domain" . }}:4000
            - --seed=$(SEEDS)
            - --secret-file=/etc/storectl/secrets/cluster-secret
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: SEEDS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: seeds}
            - name: STORECTL_ROOT_ACCESS_KEY_FILE
              value: /etc/storectl/secrets/root-access-key
            - name: STORECTL_ROOT_SECRET_KEY_FILE
              value: /etc/storectl/secrets/root-secret-key
            {{- range $key, $value := $settings }}
            - name: STORECTL_{{ $key | upper | replace "." "_" }}
              {{- if kindIs "string" $value }}
              value: {{ $value | quote }}
              {{- else if kindIs "slice" $value }}
              value: {{ join "," $value | quote }}
              {{- else }}
              value: {{ toJson $value | quote }}
              {{- end }}
            {{- end }}
          envFrom: {{- toYaml .Values.envFrom | nindent 12 }}
          ports:
            - {name: s3, containerPort: 9000}
            - {name: admin, containerPort: 9001}
            - {name: peer-tcp, containerPort: 4000}
            - {name: peer-udp, containerPort: 4000, protocol: UDP}
          # A new node opens its S3 port when it has joined, and it may wait for the others indefinitely.
          startupProbe:
            httpGet: {path: /-/live, port: s3, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1000000
          livenessProbe:
            httpGet: {path: /-/live, port: s3, scheme: {{ $scheme }}}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /-/ready, port: s3, scheme: {{ $scheme }}}
            periodSeconds: 3
            timeoutSeconds: 5
            failureThreshold: 2
          # A restarted node is ready before it has rebuilt what it missed, so the next pod checks before it stops.
          # The check is not a readiness probe, because one dead drive would then take the other pods out of service.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - storectl node maintenance on --timeout {{ .Values.stop.waitSeconds }}; status=$?; sleep {{ .Values.stop.drainSeconds }}; exit $status
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/storectl/config, readOnly: true}
            - {name: secrets, mountPath: /etc/storectl/secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: state, mountPath: /state}
            {{- range $drives }}
            - {name: drive{{ . }}, mountPath: /drives/{{ . }}}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: config
          configMap: {name: {{ $name }}}
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ .Values.secrets.cluster | quote }}
                  items:
                    - {key: cluster-secret, path: cluster-secret}
              - secret:
                  name: {{ .Values.secrets.root | quote }}
                  items:
                    - {key: root-access-key, path: root-access-key}
                    - {key: root-secret-key, path: root-secret-key}
              {{- with .Values.secrets.tls }}
              - secret:
                  name: {{ . | quote }}
                  items:
                    - {key: tls.crt, path: tls.crt}
                    - {key: tls.key, path: tls.key}
              {{- end }}
  volumeClaimTemplates:
    - metadata: {name: state}
      spec: {{- include "storectl.claim" .Values.state | nindent 8 }}
    {{- range $drives }}
    - metadata: {name: drive{{ . }}}
      spec: {{- include "storectl.claim" $.Values.drives | nindent 8 }}
    {{- end }}
