# One member of a three-member demo cluster on a single host. It needs etcd on 127.0.0.1:2379.
# The other members are in postgres0.yml and postgres2.yml.

scope: batman
name: postgresql1

restapi:
  listen: 127.0.0.1:8009
  connect_address: 127.0.0.1:8009

etcd3:
  host: 127.0.0.1:2379

# Read once, by the member that creates the cluster. `dcs` becomes the dynamic configuration;
# change it later with `patronictl edit-config`.
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 10
    retry_timeout: 10
    maximum_lag_on_failover: 1048576
    postgresql:
      use_pg_rewind: true
      pg_hba:
        - local all all trust
        - host replication replicator 127.0.0.1/32 scram-sha-256
        - host all all 0.0.0.0/0 scram-sha-256
  initdb:
    - encoding: UTF8
    - data-checksums

postgresql:
  listen: 127.0.0.1:5433
  connect_address: 127.0.0.1:5433
  data_dir: data/postgresql1
  pgpass: /tmp/pgpass1
  authentication:
    superuser:
      username: postgres
      password: patroni
    replication:
      username: replicator
      password: rep-pass
    rewind:
      username: rewind_user
      password: rewind_password
  parameters:
    unix_socket_directories: '..'  # the parent of data_dir
    password_encryption: scram-sha-256

tags:
  noloadbalance: false
  clonefrom: false
  nostream: false
