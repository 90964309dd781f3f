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
      {{- if eq (toString (.Values.backup).checkRepository) "false" }}
      check_repository: false
      {{- end }}
      {{- with include "patroni.origin" . | fromJson }}
      method: from_backup
      from_backup: {{ toJson . }}
      {{- end }}
      {{- if (.Values.application).database }}
      post_bootstrap: sh /etc/patroni/application
      {{- end }}
    {{- include "patroni.local" . | nindent 4 }}
  {{- if (.Values.application).database }}
  application: {{ .Files.Get "files/application" | toJson }}
  {{- end }}
