# The settings that all demo members share. The rest comes from the environment (compose.yml) and from the image,
# which sets the name, addresses and paths.
scope: demo
bootstrap:
  dcs:
    # A lost leader is replaced after `ttl`, which cannot be below 20 s without `short_leases`.
    short_leases: true
    ttl: 6
    loop_wait: 1
    retry_timeout: 2
    # A failover loses no acknowledged commit.
    synchronous_mode: quorum
    postgresql:
      use_pg_rewind: true
  initdb:
    - encoding: UTF8
    - data-checksums
postgresql:
  authentication:
    superuser: {username: postgres, password: demo}
    replication: {username: replicator, password: demo}
    rewind: {username: rewind_user, password: demo}
  pg_hba:
    - local all all trust
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
