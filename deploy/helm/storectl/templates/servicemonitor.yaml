{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
{{- if not (or .tokenSecret $.Values.metrics.public) }}
{{- fail "the ServiceMonitor could not read /metrics: set metrics.serviceMonitor.tokenSecret, or metrics.public" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "storectl.name" $ }}
  labels:
    {{- include "storectl.labels" $ | nindent 4 }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "storectl.selector" $ | nindent 6 }}
      app.kubernetes.io/component: admin
  endpoints:
    - port: admin
      path: /metrics
      scheme: {{ include "storectl.scheme" $ }}
      interval: {{ .interval }}
      {{- with .tokenSecret }}
      authorization:
        credentials: {name: {{ . | quote }}, key: token}
      {{- end }}
      {{- if $.Values.secrets.tls }}
      tlsConfig: {{- toYaml .tlsConfig | nindent 8 }}
      {{- end }}
      relabelings:
        # The alert rules expect one job for each cluster, whose name begins with "storectl".
        - {action: replace, targetLabel: job, replacement: "storectl/{{ $.Release.Namespace }}/{{ $.Release.Name }}"}
        # The address of a pod changes at each restart.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- end }}
