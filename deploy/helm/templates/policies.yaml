# Draining nodes evicts one member at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name | quote }}
  {{- include "patroni.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "patroni.selector" . }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name | quote }}
  {{- include "patroni.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ include "patroni.selector" . }}
  policyTypes: [Ingress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {{ include "patroni.selector" . }}
    ports: [{port: 5432}, {port: 8008}]
  {{- /* A rule with an empty list of peers would admit everyone. */}}
  {{- with .Values.networkPolicy.clients }}
  - from: {{ toJson . }}
    ports: [{port: 5432}]
  {{- end }}
  {{- with .Values.networkPolicy.restApi }}
  - from: {{ toJson . }}
    ports:
    - port: 8008
    {{- range $.Values.sidecars }}
    {{- range .ports }}
    - {port: {{ .containerPort }}, protocol: {{ .protocol | default "TCP" }}}
    {{- end }}
    {{- end }}
  {{- end }}
  {{- if .Values.networkPolicy.clients }}
  # Pods of this namespace that run `patroni connect`.
  - from:
    - podSelector:
        matchLabels: {"{{ .Release.Name }}-connect": "true"}
    ports: [{port: 8008}]
  {{- end }}
{{- end }}
