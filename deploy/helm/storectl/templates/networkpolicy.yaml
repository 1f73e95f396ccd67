{{- if .Values.networkPolicy.enabled }}
# Policies add up, so another one can open the admin listener to Prometheus or to an ingress controller.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "storectl.name" . }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "storectl.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 9000}
    - from:
        - podSelector:
            matchLabels: {{- include "storectl.selector" . | nindent 14 }}
{{- end }}
