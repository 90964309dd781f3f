//! One cluster or Citus group as the page shows it. No I/O.
//!
//! Fields are picked one by one: connection strings and the values of parameters may hold passwords.

use super::origin;
use crate::client_config::Driver;
use crate::client_config::connection_string;
use crate::cluster::{Cluster, ClusterView, MemberTags, MemberView, PeerStatus};
use crate::diagnosis::backups::BackupStatus;
use crate::diagnosis::doctor::{self, Check, ClusterReport, DcsReport, MemberReport, Severity};
use crate::diagnosis::response::Response;
use crate::diagnosis::sites;
use crate::diagnosis::succession::{place_in_line, reason, successor};
use crate::ha::forecast::{Succession, succession};
use crate::ha::site_loss::{SiteLoss, Voters, site_losses};
use crate::ha::sync::appearance;
use crate::reports::MemberStatus;
use crate::reports::ReplicationRow;
use crate::types::{Lsn, Wall};
use clap::ValueEnum;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The status of each member that responds, by name.
type Statuses<'a> = BTreeMap<&'a str, MemberStatus>;

/// `responses` and `checkups` are in the order of `cluster.members`.
pub fn group(
    scope: &str,
    number: Option<u32>,
    cluster: &Cluster,
    responses: &[Response],
    checkups: &[Option<Response>],
    dcs: DcsReport,
    now: Wall,
) -> Value {
    let voters = &dcs.quorum.clone().unwrap_or_default().states();
    let members: Vec<_> = cluster.members.iter().collect();
    let named = || members.iter().map(|member| member.name.as_str()).zip(responses);
    let statuses: Statuses = named().filter_map(|(name, response)| Some((name, response.read()?))).collect();
    let peers: Vec<PeerStatus> = named().map(|(name, response)| response.peer(name)).collect();
    let leader = &cluster.leader_name().and_then(|name| statuses.get(name.as_str())).cloned().unwrap_or_default();
    let written = leader.location().or(leader.xlog.as_ref().and_then(|xlog| xlog.received_location));
    let position = written.unwrap_or(cluster.last_lsn());
    let (global, complaints) = cluster.global();
    let reports = members.iter().zip(responses).zip(checkups).map(|((member, response), checkup)| {
        MemberReport::new(member, response, checkup.as_ref().filter(|_| response.is_there()))
    });
    let report = ClusterReport {
        name: scope,
        succession: succession(cluster, &global, written, &peers).with_voters(cluster, voters),
        sites: site_losses(cluster, &global, written, &peers, voters),
        members: reports.collect(),
        cluster,
        global,
        complaints,
        expected: None,
        store: Duration::ZERO,
        dcs,
        own_certificates: Vec::new(),
        now,
    };
    let mut findings = doctor::examine(&report);
    // This check concerns the connection of patronictl to the DCS.
    findings.retain(|finding| finding.check != Check::Store || finding.member.is_some());
    for (member, _) in members.iter().zip(checkups).filter(|(_, c)| !c.as_ref().is_some_and(Response::is_there)) {
        let own = findings
            .iter_mut()
            .filter(|f| f.check == Check::Machine && f.member.as_deref() == Some(member.name.as_str()));
        own.for_each(|finding| (finding.severity, finding.text) = (Severity::Unknown, "not checked yet".to_owned()));
    }
    let view = ClusterView::of(cluster);
    let shown = |view| member(view, cluster, &statuses, &report.succession, position, now);
    let for_driver = |driver: &Driver| {
        let string = connection_string(cluster, *driver)?;
        Some(json!({"name": driver.to_possible_value()?.get_name(), "string": string, "note": driver.note()}))
    };
    json!({
        "group": number,
        "leader": cluster.leader_name(),
        "position": position.0,
        "connect": crate::reports::connect_command(cluster),
        "uri": connection_string(cluster, Driver::Libpq),
        "drivers": Driver::value_variants().iter().filter_map(for_driver).collect::<Vec<_>>(),
        "paused": view.pause,
        "ttl": crate::ha::short_leases::ttl_in_force(report.cluster, &report.global).as_secs(),
        "loop_wait": report.global.loop_wait.as_secs(),
        "maximum_lag": report.global.maximum_lag_on_failover,
        "scheduled_switchover": view.scheduled_switchover.as_ref().map(|s| json!({"at": s.at, "to": s.to})),
        "operation": view.operation,
        "backup": BackupStatus::of(cluster, now),
        "commits": doctor::Commits::of(leader, leader.synchronous_standby_names(), leader.synchronous_commit()),
        "next": report.succession.next,
        "automatic": report.succession.next.is_some() && report.succession.standstill.is_none(),
        "successor": successor(&report.succession),
        "loss": loss(&report.succession, leader),
        "members": view.members.iter().map(shown).collect::<Vec<_>>(),
        "witnesses": witnesses(cluster, voters),
        "reporting": reporting(cluster),
        "sites": report.sites.iter().map(|site| site_loss(site, cluster, leader)).collect::<Vec<_>>(),
        "findings": findings,
    })
}

