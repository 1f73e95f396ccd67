apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "storectl.name" . }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
data:
  # The seeds are not in the pod template, so that a change of `replicas` restarts no pod.
  seeds: {{ printf "%s-{0...%d}.%s:4000" (include "storectl.name" .) (sub .Values.replicas 1) (include "storectl.domain" .) | quote }}
  store.yaml: {{ .Values.declaration | quote }}
