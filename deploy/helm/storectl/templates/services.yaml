{{- $name := include "storectl.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "storectl.selector" . | nindent 4 }}
  ports:
    - name: s3
      port: {{ .Values.service.port }}
      targetPort: s3
      appProtocol: {{ include "storectl.scheme" . }}
      {{- if and .Values.service.nodePort (ne .Values.service.type "ClusterIP") }}
      nodePort: {{ .Values.service.nodePort }}
      {{- end }}
---
# The console and the metrics are needed most while the quorum is lost, when no pod is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-admin
  labels:
    {{- include "storectl.labels" . | nindent 4 }}
    app.kubernetes.io/component: admin
spec:
  publishNotReadyAddresses: true
  selector: {{- include "storectl.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 9001, targetPort: admin, appProtocol: {{ include "storectl.scheme" . }}}
---
# The DNS names of the pods. Nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels: {{- include "storectl.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "storectl.selector" . | nindent 4 }}
  ports:
    - {name: peer-tcp, port: 4000}
    - {name: peer-udp, port: 4000, protocol: UDP}
