# Replace these passwords, or preferably remove this file from kustomization.yaml and create the secret separately.
apiVersion: v1
kind: Secret
metadata:
  name: demo
  labels: {application: patroni, cluster-name: demo}
type: Opaque
stringData:
  superuser-password: change-me
  replication-password: change-me-too
  rewind-password: change-me-as-well
