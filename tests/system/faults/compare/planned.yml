# Each action that a condition lists is a row of `make compare`, named ACTION-CONDITION-ENDING. `Planned` in planned.rs describes the fields,
# and testbed.sh has the functions. By default the clusters have two members and asynchronous replication. A transaction writes during each action.

settings:
  # Otherwise a standby that has stalled is never elected, and nothing can be lost.
  maximum_lag_on_failover: 1000000000
  ignore_slots: [{name: client}]
  postgresql: {parameters: {wal_level: logical}}
settings_of_init: {short_leases: true, ttl: 8, loop_wait: 2, retry_timeout: 3, failsafe_mode: true}
prepare: retransmit_often 0

# An ending runs beside the action. Its argument is the condition's `repair`.
endings:
  - {name: dead, text: hangs, script: stays_dead}
  - {name: stalls, text: stalls for 35 s, script: recovers_after 35}
  - {name: pauses, text: stalls for 12 s, script: recovers_after 12}
  - {name: slow, text: is 100 s behind, script: recovers_after 0}

conditions:
  - name: subscriber
    text: a logical client
    endings: {slow: [switchover, stop, switchover-stop, stop-all]}
    setup: subscribe; publish 10500; is_backlog_unsent
    repair: "true"
    check: expect_published 10500
  - name: subscriber
    text: a logical client
    endings:
      dead: [switchover, stop]
      stalls: &all [switchover, stop, restart, switchover-stop, restart-stop, stop-all]
    setup: subscribe; suspend_client; publish 500; commit 0
    repair: resume_processes
    check: "[ $(<ending) = dead ] || expect_published 500"
  - name: link
    text: the replication link
    endings:
      dead: [switchover, stop, restart-stop]
      stalls: [switchover, stop, restart, switchover-stop, restart-stop]
    setup: withhold_rows; fill_socket postgres-1
    repair: release_rows
  - name: receivewal
    text: pg_receivewal
    endings: {dead: [stop, switchover-stop], stalls: [switchover, stop]}
    setup: receive_wal; suspend_client; fill_socket pg_receivewal; commit 0; within 30 has_all_rows 1
    repair: resume_processes
    check: "[ $(<ending) = dead ] || expect_received_wal"
  - name: checkpointer
    text: the checkpointer
    endings: {dead: [stop], stalls: [stop]}
    setup: suspend_process 0 checkpointer; commit 0
    repair: resume_processes
  - name: archive
    text: "`archive_command`"
    endings: {dead: [switchover, stop]}
    setup: stall 0 copy; switch_wal 0; reached 0 copy; commit 0
    repair: release 0 copy
  - name: third
    text: the link to a third member
    endings: {stalls: [switchover, stop]}
    has_third: true
    setup: &third stall_link 2; fill_socket postgres-2; commit 0
    repair: release_link 2
  - name: init-third
    text: the link to a third member
    endings: {stalls: [switchover, restart, restart-stop]}
    as_init: true
    has_third: true
    setup: *third
    repair: release_link 2
  - name: init-subscriber
    text: a logical client
    endings: {pauses: *all}
    as_init: true
    setup: subscribe; suspend_client; publish 500; commit 0
    repair: resume_processes
    check: expect_published 500

actions:
  - name: switchover
    text: switchover
    steps:
      - run: request_switchover
  - name: stop
    text: service stop
    steps:
      - &stop {stop: 0}
      - &await_exit {await_exit: 0}
      # A reboot takes longer than the election.
      - &await_primary {run: expect_primary 120}
      - &start {start: 0}
  - name: restart
    text: restart
    steps:
      - run: request_restart
  - name: switchover-stop
    text: switchover, then service stop
    # Here and below, a standby that is not connected misses the client's last commits by chance.
    only_staged_commits: true
    steps: [{run: request_switchover}, *stop, *await_exit, *await_primary, *start]
  - name: restart-stop
    text: restart, then service stop
    only_staged_commits: true
    steps: [{run: request_restart}, *stop, *await_exit, *await_primary, *start]
  - name: stop-all
    text: all services stop, and the standby starts first
    only_staged_commits: true
    steps:
      - *stop
      - stop: 1
      - *await_exit
      - await_exit: 1
      - run: await_repair
      - start: 1
      - *await_primary
      - *start

# The keys are regular expressions for the names of rows.
trades:
  (stop|switchover-stop|restart-stop|stop-all)-subscriber-stalls: {name: slow subscriber}
  (stop|switchover-stop)-subscriber-slow: {name: slow subscriber}
  stop-subscriber-dead: {name: slow subscriber}
  stop-receivewal-stalls: {name: slow client in a service stop, accepts: [missing_files]}
  stop-checkpointer-dead: {name: long shutdown checkpoint, accepts: [no_primary]}
