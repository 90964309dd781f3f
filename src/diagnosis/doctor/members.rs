//! Checks the leader, the members, replication, failover readiness and versions.

use super::{Check, ClusterReport, Findings, MemberReport, Severity};
use crate::cluster::{HistoryLine, ReplicationFault, slot_name};
use crate::diagnosis::succession::reason;
use crate::diagnosis::units::bytes;
use crate::ha::failsafe::{unfenced_primary_reason, unfenced_primary_remedy};
use crate::ha::forecast::Standstill;
use crate::reports::MemberStatus;
use crate::types::{Lsn, Timeline, Wall};
use std::collections::BTreeMap;
use std::time::Duration;

/// The default application names of programs that stream WAL into an archive.
pub(super) const WAL_STREAMERS: [&str; 3] = ["pg_receivewal", "pg_receivexlog", "barman_receive_wal"];
/// How long a skipped timeline number is reported: the normal interval between base backups.
const GAP_WARNING: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    leader(report, out);
    for member_report in &report.members {
        presence(report, member_report, out);
        // The leader of a standby cluster follows another cluster.
        if Some(&member_report.member.name) != report.cluster.leader_name() || report.global.standby_cluster.is_some() {
            replication(report, member_report, out);
        }
        lost_delay(member_report, out);
        pending_restart(report, member_report, out);
        foreign_standbys(member_report, out);
    }
    succession(report, out);
    streamed_archive(report, out);
    versions(report, out);
}

fn leader(report: &ClusterReport<'_>, out: &mut Findings) {
    match report.cluster.leader_name() {
        None => out.critical(
            Check::Leader,
            None,
            "no member holds the leader lock",
            "Run `patronictl explain` to see what each member is waiting for.",
        ),
        Some(name) => match report.cluster.member(name.as_str()) {
            Some(_) => out.ok(Check::Leader, None, format!("{name} holds the leader lock")),
            None => out.critical(
                Check::Leader,
                None,
                format!("{name} holds the leader lock but has no member key"),
                "Check the log of its agent. It has exited or cannot write to the DCS.",
            ),
        },
    }
    if report.global.pause {
        let text = "the cluster is paused: automatic failover is disabled";
        out.warning(Check::Pause, None, text, "End maintenance mode with `patronictl resume`.");
    }
}

fn presence(report: &ClusterReport<'_>, member_report: &MemberReport<'_>, out: &mut Findings) {
    let name = Some(member_report.name());
    let leads = report.cluster.leader_name() == Some(&member_report.member.name);
    let severity = if leads { Severity::Critical } else { Severity::Warning };
    if let Err(reason) = &member_report.status {
        let advice =
            "Check that the agent is running and that its REST API is reachable from here and from all members.";
        return out.add(severity, Check::Member, name, format!("its REST API does not respond: {reason}"), advice);
    }
    if let Some(version) = report.cluster.kept_version(member_report.name()) {
        let text = format!("it stays stopped on PostgreSQL {version} for a rollback, and cannot take over");
        let advice = "Run `patronictl upgrade --finish` when the new version has been tested.";
        return out.warning(Check::Member, name, text, advice);
    }
    let can_copy = !leads && report.cluster.leader_name().is_some();
    let is_rewinding = member_report.checkup.as_ref().is_some_and(|checkup| checkup.server.rewind_unfinished);
    match member_report.state() {
        Some("start failed") if is_rewinding && can_copy => {
            let advice = format!(
                "Unless its log shows that pg_rewind is running again, run `patronictl reinit {} {}`, which \
                 replaces its data.",
                report.name,
                member_report.name()
            );
            out.add(severity, Check::Member, name, "pg_rewind was interrupted, so PostgreSQL cannot start", &advice);
        }
        Some("running") => {
            let role = if report.cluster.is_reporting(member_report.name()) { " as a reporting member" } else { "" };
            out.ok(Check::Member, name, format!("the agent responds and PostgreSQL is running{role}"));
        }
        Some("creating replica") => {
            let advice = "Wait until the clone has finished.";
            out.warning(Check::Member, name, "its data directory is being cloned", advice);
        }
        state => {
            let text = format!("its PostgreSQL is not ready (state: {})", state.unwrap_or("unknown"));
            let advice = "Run `patronictl explain`, and check the logs of the agent and of PostgreSQL.";
            out.add(severity, Check::Member, name, text, advice);
        }
    }
}

