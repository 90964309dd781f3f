{{/*
A hook with its own rights, which runs before the release changes. Takes a dict with root, task, events, rules, and either
the arguments of `patroni rollout` or a script, which gets the arguments and variables of files/configure. With `ca`, the
job runs after the one that generates the CA, and has its certificate in /etc/tls. Argo CD's annotations repeat Helm's,
because its manual says that it ignores all Helm hooks once a chart has one of its own.
*/}}
{{- define "patroni.hook" -}}
{{- $task := .task }}
{{- $rules := .rules }}
{{- $script := .script }}
{{- $arguments := .arguments }}
{{- $ca := .ca }}
{{- $order := ternary "1" "2" (empty $ca) }}
{{- $name := printf "%s-%s" .root.Release.Name $task }}
{{- $hook := toJson (dict "helm.sh/hook" .events "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
  "argocd.argoproj.io/hook" "PreSync" "argocd.argoproj.io/hook-delete-policy" "BeforeHookCreation,HookSucceeded") }}
{{- $ofJob := dict "helm.sh/hook-weight" $order "argocd.argoproj.io/sync-wave" $order "helm.sh/hook-output-log-policy" "hook-failed" }}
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
  annotations: {{ merge (fromJson $hook) $ofJob | toJson }}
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
        {{- if $script }}
        command: [sh, -c, {{ $script | toJson }}, {{ $task }}]
        {{- include "patroni.configuration" . | nindent 8 }}
        {{- else }}
        command: {{ concat (list "patroni" "rollout") $arguments (list .Release.Namespace .Release.Name) | toJson }}
        {{- end }}
        resources:
          requests: {cpu: 10m, memory: 32Mi}
          limits: {cpu: "1", memory: 128Mi}
      {{- if $ca }}
        volumeMounts: [{name: ca, mountPath: /etc/tls, readOnly: true}]
      volumes:
      - name: ca
        secret:
          secretName: {{ include "patroni.generatedTls" . }}
          optional: {{ $ca.optional }}
          items: [{key: ca.crt, path: ca.crt}]
      {{- end }}
{{- end }}
{{- end }}
