# Test fixture: one member of a typical cluster.
name: db-east-1
scope: orders

tags:
  zone: east
  clonefrom: true

postgresql:
  data_dir: /srv/orders/data
  pgpass: /srv/orders/pgpass
  listen: 192.0.2.11:5440
  connect_address: db-east-1.example.org:5440
  parameters:
    unix_socket_directories: /run/orders
  basebackup:
    - checkpoint: fast
    - progress
  authentication:
    superuser: {username: dba, password: example-dba}
    rewind: {username: rewinder, password: example-rewinder}
    replication: {username: streamer, password: example-streamer}

etcd3:
  hosts: ['192.0.2.1:2379', '192.0.2.2:2379', '192.0.2.3:2379']

restapi:
  connect_address: 192.0.2.11:8010
  listen: 0.0.0.0:8010

bootstrap:
  initdb:
    - no-instructions
    - locale: C.UTF-8
  dcs:
    retry_timeout: 8
    loop_wait: 5
    ttl: 25
    postgresql:
      # An empty section is read as null.
      parameters:
      pg_hba:
        - host all all samenet scram-sha-256
        - host replication streamer samenet scram-sha-256
      use_pg_rewind: true
