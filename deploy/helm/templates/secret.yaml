{{- define "patroni.passwordRules" -}}
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- {apiGroups: [""], resources: [secrets], resourceNames: ["{{ . }}"], verbs: [get, patch]}
- {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: ["data-{{ . }}-0"], verbs: [get]}
- {apiGroups: [""], resources: [configmaps, endpoints], resourceNames: ["{{ . }}-config"], verbs: [get]}
- {apiGroups: [apps], resources: [statefulsets], resourceNames: ["{{ . }}"], verbs: [get]}
{{- end }}

{{- if not .Values.passwords.existingSecret }}
{{- /* With access to a cluster, even an empty list is an object. */}}
{{- if not (lookup "v1" "ServiceAccount" .Release.Namespace "") }}
{{- /* Each render would generate new passwords, and applying a Secret without data would remove the existing ones. */}}
{{- $rules := include "patroni.passwordRules" .Release.Name | fromYamlArray }}
{{- include "patroni.hook" (dict "root" . "task" "passwords" "events" "pre-install,pre-upgrade" "rules" $rules) }}
{{- else }}
{{- $present := dig "data" dict (lookup "v1" "Secret" .Release.Namespace .Release.Name) }}
{{- if and (not $present) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" .Release.Name)) }}
{{- fail (printf "the cluster has volumes but no secret %s, and new passwords would not match its data: set passwords.existingSecret, or delete the volumes" .Release.Name) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name | quote }}
  {{- include "patroni.metadata" . | nindent 2 }}
  annotations:
    # The volumes survive `helm uninstall`, and their data needs these passwords.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{- range list "superuser-password" "replication-password" "rewind-password" "restapi-password" }}
  {{ . }}: {{ get $present . | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
{{- end }}
{{- end }}
