{{- $name := include "storectl.name" . }}
{{- $account := dict "kind" "ServiceAccount" "name" (include "storectl.serviceAccount" .) "namespace" .Release.Namespace }}
{{- if include "storectl.isOn" (list (.Values.serviceAccount).create) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account.name | quote }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
  annotations: {{- (.Values.serviceAccount).annotations | default dict | toYaml | nindent 4 }}
{{- end }}
{{- if or (include "storectl.hasGuard" .) (include "storectl.zoneLabel" .) }}
{{- if eq $account.name "default" }}
{{- fail "serviceAccount.name must name an account of its own, because it gets rights to the pods of the store" }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets/scale], verbs: [get], resourceNames: [{{ $name }}]}
  - apiGroups: [policy]
    resources: [poddisruptionbudgets/status]
    verbs: [get, patch]
    resourceNames: [{{ $name }}, {{ $name }}-needed]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get{{ if include "storectl.hasGuard" . }}, patch{{ end }}]
    resourceNames:
      {{- range until (int .Values.replicas) }}
      - {{ $name }}-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{{ toJson $account }}]
{{- end }}
{{- if include "storectl.zoneLabel" . }}
{{- $role := printf "storectl:%s:%s" .Release.Namespace $name | quote }}
---
# Before Kubernetes 1.35, only the API server can tell a pod the labels of its machine.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}}
subjects: [{{ toJson $account }}]
{{- end }}
