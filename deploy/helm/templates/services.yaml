{{- $primary := (.Values.services).primary | default dict }}
{{- $replicas := (.Values.services).replicas | default dict }}
{{- $annotations := deepCopy ($primary.annotations | default dict) }}
{{- if eq .Values.store "endpoints" }}
{{- /* Deleting a service deletes its Endpoints, which hold the cluster's state. */}}
{{- $_ := set $annotations "helm.sh/resource-policy" "keep" }}
{{- end -}}
# The primary. Without a selector, the leader writes its own address.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  {{- include "patroni.metadata" . | nindent 2 }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $primary.type | default "ClusterIP" }}
  {{- if include "patroni.selectsLeader" . }}
  selector: {application: patroni, cluster-name: {{ .Release.Name | quote }}, role: primary}
  {{- end }}
  ports:
  - {name: postgresql, port: 5432, targetPort: 5432}
---
# The standbys that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-replicas
  {{- include "patroni.metadata" . | nindent 2 }}
  {{- with $replicas.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $replicas.type | default "ClusterIP" }}
  selector: {application: patroni, cluster-name: {{ .Release.Name | quote }}, role: replica}
  ports:
  - {name: postgresql, port: 5432, targetPort: 5432}
---
# DNS names of the pods, including those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-members
  {{- include "patroni.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "patroni.selector" . }}
  ports:
  - {name: postgresql, port: 5432}
  - {name: patroni, port: 8008}
{{- if eq .Values.store "endpoints" }}
{{- range list "config" "sync" "failover" }}
---
# Without a service of the same name, Kubernetes removes the Endpoints that hold this key.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ . }}
  {{- include "patroni.metadata" $ | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  clusterIP: None
{{- end }}
{{- end }}
