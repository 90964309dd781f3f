# Alerts for Patroni clusters, based on GET /metrics of all members. Members are compared within a `scope`, so
# separate clusters need different scopes or different Prometheus servers.
groups:
  - name: patroni-cluster
    rules:
      - alert: PatroniNoLeader
        expr: max by (scope) (patroni_primary) + max by (scope) (patroni_standby_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.scope }} has no leader"
          description: No member accepts writes. `patronictl list` and the members' logs show which members could take over and why none has.
      - alert: PatroniNoTargets
        # Without a target, no other rule can fire. The first part also finds one cluster among several.
        expr: >-
          (count by (scope) (present_over_time(patroni_version[1h])) unless count by (scope) (patroni_version))
          or absent_over_time(patroni_version[1h])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus scrapes no member{{ with $labels.scope }} of {{ . }}{{ end }}"
          description: >-
            No other alert covers the cluster. If its hosts were replaced, put the present output of
            `patronictl dsn --prometheus` into the configuration.
      - alert: PatroniTwoPrimaries
        expr: sum by (scope) (patroni_primary) > 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.scope }} has {{ $value }} primaries"
          description: More than one server accepts writes. Find the one with the leader lock in `patronictl list`, and stop the others.
      - alert: PatroniCriticalFinding
        expr: max by (scope, check, member) (patroni_findings{grade="critical"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The check '{{ $labels.check }}' of {{ $labels.scope }} is critical{{ with $labels.member }} on {{ . }}{{ end }}"
          description: >-
            Run `patronictl doctor` for the cause and the remedy.{{ if eq $labels.check "commits" }} Commits wait for a
            standby. In strict mode, `patronictl edit-config -s synchronous_mode_strict=false` accepts commits that only the
            primary has.{{ end }}
      - alert: PatroniWarningFinding
        # These become critical if nobody acts, and have no rule of their own.
        expr: max by (scope, check, member) (patroni_findings{grade="warning", check=~"disk|certificate|slot|host|clocks|indexes"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The check '{{ $labels.check }}' of {{ $labels.scope }} has a warning{{ with $labels.member }} on {{ . }}{{ end }}"
          description: Run `patronictl doctor` for the cause and the remedy.
      - alert: PatroniLockFree
        expr: max by (scope) (patroni_cluster_unlocked) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "No member holds the leader lock of {{ $labels.scope }}"
          description: Members see no leader in the DCS, or have not read it for longer than `ttl`.
      - alert: PatroniFailover
        # It is 0 while PostgreSQL is down, or has no data yet.
        expr: max by (scope) (delta((patroni_postgres_timeline > 0)[15m:30s])) > 0
        labels: {severity: info}
        annotations:
          summary: "Cluster {{ $labels.scope }} has a new timeline"
          description: A member was promoted in the last 15 minutes. `patronictl history` shows which one and when.
      - alert: PatroniPaused
        expr: max by (scope) (patroni_is_paused) == 1
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "Cluster {{ $labels.scope }} is in maintenance mode"
          description: Automatic failover is disabled. Enable it again with `patronictl resume`.
      - alert: PatroniUpgradeUnfinished
        expr: max by (scope) (patroni_upgrade_awaits_finish) == 1
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "The major upgrade of {{ $labels.scope }} is not finished"
          description: The old files take disk space, and a kept standby cannot take over. Run `patronictl upgrade --finish`.
      - alert: PatroniFailsafe
        expr: max by (scope) (patroni_failsafe_mode_is_active) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} runs without its DCS"
          description: Failsafe mode keeps the primary running. It steps down if any member becomes unreachable.
  - name: patroni-member
    rules:
      - alert: PatroniAgentDown
        expr: up{job="patroni"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The agent at {{ $labels.instance }} does not respond"
          description: >-
            The member does not take part in the cluster, and no other alert covers its PostgreSQL.{{ if $labels.member_role }}
            It is a reporting member, so the others do not depend on it.{{ end }}
      - alert: PatroniPostgresDown
        expr: >-
          patroni_postgres_running == 0 unless on (scope, name) patroni_upgrade_kept == 1
          unless on (scope, name) patroni_reporting == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "PostgreSQL of {{ $labels.name }} ({{ $labels.scope }}) is not running"
          description: See `patroni_postgres_state` and the member's log.
      - alert: PatroniReportingDown
        expr: patroni_postgres_running == 0 and on (scope, name) patroni_reporting == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "PostgreSQL of the reporting member {{ $labels.name }} ({{ $labels.scope }}) is not running"
          description: The other members do not depend on it. See `patroni_postgres_state` and the member's log.
      - alert: PatroniDcsSilent
        expr: time() - patroni_dcs_last_seen > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) has not read the DCS for {{ $value | humanizeDuration }}"
          description: A leader that cannot renew its lock steps down.
      - alert: PatroniReplicationLag
        expr: >-
          max by (scope) ({__name__=~"patroni_xlog_location|patroni_xlog_received_location"})
          - on (scope) group_right () (patroni_xlog_replayed_location and on (scope, name) patroni_replica == 1)
          > 100 * 1024 * 1024 unless on (scope, name) patroni_upgrade_kept == 1
          unless on (scope, name) max_over_time(patroni_replay_awaits_delay[2m]) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) is {{ $value | humanize1024 }}B behind"
          description: A replica that lags more than `maximum_lag_on_failover` cannot take over.
      - alert: PatroniReplicaNotStreaming
        expr: >-
          patroni_postgres_streaming == 0 and on (scope, name) patroni_replica == 1
          unless on (scope, name) max_over_time(patroni_replay_awaits_delay[2m]) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) is not streaming"
          description: The PostgreSQL log shows why the WAL receiver does not connect.
      - alert: PatroniReplicaDiverged
        expr: patroni_replication_diverged == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) has diverged from the leader"
          description: It serves no reads and cannot take over. It needs pg_rewind or `patronictl reinit`.
      - alert: PatroniReplicaMissingWal
        expr: patroni_replication_missing_wal == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The WAL that {{ $labels.name }} ({{ $labels.scope }}) needs has been removed"
          description: It serves no reads and cannot catch up. Run `patronictl reinit`.
      - alert: PatroniOldTimeline
        expr: >-
          max by (scope) (patroni_postgres_timeline)
          - on (scope) group_right () (patroni_postgres_timeline and on (scope, name) patroni_postgres_running == 1) > 0
          unless on (scope, name) max_over_time(patroni_replay_awaits_delay[2m]) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) is on an old timeline"
          description: It may have diverged and need a rewind or `patronictl reinit`.
      - alert: PatroniReplayPaused
        expr: patroni_xlog_paused == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Replay of {{ $labels.name }} ({{ $labels.scope }}) is paused"
          description: It cannot take over. Resume replay with `SELECT pg_wal_replay_resume()`.
      - alert: PatroniPendingRestart
        expr: patroni_pending_restart == 1
        for: 24h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) has a pending restart"
          description: Changed settings are not in effect yet. `patronictl restart CLUSTER --pending` applies them.
  # Python Patroni members lack these metrics and raise none of these alerts.
  - name: patroni-agent
    rules:
      - alert: PatroniLeaseRunsOut
        # A short lease is below 5 s even when it has just been renewed.
        expr: >-
          patroni_leader_lease_seconds < 5 and patroni_leader_lease_seconds <= max_over_time(patroni_leader_lease_seconds[10m]) / 2
          and on (scope, name) patroni_primary == 1 and on (scope, name) patroni_is_paused == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "The leader lock of {{ $labels.name }} ({{ $labels.scope }}) expires in {{ $value }} s"
          description: The lock is not being renewed in time. PostgreSQL will be stopped before it expires.
      - alert: PatroniLoopStuck
        expr: patroni_ha_cycle_age_seconds > 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The HA loop of {{ $labels.name }} ({{ $labels.scope }}) has not started a cycle for {{ $value }} s"
          description: The agent exits after a few minutes. Its log shows what it is waiting for.
      - alert: PatroniCyclesGivenUp
        expr: increase(patroni_cycles_given_up_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) abandoned HA cycles"
          description: PostgreSQL did not report its status in time, or there is a bug. The log shows which.
      - alert: PatroniSlowCycles
        expr: histogram_quantile(0.9, sum by (scope, name, le) (rate(patroni_cycle_duration_seconds_bucket[10m]))) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "HA cycles of {{ $labels.name }} ({{ $labels.scope }}) are slow"
          description: More than 10% of the cycles take over 5 s. Check the DCS request durations and the machine's load.
      - alert: PatroniSlowDcs
        expr: histogram_quantile(0.9, sum by (scope, name, le) (rate(patroni_dcs_request_duration_seconds_bucket[10m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "DCS requests of {{ $labels.name }} ({{ $labels.scope }}) are slow"
          description: More than 10% of the requests take over 1 s. The leader steps down if they exceed `retry_timeout`.
      - alert: PatroniDcsErrors
        expr: >-
          sum by (scope, name) (rate(patroni_dcs_requests_total{result=~"unreachable|unknown|refused|abandoned"}[5m]))
          / sum by (scope, name) (rate(patroni_dcs_requests_total[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the DCS requests of {{ $labels.name }} ({{ $labels.scope }}) fail"
          description: See the log for their errors.
      - alert: PatroniRaftVoterDown
        expr: max by (scope) (patroni_raft_voters_down) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Voters of the embedded store of {{ $labels.scope }} are down: {{ $value }}"
          description: Find them with `patronictl raft`. Start them, or remove those that are permanently lost.
      - alert: PatroniRaftNoFailureTolerance
        expr: min by (scope) (patroni_raft_failure_tolerance and on (scope, name) patroni_raft_voters_down > 0) == 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The embedded store of {{ $labels.scope }} cannot lose another voter"
          description: If one more fails, no failover is possible. `patronictl raft` shows which voters are down.
      - alert: PatroniCommitsInOneSite
        expr: max by (scope) (patroni_commits_cross_sites) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Commits of {{ $labels.scope }} do not wait for another site"
          description: The loss of the leader's site could lose them. See `patronictl doctor`.
      - alert: PatroniRaftDependsOnOneSite
        expr: max by (scope) (patroni_raft_depends_on_one_site) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "One site has half of the voters of {{ $labels.scope }} or more"
          description: The loss of that site stops the cluster. See `patronictl doctor`.
      - alert: PatroniLogLinesLost
        expr: increase(patroni_log_records_lost_total[15m]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) has lost log lines"
          description: The log's disk or pipe is too slow for `log.max_queue_size`.
  # Only clusters with backups have these metrics.
  - name: patroni-backup
    rules:
      - alert: PatroniArchiveLag
        expr: max by (scope, repository) (patroni_archive_lag_seconds) >= 60
        for: 4m
        labels: {severity: critical}
        annotations:
          summary: "WAL of {{ $labels.scope }} does not reach the backup repository{{ with $labels.repository }} {{ . }}{{ end }}"
          description: Recent commits cannot be restored, and WAL may accumulate. See `patronictl doctor`.
      - alert: PatroniArchiveFailing
        expr: max by (scope, repository) (patroni_archive_failing) == 1
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: "The archive_command of {{ $labels.scope }} fails"
          description: The primary's log shows the error.
      - alert: PatroniArchiveLagUnknown
        expr: >-
          count by (scope, repository) (patroni_archive_lag_seconds) unless count by (scope, repository) (patroni_archive_lag_seconds >= 0)
          unless max by (scope, repository) (patroni_backup_last_timestamp_seconds) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The archive lag of {{ $labels.scope }} is unknown{{ with $labels.repository }} (repository {{ . }}){{ end }}"
          description: No primary has compared its WAL with the repository. See `patronictl doctor`.
      - alert: PatroniBackupStopped
        expr: max by (scope, repository) (patroni_backup_stopped) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The backups of {{ $labels.scope }} have stopped{{ with $labels.repository }} (repository {{ . }}){{ end }}"
          description: The section `backup` was removed from the configuration. Run `patronictl backup enable`.
      - alert: PatroniBackupFailed
        expr: max by (scope, repository) (patroni_backup_failed) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The last backup of {{ $labels.scope }} has failed{{ with $labels.repository }} (repository {{ . }}){{ end }}"
          description: The leader tries again every 5 minutes. `patronictl doctor` shows the error.
      - alert: PatroniBackupOverdue
        expr: max by (scope, repository) (patroni_backup_overdue) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A backup of {{ $labels.scope }} is overdue{{ with $labels.repository }} (repository {{ . }}){{ end }}"
          description: Run `patronictl backup now`, and check the log of the leader's agent.
      - alert: PatroniBackupNoWindow
        expr: >-
          min by (scope, repository) (patroni_backup_window_open
          unless (patroni_backup_running == 1 and patroni_backup_last_timestamp_seconds == 0)) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The present state of {{ $labels.scope }} cannot be restored{{ with $labels.repository }} (repository {{ . }}){{ end }}"
          description: No backup exists, or the archive lacks a segment. Run `patronictl backup now`.
      - alert: PatroniBackupBadPages
        expr: max by (scope, repository) (patroni_backup_bad_pages) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The last backup of {{ $labels.scope }} has pages with a wrong checksum{{ with $labels.repository }} (repository {{ . }}){{ end }}"
          description: The primary's data is damaged. See `patronictl doctor`.
      - alert: PatroniBackupVerificationFailed
        expr: max by (scope, repository) (patroni_backup_verification_failed) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The last test restore of {{ $labels.scope }} has failed{{ with $labels.repository }} (repository {{ . }}){{ end }}"
          description: The backups may be unusable. `patronictl doctor` shows the error.
      - alert: PatroniBackupVerificationOverdue
        expr: max by (scope, repository) (patroni_backup_verification_overdue) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A test restore of {{ $labels.scope }} is overdue{{ with $labels.repository }} (repository {{ . }}){{ end }}"
          description: Run `patronictl backup verify`.
      - alert: PatroniBackupPrimaryLacksRepository
        expr: patroni_backup_repository_failed == 1 and on (scope, name) patroni_primary == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The primary {{ $labels.name }} ({{ $labels.scope }}) cannot use the backup repository{{ with $labels.repository }} {{ . }}{{ end }}"
          description: No backups are taken, and WAL may accumulate. `patronictl doctor` shows the error.
      - alert: PatroniBackupStandbyLacksRepository
        expr: patroni_backup_repository_failed == 1 and on (scope, name) patroni_primary == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) cannot use the backup repository{{ with $labels.repository }} {{ . }}{{ end }}"
          description: It would take no backups after a failover. `patronictl doctor` shows the error.
