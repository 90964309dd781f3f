{{/* The agents select the cluster's pods and objects by these labels. */}}
{{- define "patroni.selector" -}}
{application: patroni, cluster-name: {{ .Release.Name | quote }}}
{{- end }}

{{- define "patroni.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels: {{ include "patroni.selector" . }}
{{- end }}

{{- define "patroni.secret" -}}
{{ .Values.passwords.existingSecret | default .Release.Name | quote }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "patroni.pod" -}}
# The variables of a service named patroni-... would be read as settings.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
- name: {{ . | quote }}
{{- end }}
{{- end }}
{{- with pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- range $key, $value := . }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "patroni.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The variables that locate the cluster's state. */}}
{{- define "patroni.store" -}}
- {name: PATRONI_SCOPE, value: {{ .Release.Name | quote }}}
- name: PATRONI_KUBERNETES_NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
- {name: PATRONI_KUBERNETES_LABELS, value: '{application: patroni}'}
- {name: PATRONI_KUBERNETES_USE_ENDPOINTS, value: {{ eq .Values.store "endpoints" | quote }}}
{{- end }}

{{/* The dynamic configuration, as JSON. */}}
{{- define "patroni.dynamic" -}}
{{- $config := deepCopy .Values.dynamicConfiguration }}
{{- $_ := set $config "failsafe_mode" .Values.failsafeMode }}
{{- $mode := .Values.synchronous.mode }}
{{- $_ = set $config "synchronous_mode" (ternary $mode (has (toString $mode) (list "on" "true")) (eq (toString $mode) "quorum")) }}
{{- $_ = set $config "synchronous_node_count" .Values.synchronous.count }}
{{- $hasSpare := and (ge (int .Values.members) 3) (not (empty $config.synchronous_mode)) }}
{{- $strict := .Values.synchronous.strict }}
{{- if kindIs "invalid" $strict }}
{{- $strict = and $hasSpare (not (hasSuffix "_only" (toString $config.synchronous_cross_site))) }}
{{- end }}
{{- $_ = set $config "synchronous_mode_strict" $strict }}
{{- if and $strict $hasSpare (not (hasKey $config "synchronous_mode_strict_placeholder")) }}
{{- $_ = set $config "synchronous_mode_strict_placeholder" true }}
{{- end }}
{{- $_ = set $config "postgresql" ($config.postgresql | default dict) }}
{{- $parameters := dict }}
{{- range $name, $value := .Values.postgresql.parameters }}
{{- if not (kindIs "invalid" $value) }}
{{- $_ = set $parameters $name $value }}
{{- end }}
{{- end }}
{{- with $parameters }}
{{- $_ = set $config.postgresql "parameters" . }}
{{- end }}
{{- /* The values of an earlier revision, as with --reuse-values, can lack this section. */}}
{{- if (.Values.backup).repo }}
{{- $backup := pick .Values.backup "encrypt" }}
{{- $schedule := .Values.backup.schedule | default dict }}
{{- range $key, $value := merge (pick .Values.backup "repo" "stanza" "options" "retention") $schedule }}
{{- if $value }}
{{- $_ = set $backup (snakecase $key) $value }}
{{- end }}
{{- end }}
{{- $_ = set $config "backup" $backup }}
{{- end }}
{{- /* The configuration job removes the keys that an earlier revision has listed here and this one does not. */}}
{{- $_ = set $config "set_by_helm" (include "patroni.paths" (list "" $config) | trim | splitList " ") }}
{{- toJson $config }}
{{- end }}

{{/* The arguments and the variables of files/configure. */}}
{{- define "patroni.configuration" -}}
{{- $dynamic := include "patroni.dynamic" . -}}
args:
{{- range $name, $value := dig "postgresql" "parameters" dict (fromJson $dynamic) }}
- {{ printf "--%s=%s" $name (ternary $value (toJson $value) (kindIs "string" $value)) | replace "$" "$$" | toJson }}
{{- end }}
env:
{{- include "patroni.store" . | nindent 0 }}
- {name: CONFIGURATION, value: {{ $dynamic | replace "$" "$$" | toJson }}}
- {name: KEYS, value: {{ (fromJson $dynamic).set_by_helm | join " " | toJson }}}
- name: IS_STRICT_BY_DEFAULT
  value: {{ and (kindIs "invalid" .Values.synchronous.strict) (fromJson $dynamic).synchronous_mode_strict | quote }}
- {name: IS_INSTALL, value: {{ .Release.IsInstall | quote }}}
{{- end }}

{{/* The dynamic configuration of a new cluster, as JSON. Upgrades neither set nor remove the keys that this adds. */}}
{{- define "patroni.bootstrap" -}}
{{- $config := include "patroni.dynamic" . | fromJson }}
{{- if and .Values.failsafeMode (not (pick $config "short_leases" "ttl" "loop_wait" "retry_timeout")) }}
{{- $config = merge $config (dict "short_leases" true "ttl" 10 "loop_wait" 2 "retry_timeout" 4) }}
{{- end }}
{{- if not (hasKey $config "strict_failover") }}
{{- $_ := set $config "strict_failover" true }}
{{- end }}
{{- if not (or (hasKey $config "durable_subscriptions") (include "patroni.origin" . | fromJson)) }}
{{- $_ := set $config "durable_subscriptions" true }}
{{- end }}
{{- if not (hasKey $config "maximum_wal_on_crash_recovery") }}
{{- $_ := set $config "maximum_wal_on_crash_recovery" "256MB" }}
{{- end }}
{{- $parameters := $config.postgresql.parameters | default dict }}
{{- range $name, $value := dict "max_slot_wal_keep_size" (include "patroni.slotLimit" .) "tcp_keepalives_idle" 5 "tcp_keepalives_interval" 2 "tcp_keepalives_count" 3 }}
{{- if not (hasKey $parameters $name) }}
{{- $_ := set $config.postgresql "parameters" (set $parameters $name $value) }}
{{- end }}
{{- end }}
{{- if not (hasKey $config.postgresql "remove_data_directory_on_missing_wal") }}
{{- $_ := set $config.postgresql "remove_data_directory_on_missing_wal" true }}
{{- end }}
{{- toJson $config }}
{{- end }}

{{/* The bytes of a quantity. The API server may write a size with another unit than the values. */}}
{{- define "patroni.bytes" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 "m" 0.001 }}
{{- mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[a-zA-Z]*$" .)) | int64 }}
{{- end }}

{{/* A quarter of the volume. */}}
{{- define "patroni.slotLimit" -}}
{{- div (include "patroni.bytes" .Values.storage.size) 4194304 }}MB
{{- end }}

{{/* The objects that hold the cluster's state, as JSON. */}}
{{- define "patroni.objects" -}}
{{- $name := .Release.Name }}
{{- $objects := list (ternary $name (printf "%s-leader" $name) (eq .Values.store "endpoints")) }}
{{- range list "config" "failover" "sync" "write-check" }}
{{- $objects = append $objects (printf "%s-%s" $name .) }}
{{- end }}
{{- toJson $objects }}
{{- end }}

{{/* The names that members can have, as JSON. They include pods that `kubectl scale` adds, or that are being removed. */}}
{{- define "patroni.pods" -}}
{{- $pods := list }}
{{- range until (max 32 (mul 2 .Values.members) | int) }}
{{- $pods = append $pods (printf "%s-%d" $.Release.Name .) }}
{{- end }}
{{- toJson $pods }}
{{- end }}

{{/* The section bootstrap.from_backup, as JSON. It is empty if a new cluster runs initdb. */}}
{{- define "patroni.origin" -}}
{{- $origin := dict }}
{{- range $key, $value := omit (.Values.fromBackup | default dict) "existingSecret" }}
{{- if $value }}
{{- $_ := set $origin $key $value }}
{{- end }}
{{- end }}
{{- if (.Values.fromBackup).existingSecret }}
{{- $_ := set $origin "secrets_file" "/etc/from-backup/secrets" }}
{{- end }}
{{- toJson $origin }}
{{- end }}

{{/* Not empty if the primary's service selects the leader by its label. */}}
{{- define "patroni.selectsLeader" -}}
{{- if and (eq .Values.store "configmaps") (not .Values.endpointSlice) }}true{{ end }}
{{- end }}

{{/* The dotted paths of all values in a mapping, separated by spaces. The argument is a prefix and the mapping. */}}
{{- define "patroni.paths" -}}
{{- $prefix := first . }}
{{- range $key, $value := last . }}
{{- if kindIs "map" $value }}
{{- include "patroni.paths" (list (printf "%s%s." $prefix $key) $value) }}
{{- else }}
{{- printf "%s%s " $prefix $key }}
{{- end }}
{{- end }}
{{- end }}

{{/* The local configuration, which a member reads when it starts. */}}
{{- define "patroni.local" -}}
{{- $tls := include "patroni.tls" . }}
{{- $host := ternary "hostssl" "host" (and (not (empty $tls)) .Values.tls.required) -}}
postgresql:
  pg_hba:
  {{- range .Values.postgresql.pgHba }}
  - {{ . | quote }}
  {{- end }}
  - local all all trust
  - {{ $host }} all all all scram-sha-256
  - {{ $host }} replication replicator all scram-sha-256
{{- if $tls }}
  parameters:
    ssl: "on"
    ssl_cert_file: /etc/tls/tls.crt
    ssl_key_file: /etc/tls/tls.key
    ssl_ca_file: /etc/tls/ca.crt
  {{- if .Values.tls.required }}
  # Members connect to pod addresses, which the certificate cannot name.
  authentication:
    {{- range list "superuser" "replication" "rewind" }}
    {{ . }}: {sslmode: verify-ca, sslrootcert: /etc/tls/ca.crt}
    {{- end }}
  {{- end }}
restapi: {certfile: /etc/tls/tls.crt, keyfile: /etc/tls/tls.key, cafile: /etc/tls/ca.crt}
# With a client certificate, `insecure` skips only the host name check.
ctl: {certfile: /etc/tls/tls.crt, keyfile: /etc/tls/tls.key, cacert: /etc/tls/ca.crt, insecure: true}
{{- end }}
{{- end }}
