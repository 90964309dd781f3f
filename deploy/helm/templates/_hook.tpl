{{/* A hook that runs `patroni rollout --TASK` with its own rights. Takes a dict with root, task, events and rules. */}}
{{- define "patroni.hook" -}}
{{- $task := .task }}
{{- $rules := .rules }}
{{- $name := printf "%s-%s" .root.Release.Name $task }}
{{- $hook := toJson (dict "helm.sh/hook" .events "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded") }}
{{- with .root }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- include "patroni.metadata" . | nindent 2 }}
  annotations: {{ $hook }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  {{- include "patroni.metadata" . | nindent 2 }}
  annotations: {{ $hook }}
rules: {{ toJson $rules }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  {{- include "patroni.metadata" . | nindent 2 }}
  annotations: {{ $hook }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
- kind: ServiceAccount
  name: {{ $name }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  {{- include "patroni.metadata" . | nindent 2 }}
  annotations: {{ set (fromJson $hook) "helm.sh/hook-weight" "1" | toJson }}
spec:
  backoffLimit: 1
  activeDeadlineSeconds: 280
  ttlSecondsAfterFinished: 600
  template:
    spec:
      serviceAccountName: {{ $name }}
      {{- include "patroni.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
      - name: {{ $task }}
        {{- include "patroni.container" . | nindent 8 }}
        command: [patroni, rollout, --{{ $task }}, {{ .Release.Namespace | quote }}, {{ .Release.Name | quote }}]
        resources:
          requests: {cpu: 10m, memory: 32Mi}
          limits: {cpu: "1", memory: 128Mi}
{{- end }}
{{- end }}
