//! `/metrics`: Patroni's series with the same names, types, labels and order, followed by our own.

use super::Facts;
use super::status::dcs_last_seen;
use crate::cluster::backup::Job;
use crate::cluster::operation::UpgradeStep;
use crate::cluster::{PgState, ReplicationFault, Role, ScheduleTime};
use crate::config::settings::SynchronousMode;
use crate::dcs::raft::quorum::Quorum;
use crate::diagnosis::backups::BackupStatus;
use crate::ha::site_loss::{Voters, commits_are_protected, dcs_depends_on_one_site};
use crate::types::Wall;
use indexmap::IndexMap;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Write as _;

struct Page {
    text: String,
    labels: String,
}

/// Renders the series in the Prometheus text format.
#[must_use]
pub fn render(facts: &Facts) -> String {
    let mut page = Page::new(facts);
    server(&mut page, facts);
    positions(&mut page, facts);
    cluster(&mut page, facts);
    own(&mut page, facts);
    page.text
}

/// The series that exists only with TLS.
#[must_use]
pub fn render_certificate(facts: &Facts, expiry: Option<Wall>) -> String {
    let mut page = Page::new(facts);
    if let Some(expiry) = expiry {
        let help = "Expiry of the REST API's certificate as Unix time in seconds.";
        page.gauge("patroni_restapi_certificate_expiry", help, expiry.as_second());
    }
    page.text
}

impl Page {
    fn new(facts: &Facts) -> Self {
        let settings = &facts.snapshot.settings;
        let labels = format!("{{scope=\"{}\",name=\"{}\"}}", escape(&settings.scope), escape(&settings.name));
        Self { text: String::with_capacity(6000), labels }
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl std::fmt::Display) {
        self.series(name, help, "gauge", "", value);
    }

    fn counter(&mut self, name: &str, help: &str, value: impl std::fmt::Display) {
        self.series(name, help, "counter", "", value);
    }

    fn series(&mut self, name: &str, help: &str, kind: &str, comment: &str, value: impl std::fmt::Display) {
        let labels = &self.labels;
        // Writing to a String cannot fail.
        write!(self.text, "# HELP {name} {help}\n{comment}# TYPE {name} {kind}\n{name}{labels} {value}\n").ok();
    }
}

fn server(page: &mut Page, facts: &Facts) {
    let version: String = crate::PATRONI_VERSION.split('.').map(|part| format!("{part:0>2}")).collect();
    let help = "Patroni version that the agent implements, two digits per part (040105 is 4.1.5).";
    page.gauge("patroni_version", help, version);
    page.gauge(
        "patroni_postgres_running",
        "1 if PostgreSQL is running and responds to the status query, else 0.",
        u8::from(facts.state() == Some(PgState::Running)),
    );
    let started = facts.status.as_ref().and_then(|s| s.postmaster_start_time.as_deref());
    let help = "Start time of the postmaster as Unix time in seconds; 0 if PostgreSQL does not respond.";
    page.gauge("patroni_postmaster_start_time", help, epoch(started));
}

fn positions(page: &mut Page, facts: &Facts) {
    let role = |wanted: Role| u8::from(facts.role() == wanted);
    let sync = |wanted: SynchronousMode| u8::from(facts.synchronous_standby() == wanted);
    page.gauge("patroni_primary", "1 if PostgreSQL has the primary role, else 0.", role(Role::Primary));
    let location = facts.status.as_ref().filter(|s| !s.in_recovery).map_or(0, |s| s.write_lsn.0);
    let help = "WAL write position (LSN) of a primary, in bytes; 0 on a standby.";
    page.counter("patroni_xlog_location", help, location);
    let help = "1 if this member leads a standby cluster, else 0.";
    page.gauge("patroni_standby_leader", help, role(Role::StandbyLeader));
    page.gauge("patroni_replica", "1 if PostgreSQL has the replica role, else 0.", role(Role::Replica));
    let help = "1 if synchronous_mode is on and the DCS lists this replica as synchronous, else 0.";
    page.gauge("patroni_sync_standby", help, sync(SynchronousMode::On));
    let help = "1 if synchronous_mode is quorum and the DCS lists this replica in the quorum, else 0.";
    page.gauge("patroni_quorum_standby", help, sync(SynchronousMode::Quorum));
    let help = "WAL position (LSN) that a standby has received, in bytes; 0 on a primary.";
    page.counter("patroni_xlog_received_location", help, facts.received().0);
    let help = "WAL position (LSN) that a standby has replayed, in bytes; 0 on a primary.";
    page.counter("patroni_xlog_replayed_location", help, facts.replayed().0);
    let help = "Commit time of the last transaction that a standby has replayed, as Unix time in seconds; else 0.";
    let replayed = facts.standby().and_then(|s| s.replayed_timestamp.as_deref());
    page.gauge("patroni_xlog_replayed_timestamp", help, epoch(replayed));
    let paused = facts.standby().is_some_and(|s| s.replay_paused);
    page.gauge("patroni_xlog_paused", "1 if WAL replay is paused on this standby, else 0.", u8::from(paused));
    let version = facts.snapshot.server.version.filter(|_| facts.status.is_some());
    if version.is_some_and(|v| v.at_least(90_600)) {
        let state = |wanted: &str| u8::from(facts.replication_state() == Some(wanted));
        let help = "1 if the WAL receiver of this standby is streaming, else 0.";
        page.gauge("patroni_postgres_streaming", help, state("streaming"));
        let help = "1 if this standby is not streaming and has a restore_command, else 0.";
        page.gauge("patroni_postgres_in_archive_recovery", help, state("in archive recovery"));
    }
    let help = "PostgreSQL version as in server_version_num (170004 is 17.4); 0 if the server does not respond.";
    page.gauge("patroni_postgres_server_version", help, version.map_or(0, |v| v.0));
}

