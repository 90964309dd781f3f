{{- with (.Values.application).database }}
{{- $rules := include "patroni.passwordRules" (list $.Release.Name (printf "%s-app" $.Release.Name)) | fromYamlArray }}
{{- $arguments := list "--application" . ($.Values.application.owner | default .) }}
{{- $hook := dict "root" $ "task" "application" "events" "pre-install,pre-upgrade" "rules" $rules }}
{{- if eq (include "patroni.generatesTls" $) "true" }}
{{- $arguments = concat $arguments (list "--ca-file" "/etc/tls/ca.crt") }}
{{- $_ := set $hook "ca" (dict "optional" false) }}
{{- end }}
{{- include "patroni.hook" (set $hook "arguments" $arguments) }}
{{- end }}
