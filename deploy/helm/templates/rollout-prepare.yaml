{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if and (ne .Values.rollout "kubernetes") (dig "spec" "updateStrategy" "rollingUpdate" dict $running) }}
{{- $hook := toJson (dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded") }}
# Kubernetes has added settings for RollingUpdate. OnDelete forbids them, and a server-side apply cannot remove them.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-prepare
  {{- include "patroni.metadata" . | nindent 2 }}
  annotations: {{ $hook }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-prepare
  {{- include "patroni.metadata" . | nindent 2 }}
  annotations: {{ $hook }}
rules:
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [{{ .Release.Name | quote }}]
  verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-prepare
  {{- include "patroni.metadata" . | nindent 2 }}
  annotations: {{ $hook }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ .Release.Name }}-prepare
subjects:
- kind: ServiceAccount
  name: {{ .Release.Name }}-prepare
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-prepare
  {{- include "patroni.metadata" . | nindent 2 }}
  annotations: {{ set (fromJson $hook) "helm.sh/hook-weight" "1" | toJson }}
spec:
  backoffLimit: 1
  activeDeadlineSeconds: 280
  template:
    spec:
      serviceAccountName: {{ .Release.Name }}-prepare
      {{- include "patroni.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
      - name: prepare
        {{- include "patroni.container" . | nindent 8 }}
        command: [patroni, rollout, --prepare, {{ .Release.Namespace | quote }}, {{ .Release.Name | quote }}]
        resources:
          requests: {cpu: 10m, memory: 32Mi}
          limits: {cpu: "1", memory: 128Mi}
{{- end }}
