{{- /* checks.yaml finds this earlier, but `helm rollback` and Argo CD do not run those checks. */}}
{{- $rule := dict "apiGroups" (list "") "resources" (list "pods" .Values.store) "verbs" (list "list" "watch") }}
{{- include "patroni.hook" (dict "root" . "task" "scale" "script" (.Files.Get "files/scale") "events" "pre-upgrade,pre-rollback" "rules" (list $rule)) }}
