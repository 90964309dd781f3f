//! Failsafe mode: a primary that cannot reach the DCS keeps running while every member that could replace it consents.
//! Members that have consented do not join the leader race.

use crate::cluster::{PeerStatus, ReplicationConnection, host_and_port};
use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, StageResult};
use crate::ha::failsafe::{may_be_primary, unaware_primary, unaware_primary_advice};
use crate::ha::memory::DemoteMode;
use crate::ha::rules::lead::retention;
use crate::ha::rules::replicate::{slots, sync};
use crate::ha::rules::step_down::demote;
use crate::ha::sync::appearance::Changed;
use crate::ha::{Cause, Command, Decision, JobKind, Level, Outcome};
use crate::reports::FailsafeCall;
use crate::types::lease::REGULAR_MIN_TTL;
use indexmap::IndexMap;
use std::time::Duration;

const RESOLVE_INTERVAL: Duration = Duration::from_secs(60);

/// Records the `failsafe` map after a read of the DCS. A new agent process must assume that its predecessor gave a
/// consent that is still valid.
pub fn remember(cycle: &mut Cycle<'_>) {
    let Ok(cluster) = &cycle.view.cluster else { return };
    cycle.memory.failsafe.members.clone_from(&cluster.failsafe);
    if cycle.memory.failsafe.promised_until.is_none() {
        cycle.memory.failsafe.promised_until = Some(cycle.view.now + cycle.view.global.regular_ttl());
    }
}

/// After renewing the lock, leaves failsafe operation and publishes the members that may become the leader.
pub fn publish(cycle: &mut Cycle<'_>) {
    end(cycle);
    if !cycle.view.global.failsafe_mode {
        return;
    }
    if !cycle.facts.is_primary && !cycle.in_standby_cluster() && !needs_entry(cycle) {
        return;
    }
    let mut map: IndexMap<String, String> = IndexMap::new();
    for member in &cycle.cluster.members {
        if let Some(url) = member.data.api_url.as_deref().filter(|url| !url.is_empty()) {
            map.insert(member.name.as_str().to_owned(), url.to_owned());
        }
    }
    if !map.contains_key(cycle.me()) {
        map.insert(cycle.me().to_owned(), cycle.view.me.api_url.clone());
    }
    keep_streaming_members(cycle, &mut map);
    keep_awaited_members(cycle, &mut map);
    // A reporting member never takes over, so its consent is not needed.
    map.retain(|name, _| name == cycle.me() || !cycle.cluster.is_reporting(name));
    let has_changed = cycle.cluster.failsafe.as_ref() != Some(&map);
    if has_changed {
        cycle.memory.failsafe.resolved_at = None;
    }
    resolve_names(cycle, &map);
    if !has_changed {
        return;
    }
    // Until the next read the DCS may have either map, so the members of both must consent. Members that find no map
    // may join the leader race, so a map that was written but never read cannot be relied on.
    if let Some(members) = &mut cycle.memory.failsafe.members {
        members.extend(map.clone());
    }
    cycle.defer(Command::WriteFailsafe(map));
}

/// Whether a member that is not a primary yet must change the map. One that may still release the lock must not exclude
/// the others, and clients take a change as a sign of a running primary.
fn needs_entry(cycle: &Cycle<'_>) -> bool {
    let job = cycle.view.server.job.as_ref().map(|running| running.job.kind());
    let promotes = job == Some(JobKind::Promote) || cycle.is_promoting();
    promotes && cycle.cluster.failsafe.as_ref().is_none_or(|map| !map.contains_key(cycle.me()))
}

