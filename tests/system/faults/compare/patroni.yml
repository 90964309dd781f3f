# The configuration of every member, for all three agents. hook.sh lets a row delay each command.
scope: batman
name: $NAME
restapi:
  listen: $ADDRESS:8008
  connect_address: $ADDRESS:8008
etcd3:
  hosts: 10.77.0.1:2379,10.77.0.2:2379,10.77.0.3:2379
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 5
    retry_timeout: 10
    postgresql:
      use_pg_rewind: true
      parameters:
        wal_keep_size: 16MB
  initdb:
    - encoding: UTF8
    - data-checksums
    - wal-segsize: "1"
postgresql:
  listen: $ADDRESS:5432
  connect_address: $ADDRESS:5432
  data_dir: $HOME/disk/data
  bin_dir: $BIN
  pgpass: $HOME/pgpass
  authentication:
    superuser: {username: postgres, password: super}
    replication: {username: replicator, password: rep}
  pg_hba:
    - local all all trust
    - host all,replication all 10.77.0.0/24 trust
  basebackup:
    checkpoint: fast
  parameters:
    unix_socket_directories: $HOME
    shared_buffers: 16MB
    wal_buffers: 1MB
    min_wal_size: 32MB
    max_wal_size: 128MB
    archive_mode: "on"
    archive_command: test ! -f $ARCHIVE/%f && sh $HOME/hook.sh archive %p $ARCHIVE/%f
  recovery_conf:
    restore_command: sh $HOME/hook.sh restore $ARCHIVE/%f %p
    recovery_end_command: sh $HOME/hook.sh recovery_end
  before_stop: sh $HOME/hook.sh before_stop
  pre_promote: sh $HOME/hook.sh pre_promote
  callbacks:
    on_start: sh $HOME/hook.sh callback
    on_stop: sh $HOME/hook.sh callback
    on_role_change: sh $HOME/hook.sh callback
# As on a host without a device. The test must not arm that of the machine.
watchdog:
  device: $HOME/no-watchdog
tags:
  nofailover: false
