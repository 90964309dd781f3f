{{- /* Mistakes that values.schema.json cannot detect. `lookup` finds nothing in `helm template`. */}}
{{- $name := .Release.Name }}
{{- $members := int .Values.members }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,48}[a-z0-9])?$" $name) }}
{{- fail "the release name must begin with a letter, and have at most 50 lower-case letters, digits and hyphens" }}
{{- end }}
{{- $dynamic := .Values.dynamicConfiguration }}
{{- if and (not $dynamic.short_leases) (or (lt (int ($dynamic.ttl | default 20)) 20) (lt (int ($dynamic.retry_timeout | default 3)) 3)) }}
{{- fail "a ttl below 20 or a retry_timeout below 3 needs dynamicConfiguration.short_leases: true" }}
{{- end }}
{{- if and .Values.synchronous.strict (has (toString .Values.synchronous.mode) (list "off" "false")) }}
{{- fail "synchronous.strict needs synchronous.mode quorum or on" }}
{{- end }}
{{- if and .Values.synchronous.strict (lt $members 2) }}
{{- fail "synchronous.strict would block all commits: set members to 2 or more" }}
{{- end }}
{{- if and .Values.monitoring.podMonitor .Values.networkPolicy.enabled (not .Values.networkPolicy.restApi) }}
{{- fail "monitoring.podMonitor: add the pods of Prometheus to networkPolicy.restApi" }}
{{- end }}

{{- if (.Values.backup).repo }}
{{- $hasSecrets := or .Values.backup.existingSecret (contains "PGBACKREST_REPO1_CIPHER_PASS" (toJson .Values.extraEnv)) }}
{{- if and (dig "encrypt" true .Values.backup) (not $hasSecrets) }}
{{- fail "backup.repo needs a passphrase in backup.existingSecret, or backup.encrypt: false" }}
{{- end }}
{{- range $name, $_ := .Values.backup.options }}
{{- if regexMatch "-(cipher-pass|key|key-secret|token|azure-account)$" $name }}
{{- fail (printf "backup.options.%s is a secret: put it into backup.existingSecret" $name) }}
{{- end }}
{{- end }}
{{- $parameters := .Values.postgresql.parameters }}
{{- if or $parameters.archive_library (not (has (toString ($parameters.archive_command | default "true")) (list "true" "/bin/true"))) }}
{{- fail "backup.repo sets up archiving: remove archive_command and archive_library from postgresql.parameters" }}
{{- end }}
{{- end }}

{{- /* Members that use different objects would elect two leaders. */}}
{{- $isEndpoints := eq .Values.store "endpoints" }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $changes := false }}
{{- range dig "spec" "template" "spec" "containers" list $running }}
{{- range .env }}
{{- if and (eq .name "PATRONI_KUBERNETES_USE_ENDPOINTS") (ne .value (toString $isEndpoints)) }}
{{- $changes = true }}
{{- end }}
{{- end }}
{{- end }}
{{- /* After `helm uninstall`, the volumes need the state that was kept with them. */}}
{{- $other := lookup "v1" (ternary "ConfigMap" "Endpoints" $isEndpoints) .Release.Namespace (printf "%s-config" $name) }}
{{- if and (not $running) (dig "metadata" "annotations" "initialize" "" $other) }}
{{- $changes = true }}
{{- end }}
{{- if $changes }}
{{- fail (printf "store cannot change in an existing cluster: set it to %s" (ternary "configmaps" "endpoints" $isEndpoints)) }}
{{- end }}

{{- /* The slice of the former mode would remain, and send clients to a former leader. */}}
{{- if not $isEndpoints }}
{{- $hasSelector := dig "spec" "selector" dict (lookup "v1" "Service" .Release.Namespace $name) }}
{{- $hasSlice := lookup "discovery.k8s.io/v1" "EndpointSlice" .Release.Namespace (printf "%s-leader" $name) }}
{{- if ternary $hasSelector $hasSlice .Values.endpointSlice }}
{{- fail (printf "endpointSlice cannot change in an existing cluster with store: configmaps: set it to %t, or uninstall the release and delete the EndpointSlice %s-leader first" (not .Values.endpointSlice) $name) }}
{{- end }}
{{- end }}

{{- /* If the leader and its synchronous standbys are removed together, no other member may take over. */}}
{{- if gt (sub (int (dig "spec" "replicas" 0 $running)) $members) 1 }}
{{- $lock := lookup "v1" (ternary "Endpoints" "ConfigMap" $isEndpoints) .Release.Namespace (ternary $name (printf "%s-leader" $name) $isEndpoints) }}
{{- $leader := dig "metadata" "annotations" "leader" "" $lock }}
{{- if ge (trimPrefix (printf "%s-" $name) $leader | atoi) $members }}
{{- fail (printf "members: the leader %s would be removed together with other members. Switch over to %s-0 first, or remove one member at a time" $leader $name) }}
{{- end }}
{{- end }}

{{- /* Commits would wait until the first standby has been copied. */}}
{{- $turnsStrict := and (kindIs "invalid" .Values.synchronous.strict) (include "patroni.dynamic" . | fromJson).synchronous_mode_strict }}
{{- if and $turnsStrict (eq (int (dig "spec" "replicas" 0 $running)) 1) }}
{{- fail "members: with three members, commits wait for a standby, and this cluster has none yet. Set members to 2 first, and wait until the second is ready" }}
{{- end }}