/// DNS can fail together with the DCS, so the members' addresses are looked up in advance.
fn resolve_names(cycle: &mut Cycle<'_>, map: &IndexMap<String, String>) {
    let now = cycle.view.now;
    if cycle.memory.failsafe.resolved_at.is_some_and(|at| now.since(at) < RESOLVE_INTERVAL) {
        return;
    }
    let is_name = |host: &str| !host.contains(':') && host.contains(char::is_alphabetic);
    let has_name = |url: &&String| host_and_port(url).0.is_some_and(|host| is_name(&host));
    let others = map.iter().filter(|(name, _)| *name != cycle.me()).map(|(_, url)| url);
    let urls: Vec<String> = others.filter(has_name).cloned().collect();
    if !urls.is_empty() {
        cycle.memory.failsafe.resolved_at = Some(now);
        cycle.defer(Command::ResolvePeers(urls));
    }
}

/// Only members in the map may take over. A member whose key has expired stays in it for three times the regular `ttl`
/// while its server streams from this primary, because its agent may only be slow.
fn keep_streaming_members(cycle: &mut Cycle<'_>, map: &mut IndexMap<String, String>) {
    let timeout = cycle.view.global.regular_ttl() * 3;
    let renamed = Changed::of(&cycle.cluster, cycle.facts.version);
    let rows = cycle.view.status.iter().flat_map(|status| &status.replication);
    let streaming: Vec<&str> = rows.map(|row| renamed.member(&row.application_name)).collect();
    let absent_since = &mut cycle.memory.failsafe.absent_since;
    absent_since.retain(|name, _| !map.contains_key(name) && streaming.contains(&name.as_str()));
    for (name, url) in cycle.cluster.failsafe.iter().flatten() {
        let is_absent = !map.contains_key(name) && streaming.contains(&name.as_str());
        if is_absent && cycle.view.now.since(*absent_since.entry(name.clone()).or_insert(cycle.view.now)) < timeout {
            map.insert(name.clone(), url.clone());
        }
    }
}

/// While strict mode waits for the standbys in the `sync` key, only they have all acknowledged commits. They stay in the
/// map, or no standby could take over after they have returned. Failsafe mode is no loss to a primary whose commits wait.
fn keep_awaited_members(cycle: &Cycle<'_>, map: &mut IndexMap<String, String>) {
    let (view, cluster) = (cycle.view, &cycle.cluster);
    let renamed = Changed::of(cluster, cycle.facts.version);
    let confirms = |row: &ReplicationConnection| {
        matches!(row.sync_state.as_str(), "sync" | "quorum")
            && cluster.member(renamed.member(&row.application_name)).is_some()
    };
    let has_standby = view.status.iter().flat_map(|status| &status.replication).any(confirms);
    if has_standby || !view.global.keeps_sync_names() || !sync::is_active(cycle) {
        return;
    }
    for (name, url) in cluster.failsafe.iter().flatten() {
        let is_removed = cluster.enrolled().is_some_and(|membership| !membership.members.contains_key(name));
        if cluster.sync.matches(name, false) && !is_removed {
            map.entry(name.clone()).or_insert_with(|| url.clone());
        }
    }
}

/// Ends failsafe operation, because the DCS is reachable again.
pub fn end(cycle: &mut Cycle<'_>) {
    cycle.memory.failsafe.until = None;
    cycle.memory.failsafe.positions.clear();
}