/// Checks whether a running standby receives WAL, and its lag.
fn replication(report: &ClusterReport<'_>, member_report: &MemberReport<'_>, out: &mut Findings) {
    let name = Some(member_report.name());
    if let Some((text, advice)) = replication_fault(report, member_report) {
        return out.critical(Check::Replication, name, text, advice);
    }
    let Ok(status) = &member_report.status else { return };
    if member_report.state() != Some("running") {
        return;
    }
    let is_old_agent = predates_replication_state(status);
    if is_old_agent && report.cluster.leader_name() == Some(&member_report.member.name) {
        // The server that feeds a standby leader is not examined.
        return;
    }
    let is_fed = || is_streamed_to(report, member_report.name());
    let state = status.replication_state.as_deref().or_else(|| (is_old_agent && is_fed()).then_some("streaming"));
    if state.is_none() && is_old_agent {
        let text = "no member reports streaming to it, and its Patroni does not say whether it reads the archive";
        let advice = "Check its PostgreSQL log. Its slot may be missing, or it may have diverged.";
        return out.warning(Check::Replication, name, text, advice);
    }
    // Servers before 9.6 do not report it.
    let reports_state = status.server_version.flatten().is_none_or(|version| version.at_least(90_600));
    let xlog = status.xlog.clone().unwrap_or_default();
    if xlog.paused == Some(true) && member_report.member.is_delayed() {
        let advice = "Resume it with `SELECT pg_wal_replay_resume()` when you have read what you need.";
        return out.warning(Check::Replication, name, "WAL replay is paused", advice);
    }
    let awaits_delay = member_report.member.awaits_delay();
    if awaits_delay && state.is_none() && has_lost_its_wal(report, member_report, xlog.replayed_location) {
        let text = "replay waits for its delay, but the primary no longer retains the WAL that follows its own";
        let advice = "Read from it what you need, and then run `patronictl reinit` for it. To prevent this, enable \
                      backups, or raise max_slot_wal_keep_size above the WAL that is written during the delay.";
        return out.critical(Check::Replication, name, text, advice);
    }
    if awaits_delay && state != Some("streaming") {
        let text = "replay waits for its delay; it connects again when it has replayed the WAL that it can reach";
        return out.ok(Check::Replication, name, text);
    }
    if state.is_none() && reports_state {
        let text = "the standby is running but receives no WAL";
        let advice = "Check its PostgreSQL log for the cause. Its slot may be missing, or it may have diverged.";
        return out.critical(Check::Replication, name, text, advice);
    }
    let replayed = xlog.replayed_location.filter(|_| !awaits_delay);
    for (what, position) in [("received", xlog.received_location), ("replayed", replayed)] {
        let Some(position) = position else { continue };
        let behind = report.cluster.last_lsn().ahead_of(position);
        if behind > report.global.maximum_lag_on_failover {
            let text = format!("the standby has not {what} the last {} of WAL", bytes(behind));
            let advice = "Check for a slow network or disk, and for long queries that block replay.";
            return out.warning(Check::Replication, name, text, advice);
        }
    }
    if xlog.paused == Some(true) {
        let advice = "Resume it with `SELECT pg_wal_replay_resume()`, or raise the parameters that its log names.";
        return out.warning(Check::Replication, name, "WAL replay is paused", advice);
    }
    let lag = if awaits_delay { "and replay waits for its delay" } else { "no significant lag" };
    out.ok(Check::Replication, name, format!("{}, {lag}", state.unwrap_or_default()));
}

fn lost_delay(member_report: &MemberReport<'_>, out: &mut Findings) {
    if member_report.member.data.delay_ended == Some(true) {
        let text = "its delay has ended: a repair has brought its data to the present";
        let advice = "Use a backup to undo earlier mistakes. It is delayed in full again when the delay has passed.";
        out.warning(Check::Replication, Some(member_report.name()), text, advice);
    }
}

