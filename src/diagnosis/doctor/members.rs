//! Who leads, who is there, who could take over, who lags.

use super::{ClusterReport, Findings, Grade, MemberReport};
use crate::cluster::ReplicationFault;
use crate::diagnosis::explain::reason;
use crate::diagnosis::units::{bytes, server_version};
use crate::ha::forecast::Standstill;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    leader(report, out);
    for member_report in &report.members {
        presence(report, member_report, out);
        // The leader of a standby cluster follows another cluster.
        if Some(&member_report.member.name) != report.cluster.leader_name() || report.global.standby_cluster.is_some() {
            replication(report, member_report, out);
        }
        pending_restart(member_report, out);
        foreign_standbys(member_report, out);
    }
    succession(report, out);
    versions(report, out);
}

fn leader(report: &ClusterReport<'_>, out: &mut Findings) {
    match report.cluster.leader_name() {
        None => out.add(
            Grade::Critical,
            "leader",
            None,
            "nobody holds the leader key",
            "See `patronictl explain` for what each member waits for.",
        ),
        Some(name) => match report.cluster.member(name.as_str()) {
            Some(_) => out.ok("leader", None, format!("{name} holds the leader key")),
            None => out.add(
                Grade::Critical,
                "leader",
                None,
                format!("{name} holds the leader key but has no key of its own as a member"),
                "Look at the log of its agent: it cannot write to the store, or has ended.",
            ),
        },
    }
    if report.global.pause {
        let text = "the cluster is paused: nobody takes over by itself";
        out.add(Grade::Warning, "pause", None, text, "End the maintenance with `patronictl resume`.");
    }
}

fn presence(report: &ClusterReport<'_>, member_report: &MemberReport<'_>, out: &mut Findings) {
    let name = Some(member_report.name());
    let leads = report.cluster.leader_name() == Some(&member_report.member.name);
    let grade = if leads { Grade::Critical } else { Grade::Warning };
    if let Err(reason) = &member_report.status {
        let advice = "See that its agent runs and that its REST API can be reached from here and from all members.";
        return out.add(grade, "member", name, format!("its REST API does not answer: {reason}"), advice);
    }
    match member_report.told("state").and_then(Value::as_str) {
        Some("running") => out.ok("member", name, "its agent answers and PostgreSQL runs"),
        Some("creating replica") => {
            out.add(Grade::Warning, "member", name, "its data are being copied", "Wait for the end of the copy.");
        }
        state => {
            let text = format!("its PostgreSQL is not fit: {}", state.unwrap_or("no state"));
            out.add(
                grade,
                "member",
                name,
                text,
                "See `patronictl explain` and the logs of its agent and its PostgreSQL.",
            );
        }
    }
}

/// Whether a standby that runs is fed, and how far it is behind.
fn replication(report: &ClusterReport<'_>, member_report: &MemberReport<'_>, out: &mut Findings) {
    let name = Some(member_report.name());
    if let Some((text, advice)) = replication_fault(member_report) {
        return out.add(Grade::Critical, "replication", name, text, advice);
    }
    if member_report.told("state").and_then(Value::as_str) != Some("running") {
        return;
    }
    let state = member_report.told("replication_state").and_then(Value::as_str);
    // Servers before 9.6 do not tell.
    let tells = member_report.told("server_version").and_then(Value::as_u64).is_none_or(|version| version >= 90_600);
    if state.is_none() && tells {
        let text = "it runs but receives no WAL";
        let advice = "See the log of its PostgreSQL for why it cannot stream; its slot or its history may be lost.";
        return out.add(Grade::Critical, "replication", name, text, advice);
    }
    let position = |key: &str| member_report.told("xlog")?.get(key)?.as_u64();
    let leader = report.cluster.last_lsn().0;
    for (what, position) in [("received", position("received_location")), ("replayed", position("replayed_location"))] {
        let Some(position) = position else { continue };
        let behind = leader.saturating_sub(position);
        if behind > report.global.maximum_lag_on_failover {
            let text = format!("it has not {what} the last {} of WAL", bytes(behind));
            let advice = "Look for a slow network or disk, or long queries that hold replay up on it.";
            return out.add(Grade::Warning, "replication", name, text, advice);
        }
    }
    if member_report.told("xlog").and_then(|x| x.get("paused")) == Some(&Value::Bool(true)) {
        let advice = "Resume it with `SELECT pg_wal_replay_resume()`, or raise the parameters that its log names.";
        return out.add(Grade::Warning, "replication", name, "replay is paused", advice);
    }
    out.ok("replication", name, format!("{} and close behind", state.unwrap_or_default()));
}

