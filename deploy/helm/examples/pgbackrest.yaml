# Encrypted backups to S3. Write these lines to a file named `secrets`, and keep a copy outside the cluster:
#   repo1-cipher-pass=A LONG RANDOM PASSPHRASE
#   repo1-s3-key=...
#   repo1-s3-key-secret=...
#
#   kubectl create secret generic db-backup --from-file=secrets
#   helm install db deploy/helm -f deploy/helm/examples/pgbackrest.yaml
#   kubectl exec db-0 -- patronictl backup list
backup:
  repo: s3://db-backup/prod
  existingSecret: db-backup
  options:
    repo1-s3-endpoint: s3.example.com
    repo1-s3-region: eu-central-1
  schedule:
    at: "02:30"
    verifyEvery: 7d
  retention: 30d
