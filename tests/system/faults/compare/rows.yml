# The rows of `make compare` that planned.yml does not generate. `Row` in rows.rs describes the fields, and testbed.sh has the functions.
# Each row must fail in a script unless its condition took effect. The longest rows are first, so that they start first.

rows:
  # ---- A rewind and a promotion
  - name: rejoin-fetch-stalls
    action: rejoin
    condition: "`restore_command` stalls for 320 s in a rewind, with `remove_data_directory_on_rewind_failure`"
    members: 2
    settings: &removes {postgresql: {remove_data_directory_on_rewind_failure: true}}
    only_staged_commits: true
    steps:
      - run: diverge
      - power_off: 0
      - run: within 120 is_promoted 1; release_link 1; rm -f postgres-0/disk/data/pg_wal/$(<segment); stall 0 $(<segment)
      - power_on: 0
      - run: reached 0 $(<segment); sleep 320; release 0 $(<segment); sleep 20; expect_data_kept
  - name: rejoin-fetch-dead
    action: rejoin
    condition: one call of `restore_command` hangs in a rewind, with `remove_data_directory_on_rewind_failure`
    members: 2
    settings: *removes
    only_staged_commits: true
    steps:
      - run: diverge
      - power_off: 0
      - run: within 120 is_promoted 1; release_link 1; rm -f postgres-0/disk/data/pg_wal/$(<segment); stall 0 $(<segment) once
      - power_on: 0
      - run: reached 0 $(<segment); sleep 320; expect_data_kept
  - name: switchover-promotion-slow
    action: switchover
    condition: every promotion takes 45 s, with `primary_start_timeout` 0
    members: 2
    settings: {primary_start_timeout: 0}
    steps:
      - run: stall 0 recovery_end 45; stall 1 recovery_end 45; switchover; reached 1 recovery_end; expect_primary 120
      - run: release 0 recovery_end; release 1 recovery_end
  - name: switchover-promotion-dead
    action: switchover
    condition: the candidate's promotion hangs, with `primary_start_timeout` 0
    members: 2
    settings: {primary_start_timeout: 0}
    steps:
      - run: stall 1 recovery_end; switchover; reached 1 recovery_end; expect_primary 360; release 1 recovery_end

  # ---- The replication link
  - name: switchover-link-stalls-in-stop
    action: switchover
    condition: from `before_stop` on, the standby gets no WAL for 15 s, by streaming or from the archive
    members: 2
    steps:
      - run: withhold_rows_in_switchover; sleep 15; release_rows
  - name: switchover-link-dead-in-stop
    action: switchover
    condition: from `before_stop` on, the standby gets no WAL any more
    members: 2
    steps:
      - run: withhold_rows_in_switchover; expect_primary 120; release_rows
  - name: stop-link-stalls-briefly
    action: service stop
    condition: the standby gets no WAL for 8 s
    members: 2
    steps:
      - run: withhold_rows
      - stop: 0
      - run: await_shutdown 0; sleep 8; release_rows; expect_primary 90
      - await_exit: 0
      - start: 0
  - name: restart-sync-link-stalls
    action: restart
    condition: replication to the synchronous standby stalls for 25 s
    mode: synchronous
    members: 2
    # Otherwise the repair comes at about the time of a retransmission, and the next one follows 27 s later.
    prepare: retransmit_often 0
    steps:
      - run: stall_link 1; commit 0 local; lacks_rows 1; restart 0; await_shutdown 0; sleep 25; release_link 1
  - name: lost-host-link-stalls
    action: lost host
    condition: replication to the synchronous standby has stalled for 10 s
    mode: synchronous
    members: 3
    steps:
      - run: sql 0 "SELECT right(application_name, 1) FROM pg_stat_replication WHERE sync_state = 'sync'" >standby
      - run: stall_link $(<standby); sleep 10
      - power_off: 0
      - run: release_link $(<standby); expect_primary 90
      - power_on: 0
  - name: lost-host-catch-up-stalls
    action: lost host
    condition: only a `nofailover` standby has the last local commits, and replication from it stalls for 60 s
    mode: synchronous
    members: 3
    prepare: sed -i /nofailover/s/false/true/ postgres-2/patroni.yml
    steps:
      - run: stall_link 1; commit 0 local; within 30 has_all_rows 2; lacks_rows 1
      - power_off: 0
      - run: sleep 60; release_link 1; expect_primary 60
      - power_on: 0
  - name: reinit-link-stalls
    action: reinit
    condition: the copy stalls for 30 s
    members: 2
    steps:
      - run: stall_link 1; reinit 1; within 60 test ! -e postgres-1/disk/data/PG_VERSION; sleep 30; release_link 1

  # ---- Replay and restore_command
  - name: switchover-replay-blocked
    action: switchover
    condition: a query blocks replay for 25 s
    members: 2
    steps:
      - run: sql 0 'CREATE TABLE locked ()'; within 30 sql 1 'TABLE locked'; lock_table 1 locked 25
      - run: sql 0 'TRUNCATE locked'; commit 0; within 10 process 1 'startup.*waiting'; switchover; await_shutdown 0
  - name: lost-host-replay-stalls
    action: lost host
    condition: replay stalls for 70 s in the promotion, and only the archive has the last rows
    members: 2
    settings: &any_lag {maximum_lag_on_failover: 1000000000}
    only_staged_commits: true
    steps:
      - run: suspend_process 1 startup; stall_link 1; for n in 1 2 3; do commit 0; archive_wal 0; done
      - power_off: 0
      - run: await_log 1 'promoted self|acquir.* lock'; sleep 70; lacks_rows 1; resume_processes; release_link 1; expect_primary 90
      - power_on: 0
  - name: lost-host-fetch-slow
    action: lost host
    condition: each fetch takes 5 s, and only the archive has the last rows
    mode: quorum
    members: 3
    settings: {maximum_lag_on_failover: 1000000000, postgresql: {use_pg_rewind: false}}
    steps:
      - run: for n in 1 2; do stall $n fetch 5; stall_link $n 0; done; commit 0 local; archive_wal 0; lacks_rows 1; lacks_rows 2
      - power_off: 0
      - run: expect_primary 120; within 60 compgen -G 'postgres-?/reached-fetch'; for n in 1 2; do release $n fetch; release_link $n; done
      # Without pg_rewind, the lost host can return only with an empty disk.
      - run: rm -r postgres-0/disk/data
      - power_on: 0
  - name: lost-host-fetch-stalls
    action: lost host
    condition: "`restore_command` stalls for 30 s in the promotion, and only the archive has the last rows"
    members: 2
    settings: *any_lag
    only_staged_commits: true
    trade: {name: silent archive, accepts: [lost_rows]}
    steps:
      - run: stall 1 restore; stall_link 1; commit 0; archive_wal 0; lacks_rows 1
      - power_off: 0
      - run: reached 1 restore; sleep 30; release 1 restore; release_link 1; expect_primary 90
      - power_on: 0
  - name: lost-host-fetch-dead
    action: lost host
    condition: "`restore_command` hangs"
    mode: synchronous
    members: 2
    steps:
      - run: stall 1 restore
      - power_off: 0
      - run: reached 1 restore; expect_primary 100; release 1 restore
      - power_on: 0
  - name: lost-host-voter-stalls
    action: lost host
    condition: replay and the WAL receiver of one standby stall for 75 s
    mode: quorum
    members: 3
    steps:
      - run: suspend_process 2 'startup|walreceiver'; commit 0; lacks_rows 2
      - power_off: 0
      - run: sleep 75; resume_processes; expect_primary 60
      - power_on: 0
  - name: stop-starting-standby-stalls
    action: service stop of a standby
    condition: its start stalls for 46 s
    members: 2
    steps:
      - stop: 1
      - await_exit: 1
      - run: stall 1 restore
      - start: 1
      - run: reached 1 restore; suspend_process 1 startup; sleep 6
      - run: fails sql 1 SELECT; release 1 restore
      - stop: 1
      - run: sleep 40; resume_processes
      - await_exit: 1
      - start: 1

  # ---- archive_command
  - name: restart-archive-stalls-briefly
    action: restart
    condition: "`archive_command` stalls for 20 s within a file"
    members: 1
    steps:
      - run: stall 0 copy; restart 0; await_shutdown 0; reached 0 copy; sleep 20; release 0 copy
  - name: rejoin-archive-stalls
    action: start after a power loss
    condition: "`archive_command` stalls for 20 s within a file"
    members: 1
    steps:
      - run: stall 0 archive fail; switch_wal 0; reached 0 archive
      - power_off: 0
      # Once the lease has expired, the agent runs the command itself, before crash recovery.
      - run: release 0 archive; stall 0 copy; sleep 32
      - power_on: 0
      - run: reached 0 copy; sleep 20; release 0 copy
  - name: switchover-archive-backlog
    action: switchover
    condition: "`archive_command` stalls for 45 s while 24 files wait"
    members: 2
    steps:
      - run: stall 0 archive; for n in {1..24}; do switch_wal 0; done; reached 0 archive; sleep 6; sql 0 CHECKPOINT; sql 1 CHECKPOINT
      - run: switchover; await_shutdown 0; sleep 35; for n in 1 0; do sql $n CHECKPOINT || true; done; sleep 4; release 0 archive

  # ---- The disk
  - name: shared-disk-stalls
    action: none
    condition: all disks stall for 45 s, with `synchronous_commit` off
    members: 2
    prepare: use_ext4 0; use_ext4 1
    steps:
      - run: freeze_disk 0; freeze_disk 1; within 10 waits_for_wal; commit 0 off; sleep 45; thaw_disk 0; thaw_disk 1
  - name: shared-disk-stalls-third-lags
    action: none
    condition: the disks of the primary and its standby stall for 90 s, and a third member lacks the last rows
    members: 3
    prepare: use_ext4 1
    only_staged_commits: true
    steps:
      - run: stall 2 restore fail; stall_link 2; commit 0; within 30 has_all_rows 1; lacks_rows 2
      - run: commit_asynchronously; hang_wal_writer; freeze_disk 1; within 10 waits_for_wal; sleep 90
      - run: thaw_disk 1; release_wal_writer; release_link 2; release 2 restore
  - name: disk-stalls
    action: none
    condition: the primary's disk stalls for 45 s, with `synchronous_commit` off
    members: 2
    prepare: use_ext4 0
    trade: {name: stalled disk, accepts: [lost_rows]}
    steps: &disk_stalls
      - run: freeze_disk 0; within 10 waits_for_wal; commit 0 off; sleep 45; thaw_disk 0
  - name: disk-stalls-within-timeout
    action: none
    condition: the primary's disk stalls for 45 s, with `synchronous_commit` off and `primary_stall_timeout` 120
    members: 2
    settings: {primary_stall_timeout: 120}
    prepare: use_ext4 0
    steps: *disk_stalls
  - name: disk-dead
    action: none
    condition: the primary's WAL writes hang
    mode: synchronous
    members: 2
    steps:
      - run: commit_asynchronously; hang_wal_writer; within 10 waits_for_wal; expect_primary 90; release_wal_writer
  - name: disk-full
    action: none
    condition: the primary's disk is full for 30 s
    mode: synchronous
    members: 2
    steps:
      - inject: disk full on the primary
      - run: fails sql 0 'CREATE TABLE large AS SELECT generate_series(1, 10000)'; await_log 0 'No space left'; sleep 30
      - repair: disk full on the primary
  - name: switchover-disk-full
    action: switchover
    condition: the primary's disk is full
    members: 2
    only_staged_commits: true
    steps:
      - run: stall 0 before_stop 0.1
      - inject: disk full on the primary
      - run: switchover; sleep 15; expect_primary 60
      - repair: disk full on the primary
  - name: lost-host-standby-disk-full
    action: lost host
    condition: only one standby has the last rows, and its disk is full for 70 s
    members: 3
    steps:
      - run: stall_link 2; commit 0; within 30 has_all_rows 1; lacks_rows 2
      - run: mountpoint -q postgres-1/disk; fails dd if=/dev/zero of=postgres-1/disk/filler bs=64k count=32k
      - power_off: 0
      - run: release_link 2; sleep 70; rm postgres-1/disk/filler; expect_primary 90
      - power_on: 0
    only_staged_commits: true

  # ---- The server
  - name: catalog-locked
    action: none
    condition: "`VACUUM FULL pg_authid` waits for 50 s, and the standby lacks the last rows"
    members: 2
    steps:
      - run: stall_link 1; commit 0; lacks_rows 1; lock_catalog 50; sleep 48; release_link 1
  - name: catalog-locked-disk-dead
    action: none
    condition: the primary's WAL writes hang while `pg_authid` is locked
    mode: synchronous
    members: 2
    steps:
      - run: commit_asynchronously; lock_catalog 100; hang_wal_writer; expect_primary 90; release_wal_writer
  - name: catalog-locked-postmaster-dead
    action: none
    condition: the postmaster hangs while `pg_authid` is locked
    mode: synchronous
    members: 2
    steps:
      - run: lock_catalog 100; suspend_process 0 postmaster; expect_primary 90; resume_processes
  - name: postmaster-stalls
    action: none
    condition: the postmaster stalls for 55 s
    members: 2
    only_staged_commits: true
    trade: {name: hung postmaster}
    steps:
      - run: suspend_process 0 postmaster; fails commits 0; sleep 50; resume_processes
  - name: server-dead
    action: none
    condition: all of the primary's processes hang
    mode: synchronous
    members: 2
    steps:
      - inject: PostgreSQL frozen and thawed
      - run: fails commits 0; expect_primary 90
      - repair: PostgreSQL frozen and thawed

  # ---- Hooks and logical clients
  - name: switchover-hooks-slow
    action: switchover
    condition: "`before_stop`, `pre_promote` and each callback take 12 s"
    members: 2
    steps:
      - run: stall 0 before_stop 12; stall 1 pre_promote 12; stall 0 callback 12; stall 1 callback 12; switchover
      - run: reached 0 before_stop; reached 1 pre_promote; reached 0 callback; reached 1 callback
  - name: switchover-subscriber-dead-no-timeout
    action: switchover
    condition: a logical client hangs, with `wal_sender_timeout` 0
    members: 2
    settings:
      ignore_slots: [{name: client}]
      postgresql: {parameters: {wal_level: logical, wal_sender_timeout: 0}}
    trade: {name: stalled subscriber}
    steps:
      - run: subscribe; suspend_client; publish 500; switchover; await_shutdown 0; expect_primary 105; kill -KILL $(<client)
  - name: stop-in-restart-subscriber-slow
    action: service stop during a restart
    condition: a logical client is 80 s behind
    members: 2
    settings:
      ignore_slots: [{name: client}]
      postgresql: {parameters: {wal_level: logical}}
    trade: {name: slow subscriber}
    steps:
      - run: subscribe; publish 8000; is_backlog_unsent; restart 0; await_shutdown 0
      - stop: 0
      - await_exit: 0
      - run: expect_primary 120; expect_published 8000
      - start: 0

  # ---- The DCS
  - name: dcs-stalls
    action: none
    condition: the DCS is down and the checkpointer stalls for 45 s
    members: 2
    trade: {name: fence}
    steps:
      - run: suspend_process 0 checkpointer; commit 0
      - inject: store stopped
      - run: sleep 45; logged 0 'received .* shutdown request'; resume_processes
      - repair: store stopped
  - name: switchover-dcs-stalls
    action: switchover
    condition: the DCS is down for 40 s from `pre_promote` on, before a timeline is reserved
    members: 2
    trade: {name: promotion without the DCS}
    steps:
      - run: commit 0; stall 1 pre_promote; switchover; reached 1 pre_promote
      - inject: store stopped
      - run: release 1 pre_promote; sleep 40
      - repair: store stopped
      - run: expect_primary 120

  # ---- Ordinary failures
  - name: switchover
    action: switchover
    condition: none
    members: 2
    steps:
      - run: switchover; within 90 is_promoted 1
  - name: crash
    action: crash of PostgreSQL
    condition: none
    members: 2
    steps:
      - inject: postmaster killed
      - run: await_log 0 'not properly shut down|was interrupted'
  - name: agent-killed
    action: crash of the agent
    condition: it is not restarted
    mode: synchronous
    members: 2
    steps:
      - inject: agent killed
      - run: within 90 is_promoted 1; sleep 5
      - repair: agent killed
  - name: agent-frozen
    action: none
    condition: the primary's agent hangs
    mode: synchronous
    members: 2
    trade: {name: hung agent}
    steps:
      - inject: agent frozen
      - run: within 90 is_promoted 1; sleep 5
      - repair: agent frozen
  - name: lost-host
    action: lost host
    condition: none
    members: 2
    only_staged_commits: true
    steps:
      - power_off: 0
      - run: fails commits 0; expect_primary 90
      - power_on: 0
  - name: partition
    action: none
    condition: the primary reaches only its clients
    mode: quorum
    members: 3
    steps:
      - inject: primary cut from all but its clients
      - run: fails commits 0; expect_primary 90; sleep 5
      - repair: primary cut from all but its clients
