apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "storectl.name" . }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "storectl.selector" . | nindent 6 }}