fn cluster(page: &mut Page, facts: &Facts) {
    let unlocked = facts.cluster.as_ref().is_none_or(|c| c.is_unlocked());
    let help = "1 if no member holds the leader lock or the DCS has not been read for ttl seconds, else 0.";
    page.gauge("patroni_cluster_unlocked", help, u8::from(unlocked));
    let help = "1 while failsafe mode keeps the primary running without the DCS, else 0.";
    page.gauge("patroni_failsafe_mode_is_active", help, u8::from(facts.failsafe_active()));
    let mode = facts.snapshot.settings.global.failsafe_mode;
    page.gauge("patroni_failsafe_mode_enabled", "1 if the setting failsafe_mode is on, else 0.", u8::from(mode));
    let map = facts.snapshot.cluster.as_ref().and_then(|(c, _)| c.failsafe.as_ref());
    let member = map.is_some_and(|map| map.contains_key(&facts.snapshot.settings.name));
    let help = "1 if the failsafe key in the DCS lists this member, else 0.";
    page.gauge("patroni_failsafe_member", help, u8::from(member));
    let help = "Timeline ID of PostgreSQL; 0 if it is unknown.";
    page.gauge("patroni_postgres_timeline", help, facts.timeline().unwrap_or_default());
    let help = "Time of the last successful DCS read as Unix time in seconds; 0 before the first.";
    page.gauge("patroni_dcs_last_seen", help, dcs_last_seen(facts));
    let pending = !facts.snapshot.server.pending_restart.is_empty();
    let help = "1 if a changed PostgreSQL parameter takes effect only after a restart, else 0.";
    page.gauge("patroni_pending_restart", help, u8::from(pending));
    let help = "1 if the cluster is in maintenance mode, which suspends automatic failover, else 0.";
    page.gauge("patroni_is_paused", help, u8::from(facts.paused()));
    let names: Vec<String> =
        PgState::ALL.iter().map(|state| format!("{}={}", *state as u8, state_name(*state))).collect();
    let comment = format!("# Values: {}\n", names.join(", "));
    let value = facts.state().map_or(-1, |state| i16::from(state as u8));
    let help = "State of PostgreSQL as a code: 5 is running, -1 is running but not responding.";
    page.series("patroni_postgres_state", help, "gauge", &comment, value);
    let help = "Effective failover_priority tag; a member with 0 or less is never promoted automatically.";
    page.gauge("patroni_failover_priority", help, facts.failover_priority());
}

