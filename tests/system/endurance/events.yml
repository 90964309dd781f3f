# The events of the endurance test. `Event` in events.rs describes the fields, and host.sh has the functions.

commands:
  - {name: switchover, weight: 4, at: [primary], effect: restart, run: ctl switchover --force}
  - {name: restart, weight: 4, at: [primary, standby], effect: restart, run: ctl restart prod $HOST --force}
  - {name: rolling-restart, weight: 2, at: [primary], effect: restart, run: rolling_restart}
  - {name: parameter, at: [primary], run: ctl edit-config --force -p work_mem=$((5000 + NUMBER))}
  - {name: pg_hba, weight: 2, at: [primary], run: set_pg_hba $NUMBER}
  - {name: shut-out, at: [primary], alone: true, effect: refusal, run: shut_out}
  - {name: reinit, at: [standby, standby2], effect: copy, run: ctl reinit prod $HOST --force --wait}
  - {name: join, at: [spare], local: true, effect: members, run: join_again}
  - {name: remove, weight: 8, at: [primary, standby], when: has_four_hosts, effect: members, run: remove}
  - {name: retire, weight: 0, at: [db1, db2, db3], when: has_four_hosts, effect: members, run: remove}
  - {name: clone, weight: 4, at: [standby], when: has_four_hosts, local: true, alone: true, effect: members, run: stray patroni recover --force, end: remove_stray}
  - {name: abandon, weight: 4, at: [standby], when: has_four_hosts, local: true, alone: true, effect: members, run: stray, end: remove_stray}
  - {name: rotate-passwords, at: [primary], run: ctl rotate passwords --force}
  - {name: rotate-certificates, at: [primary], run: ctl rotate certificates --force}
  - {name: rotate-authority, at: [primary], alone: true, run: ctl rotate certificates --authority --force; new_token}
  - {name: backup, at: [primary], run: ctl backup now}
  - {name: verify-offsite, at: [primary], run: ctl backup verify --name offsite}
  - {name: verify, at: [primary], run: ctl backup verify}
  - {name: maintenance, at: [primary], effect: pause, run: ctl pause, end: resume}
  - {name: restore, at: [primary], alone: true, effect: replacement, discards: later, run: restore --finish}
  - {name: restore-rollback, at: [primary], alone: true, effect: replacement, discards: interim, run: restore --rollback}
  - {name: upgrade, at: [primary], when: is_old_major, alone: true, effect: replacement, run: upgrade --finish}
  - {name: upgrade-rollback, at: [primary], when: can_roll_back, alone: true, effect: replacement, discards: interim, run: upgrade --rollback}
  - {name: upgrade-agent, at: [primary, standby, standby2, witness], when: is_old_agent, local: true, alone: true, run: upgrade_agent}

faults:
  - {name: reboot, weight: 3, at: [primary, standby, standby2, witness], effect: loss, power: true, seconds: 10, run: shut_down}
  - {name: power-loss, weight: 4, at: [primary, standby, standby2, witness], effect: loss, power: true, seconds: 20}
  - {name: agent-killed, weight: 2, at: [primary, standby], seconds: 10, run: signal_agent KILL}
  - {name: agent-frozen, at: [primary, standby, witness], effect: loss, seconds: 15, run: signal_agent STOP, end: signal_agent CONT}
  - {name: postmaster-killed, at: [primary, standby], effect: restart, seconds: 5, run: signal_postmaster KILL}
  - {name: postmaster-frozen, at: [primary, standby], effect: hang, seconds: 20, run: signal_postmaster STOP, end: signal_postmaster CONT}
  - {name: partition, at: [primary, standby, witness], effect: loss, seconds: 20, run: cut_off 10.0.0.0/24, end: reconnect}
  - {name: partition-with-clients, at: [primary, standby2], effect: loss, seconds: 20, run: cut_off 10.0.0.1-10.0.0.4, end: reconnect}
  - {name: disk-slow, at: [primary, standby], effect: delay, seconds: 15, run: slow_disk, end: pkill -KILL -x strace}
  - {name: link-stalled, weight: 2, at: [primary, standby], effect: delay, seconds: 11, run: stall_link 11, end: reconnect}
  - {name: replay-slow, weight: 2, at: [standby, standby2], effect: delay, seconds: 15, run: slow_replay 15}
  - {name: disk-full, at: [primary, standby], effect: hang, seconds: 15, reported: disk, run: fill_disk, end: free_disk}
  - {name: repository-down, weight: 2, at: [repository], seconds: 20, reported: archiv, run: pkill -KILL -x minio, end: start_s3}
  - {name: repository-hangs, at: [repository], seconds: 20, reported: archiv, run: pkill -STOP -x minio, end: pkill -CONT -x minio}
  - {name: repository-full, at: [repository], seconds: 20, reported: archiv, run: fill_disk, end: free_disk}
  - {name: offsite-down, weight: 2, at: [repository], seconds: 10, reported: offsite, run: chmod 0 /mnt/offsite, end: chmod 750 /mnt/offsite}
  - {name: connections-used-up, at: [application], alone: true, effect: refusal, seconds: 15, reported: logins, run: use_up_connections, end: free_connections}
  - {name: rewind-interrupted, weight: 0, at: [standby2], effect: loss, run: interrupt_rewind}

  # These are never drawn. Each must make a check fail.
  - {name: control-lost-row, weight: 0, at: [primary], run: sql 'DELETE FROM inserts WHERE number < 5'}
  - {name: control-skipped-row, weight: 0, at: [application], run: subscriber_sql 'DELETE FROM inserts WHERE number < 5'}
  - {name: control-two-primaries, weight: 0, at: [standby2], seconds: 5, run: promote_unnoticed}
  - {name: control-login, weight: 0, at: [primary], seconds: 10, run: set_pg_hba open}
  - {name: control-stall, weight: 0, at: [primary], run: sql 'LOCK inserts; SELECT pg_sleep(15)'}
  - {name: control-stopped, weight: 0, at: [standby2], effect: loss, run: systemctl stop patroni}
  - {name: control-unreported, weight: 0, at: [primary], reported: disk}
  - {name: control-growth, weight: 0, at: [primary], run: head -c 100M /dev/zero >$STATE/ballast}
  - {name: control-secret, weight: 0, at: [primary], run: cat /mnt/keys >>/var/log/patroni.log}
