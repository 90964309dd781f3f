//! Builds the status that `/patroni` and the health checks return, and that members read in the leader race.

use super::Facts;
use crate::cluster::{MemberTags, ReplicationConnection, ScheduleTime};
use crate::config::settings::SynchronousMode;
use crate::reports::{AgentInfo, MemberStatus, Progress, ReplicationRow, Xlog};
use serde_json::json;

/// `logger_queue_size` is shown only above this number of queued log lines, which a quiet cycle writes.
const NORMAL_LOG_QUEUE: usize = 2;

#[must_use]
pub fn status(facts: &Facts) -> MemberStatus {
    let snapshot = &facts.snapshot;
    let server = &snapshot.server;
    let (waiting, lost) = snapshot.log_queue;
    let is_log_behind = waiting > NORMAL_LOG_QUEUE;
    let needs_restart = !server.pending_restart.is_empty();
    let reasons = server.pending_restart.iter().map(|(name, change)| (name.clone(), json!(change)));
    let mut status = MemberStatus {
        state: Some(facts.state().map_or("unknown", |s| s.as_str()).to_owned()),
        role: Some(facts.role().as_str().to_owned()),
        pause: flag(facts.paused()),
        cluster_unlocked: flag(facts.cluster.as_ref().is_none_or(|c| c.is_unlocked())),
        failsafe_mode_is_active: flag(facts.failsafe_active()),
        dcs_last_seen: Some(dcs_last_seen(facts)),
        tags: Some(facts.tags()).filter(|tags| !tags.is_empty()),
        database_system_identifier: server.facts.control.as_ref().and_then(|c| Some(c.system_id?.to_string())),
        pending_restart: flag(needs_restart),
        pending_restart_reason: needs_restart.then(|| reasons.collect()),
        patroni: Some(AgentInfo {
            version: Some(crate::PATRONI_VERSION.to_owned()),
            scope: Some(snapshot.settings.scope.clone()),
            name: Some(snapshot.settings.name.clone()),
        }),
        site: snapshot.settings.site.clone(),
        scheduled_restart: snapshot.scheduled_restart.as_ref().map(|restart| {
            let schedule = ("schedule".to_owned(), json!(restart.data.schedule));
            std::iter::once(schedule).chain(restart.data.rest.clone()).collect()
        }),
        checkpoint_before_stop: flag(super::facts::serving_period(snapshot).is_some_and(|it| it.contains(&facts.now))),
        watchdog_failed: flag(snapshot.watchdog_failed),
        disk_full: flag(server.facts.disk_full),
        progress: facts.progress.map(|progress @ Progress { work, bytes, total_bytes }| {
            json!({"work": work, "bytes": bytes, "total_bytes": total_bytes, "percent": progress.percent()})
        }),
        replication_fault: facts.replication_fault(),
        unfenced_primary: snapshot.unfenced_primary.clone(),
        foreign_standby_names: unless_empty(snapshot.foreign_standby_names.clone()),
        guard: facts.guard.map(str::to_owned),
        logger_queue_size: is_log_behind.then_some(waiting),
        logger_records_lost: (is_log_behind && lost > 0).then_some(lost),
        ..server_fields(facts)
    };
    add_election_fields(&mut status, facts);
    status
}

/// Python Patroni does not know `disk_full`, and would leave the lock to this member for its site or its priority. It
/// still gets the position, and so the vote.
pub fn for_python_member(status: &mut MemberStatus) {
    if status.disk_full == Some(true) {
        status.site = None;
        if let Some(tags) = status.tags.as_mut().filter(|tags| MemberTags((*tags).clone()).failover_priority() > 1) {
            tags.insert("failover_priority".to_owned(), 1.into());
        }
    }
}

/// A flag that is not set is absent.
fn flag(is_set: bool) -> Option<bool> {
    is_set.then_some(true)
}

fn unless_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

/// Unix time of the last successful DCS read; 0 if there was none.
#[must_use]
pub fn dcs_last_seen(facts: &Facts) -> i64 {
    facts.snapshot.dcs_last_seen.map_or(0, jiff::Timestamp::as_second)
}

/// Converts a PostgreSQL timestamp to Patroni's format (`2026-05-29 04:32:31.120000+00:00`).
#[must_use]
pub fn moment_text(postgres: &str) -> String {
    ScheduleTime::parse(postgres).map_or_else(|| postgres.to_owned(), |t| t.to_string())
}

/// The fields that need a response of PostgreSQL.
fn server_fields(facts: &Facts) -> MemberStatus {
    let Some(status) = &facts.status else { return MemberStatus::default() };
    let xlog = match facts.standby() {
        Some(standby) => Xlog {
            location: None,
            received_location: Some(facts.received()),
            replayed_location: Some(facts.replayed()),
            replayed_timestamp: Some(standby.replayed_timestamp.as_deref().map(moment_text)),
            paused: Some(standby.replay_paused),
        },
        None => Xlog { location: Some(Some(status.write_lsn)), ..Xlog::default() },
    };
    MemberStatus {
        postmaster_start_time: Some(status.postmaster_start_time.as_deref().map(moment_text)),
        server_version: Some(facts.snapshot.server.version),
        xlog: Some(xlog),
        sync_standby: flag(facts.synchronous_standby() == SynchronousMode::On),
        quorum_standby: flag(facts.synchronous_standby() == SynchronousMode::Quorum),
        timeline: Some(facts.timeline()),
        replication_state: facts.replication_state().map(str::to_owned),
        replication: unless_empty(status.replication.iter().map(connection).collect()),
        replays_own_wal: flag(status.replays_own_wal),
        ..MemberStatus::default()
    }
}

fn connection(row: &ReplicationConnection) -> ReplicationRow {
    ReplicationRow {
        usename: Some(row.usename.clone()),
        application_name: Some(row.application_name.clone()),
        client_addr: Some(row.client_addr.clone()),
        state: Some(row.state.clone()),
        sync_state: Some(row.sync_state.clone()),
        sync_priority: Some(row.sync_priority),
    }
}

fn add_election_fields(out: &mut MemberStatus, facts: &Facts) {
    let Some(election) = facts.for_election else { return };
    out.newest_timeline = facts.newest_on_disk();
    out.ballot = election.ballot;
    out.last_switchover = facts.snapshot.last_switchover;
    out.shutdown_checkpoint = facts.snapshot.server.shutdown_checkpoint;
    let Some(status) = &facts.status else { return };
    out.timeline_start = status.timeline_start;
    out.switch_points = unless_empty(status.switch_points.clone());
    out.complete_location = status.complete_lsn;
}

#[cfg(test)]
#[path = "status_tests.rs"]
mod tests;