/// A delayed standby without an archive finds out only when it connects again, after its delay. Its WAL cannot reach
/// further than the size of its `pg_wal` beyond the position of replay.
fn has_lost_its_wal(report: &ClusterReport<'_>, standby: &MemberReport<'_>, replayed: Option<Lsn>) -> bool {
    let leader = report.members.iter().find(|it| report.cluster.leader_name() == Some(&it.member.name));
    let [of_leader, own] = [leader, Some(standby)].map(|it| it?.checkup.as_ref().map(|checkup| &checkup.server));
    let (Some(of_leader), Some(own_bytes), Some(replayed)) = (of_leader, own.and_then(|it| it.wal_bytes), replayed)
    else {
        return false;
    };
    let slot = of_leader.slots.iter().find(|slot| slot.name == slot_name(standby.name()));
    let retained = slot.and_then(|slot| slot.held).or(of_leader.wal_bytes);
    let is_cascading = standby.member.data.tags.replicatefrom().is_some();
    !is_cascading
        && retained.is_some_and(|it| report.cluster.last_lsn().ahead_of(replayed) > it.saturating_add(own_bytes))
}

fn predates_replication_state(status: &MemberStatus) -> bool {
    let numbers = || -> Option<Vec<u32>> {
        status.patroni.as_ref()?.version.as_ref()?.split('.').map(|part| part.parse().ok()).collect()
    };
    numbers().is_some_and(|version| version < vec![3, 0, 4])
}

/// Whether any member has a streaming WAL sender for this one.
fn is_streamed_to(report: &ClusterReport<'_>, name: &str) -> bool {
    let statuses = report.members.iter().flat_map(|member| &member.status);
    let mut senders = statuses.flat_map(|status| status.replication.iter().flatten());
    senders.any(|row| row.application_name.as_deref() == Some(name) && row.state.as_deref() == Some("streaming"))
}

/// The finding and its advice, from the member's status or else from its key.
fn replication_fault(
    report: &ClusterReport<'_>,
    member_report: &MemberReport<'_>,
) -> Option<(&'static str, &'static str)> {
    let unverified = report.cluster.timeline_key().and_then(|key| key.unverified_until);
    let lines = report.cluster.history.as_ref().map_or(&[][..], |history| &history.lines);
    let is_unverified =
        unverified.is_some_and(|limit| may_fork_until(limit, member_report.member.data.timeline, lines));
    let fault = match &member_report.status {
        Ok(status) => status.replication_fault,
        Err(_) => member_report.member.data.replication_fault,
    };
    let key = report.cluster.timeline_key();
    let is_ahead_of_candidate = key.is_some_and(|key| key.ahead_of_candidate.contains_key(member_report.name()));
    let is_paused =
        member_report.status.as_ref().is_ok_and(|it| it.xlog.as_ref().is_some_and(|xlog| xlog.paused == Some(true)));
    Some(match fault? {
        ReplicationFault::Diverged if is_ahead_of_candidate => (
            "the standby keeps its data, because it has commits that a manual failover could not fetch",
            "Run `patronictl failover --candidate` for it to continue from its data, or `patronictl reinit` to discard \
             those commits.",
        ),
        ReplicationFault::Diverged if is_unverified => (
            "the standby has diverged, and can have commits that the cluster lost when the DCS was empty",
            "Read its log before you run `patronictl reinit`, which discards its data. A failover to it continues from \
             that data instead.",
        ),
        ReplicationFault::Diverged if is_paused && member_report.member.is_delayed() => (
            "the delayed standby has diverged, and is not repaired while its replay is paused",
            "Read from it what you need, because a repair ends its delay. Then run `SELECT pg_wal_replay_resume()`.",
        ),
        ReplicationFault::Diverged => (
            "the standby has diverged: it has replayed WAL that is not in the cluster's history",
            "Unless its log says that the data directory is kept, run `patronictl reinit` for it, or set \
             remove_data_directory_on_diverged_timelines. A rewind needs use_pg_rewind, and checksums or wal_log_hints \
             since before the failover. Its log says if a rewind could keep discarded rows.",
        ),
        ReplicationFault::MissingWal => (
            "the WAL that it needs has been removed from its upstream server",
            match member_report.member.data.copy_obstacle {
                Some(obstacle) => obstacle.advice(),
                None if report.global.remove_data_directory_on_missing_wal => {
                    "It is being copied again. If that fails, read its log, or run `patronictl reinit` for it."
                }
                None => crate::cluster::CopyObstacle::SettingOff.advice(),
            },
        ),
    })
}

