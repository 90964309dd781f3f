{{- define "patroni.generatedTls" -}}
{{ .Release.Name }}-generated-tls
{{- end }}

{{/*
Whether the members use a generated certificate: "true", "false" or "unknown". Unless the values decide, a new cluster
gets one, and an existing one stays as it is. A render without access to Kubernetes cannot tell them apart; its result
is "unknown", which means no TLS.
*/}}
{{- define "patroni.generatesTls" -}}
{{- $name := .Release.Name }}
{{- $namespace := .Release.Namespace }}
{{- $secret := include "patroni.generatedTls" . }}
{{- $result := "unknown" }}
{{- if .Values.tls.existingSecret }}
  {{- $result = false }}
{{- else if kindIs "bool" .Values.tls.generate }}
  {{- $result = .Values.tls.generate }}
{{- else }}
  {{- $pod := dig "spec" "template" dict (lookup "apps/v1" "StatefulSet" $namespace $name) }}
  {{- if not $pod }}
    {{- /* The pods keep running while the StatefulSet is replaced to grow the volumes. */}}
    {{- range (lookup "v1" "Pod" $namespace "").items }}
      {{- $isMember := and (regexMatch (printf "^%s-[0-9]+$" $name) .metadata.name) (eq (dig "labels" "cluster-name" "" .metadata) $name) }}
      {{- if and $isMember (not .metadata.deletionTimestamp) }}
        {{- $pod = . }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- with $pod }}
    {{- $result = false }}
    {{- range .spec.volumes }}
      {{- $result = or $result (eq (dig "secret" "secretName" "" .) $secret) }}
    {{- end }}
  {{- else }}
    {{- /* With access, even an empty list has fields. The volumes and the state outlive the StatefulSet. */}}
    {{- with lookup "v1" "PersistentVolumeClaim" $namespace "" }}
      {{- $state := lookup "v1" (ternary "Endpoints" "ConfigMap" (eq $.Values.store "endpoints")) $namespace (printf "%s-config" $name) }}
      {{- $exists := hasKey (dig "metadata" "annotations" dict $state) "initialize" }}
      {{- range .items }}
        {{- $exists = or $exists (regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name) }}
      {{- end }}
      {{- $result = or (not $exists) (not (empty (lookup "v1" "Secret" $namespace $secret))) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $result }}
{{- end }}

{{/* The secret with the members' certificate. Empty without TLS. */}}
{{- define "patroni.tls" -}}
{{- if eq (include "patroni.generatesTls" .) "true" }}
{{- include "patroni.generatedTls" . }}
{{- else }}
{{- .Values.tls.existingSecret }}
{{- end }}
{{- end }}