/// Series that Patroni does not have.
fn own(page: &mut Page, facts: &Facts) {
    let lease = facts.snapshot.lease_until.map_or(0.0, |until| until.since(facts.now).as_secs_f64());
    let help = "Seconds until this member's leader lease expires; 0 if it is not the leader.";
    page.gauge("patroni_leader_lease_seconds", help, lease);
    let age = facts.now.since(facts.snapshot.cycle_started).as_secs_f64();
    page.gauge("patroni_ha_cycle_age_seconds", "Seconds since the start of the last HA cycle.", age);
    page.gauge("patroni_log_queue_size", "Number of log records queued for writing.", facts.snapshot.log_queue.0);
    let fault = |wanted| u8::from(facts.replication_fault() == Some(wanted));
    let help = "1 if this standby has diverged from the cluster's timeline history, else 0.";
    page.gauge("patroni_replication_diverged", help, fault(ReplicationFault::Diverged));
    let help = "1 if WAL that this standby needs has been removed, else 0.";
    page.gauge("patroni_replication_missing_wal", help, fault(ReplicationFault::MissingWal));
    let help = "1 if this member has the role reporting, else 0.";
    page.gauge("patroni_reporting", help, u8::from(facts.snapshot.settings.membership.is_reporting));
    let own = facts.cluster.as_ref().and_then(|cluster| cluster.member(&facts.snapshot.settings.name));
    let help = "1 if replay on this standby waits for recovery_min_apply_delay, else 0.";
    page.gauge("patroni_replay_awaits_delay", help, u8::from(own.is_some_and(|member| member.awaits_delay())));
    let upgrade = facts.cluster.as_ref().and_then(|cluster| cluster.running_operation()?.upgrade());
    let help = "1 if a major upgrade waits for patronictl upgrade --finish, else 0.";
    page.gauge("patroni_upgrade_awaits_finish", help, u8::from(upgrade.is_some_and(|it| it.step == UpgradeStep::Wait)));
    let help = "1 if this member stays stopped on the old version for a rollback, else 0.";
    page.gauge(
        "patroni_upgrade_kept",
        help,
        u8::from(upgrade.is_some_and(|it| it.keeps(&facts.snapshot.settings.name))),
    );
    if let Some(citus) = &facts.snapshot.settings.citus {
        page.gauge("patroni_citus_group", "Citus group of this member; 0 is the coordinator.", citus.group);
    }
    if let Some(address) = facts.snapshot.settings.vip.address {
        let help = "1 if this host has the virtual IP address, else 0.";
        page.gauge("patroni_vip_held", help, u8::from(crate::sys::vip::is_local(address)));
    }
    sites(page, facts, &Quorum::latest().unwrap_or_default().states());
}

/// Series that exist only in a cluster with sites.
fn sites(page: &mut Page, facts: &Facts, voters: &Voters) {
    let Some(cluster) = &facts.cluster else { return };
    if let Some(protected) = commits_are_protected(cluster, &facts.snapshot.settings.global) {
        let help = "1 if every acknowledged commit is on a standby outside the leader's site, else 0.";
        page.gauge("patroni_commits_cross_sites", help, u8::from(protected));
    }
    if let Some(depends) = dcs_depends_on_one_site(cluster, voters) {
        let help = "1 if one site has half of the voters of the embedded store or more, else 0.";
        page.gauge("patroni_raft_depends_on_one_site", help, u8::from(depends));
    }
}

/// Renders the series of a cluster that takes backups. Those of a further repository have the label `repository`.
#[must_use]
pub fn render_backups(facts: &Facts, now: Wall) -> String {
    let cluster = facts.cluster.as_ref().filter(|_| facts.snapshot.settings.global.standby_cluster.is_none());
    let Some(status) = cluster.map(|cluster| BackupStatus::of(cluster, now)).filter(|it| it.enabled || it.stopped)
    else {
        return String::new();
    };
    let (common, mut families) = (Page::new(facts).labels, IndexMap::<&str, String>::new());
    for (repository, status) in status.all() {
        let own = repository.map(|name| format!(",repository=\"{}\"", escape(name))).unwrap_or_default();
        for (name, help, value) in backup_series(status, &facts.snapshot.settings.name) {
            let family = families.entry(name).or_insert_with(|| format!("# HELP {name} {help}\n# TYPE {name} gauge\n"));
            writeln!(family, "{name}{}{own}}} {value}", common.trim_end_matches('}')).ok();
        }
    }
    families.into_values().collect()
}

