//! Whether a switchover or a manual failover would be carried out. The REST API and `--dry-run` share this result.
//!
//! An error is the text of the refusal.

use super::succession::reason;
use crate::cluster::{Cluster, Member, Modes, PeerStatus, TimelineState};
use crate::ha::election::{Choice, Election, ElectionResult, Obstacle, Occasion, Request, WaitReason, elect};
use crate::ha::failsafe::{unaware_primary, unaware_primary_advice, unfenced_primary_advice};
use indexmap::IndexMap;
use std::time::Duration;

fn action(request: Request<'_>) -> &'static str {
    if request.leader.is_some() { "switchover" } else { "failover" }
}

/// # Errors
/// The requested site has no members.
pub fn check_site(cluster: &Cluster, request: Request<'_>) -> Result<(), String> {
    match request.site.filter(|site| !cluster.sites().contains(site)) {
        Some(site) => Err(format!("{} is not possible: can not find members in site {site}", action(request))),
        None => Ok(()),
    }
}

/// The names and API URLs of the members whose status decides.
///
/// # Errors
/// The DCS alone shows that the request cannot be carried out.
pub fn members_to_ask(cluster: &Cluster, request: Request<'_>) -> Result<Vec<(String, String)>, String> {
    if Modes::of(cluster).paused && request.candidate.is_none() {
        return Err("Switchover is possible only to a specific candidate in a paused state".to_owned());
    }
    check_site(cluster, request)?;
    let mut members: IndexMap<String, String> = good_members(cluster, request)?.into_iter().collect();
    // The election explains why the members of that site cannot take over.
    let is_of_site = |member: &Member| {
        request.site.is_some()
            && member.data.site.as_deref() == request.site
            && Some(member.name.as_str()) != request.leader
    };
    // Without a leader, any member may still be running as a primary.
    let others = cluster.members.iter().filter(|member| is_of_site(member) || cluster.is_unlocked());
    members.extend(others.map(|member| (member.name.to_string(), member.data.api_url.clone().unwrap_or_default())));
    Ok(members.into_iter().collect())
}

/// The members of which one would take over. Responses of members that need not be asked are ignored.
///
/// # Errors
/// No member that the request selects would.
pub fn successors(cluster: &Cluster, responses: &[PeerStatus], request: Request<'_>) -> Result<Vec<String>, String> {
    let asked = members_to_ask(cluster, request)?;
    let global = cluster.global().0;
    if let Some(candidate) = request.candidate
        && cluster.is_unlocked()
        && global.failsafe_mode
        && let Some(primary) = unaware_primary(cluster, &global, candidate, responses)
    {
        return Err(format!("{} is not possible: {}", action(request), unaware_primary_advice(primary, candidate)));
    }
    let is_asked = |peer: &&PeerStatus| asked.iter().any(|(name, _)| *name == peer.name);
    winners(cluster, &responses.iter().filter(is_asked).cloned().collect::<Vec<_>>(), request)
}

/// The election that would follow the request.
#[must_use]
pub fn election(cluster: &Cluster, responses: &[PeerStatus], request: Request<'_>) -> ElectionResult {
    let global = &cluster.global().0;
    let occasion = match cluster.is_unlocked() {
        true => Occasion::Vacancy { former_leader: None, elapsed: Duration::ZERO },
        false => Occasion::handover(None),
    };
    elect(&Election { cluster, global, responses, request: Some(request), occasion })
}

/// The changes of the DCS that follow from the operator's statement that the former primary cannot accept writes.
#[derive(Clone, Debug, Default)]
pub struct PrimaryIsOff {
    /// The `failsafe` key with the candidate, if it lacks that.
    pub failsafe: Option<IndexMap<String, String>>,
    /// The `timeline` key without its record of unfenced primaries, if it has one.
    pub timeline: Option<TimelineState>,
}

impl PrimaryIsOff {
    #[must_use]
    pub fn new(cluster: &Cluster, candidate: &str) -> Self {
        Self { failsafe: failsafe_key_with(cluster, candidate), timeline: cluster.timeline_key_without_unfenced() }
    }

    /// The cluster with these changes.
    #[must_use]
    pub fn applied_to(&self, cluster: &Cluster) -> Cluster {
        let failsafe = self.failsafe.clone().or_else(|| cluster.failsafe.clone());
        let timeline_state = self.timeline.clone().unwrap_or_else(|| cluster.timeline_state.clone());
        Cluster { failsafe, timeline_state, ..cluster.clone() }
    }
}

fn failsafe_key_with(cluster: &Cluster, candidate: &str) -> Option<IndexMap<String, String>> {
    let mut map = cluster.failsafe.clone().filter(|map| !map.contains_key(candidate))?;
    map.insert(candidate.to_owned(), cluster.member(candidate)?.data.api_url.clone()?);
    Some(map)
}

fn is_requested(cluster: &Cluster, request: Request<'_>, name: &str) -> bool {
    request.candidate.is_none_or(|candidate| candidate == name)
        && request.site.is_none_or(|site| cluster.site_of(name) == Some(site))
}

fn winners(cluster: &Cluster, responses: &[PeerStatus], request: Request<'_>) -> Result<Vec<String>, String> {
    if let Some(leader) = request.candidate.filter(|name| cluster.leader_name().is_some_and(|it| *it == *name)) {
        return Ok(vec![leader.to_owned()]);
    }
    let result = election(cluster, responses, request);
    let mut names = result.winners().to_vec();
    // An elected primary reacquires the lock and then hands over.
    let is_primary = |name: &String| responses.iter().any(|peer| peer.name == *name && peer.is_primary());
    if names.iter().any(|name| is_primary(name) && !is_requested(cluster, request, name)) {
        names = result.candidates.iter().filter(|it| it.obstacle().is_none()).map(|it| it.name.clone()).collect();
    }
    names.retain(|name| is_requested(cluster, request, name));
    if names.is_empty() { Err(refusal(cluster, &result, request)) } else { Ok(names) }
}

/// The names and API URLs of the members that could take over according to the DCS.
fn good_members(cluster: &Cluster, request: Request<'_>) -> Result<Vec<(String, String)>, String> {
    let Request { leader, candidate, .. } = request;
    let modes = Modes::of(cluster);
    let by_list = modes.synchronous && !modes.quorum;
    let current = cluster.leader_name().map(|n| n.as_str());
    if leader.is_some() && current != leader {
        return Err("leader name does not match".to_owned());
    }
    let pick = |test: &dyn Fn(&str) -> bool| -> Vec<(String, String)> {
        let members = cluster.members.iter().filter(|m| test(m.name.as_str()));
        members.map(|m| (m.name.to_string(), m.data.api_url.clone().unwrap_or_default())).collect()
    };
    let (members, reason) = match candidate {
        Some(name) => {
            if leader.is_some() && by_list && !cluster.sync.matches(name, false) {
                return Err("candidate name does not match with sync_standby".to_owned());
            }
            (pick(&|m| m == name), "candidate does not exists".to_owned())
        }
        None if by_list => {
            let reason = format!("{} is not possible: can not find sync_standby", action(request));
            (pick(&|m| cluster.sync.matches(m, false)), reason)
        }
        None => {
            let mut members = pick(&|m| Some(m) != current);
            members.retain(|(_, url)| current.is_none() || !url.is_empty());
            let reason = format!("{} is not possible: cluster does not have members except leader", action(request));
            (members, reason)
        }
    };
    if members.is_empty() { Err(reason) } else { Ok(members) }
}

fn refusal(cluster: &Cluster, result: &ElectionResult, request: Request<'_>) -> String {
    let head = format!("{} is not possible", action(request));
    if let Choice::Wait { member, reason: WaitReason::StillPrimary | WaitReason::Unfenced } = &result.choice {
        return format!("{head}: PostgreSQL of {member} still accepts writes. Stop it (pg_ctl stop) and try again");
    }
    if let Choice::Wait { member, reason: WaitReason::LeftInPause } = &result.choice {
        return format!("{head}: {}", unfenced_primary_advice(member));
    }
    let obstacles = result
        .candidates
        .iter()
        .filter(|c| is_requested(cluster, request, &c.name))
        .filter_map(|c| Some((&c.name, c.obstacle()?)));
    let details = obstacles.filter_map(|(name, obstacle)| {
        let remedy = match obstacle {
            // No details for these, because clients compare the message with Patroni's.
            Obstacle::NotReachable | Obstacle::NoServer | Obstacle::NoFailover | Obstacle::NoWatchdog => return None,
            Obstacle::Lagging { .. } => " Wait until it has caught up, or raise that setting.".to_owned(),
            Obstacle::Diverged | Obstacle::NotSynchronous | Obstacle::NoQuorum { .. } => {
                format!(
                    " `patronictl failover --candidate {name}` overrides this and accepts the loss of what it lacks."
                )
            }
            _ => String::new(),
        };
        Some(format!("\n{name}: {}.{remedy}", reason(obstacle)))
    });
    format!("{head}: no good candidates have been found{}", details.collect::<String>())
}

#[cfg(test)]
#[path = "handover_tests.rs"]
mod tests;
