# What all members of the demonstrations share. The rest comes from the environment (compose.yml) and from the image, which has a
# name, addresses and places.
scope: demo
bootstrap:
  dcs:
    # Quick ones: who is lost without a word is replaced after `ttl`, and 20 s is the least without `short_leases`.
    ttl: 20
    loop_wait: 2
    retry_timeout: 3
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
