{{/* The rights of a job that generates a secret. Takes its name. */}}
{{- define "patroni.secretRules" -}}
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- {apiGroups: [""], resources: [secrets], resourceNames: ["{{ . }}"], verbs: [get, patch]}
{{- end }}

{{/* The same for passwords, which only a cluster without data gets. Takes the names of the release and of the secret. */}}
{{- define "patroni.passwordRules" -}}
{{ include "patroni.secretRules" (last .) }}
- {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: ["data-{{ first . }}-0"], verbs: [get]}
- {apiGroups: [""], resources: [configmaps, endpoints], resourceNames: ["{{ first . }}-config"], verbs: [get]}
- {apiGroups: [apps], resources: [statefulsets], resourceNames: ["{{ first . }}"], verbs: [get]}
{{- end }}

{{- $name := .Release.Name }}
{{- if not .Values.passwords.existingSecret }}
{{- $present := lookup "v1" "Secret" .Release.Namespace $name }}
{{- if and .Release.IsUpgrade (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $present) $name) }}
{{- /* Earlier revisions of this release contain the secret. Helm can roll back to them only if this one does too. */}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name | quote }}
  {{- include "patroni.metadata" . | nindent 2 }}
  annotations:
    # The volumes survive `helm uninstall`, and their data needs these passwords.
    helm.sh/resource-policy: keep
type: Opaque
data: {{ pick $present.data "superuser-password" "replication-password" "rewind-password" "restapi-password" | toJson }}
{{- else }}
{{- if and (not $present) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) }}
{{- fail (printf "the cluster has volumes but no secret %s, and new passwords would not match its data: set passwords.existingSecret, or delete the volumes" $name) }}
{{- end }}
{{- /* A job generates it. As a part of the revisions, it would get former passwords from `helm rollback`. */}}
{{- $rules := include "patroni.passwordRules" (list $name $name) | fromYamlArray }}
{{- include "patroni.hook" (dict "root" . "task" "passwords" "arguments" (list "--passwords") "events" "pre-install,pre-upgrade" "rules" $rules) }}
{{- end }}
{{- end }}
