# Clients use demo-0, the coordinator's primary. demo-workers routes to the primary of any worker, which also accepts
# queries on distributed tables.
apiVersion: v1
kind: Service
metadata:
  name: demo-workers
  labels: {application: patroni, cluster-name: demo}
spec:
  selector: {application: patroni, cluster-name: demo, citus-type: worker, role: primary}
  ports:
  - name: postgresql
    port: 5432
    targetPort: 5432
