{{/* The name of the StatefulSet. Kubernetes appends a hash of 11 characters to it in a label of at most 63. */}}
{{- define "storectl.name" -}}
{{- contains "storectl" .Release.Name | ternary .Release.Name (printf "%s-storectl" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "storectl.domain" -}}
{{ include "storectl.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "storectl.scheme" -}}
{{ empty .Values.secrets.tls | ternary "http" "https" }}
{{- end }}

{{- define "storectl.selector" -}}
app.kubernetes.io/name: storectl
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
