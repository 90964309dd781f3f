{{- /*
Refuses a revision before it changes anything. Otherwise it could remove the standbys and then fail to turn strict mode
off. Unlike checks.yaml, this also runs in `helm rollback` and in Argo CD.
*/}}
{{- $rules := list (dict "apiGroups" (list "") "resources" (list "pods" .Values.store) "verbs" (list "list" "watch")) }}
{{- $rules = append $rules (dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" (list .Release.Name) "verbs" (list "get")) }}
{{- $script := printf "set -e\n(\nset -- %d %s %s\n%s)\nONLY_CHECKS=true\n%s" (int .Values.members) .Release.Namespace .Release.Name (.Files.Get "files/scale") (.Files.Get "files/configure") }}
{{- $hook := dict "root" . "task" "scale" "events" "pre-upgrade,pre-rollback" "rules" $rules }}
{{- if eq (include "patroni.generatesTls" .) "unknown" }}
{{- /* Helm itself may have installed the release with TLS, which this render would turn off. */}}
{{- $refusal := "tls.generate: the cluster has a generated certificate. Set the value to true to keep TLS, or to false to turn it off" }}
{{- $script = printf "[ ! -e /etc/tls/ca.crt ] || { echo '%s'; exit 1; }\n%s" $refusal $script }}
{{- $_ := set $hook "ca" (dict "optional" true) }}
{{- end }}
{{- include "patroni.hook" (set $hook "script" $script) }}
