{{- with (.Values.application).database }}
{{- $rules := include "patroni.passwordRules" (list $.Release.Name (printf "%s-app" $.Release.Name)) | fromYamlArray }}
{{- $arguments := list "--application" . ($.Values.application.owner | default .) }}
{{- include "patroni.hook" (dict "root" $ "task" "application" "arguments" $arguments "events" "pre-install,pre-upgrade" "rules" $rules) }}
{{- end }}