/// Whether a member on this timeline may have left the cluster's history at or before `limit`. Every adopted cluster
/// has such a limit, because it began in an empty DCS.
pub(super) fn may_fork_until(limit: (Timeline, Lsn), own: Option<Timeline>, history: &[HistoryLine]) -> bool {
    let own = own.unwrap_or(limit.0);
    let end = history.iter().find(|line| line.timeline == own).map_or(Lsn(0), |line| line.lsn);
    (own, end) <= limit
}

fn foreign_standbys(primary: &MemberReport<'_>, out: &mut Findings) {
    for name in primary.status.iter().flat_map(|status| status.foreign_standby_names.iter().flatten()) {
        let text =
            format!("another standby is connected to {} under its name, so it cannot be synchronous", primary.name());
        let advice =
            "Find the connection in pg_stat_replication and give that standby another name (application_name).";
        out.critical(Check::StandbyName, Some(name), text, advice);
    }
}

fn pending_restart(report: &ClusterReport<'_>, member_report: &MemberReport<'_>, out: &mut Findings) {
    let Ok(status) = &member_report.status else { return };
    if status.pending_restart != Some(true) {
        return;
    }
    let names: Vec<&str> = status.pending_restart_reason.iter().flatten().map(|(name, _)| name.as_str()).collect();
    let text = format!("changed parameters require a restart: {}", names.join(", "));
    // Python Patroni cannot take part in a rolling restart.
    let rolling = if report.members.iter().any(MemberReport::runs_python) { "" } else { " --rolling" };
    let advice = format!("Run `patronictl restart {} --pending{rolling}`.", report.name);
    out.warning(Check::PendingRestart, Some(member_report.name()), text, &advice);
}

fn succession(report: &ClusterReport<'_>, out: &mut Findings) {
    let found = &report.succession;
    match &found.standstill {
        None | Some(Standstill::Paused) => {
            let wins = |name: &String| found.next.as_ref() == Some(name) || found.tied.contains(name);
            let fit =
                found.candidates.iter().filter(|c| c.obstacle.is_none() || wins(&c.name)).map(|c| c.name.as_str());
            out.ok(Check::Failover, None, format!("eligible candidates: {}", fit.collect::<Vec<_>>().join(", ")));
        }
        Some(Standstill::NobodyFit) if found.candidates.iter().all(|it| report.cluster.is_reporting(&it.name)) => {
            let text = "the other running members are reporting ones: a failure of the leader causes an outage";
            out.warning(Check::Failover, None, text, "Add or start a member with the role standby.");
        }
        Some(Standstill::Alone) => {
            let text = "there is no other member: a failure of the leader causes an outage";
            out.warning(Check::Failover, None, text, "Add a member.");
        }
        Some(Standstill::NoQuorum { votes, quorum }) => {
            let needed = u64::from(*quorum) + 1;
            let text = format!(
                "no member can take over: the best candidate has {votes} of the {needed} required quorum votes"
            );
            out.critical(Check::Failover, None, text, "Start the missing synchronous members.");
        }
        Some(Standstill::PrimaryAlive { member }) => {
            let text =
                format!("no member can take over: PostgreSQL on {member} accepts writes without the leader lock");
            out.critical(Check::Failover, None, text, "Start the agent of that member, or stop its PostgreSQL.");
        }
        Some(Standstill::UnfencedPrimary { member }) => {
            let text = format!("no member can take over: {}", unfenced_primary_reason(member));
            out.critical(Check::Failover, None, text, &format!("{}.", unfenced_primary_remedy(member)));
        }
        Some(Standstill::MemberStarting { member }) => {
            let text = format!("a failover would wait for {member}, which has a newer timeline and is starting");
            out.warning(Check::Failover, None, text, "Check its PostgreSQL log.");
        }
        Some(Standstill::DcsLosesMajority { left, total }) => {
            let text = format!(
                "no member can take over if the leader's host is lost: {left} of {total} voters of the embedded store \
                 would be up"
            );
            out.warning(Check::Failover, None, text, "Start the voters that are down, or add a witness.");
        }
        Some(Standstill::NobodyFit) if are_all_being_cloned(report) => {
            let text = "no member can take over until a clone has finished";
            out.warning(Check::Failover, None, text, "Wait; `patronictl list` shows the progress.");
        }
        Some(Standstill::NobodyFit) => {
            let why = found.candidates.iter().filter_map(|c| Some(format!("{}: {}", c.name, reason(c.obstacle?))));
            let text = format!("no member can take over ({})", why.collect::<Vec<_>>().join("; "));
            out.critical(Check::Failover, None, text, "Fix the listed cause on at least one member.");
        }
    }
}