/// The delay in seconds of each reporting member, also of those that are off.
fn reporting(cluster: &Cluster) -> BTreeMap<&String, u64> {
    let all = cluster.enrolled().into_iter().flat_map(|membership| &membership.members);
    all.filter(|(_, entry)| entry.is_reporting()).map(|(name, entry)| (name, entry.purpose.delay)).collect()
}

/// `running` is null until this member has checked the voters.
fn witnesses(cluster: &Cluster, voters: &Voters) -> Vec<Value> {
    let all = cluster.enrolled().into_iter().flat_map(|membership| &membership.members);
    let shown = all.filter(|(_, entry)| entry.is_witness()).map(|(name, entry)| {
        let address = entry.raft_address().unwrap_or_default();
        let running = voters.iter().find(|(voter, _)| *voter == address).map(|(_, is_up)| is_up);
        json!({"name": name, "address": address, "running": running})
    });
    shown.collect()
}

fn loss(succession: &Succession, leader: &MemberStatus) -> Vec<String> {
    let commits_are_safe = succession.commits_are_safe && local_commit(leader).is_none();
    crate::diagnosis::succession::loss(&Succession { commits_are_safe, ..succession.clone() })
}

fn site_loss(site: &SiteLoss, cluster: &Cluster, leader: &MemberStatus) -> Value {
    let mut site = site.clone();
    site.failover.iter_mut().for_each(|failover| failover.commits_are_safe &= local_commit(leader).is_none());
    let text = sites::lines(&site, cluster.leader_name().map(|name| name.as_str()));
    json!({"name": site.site, "grade": sites::severity(&site), "text": text})
}

fn member(
    view: &MemberView,
    cluster: &Cluster,
    statuses: &Statuses<'_>,
    succession: &Succession,
    position: Lsn,
    now: Wall,
) -> Value {
    let status = statuses.get(view.name.as_str()).cloned().unwrap_or_default();
    let xlog = status.xlog.clone().unwrap_or_default();
    let replayed = xlog.replayed_location;
    let lag = replayed.filter(|_| !view.is_leader()).map(|replayed| position.ahead_of(replayed));
    let last_commit = xlog.replayed_timestamp.flatten().and_then(|text| text.parse::<Wall>().ok());
    let lag_seconds =
        lag.and_then(|lag| if lag == 0 { Some(0) } else { Some(now.duration_since(last_commit?).as_secs().max(0)) });
    let sender = sender(&view.name, statuses);
    let tags = MemberTags(view.tags.clone());
    let wanted = tags.replicatefrom().filter(|name| cluster.member(name).is_some());
    let upstream = sender.map(|(name, _)| name).or(wanted).or(cluster.leader_name().map(|name| name.as_str()));
    let candidate = succession.candidates.iter().find(|candidate| candidate.name == view.name);
    let in_line = candidate.and_then(|candidate| place_in_line(succession, candidate));
    json!({
        "name": view.name,
        "role": view.role,
        "server_role": status.role,
        "state": status.replication_state.as_ref().or(status.state.as_ref()).unwrap_or(&view.state),
        "reachable": statuses.contains_key(view.name.as_str()),
        "origin": view.api_url.as_deref().and_then(origin::of_api_url),
        "site": view.site,
        "host": view.host,
        "port": view.port,
        "timeline": status.timeline.flatten().or(view.timeline),
        "lsn": status.location().or(replayed).map(|lsn| lsn.to_string()),
        "lag": lag,
        "lag_seconds": lag_seconds,
        "upstream": upstream.filter(|_| !view.is_leader()),
        "sync_state": sender.and_then(|(_, row)| row.sync_state.as_ref()),
        "obstacle": candidate.and_then(|candidate| candidate.obstacle).map(reason),
        "in_line": in_line.map(|(place, why)| format!("{place}: {why}")),
        "replication_fault": status.replication_fault,
        "pending_restart": status.pending_restart == Some(true),
        "scheduled_restart": view.scheduled_restart.as_ref().map(|restart| &restart.schedule),
        "progress": status.progress,
        "tags": view.tags,
        "awaits_delay": cluster.member(&view.name).is_some_and(|member| member.awaits_delay()),
        "lease": status.ui.as_ref().and_then(|ui| ui.lease?),
        "latest": status.ui.as_ref().map(|ui| &ui.latest),
    })
}

/// The member that sends WAL to this one, and its row in `pg_stat_replication`.
fn sender<'a>(name: &str, statuses: &'a Statuses<'_>) -> Option<(&'a str, &'a ReplicationRow)> {
    statuses.iter().find_map(|(sender, status)| {
        let listed = appearance::listed(name, status.server_version.flatten());
        let mut rows = status.replication.iter().flatten();
        Some((*sender, rows.find(|row| row.application_name.as_ref() == Some(&listed))?))
    })
}

/// The leader's `synchronous_commit`, if it lets commits return without a standby.
fn local_commit(leader: &MemberStatus) -> Option<&str> {
    leader.synchronous_commit().filter(|level| matches!(*level, "off" | "local"))
}

#[cfg(test)]
#[path = "overview_tests.rs"]
mod tests;
