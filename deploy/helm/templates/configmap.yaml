# The label cluster-name is omitted, because this object does not hold cluster state.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-patroni
  namespace: {{ .Release.Namespace | quote }}
  labels: {application: patroni}
data:
  patroni.yml: |
    bootstrap:
      dcs: {{ include "patroni.bootstrap" . }}
      initdb:
      - encoding: UTF8
      - data-checksums
    {{- include "patroni.local" . | nindent 4 }}
