{{/* The name of the StatefulSet. Kubernetes appends a hash of 11 characters to it in a label of at most 63. */}}
{{- define "storectl.name" -}}
{{- $short := .Values.nameOverride | default "storectl" -}}
{{- $full := contains $short .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $short) -}}
{{- .Values.fullnameOverride | default $full | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* Not empty if the nodes decide which pods may be evicted. A single node on MinIO's claim never may. */}}
{{- define "storectl.hasGuard" -}}
{{- if and .Values.podDisruptionBudget.enabled (not .Values.persistence.existingClaim) }}true{{ end -}}
{{- end }}

{{/* The label of the machines from which the nodes take their zones, if they do. */}}
{{- define "storectl.zoneLabel" -}}
{{- if and .Values.zones.enabled (gt (int .Values.replicas) 1) -}}
{{ .Values.zones.label }}
{{- end -}}
{{- end }}

{{- define "storectl.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{ .Values.serviceAccount.name | default (include "storectl.name" .) }}
{{- else -}}
{{ .Values.serviceAccount.name | default "default" }}
{{- end -}}
{{- end }}

{{/* The environment variables for a table of settings. */}}
{{- define "storectl.variables" -}}
{{- range $key, $value := . }}
STORECTL_{{ $key | upper | replace "." "_" }}:
  {{- if kindIs "string" $value }} {{ $value | quote }}
  {{- else if kindIs "slice" $value }} {{ join "," $value | quote }}
  {{- else }} {{ toJson $value | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* What the pods of the store and of `helm test` have in common. */}}
{{- define "storectl.pod" -}}
# The variables for a Service named storectl would begin with STORECTL_, like settings.
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "storectl.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- $restricted := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true }}
{{- $_ := set $restricted "capabilities" (dict "drop" (list "ALL")) }}
{{- $overrides := .Values.containerSecurityContext | default dict }}
securityContext: {{- mergeOverwrite $restricted $overrides | toYaml | nindent 2 }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "storectl.domain" -}}
{{ include "storectl.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "storectl.scheme" -}}
{{ empty .Values.secrets.tls | ternary "http" "https" }}
{{- end }}

{{- define "storectl.selector" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default "storectl" | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "storectl.labels" -}}
{{ include "storectl.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* The spec of a claim, from the values `drives` or `state`. */}}
{{- define "storectl.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: {storage: {{ .size }}}
{{- with .storageClass }}
storageClassName: {{ . | quote }}
{{- end }}
{{- end }}
