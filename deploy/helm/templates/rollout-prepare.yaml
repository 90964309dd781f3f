{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if and (ne .Values.rollout "kubernetes") (dig "spec" "updateStrategy" "rollingUpdate" dict $running) }}
{{- /* Kubernetes has added settings for RollingUpdate. OnDelete forbids them, and a server-side apply cannot remove them. */}}
{{- $rule := dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" (list .Release.Name) "verbs" (list "patch") }}
{{- include "patroni.hook" (dict "root" . "task" "prepare" "arguments" (list "--prepare") "events" "pre-upgrade,pre-rollback" "rules" (list $rule)) }}
{{- end }}
