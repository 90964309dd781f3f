# Only the members and labelled pods may connect to the REST API, and only pods of this namespace to PostgreSQL. Add a
# rule for other clients, and one with port 8008 for Prometheus.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: demo
  labels: {application: patroni, cluster-name: demo}
spec:
  podSelector:
    matchLabels: {application: patroni, cluster-name: demo}
  policyTypes: [Ingress]
  ingress:
  - from:
    - podSelector:
        matchLabels: {application: patroni, cluster-name: demo}
    ports: [{port: 5432}, {port: 8008}]
  - from:
    - podSelector: {}
    ports: [{port: 5432}]
  # Pods of this namespace that run `patroni connect`.
  - from:
    - podSelector:
        matchLabels: {demo-connect: "true"}
    ports: [{port: 8008}]
