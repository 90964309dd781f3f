{{- if eq (include "patroni.generatesTls" .) "true" }}
{{- /* The job keeps an existing CA, and renews a certificate that expires within a year. */}}
{{- $rules := include "patroni.secretRules" (include "patroni.generatedTls" .) | fromYamlArray }}
{{- include "patroni.hook" (dict "root" . "task" "certificate" "arguments" (list "--certificate") "events" "pre-install,pre-upgrade" "rules" $rules) }}
{{- end }}
