# promtool test rules patroni.rules.test.yml
rule_files: [patroni.rules.yml]
evaluation_interval: 30s
tests:
  - interval: 30s
    input_series:
      - {series: 'patroni_findings{scope="a",name="one",check="commits",grade="critical"}', values: '1x40'}
      - {series: 'patroni_findings{scope="a",name="one",check="disk",member="two",grade="warning"}', values: '1x40'}
      - {series: 'patroni_findings{scope="a",name="one",check="disk",member="one",grade="ok"}', values: '1x40'}
      - {series: 'patroni_findings{scope="a",name="one",check="pause",grade="warning"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 3m
        alertname: PatroniCriticalFinding
        exp_alerts:
          - exp_labels: {severity: critical, scope: a, check: commits}
            exp_annotations:
              summary: "The check 'commits' of a is critical"
              description: >-
                Run `patronictl doctor` for the cause and the remedy. Commits wait for a standby. In strict mode,
                `patronictl edit-config -s synchronous_mode_strict=false` accepts commits that only the primary has.
      - eval_time: 16m
        alertname: PatroniWarningFinding
        exp_alerts:
          - exp_labels: {severity: warning, scope: a, check: disk, member: two}
            exp_annotations:
              summary: "The check 'disk' of a has a warning on two"
              description: Run `patronictl doctor` for the cause and the remedy.
  - interval: 30s
    input_series:
      - {series: 'patroni_primary{scope="a",name="one"}', values: '1x10 0x10'}
      - {series: 'patroni_primary{scope="a",name="two"}', values: '0x21'}
      - {series: 'patroni_standby_leader{scope="a",name="one"}', values: '0x21'}
      - {series: 'patroni_standby_leader{scope="a",name="two"}', values: '0x21'}
      - {series: 'patroni_primary{scope="b",name="one"}', values: '0x21'}
      - {series: 'patroni_standby_leader{scope="b",name="one"}', values: '1x21'}
    alert_rule_test:
      - {eval_time: 4m, alertname: PatroniNoLeader}
      - eval_time: 8m
        alertname: PatroniNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: "Cluster a has no leader"
              description: No member accepts writes. `patronictl list` and the members' logs show which members could take over and why none has.
  - interval: 30s
    input_series:
      - {series: 'patroni_primary{scope="a",name="one"}', values: '1x10'}
      - {series: 'patroni_primary{scope="a",name="two"}', values: '0 0 1x8'}
      - {series: 'patroni_primary{scope="b",name="one"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 3m
        alertname: PatroniTwoPrimaries
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: "Cluster a has 2 primaries"
              description: More than one server accepts writes. Find the one with the leader lock in `patronictl list`, and stop the others.
  - interval: 1m
    input_series:
      - {series: 'patroni_xlog_location{scope="a",name="one"}', values: '0+100000000x10'}
      - {series: 'patroni_xlog_location{scope="a",name="two"}', values: '0x10'}
      - {series: 'patroni_xlog_replayed_location{scope="a",name="one"}', values: '0x10'}
      - {series: 'patroni_xlog_replayed_location{scope="a",name="two"}', values: '0+50000000x10'}
      - {series: 'patroni_replica{scope="a",name="one"}', values: '0x10'}
      - {series: 'patroni_replica{scope="a",name="two"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 10m
        alertname: PatroniReplicationLag
        exp_alerts:
          - exp_labels: {severity: warning, scope: a, name: two}
            exp_annotations:
              summary: "two (a) is 476.8MiB behind"
              description: A replica that lags more than `maximum_lag_on_failover` cannot take over.
  - interval: 30s
    input_series:
      - {series: 'patroni_leader_lease_seconds{scope="a",name="one"}', values: '20 12 8 4 1 0'}
      - {series: 'patroni_leader_lease_seconds{scope="a",name="two"}', values: '0x5'}
      - {series: 'patroni_primary{scope="a",name="one"}', values: '1x5'}
      - {series: 'patroni_is_paused{scope="a",name="one"}', values: '0x5'}
      - {series: 'patroni_leader_lease_seconds{scope="short",name="one"}', values: '4.9 4.2 4.6 4.1 4.4 4.8'}
      - {series: 'patroni_primary{scope="short",name="one"}', values: '1x5'}
      - {series: 'patroni_is_paused{scope="short",name="one"}', values: '0x5'}
      - {series: 'patroni_leader_lease_seconds{scope="paused",name="one"}', values: '0x5'}
      - {series: 'patroni_primary{scope="paused",name="one"}', values: '1x5'}
      - {series: 'patroni_is_paused{scope="paused",name="one"}', values: '1x5'}
      - {series: 'patroni_primary{scope="a",name="two"}', values: '0x5'}
      - {series: 'patroni_dcs_requests_total{scope="a",name="one",operation="load",result="ok"}', values: '0+10x20'}
      - {series: 'patroni_dcs_requests_total{scope="a",name="two",operation="load",result="ok"}', values: '0+1x30'}
      - {series: 'patroni_dcs_requests_total{scope="a",name="two",operation="load",result="unreachable"}', values: '0+1x30'}
    alert_rule_test:
      - eval_time: 2m
        alertname: PatroniLeaseRunsOut
        exp_alerts:
          - exp_labels: {severity: critical, scope: a, name: one}
            exp_annotations:
              summary: "The leader lock of one (a) expires in 1 s"
              description: The lock is not being renewed in time. PostgreSQL will be stopped before it expires.
      - eval_time: 12m
        alertname: PatroniDcsErrors
        exp_alerts:
          - exp_labels: {severity: warning, scope: a, name: two}
            exp_annotations:
              summary: "50% of the DCS requests of two (a) fail"
              description: See the log for their errors.
  - interval: 30s
    input_series:
      - {series: 'patroni_postgres_timeline{scope="a",name="one"}', values: '3 0 3x20'}
      - {series: 'patroni_postgres_timeline{scope="a",name="new"}', values: '0 0 0 3x18'}
      - {series: 'patroni_postgres_timeline{scope="b",name="one"}', values: '3x10 4x10'}
      - {series: 'up{job="patroni",instance="one"}', values: '0x20'}
      - {series: 'up{job="patroni",instance="two"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 7m
        alertname: PatroniFailover
        exp_alerts:
          - exp_labels: {severity: info, scope: b}
            exp_annotations:
              summary: "Cluster b has a new timeline"
              description: A member was promoted in the last 15 minutes. `patronictl history` shows which one and when.
      - eval_time: 7m
        alertname: PatroniAgentDown
        exp_alerts:
          - exp_labels: {severity: warning, job: patroni, instance: one}
            exp_annotations:
              summary: "The agent at one does not respond"
              description: The member does not take part in the cluster, and no other alert covers its PostgreSQL.
  - interval: 1m
    input_series:
      - {series: 'patroni_raft_voters_down{scope="three",name="one"}', values: '1x20'}
      - {series: 'patroni_raft_failure_tolerance{scope="three",name="one"}', values: '0x20'}
      - {series: 'patroni_raft_voters_down{scope="five",name="one"}', values: '1x10 0x10'}
      - {series: 'patroni_raft_failure_tolerance{scope="five",name="one"}', values: '1x10 2x10'}
      - {series: 'patroni_raft_voters_down{scope="etcd",name="one"}', values: '0x20'}
      - {series: 'patroni_raft_failure_tolerance{scope="etcd",name="one"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 16m
        alertname: PatroniRaftVoterDown
        exp_alerts:
          - exp_labels: {severity: warning, scope: three}
            exp_annotations:
              summary: "Voters of the embedded store of three are down: 1"
              description: Find them with `patronictl raft`. Start them, or remove those that are permanently lost.
      - eval_time: 16m
        alertname: PatroniRaftNoFailureTolerance
        exp_alerts:
          - exp_labels: {severity: critical, scope: three}
            exp_annotations:
              summary: "The embedded store of three cannot lose another voter"
              description: If one more fails, no failover is possible. `patronictl raft` shows which voters are down.
  - interval: 1m
    input_series:
      - {series: 'patroni_commits_cross_sites{scope="exposed",name="one"}', values: '1x5 0x15'}
      - {series: 'patroni_commits_cross_sites{scope="recovered",name="one"}', values: '0x3 1x17'}
      - {series: 'patroni_raft_depends_on_one_site{scope="exposed",name="one"}', values: '1x20'}
      - {series: 'patroni_raft_depends_on_one_site{scope="recovered",name="one"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 16m
        alertname: PatroniCommitsInOneSite
        exp_alerts:
          - exp_labels: {severity: warning, scope: exposed}
            exp_annotations:
              summary: "Commits of exposed do not wait for another site"
              description: The loss of the leader's site could lose them. See `patronictl doctor`.
      - eval_time: 16m
        alertname: PatroniRaftDependsOnOneSite
        exp_alerts:
          - exp_labels: {severity: warning, scope: exposed}
            exp_annotations:
              summary: "One site has half of the voters of exposed or more"
              description: The loss of that site stops the cluster. See `patronictl doctor`.
  - interval: 1m
    input_series:
      - {series: 'patroni_backup_failed{scope="a",name="one"}', values: '1x10'}
      - {series: 'patroni_backup_failed{scope="repaired",name="one"}', values: '1x3 0x7'}
      - {series: 'patroni_backup_overdue{scope="a",name="one"}', values: '1x10'}
      - {series: 'patroni_backup_overdue{scope="repaired",name="one"}', values: '1x3 0x7'}
      - {series: 'patroni_backup_overdue{scope="repaired",name="one",repository="offsite"}', values: '1x10'}
      - {series: 'patroni_backup_bad_pages{scope="a",name="one"}', values: '1x10'}
      - {series: 'patroni_backup_bad_pages{scope="repaired",name="one"}', values: '1x3 0x7'}
      - {series: 'patroni_backup_verification_failed{scope="a",name="one"}', values: '1x10'}
      - {series: 'patroni_backup_verification_failed{scope="repaired",name="one"}', values: '1x3 0x7'}
      - {series: 'patroni_backup_verification_overdue{scope="a",name="one"}', values: '1x10'}
      - {series: 'patroni_backup_verification_overdue{scope="repaired",name="one"}', values: '1x3 0x7'}
      - {series: 'patroni_backup_repository_failed{scope="a",name="one"}', values: '1x10'}
      - {series: 'patroni_backup_repository_failed{scope="repaired",name="one"}', values: '1x3 0x7'}
      - {series: 'patroni_backup_repository_failed{scope="a",name="two"}', values: '1x10'}
      - {series: 'patroni_primary{scope="a",name="one"}', values: '1x10'}
      - {series: 'patroni_primary{scope="a",name="two"}', values: '0x10'}
      - {series: 'patroni_primary{scope="repaired",name="one"}', values: '1x10'}
      - {series: 'patroni_archive_lag_seconds{scope="a",name="one"}', values: '0+60x10'}
      - {series: 'patroni_archive_lag_seconds{scope="repaired",name="one"}', values: '90x2 0x8'}
      - {series: 'patroni_archive_lag_seconds{scope="unknown",name="one"}', values: 'NaN NaN NaN NaN NaN NaN NaN NaN NaN'}
      - {series: 'patroni_archive_lag_seconds{scope="first",name="one"}', values: 'NaN NaN NaN NaN NaN NaN NaN NaN NaN'}
      - {series: 'patroni_archive_failing{scope="a",name="one"}', values: '0x7 1x2'}
      - {series: 'patroni_backup_stopped{scope="a",name="one"}', values: '1x10'}
      # A running backup excuses the lack of a window only if it is the first.
      - {series: 'patroni_backup_window_open{scope="a",name="one"}', values: '0x10'}
      - {series: 'patroni_backup_running{scope="a",name="one"}', values: '1x10'}
      - {series: 'patroni_backup_last_timestamp_seconds{scope="a",name="one"}', values: '9x10'}
      - {series: 'patroni_backup_window_open{scope="first",name="one"}', values: '0x10'}
      - {series: 'patroni_backup_running{scope="first",name="one"}', values: '1x10'}
      - {series: 'patroni_backup_last_timestamp_seconds{scope="first",name="one"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: PatroniArchiveLag
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: "WAL of a does not reach the backup repository"
              description: Recent commits cannot be restored, and WAL may accumulate. See `patronictl doctor`.
      - eval_time: 8m
        alertname: PatroniArchiveFailing
        exp_alerts:
          - exp_labels: {severity: warning, scope: a}
            exp_annotations:
              summary: "The archive_command of a fails"
              description: The primary's log shows the error.
      - eval_time: 8m
        alertname: PatroniArchiveLagUnknown
        exp_alerts:
          - exp_labels: {severity: warning, scope: unknown}
            exp_annotations:
              summary: "The archive lag of unknown is unknown"
              description: No primary has compared its WAL with the repository. See `patronictl doctor`.
      - eval_time: 8m
        alertname: PatroniBackupStopped
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: "The backups of a have stopped"
              description: The section `backup` was removed from the configuration. Run `patronictl backup enable`.
      - eval_time: 8m
        alertname: PatroniBackupFailed
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: "The last backup of a has failed"
              description: The leader tries again every 5 minutes. `patronictl doctor` shows the error.
      - eval_time: 8m
        alertname: PatroniBackupOverdue
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: "A backup of a is overdue"
              description: Run `patronictl backup now`, and check the log of the leader's agent.
          - exp_labels: {severity: critical, scope: repaired, repository: offsite}
            exp_annotations:
              summary: "A backup of repaired is overdue (repository offsite)"
              description: Run `patronictl backup now`, and check the log of the leader's agent.
      - eval_time: 8m
        alertname: PatroniBackupNoWindow
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: "The present state of a cannot be restored"
              description: No backup exists, or the archive lacks a segment. Run `patronictl backup now`.
      - eval_time: 8m
        alertname: PatroniBackupBadPages
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: "The last backup of a has pages with a wrong checksum"
              description: The primary's data is damaged. See `patronictl doctor`.
      - eval_time: 8m
        alertname: PatroniBackupVerificationFailed
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: "The last test restore of a has failed"
              description: The backups may be unusable. `patronictl doctor` shows the error.
      - eval_time: 8m
        alertname: PatroniBackupVerificationOverdue
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: "A test restore of a is overdue"
              description: Run `patronictl backup verify`.
      - eval_time: 8m
        alertname: PatroniBackupPrimaryLacksRepository
        exp_alerts:
          - exp_labels: {severity: critical, scope: a, name: one}
            exp_annotations:
              summary: "The primary one (a) cannot use the backup repository"
              description: No backups are taken, and WAL may accumulate. `patronictl doctor` shows the error.
      - eval_time: 8m
        alertname: PatroniBackupStandbyLacksRepository
        exp_alerts:
          - exp_labels: {severity: warning, scope: a, name: two}
            exp_annotations:
              summary: "two (a) cannot use the backup repository"
              description: It would take no backups after a failover. `patronictl doctor` shows the error.
  - interval: 1m
    input_series:
      - {series: 'patroni_postgres_running{scope="a",name="kept"}', values: '0x1500'}
      - {series: 'patroni_upgrade_kept{scope="a",name="kept"}', values: '1x1500'}
      - {series: 'patroni_upgrade_awaits_finish{scope="a",name="kept"}', values: '1x1500'}
      - {series: 'patroni_replica{scope="a",name="kept"}', values: '1x1500'}
      - {series: 'patroni_xlog_replayed_location{scope="a",name="kept"}', values: '0x1500'}
      - {series: 'patroni_xlog_location{scope="a",name="one"}', values: '900000000x1500'}
    alert_rule_test:
      - {eval_time: 1h, alertname: PatroniPostgresDown, exp_alerts: []}
      - {eval_time: 1h, alertname: PatroniReplicationLag, exp_alerts: []}
      - {eval_time: 23h, alertname: PatroniUpgradeUnfinished, exp_alerts: []}
      - eval_time: 24h30m
        alertname: PatroniUpgradeUnfinished
        exp_alerts:
          - exp_labels: {severity: warning, scope: a}
            exp_annotations:
              summary: The major upgrade of a is not finished
              description: The old files take disk space, and a kept standby cannot take over. Run `patronictl upgrade --finish`.
  # A delayed reporting member is on schedule, then stuck, and then stopped.
  - interval: 30s
    input_series:
      - {series: 'patroni_reporting{scope="a",name="four"}', values: '1x60'}
      - {series: 'patroni_replica{scope="a",name="four"}', values: '1x60'}
      - {series: 'patroni_postgres_streaming{scope="a",name="four"}', values: '0x60'}
      - {series: 'patroni_replay_awaits_delay{scope="a",name="four"}', values: '1x20 0x40'}
      - {series: 'patroni_postgres_running{scope="a",name="four"}', values: '1x45 0x15'}
    alert_rule_test:
      - {eval_time: 10m, alertname: PatroniReplicaNotStreaming}
      - eval_time: 20m
        alertname: PatroniReplicaNotStreaming
        exp_alerts:
          - exp_labels: {severity: warning, scope: a, name: four}
            exp_annotations:
              summary: four (a) is not streaming
              description: The PostgreSQL log shows why the WAL receiver does not connect.
      - {eval_time: 28m, alertname: PatroniPostgresDown}
      - eval_time: 28m
        alertname: PatroniReportingDown
        exp_alerts:
          - exp_labels: {severity: warning, scope: a, name: four}
            exp_annotations:
              summary: PostgreSQL of the reporting member four (a) is not running
              description: The other members do not depend on it. See `patroni_postgres_state` and the member's log.
  - interval: 30s
    input_series:
      - {series: 'patroni_version{scope="a",name="one"}', values: '1x10 stale'}
      - {series: 'patroni_version{scope="b",name="two"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 9m, alertname: PatroniNoTargets}
      - eval_time: 12m
        alertname: PatroniNoTargets
        exp_alerts:
          - exp_labels: {severity: critical, scope: a}
            exp_annotations:
              summary: Prometheus scrapes no member of a
              description: &no_targets >-
                No other alert covers the cluster. If its hosts were replaced, put the present output of
                `patronictl dsn --prometheus` into the configuration.
  - interval: 30s
    alert_rule_test:
      - eval_time: 6m
        alertname: PatroniNoTargets
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: Prometheus scrapes no member, description: *no_targets}
