{{- $name := include "storectl.name" . }}
{{- $scheme := include "storectl.scheme" . | upper }}
{{- $drives := untilStep 1 (add1 .Values.drives.count | int) 1 }}
{{- $claim := .Values.persistence.existingClaim }}
{{- $settings := dict "node.listen" ":9000" "admin.listen" ":9001" "admin.metrics_public" .Values.metrics.public }}
{{- if not $claim }}
{{- $_ := set $settings "node.drives" (printf "/drives/{1...%d}" (len $drives)) }}
{{- $_ := set $settings "node.state" "/state" }}
{{- $_ := set $settings "node.peer_listen" ":4000" }}
{{- else if ne (int .Values.replicas) 1 }}
{{- fail "persistence.existingClaim is the volume of a single node: set replicas to 1" }}
{{- end }}
{{- if include "storectl.hasGuard" . }}
{{- $_ := set $settings "kubernetes.stateful_set" $name }}
{{- end }}
{{- if .Values.declaration }}
{{- $_ := set $settings "apply.file" "/etc/storectl/config/store.yaml" }}
{{- end }}
{{- if .Values.secrets.tls }}
{{- $_ := set $settings "s3.tls_certificate" "/etc/storectl/secrets/tls.crt" }}
{{- $_ := set $settings "s3.tls_key" "/etc/storectl/secrets/tls.key" }}
{{- end }}
{{- $sharesMachines := gt (int .Values.podsPerMachine) 1 }}
{{- if and $sharesMachines (not (get .Values.settings "node.workers")) (not ((.Values.resources).limits).cpu) }}
{{- $problem := "each pod would start a process for every core of its machine" }}
{{- fail (printf "podsPerMachine: %s. Set node.workers in settings, or resources.limits.cpu" $problem) }}
{{- end }}
{{- $alwaysSet := list "node.name" "node.drives" "node.state" "node.peer_address" "kubernetes.zone_label" }}
{{- $setByValues := list (and .Values.erasure "node.erasure") (and $sharesMachines "node.machine") }}
{{- $reserved := concat (keys $settings) $alwaysSet $setByValues }}
{{- range keys .Values.settings }}
{{- if has . $reserved }}
{{- fail (printf "settings: the chart sets %s itself" .) }}
{{- end }}
{{- end }}
{{- if not $claim }}
{{- $_ := get .Values.settings "node.replace_volumes" | default "mounted" | set $settings "node.replace_volumes" }}
{{- end }}
{{- $selector := include "storectl.selector" . | fromYaml }}
{{- range keys (.Values.podLabels | default dict) }}
{{- if or (hasKey $selector .) (eq . "storectl/evictable") }}
{{- fail (printf "podLabels: the chart sets %s itself" .) }}
{{- end }}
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
  # With an explicit partition, a pod that is deleted during an update returns with the new template.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "storectl.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge dict $selector (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        {{- $config := list .Values.declaration .Values.erasure .Values.settings .Values.zones }}
        checksum/config: {{ $config | toJson | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "storectl.pod" . | nindent 6 }}
      serviceAccountName: {{ include "storectl.serviceAccount" . | quote }}
      {{- $usesApi := or .Values.podDisruptionBudget.enabled (include "storectl.zoneLabel" .) }}
      automountServiceAccountToken: {{ $usesApi | empty | not }}
      {{- if .Values.podDisruptionBudget.enabled }}
      # Kubernetes has no unlimited grace period, so this is ten years. Only a pod that the store needs stays for long.
      terminationGracePeriodSeconds: 315360000
      {{- else }}
      # After the wait, a stop takes at most a minute. The last check may take another.
      terminationGracePeriodSeconds: {{ add .Values.stop.waitSeconds .Values.stop.drainSeconds 120 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- $peers := dict "labelSelector" (dict "matchLabels" $selector) }}
      {{- $constraints := .Values.topologySpreadConstraints | default list }}
      {{- if $sharesMachines }}
      {{- /* With fewer machines than minDomains, the skew counts from 0, so maxSkew limits the pods on each. */}}
      {{- $limit := dict "topologyKey" .Values.antiAffinity.topologyKey "maxSkew" (int .Values.podsPerMachine) }}
      {{- $limit = merge $limit (dict "minDomains" 100000 "whenUnsatisfiable" "DoNotSchedule") }}
      {{- $constraints = append $constraints $limit }}
      {{- end }}
      {{- with $constraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{- hasKey . "labelSelector" | ternary dict $peers | merge (deepCopy .) | toYaml | nindent 10 }}
        {{- end }}
      {{- end }}
      {{- $term := merge (dict "topologyKey" .Values.antiAffinity.topologyKey) $peers }}
      {{- $affinity := .Values.affinity | default dict | deepCopy }}
      {{- $apart := $affinity.podAntiAffinity | default dict }}
      {{- $isRequired := and .Values.antiAffinity.required (not $sharesMachines) }}
      {{- $rule := printf "%sDuringSchedulingIgnoredDuringExecution" ($isRequired | ternary "required" "preferred") }}
      {{- $entry := $isRequired | ternary $term (dict "weight" 100 "podAffinityTerm" $term) }}
      {{- $_ := append (get $apart $rule | default list) $entry | set $apart $rule | set $affinity "podAntiAffinity" }}
      affinity: {{- toYaml $affinity | nindent 8 }}
      {{- with .Values.initContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: storectl
          {{- include "storectl.container" . | nindent 10 }}
          {{- $options := dict "name" $name "namespace" .Release.Namespace "cluster_domain" .Values.clusterDomain }}
          {{- $_ := set $options "is_https" (eq $scheme "HTTPS") }}
          {{- $_ := set $options "wait_seconds" (int .Values.stop.waitSeconds) }}
          {{- $_ := set $options "drain_seconds" (int .Values.stop.drainSeconds) }}
          command: [python3, -I, -c, {{ .Files.Get "scripts/entrypoint.py" | quote }}, {{ toJson $options | quote }}]
          args:
            {{- if $claim }}
            - server
            - /data
            {{- else }}
            - node
            - start
            - --peer-address=$(POD_NAME).{{ include "storectl.domain" . }}:4000
            - --seed=$(SEEDS)
            - --secret-file=/etc/storectl/secrets/cluster-secret
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_IPS
              valueFrom:
                fieldRef: {fieldPath: status.podIPs}
            {{- if $sharesMachines }}
            - name: STORECTL_NODE_MACHINE
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
            {{- end }}
            - name: SEEDS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: seeds}
            - name: {{ empty $claim | ternary "STORECTL_ROOT_ACCESS_KEY_FILE" "MINIO_ROOT_USER_FILE" }}
              value: /etc/storectl/secrets/root-access-key
            - name: {{ empty $claim | ternary "STORECTL_ROOT_SECRET_KEY_FILE" "MINIO_ROOT_PASSWORD_FILE" }}
              value: /etc/storectl/secrets/root-secret-key
            {{- range $variable, $value := include "storectl.variables" $settings | fromYaml }}
            - {name: {{ $variable }}, value: {{ $value | quote }}}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          envFrom:
            {{- with .Values.envFrom }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            - configMapRef: {name: {{ $name }}-settings}
          ports:
            - {name: s3, containerPort: 9000}
            - {name: admin, containerPort: 9001}
            - {name: peer-tcp, containerPort: 4000}
            - {name: peer-udp, containerPort: 4000, protocol: UDP}
          # A new node opens its S3 port when it has joined, and it may wait for the others, or be idle, indefinitely.
          startupProbe:
            httpGet: {path: /-/live, port: s3, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1000000
            terminationGracePeriodSeconds: 60
          livenessProbe:
            httpGet: {path: /-/live, port: s3, scheme: {{ $scheme }}}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
            # The container of a node that hangs is restarted in its pod, which therefore stays on its machine.
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: {path: /-/ready, port: s3, scheme: {{ $scheme }}}
            periodSeconds: 3
            timeoutSeconds: 5
            failureThreshold: 2
          # The first process of a container misses a SIGTERM that arrives before it has a handler (bit 0x4000).
          lifecycle:
            preStop:
              exec:
                command:
                  [timeout, "30", sh, -c, "until grep -q '^SigCgt:.*[4-7c-f]...$' /proc/1/status; do sleep 1; done"]
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/storectl/config, readOnly: true}
            - {name: secrets, mountPath: /etc/storectl/secrets, readOnly: true}
            - {name: pod, mountPath: /etc/storectl/pod, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: state, mountPath: /state}
            {{- if $claim }}
            - {name: data, mountPath: /data, subPath: {{ .Values.persistence.subPath | quote }}}
            {{- else }}
            {{- range $drives }}
            - {name: drive{{ . }}, mountPath: /drives/{{ . }}}
            {{- end }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if $claim }}
        - name: data
          persistentVolumeClaim: {claimName: {{ $claim | quote }}}
        # The state is on the claim. This volume only gets the link by which commands find it.
        - name: state
          emptyDir: {}
        {{- end }}
        - name: pod
          downwardAPI:
            items:
              - {path: evictable, fieldRef: {fieldPath: "metadata.labels['storectl/evictable']"}}
        - name: tmp
          emptyDir: {}
        - name: config
          configMap: {name: {{ $name }}}
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              {{- if not $claim }}
              - secret:
                  name: {{ .Values.secrets.cluster | quote }}
                  items:
                    - {key: cluster-secret, path: cluster-secret}
              {{- end }}
              - secret:
                  name: {{ .Values.secrets.root | quote }}
                  items:
                    - key: {{ .Values.secrets.rootKeys.accessKey | quote }}
                      path: root-access-key
                    - key: {{ .Values.secrets.rootKeys.secretKey | quote }}
                      path: root-secret-key
              {{- with .Values.secrets.tls }}
              - secret:
                  name: {{ . | quote }}
                  items:
                    - {key: tls.crt, path: tls.crt}
                    - {key: tls.key, path: tls.key}
              {{- end }}
  {{- if not $claim }}
  volumeClaimTemplates:
    - metadata: {name: state}
      spec: {{- include "storectl.claim" .Values.state | nindent 8 }}
    {{- range $drives }}
    - metadata: {name: drive{{ . }}}
      spec: {{- include "storectl.claim" $.Values.drives | nindent 8 }}
    {{- end }}
  {{- end }}
