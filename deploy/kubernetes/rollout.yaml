# Replaces outdated pods one at a time, while all other members are ready, and the leader last. Also creates the services
# without which Kubernetes removes the Endpoints with the cluster's state.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: demo-rollout
  labels: {application: patroni, cluster-name: demo}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: demo-rollout
  labels: {application: patroni, cluster-name: demo}
rules:
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get]
- apiGroups: [""]
  resources: [pods]
  verbs: [list, delete]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
- apiGroups: [""]
  resources: [services]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: demo-rollout
  labels: {application: patroni, cluster-name: demo}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: demo-rollout
subjects:
- kind: ServiceAccount
  name: demo-rollout
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: demo-rollout
  labels: {application: patroni, cluster-name: demo}
spec:
  # The former pod stops at once, so no member is replaced if the new image cannot start. Recreate would wait for a lost node.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  # The pod does not have the cluster's labels, because it is not a member.
  selector:
    matchLabels: {patroni-rollout: demo}
  template:
    metadata:
      labels: {patroni-rollout: demo}
    spec:
      serviceAccountName: demo-rollout
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: rollout
        image: patroni
        securityContext:
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
        command: [patroni, rollout, $(NAMESPACE), --state-services]
        args: [demo]
        env:
        - name: NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        resources:
          requests: {cpu: 10m, memory: 32Mi}
          limits: {cpu: "1", memory: 128Mi}
