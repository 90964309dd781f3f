{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ merge (include "patroni.selector" . | fromYaml) .Values.monitoring.labels | toJson }}
spec:
  selector:
    matchLabels: {{ include "patroni.selector" . }}
  podMetricsEndpoints:
  - port: patroni
    path: /metrics
    {{- with include "patroni.tls" . }}
    scheme: https
    tlsConfig:
      serverName: {{ $.Release.Name }}.{{ $.Release.Namespace }}.svc
      ca: {secret: {name: {{ . | quote }}, key: ca.crt}}
    {{- end }}
    # The alert rules expect this job name.
    relabelings:
    - {action: replace, targetLabel: job, replacement: patroni}
    # They compare members within a scope, and other namespaces may have a cluster of the same name.
    metricRelabelings:
    - {action: replace, sourceLabels: [scope], regex: (.+), targetLabel: scope, replacement: "{{ .Release.Namespace }}/$1"}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ merge (include "patroni.selector" . | fromYaml) .Values.monitoring.labels | toJson }}
spec:
  {{- .Files.Get "files/patroni.rules.yml" | nindent 2 }}
{{- end }}
