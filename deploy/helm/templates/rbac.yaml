apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name | quote }}
  {{- include "patroni.metadata" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name | quote }}
  {{- include "patroni.metadata" . | nindent 2 }}
# A superuser of the database can read the pod's token. Kubernetes cannot limit list, watch and create by name.
rules:
- apiGroups: [""]
  resources: [{{ .Values.store }}]
  verbs: [list, watch, create]
- apiGroups: [""]
  resources: [{{ .Values.store }}]
  resourceNames: {{ include "patroni.objects" . }}
  verbs: [get, patch]
{{- if eq .Values.store "endpoints" }}
# Needed on OpenShift, which restricts the addresses in Endpoints.
- apiGroups: [""]
  resources: [endpoints/restricted]
  verbs: [create]
{{- end }}
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch]
- apiGroups: [""]
  resources: [pods]
  resourceNames: {{ include "patroni.pods" . }}
  verbs: [patch]
- apiGroups: [""]
  resources: [events]
  verbs: [create]
{{- if not (include "patroni.selectsLeader" .) }}
# Also needed after endpointSlice is turned off, to empty the slice.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [create]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  resourceNames: [{{ .Release.Name }}-leader]
  verbs: [get, patch]
# Needed on OpenShift, which restricts the addresses in EndpointSlices.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices/restricted]
  verbs: [create]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name | quote }}
  {{- include "patroni.metadata" . | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ .Release.Name | quote }}
subjects:
- kind: ServiceAccount
  name: {{ .Release.Name | quote }}
{{- if .Values.siteFromZone }}
{{- $name := printf "patroni:%s:%s" .Release.Namespace .Release.Name | quote }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels: {{ include "patroni.selector" . }}
rules:
- apiGroups: [""]
  resources: [nodes]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels: {{ include "patroni.selector" . }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
- kind: ServiceAccount
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
