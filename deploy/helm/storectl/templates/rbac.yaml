{{- $name := include "storectl.name" . }}
{{- $accountName := include "storectl.serviceAccount" . }}
{{- $account := dict "kind" "ServiceAccount" "name" $accountName "namespace" .Release.Namespace }}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account.name | quote }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
  annotations: {{- .Values.serviceAccount.annotations | default dict | toYaml | nindent 4 }}
{{- end }}
{{- $hasToken := or .Values.podDisruptionBudget.enabled (include "storectl.zoneLabel" .) }}
{{- if ne $account.name "default" }}
---
# Kubernetes' role `admin` must hold all these rights, or the administrator of a namespace could not grant them.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
rules:
  # This rule outlasts the guard, because the former pods learn from the ConfigMap that it has been turned off.
  - {apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ $name }}]}
  {{- if .Values.podDisruptionBudget.enabled }}
  # The guard reads this.
  - {apiGroups: [apps], resources: [statefulsets/scale], verbs: [get], resourceNames: [{{ $name }}]}
  # A deleted pod finds out whether it is being updated or uninstalled, and says why it stays.
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name }}]}
  - {apiGroups: [""], resources: [namespaces], verbs: [get], resourceNames: [{{ .Release.Namespace | quote }}]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
  {{- end }}
  {{- if include "storectl.hasGuard" . }}
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, patch]
    resourceNames: [{{ $name }}, {{ $name }}-needed]
  {{- end }}
  {{- if $hasToken }}
  - apiGroups: [""]
    resources: [pods]
    verbs: [get{{ if include "storectl.hasGuard" . }}, patch{{ end }}]
    resourceNames:
      {{- range until (int .Values.replicas) }}
      - {{ $name }}-{{ . }}
      {{- end }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "storectl.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{{ toJson $account }}]
{{- else if $hasToken }}
{{- fail "serviceAccount.name must name an account of its own, because it gets rights to the pods of the store" }}
{{- end }}
{{- if and (include "storectl.zoneLabel" .) .Values.zones.clusterRole }}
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
