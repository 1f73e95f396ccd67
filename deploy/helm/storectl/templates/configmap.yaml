apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "storectl.name" . }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
data:
  # The seeds are not in the pod template, so that a change of `replicas` restarts no pod.
  {{- $lastPod := sub .Values.replicas 1 }}
  seeds: {{ printf "%s-{0...%d}.%s:4000" (include "storectl.name" .) $lastPod (include "storectl.domain" .) | quote }}
  store.yaml: {{ .Values.declaration | quote }}
  idle: {{ .Values.idle | default list | join " " | quote }}
  # Whether a deleted pod stays for as long as the store needs it. A pod that is waiting already follows a change.
  guard: {{ .Values.podDisruptionBudget.enabled | ternary "on" "off" | quote }}
---
# A container reads these at each of its starts. So corrected settings also reach the pods that keep failing, for which
# a rolling update would wait.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "storectl.name" . }}-settings
  labels: {{- include "storectl.labels" . | nindent 4 }}
{{- $settings := deepCopy .Values.settings }}
{{- with .Values.erasure }}
{{- $_ := set $settings "node.erasure" . }}
{{- end }}
{{- with include "storectl.zoneLabel" . }}
{{- $_ := set $settings "kubernetes.zone_label" . }}
{{- end }}
data: {{- include "storectl.variables" $settings | fromYaml | toYaml | nindent 2 }}
