{{- $name := include "storectl.name" . }}
{{- with .Values.ingress }}
{{- if or .s3Hosts .adminHosts }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}
  labels: {{- include "storectl.labels" $ | nindent 4 }}
  annotations: {{- toYaml .annotations | nindent 4 }}
spec:
  {{- with .className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- if .tlsSecret }}
  tls:
    - secretName: {{ .tlsSecret | quote }}
      hosts: {{- concat .s3Hosts .adminHosts | toYaml | nindent 8 }}
  {{- end }}
  rules:
    {{- range $port, $hosts := dict "s3" .s3Hosts "admin" .adminHosts }}
    {{- range $hosts }}
    - host: {{ . | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ $name }}{{ eq $port "admin" | ternary "-admin" "" }}
                port: {name: {{ $port }}}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
