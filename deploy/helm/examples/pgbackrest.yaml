# WAL archiving to S3 with pgBackRest, for a release named db. It needs an image with pgBackRest:
#   docker build -t patroni --build-arg EXTRA_PACKAGES=pgbackrest .
#
#   kubectl create secret generic db-backup --from-literal=key=... --from-literal=secret=...
#   helm install db deploy/helm -f deploy/helm/examples/pgbackrest.yaml
#
# Create the repository once, and then take backups regularly, in the leader's pod:
#   leader=$(kubectl get pod -l cluster-name=db,role=primary -o name)
#   kubectl exec $leader -- pgbackrest stanza-create
#   kubectl exec $leader -- pgbackrest backup
postgresql:
  parameters:
    archive_mode: "on"
    archive_command: pgbackrest archive-push %p
    archive_timeout: 5min

dynamicConfiguration:
  postgresql:
    recovery_conf:
      restore_command: pgbackrest archive-get %f "%p"
    # A new member restores the latest backup. If that fails, it copies the leader.
    create_replica_methods: [pgbackrest, basebackup]
    pgbackrest:
      command: pgbackrest restore
      no_params: true

extraEnv:
- {name: PGBACKREST_STANZA, value: db}
- {name: PGBACKREST_PG1_PATH, value: /var/lib/postgresql/patroni/data}
- {name: PGBACKREST_LOG_LEVEL_FILE, value: "off"}
- {name: PGBACKREST_REPO1_RETENTION_FULL, value: "2"}
- {name: PGBACKREST_REPO1_PATH, value: /pgbackrest}
- {name: PGBACKREST_REPO1_TYPE, value: s3}
- {name: PGBACKREST_REPO1_S3_ENDPOINT, value: s3.example.com}
- {name: PGBACKREST_REPO1_S3_REGION, value: eu-central-1}
- {name: PGBACKREST_REPO1_S3_BUCKET, value: db-backup}
- name: PGBACKREST_REPO1_S3_KEY
  valueFrom: {secretKeyRef: {name: db-backup, key: key}}
- name: PGBACKREST_REPO1_S3_KEY_SECRET
  valueFrom: {secretKeyRef: {name: db-backup, key: secret}}
