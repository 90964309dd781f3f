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

{{- $origin := include "patroni.origin" . | fromJson }}
{{- if $origin.continue }}
{{- if omit $origin "continue" "timeline" "force" }}
{{- fail "fromBackup.continue restores the latest data of the repository in backup, so it excludes the other values of fromBackup except timeline and force" }}
{{- end }}
{{- if not (.Values.backup).repo }}
{{- fail "fromBackup.continue needs backup.repo" }}
{{- end }}
{{- else if $origin }}
{{- if not (and $origin.repo $origin.stanza) }}
{{- fail "fromBackup needs repo and stanza for a copy of another cluster, or continue: true after the loss of this one" }}
{{- end }}
{{- $own := list ((.Values.backup).repo | default "" | trimSuffix "/") ((.Values.backup).stanza | default $name) }}
{{- if deepEqual $own (list (trimSuffix "/" $origin.repo) $origin.stanza) }}
{{- fail "a copy must not write to the stanza of its source: choose another backup.stanza. If the source is gone for good, set only fromBackup.continue" }}
{{- end }}
{{- end }}
{{- range $name, $_ := $origin.options }}
{{- if regexMatch "-(cipher-pass|key|key-secret|token|azure-account)$" $name }}
{{- fail (printf "fromBackup.options.%s is a secret: put it into fromBackup.existingSecret" $name) }}
{{- end }}
{{- end }}
{{- if and (.Values.application).owner (not .Values.application.database) }}
{{- fail "application.owner needs application.database" }}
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

{{- /* The members refuse these too, but could then not start. */}}
{{- $objects := include "patroni.objects" . | fromJsonArray }}
{{- range ternary list $objects $isEndpoints }}
{{- $found := lookup "v1" "ConfigMap" $.Release.Namespace . }}
{{- $labels := dig "metadata" "labels" dict $found }}
{{- if and (or $found.data $found.binaryData) (not (deepEqual (list $labels.application (get $labels "cluster-name")) (list "patroni" $name))) }}
{{- fail (printf "the cluster needs the name %s, but another application has a ConfigMap of that name: rename it, or choose another release name" .) }}
{{- end }}
{{- end }}

{{- /* The new members would wait for ever for one that has the data. */}}
{{- $state := lookup "v1" (ternary "Endpoints" "ConfigMap" $isEndpoints) .Release.Namespace (printf "%s-config" $name) }}
{{- if and (not $running) (hasKey (dig "metadata" "annotations" dict $state) "initialize") (not .Values.storage.restoredLater) }}
{{- $hasClaim := false }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $hasClaim = or $hasClaim (regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name) }}
{{- end }}
{{- if not $hasClaim }}
{{- fail (printf "the state of an earlier installation exists, but none of its volumes. If they are restored later, set storage.restoredLater=true. If they are lost, delete the state, and install again: kubectl -n %s delete --ignore-not-found %s %s" .Release.Namespace .Values.store (join " " $objects)) }}
{{- end }}
{{- end }}

{{- range dig "spec" "volumeClaimTemplates" list $running }}
{{- if ne (include "patroni.bytes" .spec.resources.requests.storage) (include "patroni.bytes" $.Values.storage.size) }}
{{- fail (printf "storage.size is %s in the StatefulSet, which cannot be changed: follow \"Growing the volumes\" in docs/getting-started/kubernetes.md" .spec.resources.requests.storage) }}
{{- end }}
{{- end }}

{{- /* A new pod would insist on TLS with its own CA, and could not connect to a leader that has none, or another one. */}}
{{- $tls := include "patroni.tls" . }}
{{- $generated := include "patroni.generatedTls" . }}
{{- if and $tls .Values.tls.required (gt $members 1) (dig "spec" "replicas" 0 $running) }}
{{- $former := "" }}
{{- range $running.spec.template.spec.volumes }}
{{- if eq .name "tls" }}
{{- $former = dig "secret" "secretName" "" . }}
{{- end }}
{{- end }}
{{- if and (ne $former $tls) (has $generated (list $former $tls)) }}
{{- $needed := "" }}
{{- with $former }}
{{- $needed = dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace .) | b64dec | trim }}
{{- end }}
{{- $trusted := dig "data" "ca.crt" "" (lookup "v1" "Secret" .Release.Namespace $tls) | b64dec }}
{{- if not (and $needed (contains $needed $trusted)) }}
{{- $key := ternary "tls.existingSecret" "tls.generate" (eq $former $generated) }}
{{- fail (printf "%s: upgrade a running cluster with tls.required=false first, and again with true when all pods are replaced" $key) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The standby leader would verify the source with a CA that has certified only this cluster. */}}
{{- if and ($dynamic.standby_cluster).host .Values.tls.required (eq (include "patroni.generatesTls" .) "true") }}
{{- fail "a standby cluster cannot verify its source with a generated CA: set tls.existingSecret to a certificate from the source's CA, or tls.required=false" }}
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
{{- fail (printf "members: the leader %s would be removed together with other members. Switch over to a member that stays" $leader) }}
{{- end }}
{{- end }}
