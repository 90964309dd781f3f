scope: batman
name: one
restapi:
  listen: 127.0.0.1:18008
  connect_address: 10.0.0.1:18008
etcd3:
  srv: example.com
postgresql:
  listen: 127.0.0.1:15432
  connect_address: 10.0.0.1:15432
  data_dir: /nowhere/data
  authentication:
    replication: {username: replicator, password: x}
    superuser: {username: postgres, password: x}