/// Whether the cluster has a leader, and is no worse off than with that member alone.
fn are_all_being_cloned(report: &ClusterReport<'_>) -> bool {
    let Some(leader) = report.cluster.leader_name() else { return false };
    let is_other = |it: &&MemberReport<'_>| it.member.name != *leader && !report.cluster.is_reporting(it.name());
    let mut others = report.members.iter().filter(is_other).peekable();
    others.peek().is_some() && others.all(|it| it.state() == Some("creating replica"))
}

/// `pg_receivewal` never gets the history file of a number that a promotion has skipped.
fn streamed_archive(report: &ClusterReport<'_>, out: &mut Findings) {
    let lines = report.cluster.history.as_ref().map_or(&[][..], |history| &history.lines);
    let current = report.cluster.lineage().timeline();
    let next = lines.iter().skip(1).map(|line| line.timeline).chain([current]);
    let is_recent = |line: &HistoryLine| {
        let at = line.timestamp.as_deref().and_then(|text| text.parse::<Wall>().ok());
        at.is_some_and(|at| report.now.duration_since(at).unsigned_abs() < GAP_WARNING)
    };
    let gaps = lines.iter().zip(next).filter(|(line, next)| line.timeline.0.saturating_add(1) < next.0);
    let Some((line, next)) = gaps.filter(|(line, _)| is_recent(line)).last() else { return };
    let mut names = report.members.iter().flat_map(MemberReport::replication_clients);
    let Some(name) = names.find(|name| WAL_STREAMERS.iter().any(|streamer| name.contains(streamer))) else { return };
    let text = format!(
        "a promotion skipped from timeline {} to {next}, so a restore of an earlier backup from the archive of {name} \
         ends there without an error",
        line.timeline
    );
    let advice = format!("Take a new backup, or restore with recovery_target_timeline = {current}.");
    out.warning(Check::Archive, None, text, &advice);
}

fn versions(report: &ClusterReport<'_>, out: &mut Findings) {
    let agent = |p: &MemberReport<'_>| p.status.as_ref().ok()?.patroni.as_ref()?.version.clone();
    let build = |p: &MemberReport<'_>| p.checkup.as_ref()?.server.versions.running_agent.clone();
    let server = |p: &MemberReport<'_>| p.server_version();
    for (what, check, of) in [
        ("agent", Check::AgentVersions, &agent as &dyn Fn(&MemberReport<'_>) -> Option<String>),
        ("agent", Check::AgentBuilds, &build),
        ("PostgreSQL", Check::PostgresVersions, &server),
    ] {
        let mut by_version: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for member_report in &report.members {
            if let Some(version) = of(member_report) {
                by_version.entry(version).or_default().push(member_report.name());
            }
        }
        match by_version.len() {
            0 => {}
            1 => out.ok(check, None, by_version.into_keys().collect::<String>()),
            _ => {
                let lists = by_version.iter().map(|(version, names)| format!("{version} on {}", names.join(", ")));
                let text = format!("{what} versions differ: {}", lists.collect::<Vec<_>>().join("; "));
                out.warning(check, None, text, "Finish the upgrade on all members.");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{set_status, sick};
    use serde_json::json;

    #[test]
    fn a_standby_of_patroni_3_0_2_is_judged_by_its_sender() {
        let found = |version: &str, sender: &str, state: &str| {
            sick(|report| {
                let fields = json!({"patroni": {"version": version}, "replication_state": null});
                set_status(report, 0, fields.clone());
                set_status(report, 1, fields);
                set_status(report, 0, json!({"replication": [{"application_name": sender, "state": state}]}));
            })
        };
        assert_eq!(found("3.0.2", "b", "streaming"), [""; 0]);
        for (version, sender, state, start) in [
            ("3.0.2", "c", "streaming", "WARNING replication b: no member reports streaming"),
            ("3.0.2", "b", "backup", "WARNING replication b: no member reports streaming"),
            ("3.0.4", "b", "streaming", "CRITICAL replication b"),
        ] {
            let found = found(version, sender, state);
            assert!(found.len() == 1 && found[0].starts_with(start), "{found:?}");
        }
    }
}
