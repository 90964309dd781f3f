{{- if not .Values.passwords.existingSecret }}
{{- /* With access to a cluster, even an empty list is an object. */}}
{{- if not (lookup "v1" "ServiceAccount" .Release.Namespace "") }}
{{- fail (printf "set passwords.existingSecret: without access to the cluster, as in `helm template` and Argo CD, each render would generate new passwords and lock the members out. Create a secret with the keys superuser-password, replication-password, rewind-password and restapi-password. If the cluster exists, copy its secret %s under another name. For a preview, use --dry-run=server" .Release.Name) }}
{{- end }}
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