/// A primary may continue without the DCS if it still has the right to lead, and all members in the map
/// consent. Once that right has expired, another member may have been the leader, and consent would prove nothing.
/// `None`: it must step down.
pub fn round(cycle: &mut Cycle<'_>) -> StageResult {
    let view = cycle.view;
    let has_read_own_lock = view.cluster.is_ok() && cycle.facts.has_lock;
    let leads = cycle.facts.is_leader || has_read_own_lock;
    let map = cycle.memory.failsafe.members.as_ref().filter(|map| map.contains_key(cycle.me()));
    if !view.global.failsafe_mode {
        return Ok(None);
    }
    let Some(map) = map else {
        let renewal = cycle.ask(may_renew(cycle).then(call::renew_leader))?;
        return after_renewal(cycle, renewal);
    };
    if !leads {
        cycle.log(Level::Error, "failsafe mode cannot be used: the leader lease has already expired");
        return Ok(None);
    }
    let members: Vec<(String, String)> =
        map.iter().filter(|(name, _)| *name != cycle.me()).map(|(name, url)| (name.clone(), url.clone())).collect();
    let call = Box::new(FailsafeCall {
        name: view.me.name.clone(),
        conn_url: view.me.conn_url.clone(),
        api_url: view.me.api_url.clone(),
        slots: cycle.facts.position.map(|position| retention::all_positions(cycle, position)),
        ttl: Some(view.global.ttl),
    });
    let round = call::call_failsafe(call, view.global.ttl, members);
    let (round, renewal) = cycle.ask((round, may_renew(cycle).then(call::renew_leader)))?;
    if renewal == Some(Err(Failure::Conflict)) {
        return after_renewal(cycle, renewal);
    }
    let Ok(outcome @ Outcome::Failsafe { answers: responses, .. }) = &round else {
        return after_renewal(cycle, renewal);
    };
    if responses.iter().any(|response| response.refused) {
        return Ok(None);
    }
    let renewed = after_renewal(cycle, renewal)?;
    if outcome.right_to_lead().is_none() {
        return Ok(renewed);
    }
    cycle.right_renewed(outcome);
    cycle.memory.failsafe.positions = responses.iter().filter_map(|a| Some((a.name.clone(), a.position?))).collect();
    slots::without_store(cycle)?;
    Ok(Some(Decision::FailsafeLeader))
}

/// The read of a short lease can time out during an election in the DCS, whose leader may have been on the host of a
/// member that does not respond. So the renewal is retried beside the round.
fn may_renew(cycle: &Cycle<'_>) -> bool {
    cycle.view.global.ttl < REGULAR_MIN_TTL && cycle.memory.lease_until.is_some_and(|until| until > cycle.view.now)
}

fn after_renewal(cycle: &mut Cycle<'_>, renewal: Option<Result<Outcome, Failure>>) -> StageResult {
    match renewal {
        Some(Ok(outcome @ Outcome::Leased { .. })) => {
            cycle.right_renewed(&outcome);
            cycle.wake_within(Duration::ZERO);
            Ok(Some(Decision::LeaseOutlastsStore(cycle.view.global.ttl.as_secs())))
        }
        Some(Err(Failure::Conflict)) => {
            demote::begin(cycle, DemoteMode::ImmediateNolock, Cause::LockLost)?;
            Ok(Some(Decision::LostLockDemoted))
        }
        _ => Ok(None),
    }
}

/// Logs the remedy if a manual failover to this member is refused because it is not in the map.
pub fn advise_forced(cycle: &mut Cycle<'_>, responses: &[PeerStatus]) {
    if let Some(primary) = unaware_primary(&cycle.cluster, &cycle.view.global, cycle.me(), responses) {
        cycle.warn(unaware_primary_advice(primary, cycle.me()));
    }
}

/// Whether this standby may take the lock, because no primary can be running on the consent of an earlier agent
/// process.
pub fn may_race(cycle: &mut Cycle<'_>, responses: &[PeerStatus]) -> bool {
    if !cycle.view.global.failsafe_mode {
        return true;
    }
    let Some(map) = cycle.cluster.failsafe.as_ref() else { return true };
    let Some(until) = cycle.memory.failsafe.promised_until.filter(|until| *until > cycle.view.now) else { return true };
    let is_suspect = |peer: &&PeerStatus| map.contains_key(&peer.name) && may_be_primary(&cycle.cluster, &peer.name);
    let Some(peer) = responses.iter().filter(is_suspect).find(|peer| !peer.reachable) else { return true };
    cycle.info(format!(
        "{} may rely on a failsafe consent from before this agent's restart: waiting until it expires",
        peer.name
    ));
    cycle.wake_at(until);
    false
}
