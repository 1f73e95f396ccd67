{{- if .Values.podDisruptionBudget.enabled }}
# The nodes set the label storectl/evictable while the store can spare a pod (ADR 114). Every new pod starts here.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "storectl.name" . }}-needed
  labels: {{- include "storectl.labels" . | nindent 4 }}
spec:
  maxUnavailable: 0
  selector:
    matchLabels: {{- include "storectl.selector" . | nindent 6 }}
    matchExpressions:
      - {key: storectl/evictable, operator: NotIn, values: [in-turn, alone]}
---
# Kubernetes counts from the replicas of the StatefulSet, so a pod without the label counts as unavailable.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "storectl.name" . }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "storectl.selector" . | nindent 6 }}
      storectl/evictable: in-turn
{{- end }}