/// The name, the help and the value of each series of one repository.
#[rustfmt::skip]
fn backup_series(status: &BackupStatus, me: &str) -> Vec<(&'static str, &'static str, String)> {
    let (last, window, verified) = (status.last_backup.as_ref(), status.windows.last(), status.last_verification.as_ref());
    let unix = |time: Option<Wall>| time.map_or(0, Wall::as_second).to_string();
    let flag = |is_set: bool| u8::from(is_set).to_string();
    let mut series = vec![
        ("patroni_backup_stopped", "1 if the section backup was removed without patronictl backup disable, else 0.",
            flag(status.stopped)),
        ("patroni_archive_lag_seconds", "Age of the oldest completed WAL segment that the repository lacks; NaN if it is unknown.",
            status.archive_lag_seconds.map_or("NaN".into(), |it| it.to_string())),
    ];
    if status.stopped {
        return series;
    }
    series.extend([
        ("patroni_archive_failing", "1 if the repository lacks a segment and the last run of archive_command has failed, else 0.",
            flag(status.archive_failing)),
        ("patroni_backup_last_timestamp_seconds", "End of the last backup as Unix time; 0 without one.",
            unix(last.map(|it| it.ended_at))),
        ("patroni_backup_running", "1 while a backup is running, else 0.",
            flag(status.running.as_ref().is_some_and(|run| run.job != Job::Verify))),
        ("patroni_backup_failed", "1 if the last attempt to take a backup has failed, else 0.",
            flag(status.backup_error.is_some())),
        ("patroni_backup_overdue", "1 if the next backup is overdue, else 0.", flag(status.backup_overdue)),
        ("patroni_backup_bad_pages", "1 if the last backup has pages with a wrong checksum, else 0.",
            flag(last.is_some_and(|it| it.has_bad_pages))),
        ("patroni_backup_window_start_timestamp_seconds", "Start of the newest restore window as Unix time; 0 without one.",
            unix(window.map(|it| it.from))),
        ("patroni_backup_window_end_timestamp_seconds",
            "End of the newest restore window at the last check, as Unix time; 0 without one.", unix(window.map(|it| it.to))),
        ("patroni_backup_window_open", "1 if a backup exists and no segment after it is missing in the archive, else 0.",
            flag(window.is_some_and(|it| it.missing.is_none()))),
        ("patroni_backup_verification_timestamp_seconds", "End of the last test restore as Unix time; 0 without one.",
            unix(verified.map(|it| it.at))),
        ("patroni_backup_verification_duration_seconds", "Duration of the last test restore; 0 unless it has succeeded.",
            verified.map_or(0.0, |it| it.seconds).to_string()),
        ("patroni_backup_verification_failed", "1 if the last test restore has failed, else 0.",
            flag(verified.is_some_and(|it| it.error.is_some()))),
        ("patroni_backup_verification_overdue", "1 if the next test restore is overdue, else 0.",
            flag(status.verification_overdue)),
        ("patroni_backup_repository_failed", "1 if this member cannot use the backup repository, else 0.",
            flag(status.problems.contains_key(me))),
    ]);
    series
}

/// The findings of `doctor`, counted by check, member and severity.
#[must_use]
pub fn render_findings(facts: &Facts, findings: &[Value]) -> String {
    if findings.is_empty() {
        return String::new();
    }
    let mut counts: BTreeMap<String, u32> = BTreeMap::new();
    for finding in findings {
        let label = |name: &str| format!(",{name}=\"{}\"", escape(finding[name].as_str().unwrap_or_default()));
        *counts.entry(["check", "member", "grade"].map(label).concat()).or_default() += 1;
    }
    let (name, common) = ("patroni_findings", Page::new(facts).labels);
    let head = format!("# HELP {name} Findings of patronictl doctor in the whole cluster.\n# TYPE {name} gauge\n");
    let lines =
        counts.iter().map(|(labels, count)| format!("{name}{}{labels}}} {count}\n", common.trim_end_matches('}')));
    std::iter::once(head).chain(lines).collect()
}

/// Fractional seconds since the epoch in Patroni's format; `0` without a timestamp.
fn epoch(postgres: Option<&str>) -> String {
    let moment = postgres.and_then(ScheduleTime::parse).and_then(|t| t.moment());
    moment.map_or_else(|| "0".to_owned(), |m| format!("{:?}", m.as_microsecond() as f64 / 1e6))
}

fn escape(label: &str) -> String {
    label.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

fn state_name(state: PgState) -> &'static str {
    match state {
        PgState::Initdb => "initdb",
        PgState::InitdbFailed => "initdb_failed",
        PgState::CustomBootstrap => "custom_bootstrap",
        PgState::CustomBootstrapFailed => "custom_bootstrap_failed",
        PgState::CreatingReplica => "creating_replica",
        PgState::Running => "running",
        PgState::Starting => "starting",
        PgState::BootstrapStarting => "bootstrap_starting",
        PgState::StartFailed => "start_failed",
        PgState::Restarting => "restarting",
        PgState::RestartFailed => "restart_failed",
        PgState::Stopping => "stopping",
        PgState::Stopped => "stopped",
        PgState::StopFailed => "stop_failed",
        PgState::Crashed => "crashed",
    }
}

#[cfg(test)]
#[path = "metrics_tests.rs"]
mod tests;
