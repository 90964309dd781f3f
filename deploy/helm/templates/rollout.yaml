{{- if ne .Values.rollout "kubernetes" }}
# Replaces outdated pods one at a time, while all other members are ready, and the leader last.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-rollout
  {{- include "patroni.metadata" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-rollout
  {{- include "patroni.metadata" . | nindent 2 }}
rules:
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [{{ .Release.Name | quote }}]
  verbs: [get]
- apiGroups: [""]
  resources: [pods]
  verbs: [list]
- apiGroups: [""]
  resources: [pods]
  resourceNames: {{ include "patroni.pods" . }}
  verbs: [delete]
- apiGroups: [""]
  resources: [pods/eviction]
  resourceNames: {{ include "patroni.pods" . }}
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-rollout
  {{- include "patroni.metadata" . | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ .Release.Name }}-rollout
subjects:
- kind: ServiceAccount
  name: {{ .Release.Name }}-rollout
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-rollout
  {{- include "patroni.metadata" . | nindent 2 }}
spec:
  # The former pod stops at once, so no member is replaced if the new image cannot start. Recreate would wait for a lost node.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  # The pod does not have the cluster's labels, because it is not a member.
  selector:
    matchLabels: {patroni-rollout: {{ .Release.Name | quote }}}
  template:
    metadata:
      labels: {patroni-rollout: {{ .Release.Name | quote }}}
    spec:
      serviceAccountName: {{ .Release.Name }}-rollout
      {{- include "patroni.pod" . | nindent 6 }}
      containers:
      - name: rollout
        {{- include "patroni.container" . | nindent 8 }}
        command: [patroni, rollout, $(NAMESPACE)]
        args: [{{ .Release.Name | quote }}]
        env:
        - name: NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        resources:
          requests: {cpu: 10m, memory: 32Mi}
          limits: {cpu: "1", memory: 128Mi}
{{- end }}
