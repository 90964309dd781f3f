# The Endpoints demo-config, demo-sync and demo-failover hold the cluster's state, and are deleted with the services of
# these names. Do not add those here: the pod of rollout.yaml creates them, so that `kubectl delete -k` keeps them.
#
# demo: the primary. It has no selector: the leader writes its own address into the Endpoints of this name.
# (With ConfigMaps add the selector of demo-replicas with `role: primary`.)
apiVersion: v1
kind: Service
metadata:
  name: demo
  labels: {application: patroni, cluster-name: demo}
spec:
  ports:
  - name: postgresql
    port: 5432
    targetPort: 5432
---
# demo-replicas: for reads that may lag slightly. A replica that is not ready gets no connections.
apiVersion: v1
kind: Service
metadata:
  name: demo-replicas
  labels: {application: patroni, cluster-name: demo}
spec:
  selector: {application: patroni, cluster-name: demo, role: replica}
  ports:
  - name: postgresql
    port: 5432
    targetPort: 5432
---
# demo-members: DNS names of the pods (demo-0.demo-members), including those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: demo-members
  labels: {application: patroni, cluster-name: demo}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {application: patroni, cluster-name: demo}
  ports:
  - name: postgresql
    port: 5432
  - name: patroni
    port: 8008
---
# Draining nodes evicts one member at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: demo
  labels: {application: patroni, cluster-name: demo}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {application: patroni, cluster-name: demo}
