# The minimum permissions of a member. `patronictl remove` also needs "deletecollection" on endpoints.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: demo
  labels: {application: patroni, cluster-name: demo}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: demo
  labels: {application: patroni, cluster-name: demo}
rules:
# With ConfigMaps (no PATRONI_KUBERNETES_USE_ENDPOINTS) write "configmaps" here.
- apiGroups: [""]
  resources: [endpoints]
  verbs: [get, list, watch, create, patch]
# Needed on OpenShift, which restricts the addresses in Endpoints. It has no effect elsewhere.
- apiGroups: [""]
  resources: [endpoints/restricted]
  verbs: [create]
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch, patch]
# Optional: promotions, demotions and failures appear in `kubectl describe`.
- apiGroups: [""]
  resources: [events]
  verbs: [create]
# Used only with PATRONI_KUBERNETES_ENDPOINT_SLICE.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, create, patch]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices/restricted]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: demo
  labels: {application: patroni, cluster-name: demo}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: demo
subjects:
- kind: ServiceAccount
  name: demo
