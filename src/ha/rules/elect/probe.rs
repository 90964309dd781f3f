//! Finds a server that accepts writes although its agent does not respond.

use super::{election_log, poll};
use crate::cluster::membership::Membership;
use crate::cluster::{PeerStatus, Upstream};
use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::upstream;
use std::collections::BTreeMap;

/// For the winner of an election. A leader that announced a guard is stopped when its lease expires, unless the guard was
/// killed too or the cluster was paused. So its server is probed.
pub fn finds_unfenced_primary(cycle: &mut Cycle<'_>, responses: &[PeerStatus]) -> Result<bool, EarlyExit> {
    let mut servers = suspects(cycle, responses);
    if servers.is_empty() || cycle.has_probe_timed_out {
        return Ok(false);
    }
    let former = poll::former_leader(cycle).map(|former| former.name.to_string());
    let early = cycle.early_probe.take();
    if early.is_some() {
        servers.retain(|server| Some(&server.name) != former.as_ref());
    }
    let primary = if early == Some(Ok(true)) { former } else { writable(cycle, servers)? };
    cycle.has_probe_timed_out |= matches!(early, Some(Err(Failure::Unknown(_))));
    let Some(primary) = primary else { return Ok(false) };
    election_log::unfenced(cycle, &primary);
    // Patroni leaves a primary whose agent has stopped in maintenance mode to the operator, and its users rely on that.
    let was_paused = poll::former_leader(cycle).is_some_and(|former| former.data.pause == Some(true));
    if was_paused && !cycle.view.global.has_strict_failover() {
        return Ok(false);
    }
    cycle.memory.candidacy.find_unfenced(primary);
    Ok(true)
}

/// The server of the former leader, if its agent does not respond. With `strict_failover`, all servers without an agent
/// are probed if that leader is not known, or if maintenance mode has let the operator promote any of them.
fn suspects(cycle: &Cycle<'_>, responses: &[PeerStatus]) -> Vec<Upstream> {
    let former = poll::former_leader(cycle);
    let is_unreachable = |name: &str| responses.iter().any(|peer| peer.name == name && !peer.reachable);
    let suspect = former.filter(|former| former.data.guard.is_some() && is_unreachable(former.name.as_str()));
    let mut servers = Vec::from_iter(suspect.and_then(|former| upstream::to_member(former, cycle.view)));
    if cycle.view.global.has_strict_failover() && (former.is_none() || cycle.memory.race.has_seen_pause()) {
        let is_new = |other: &Upstream| suspect.is_none_or(|former| former.name != other.name.as_str());
        servers.extend(servers_without_agent(cycle, responses).into_iter().filter(is_new));
    }
    servers
}

/// All known servers of other members that are missing from the responses. A reporting member is no successor.
pub fn servers_without_agent(cycle: &Cycle<'_>, responses: &[PeerStatus]) -> Vec<Upstream> {
    let cluster = &cycle.cluster;
    let enrolled = cluster.enrolled().into_iter().flat_map(Membership::regular_servers);
    let enrolled = enrolled.filter_map(|(name, host)| upstream::to_enrolled(name, host));
    let recorded = cluster.timeline_state.servers.iter().filter_map(|(name, url)| upstream::to_url(name, url));
    let running =
        cluster.members.iter().filter_map(|it| upstream::to_url(it.name.as_str(), it.data.conn_url.as_ref()?));
    // A later address replaces an earlier one.
    let mut servers = BTreeMap::from_iter(recorded.chain(enrolled).chain(running).map(|it| (it.name.clone(), it)));
    let has_answered = |name: &str| responses.iter().any(|peer| peer.name == name && peer.answered);
    servers.retain(|name, _| name != cycle.me() && !has_answered(name) && !cluster.is_reporting(name));
    servers.into_values().collect()
}

/// The name of one of these servers that accepts writes.
pub fn writable(cycle: &mut Cycle<'_>, servers: Vec<Upstream>) -> Result<Option<String>, EarlyExit> {
    let outcomes = cycle.ask(Vec::from_iter(servers.iter().cloned().map(call::is_writable)))?;
    cycle.has_probe_timed_out = outcomes.iter().any(|outcome| matches!(outcome, Err(Failure::Unknown(_))));
    Ok(servers.into_iter().zip(outcomes).find(|(_, outcome)| *outcome == Ok(true)).map(|(server, _)| server.name))
}