/// The finding and its remedy, by the member's answer or else by its key.
fn replication_fault(member_report: &MemberReport<'_>) -> Option<(&'static str, &'static str)> {
    let fault = match &member_report.status {
        Ok(status) => ReplicationFault::deserialize(status.get("replication_fault")?).ok(),
        Err(_) => member_report.member.data.replication_fault,
    };
    Some(match fault? {
        ReplicationFault::Diverged => (
            "it has diverged: it has replayed WAL that is not in the history of the cluster",
            "Run `patronictl reinit` for it, or set use_pg_rewind or remove_data_directory_on_diverged_timelines.",
        ),
        ReplicationFault::MissingWal => (
            "the WAL that it needs has been removed from its upstream server",
            "Run `patronictl reinit` for it, provide a restore_command, or set remove_data_directory_on_missing_wal.",
        ),
    })
}

fn foreign_standbys(primary: &MemberReport<'_>, out: &mut Findings) {
    let names = primary.told("foreign_standby_names").and_then(Value::as_array);
    for name in names.into_iter().flatten().filter_map(Value::as_str) {
        let text =
            format!("another standby is connected to {} under its name, so it cannot be synchronous", primary.name());
        let advice =
            "Find the connection in pg_stat_replication and give that standby another name (application_name).";
        out.add(Grade::Critical, "standby name", Some(name), text, advice);
    }
}

fn pending_restart(member_report: &MemberReport<'_>, out: &mut Findings) {
    if member_report.told("pending_restart") != Some(&Value::Bool(true)) {
        return;
    }
    let reasons = member_report.told("pending_restart_reason").and_then(Value::as_object);
    let names: Vec<&str> = reasons.into_iter().flatten().map(|(name, _)| name.as_str()).collect();
    let text = format!("parameters wait for a restart: {}", names.join(", "));
    out.add(Grade::Warning, "pending restart", Some(member_report.name()), text, "Run `patronictl restart` for it.");
}

fn succession(report: &ClusterReport<'_>, out: &mut Findings) {
    let found = &report.succession;
    match &found.standstill {
        None | Some(Standstill::Paused) => {
            let fit = found.candidates.iter().filter(|c| c.obstacle.is_none()).map(|c| c.name.as_str());
            out.ok("failover", None, format!("could take over: {}", fit.collect::<Vec<_>>().join(", ")));
        }
        Some(Standstill::Alone) => {
            let text = "there is no other member: the loss of the leader is the loss of the service";
            out.add(Grade::Warning, "failover", None, text, "Add a member.");
        }
        Some(Standstill::NoQuorum { votes, quorum }) => {
            let needed = u64::from(*quorum) + 1;
            let text = format!("nobody can take over: {votes} synchronous members could vote, {needed} are needed");
            out.add(Grade::Critical, "failover", None, text, "Bring the missing synchronous members back.");
        }
        Some(Standstill::PrimaryAlive { member }) => {
            let text = format!("nobody can take over: PostgreSQL of {member} accepts writes without the leader lock");
            out.add(Grade::Critical, "failover", None, text, "Start the agent of that member, or stop its PostgreSQL.");
        }
        Some(Standstill::MemberStarting { member }) => {
            let text = format!("a failover would wait for {member}, which has a newer timeline and is starting");
            out.add(Grade::Warning, "failover", None, text, "See the log of its PostgreSQL.");
        }
        Some(Standstill::NobodyFit) => {
            let why = found.candidates.iter().filter_map(|c| Some(format!("{}: {}", c.name, reason(c.obstacle?))));
            let text = format!("nobody can take over ({})", why.collect::<Vec<_>>().join("; "));
            out.add(Grade::Critical, "failover", None, text, "Remove what keeps at least one member from leading.");
        }
    }
}

fn versions(report: &ClusterReport<'_>, out: &mut Findings) {
    let agent = |p: &MemberReport<'_>| Some(p.told("patroni")?.get("version")?.as_str()?.to_owned());
    let server = |p: &MemberReport<'_>| p.told("server_version")?.as_u64().map(server_version);
    for (what, check, of) in [
        ("agents", "agent versions", &agent as &dyn Fn(&MemberReport<'_>) -> Option<String>),
        ("PostgreSQL", "PostgreSQL versions", &server),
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
                let text = format!("{what} differ: {}", lists.collect::<Vec<_>>().join("; "));
                out.add(Grade::Warning, check, None, text, "Finish the upgrade on all members.");
            }
        }
    }
}
