//! Predicts the election that would follow the loss of the leader, for `explain`, `doctor` and `/ui`.

use super::election::{Choice, Election, Obstacle, Occasion, WaitReason, elect};
use crate::cluster::{Branch, Cluster, PeerStatus};
use crate::config::DynamicConfig;
use crate::config::settings::SynchronousMode;
use crate::types::Lsn;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The address of each voter of the embedded store, and whether it is up. Empty with an external DCS.
pub type Voters = [(String, bool)];

/// Why no member would take over automatically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standstill {
    /// Maintenance mode.
    Paused,
    /// The leader is the only member.
    Alone,
    /// Each of the other members has an obstacle.
    NobodyFit,
    /// The best candidate has `votes` votes and needs more than `quorum`.
    NoQuorum { votes: u32, quorum: u32 },
    /// PostgreSQL of `member` accepts writes without the leader lock.
    PrimaryAlive { member: String },
    /// `member` was a primary in maintenance mode, and may still accept writes.
    UnfencedPrimary { member: String },
    /// `member` has a newer timeline on disk and is still starting.
    MemberStarting { member: String },
    /// Without the leader's host, `left` of the `total` voters of the embedded store would be up.
    DcsLosesMajority { left: usize, total: usize },
}

/// A member other than the leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Candidate {
    pub name: String,
    /// Why it could not take over; `None`: it could.
    pub obstacle: Option<Obstacle>,
    /// The WAL position that it has received or replayed; `None`: it does not respond.
    pub position: Option<Lsn>,
}

/// The forecast.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Succession {
    /// All members but the leader, by name.
    pub candidates: Vec<Candidate>,
    /// Why no member would take over automatically.
    pub standstill: Option<Standstill>,
    /// The winner, or the first of `tied`. In maintenance mode, the member that would win without it.
    pub next: Option<String>,
    /// All members that could win, if there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tied: Vec<String>,
    /// If only votes are lacking, the member on the newest timeline with the most WAL. A manual failover to it loses
    /// the least.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub furthest: Option<String>,
    /// Bytes of the leader's WAL that the winner lacks; `None` without a winner or comparable positions.
    pub missing: Option<u64>,
    /// The leader's present position is unknown, so `missing` counts from the last one that it published.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub missing_is_minimum: bool,
    /// The winner has every acknowledged commit.
    pub commits_are_safe: bool,
}

impl Succession {
    /// Takes into account that the leader's host can be a voter of the embedded store.
    #[must_use]
    pub fn with_voters(mut self, cluster: &Cluster, voters: &Voters) -> Self {
        if voters.is_empty() {
            return self;
        }
        let Some(leader) = cluster.leader_name() else { return self };
        let up = || voters.iter().filter(|(_, is_up)| *is_up);
        let left = match cluster.raft_address_of(leader.as_str()) {
            Some(lost) => up().filter(|(address, _)| *address != lost).count(),
            // An older agent does not publish its address.
            None => up().count().saturating_sub(1),
        };
        if self.standstill.is_none() && left * 2 <= voters.len() {
            self.standstill = Some(Standstill::DcsLosesMajority { left, total: voters.len() });
        }
        self
    }
}

/// Runs the election without the leader. `position` is where the leader writes now. A member that is not in `peers` is
/// unreachable.
#[must_use]
pub fn succession(
    cluster: &Cluster,
    global: &DynamicConfig,
    position: Option<Lsn>,
    peers: &[PeerStatus],
) -> Succession {
    let former_leader = cluster.leader_name().map(|name| name.as_str());
    let names = cluster.members.iter().map(|member| member.name.as_str()).filter(|name| Some(*name) != former_leader);
    let response = |name| peers.iter().find(|peer| peer.name == name).cloned().unwrap_or(PeerStatus::unreachable(name));
    // A busy member delays the result by one `loop_wait` at most.
    let responses: Vec<PeerStatus> = names.map(|name| PeerStatus { is_busy: false, ..response(name) }).collect();
    let unpaused = DynamicConfig { pause: false, ..global.clone() };
    let occasion = Occasion::Vacancy { former_leader, elapsed: Duration::ZERO };
    let election = Election { cluster, global: &unpaused, responses: &responses, request: None, occasion };
    let result = elect(&election);
    let most_votes = result.candidates.iter().filter_map(|candidate| match candidate.obstacle()? {
        Obstacle::NoQuorum { votes, quorum } => Some((votes, quorum)),
        _ => None,
    });
    let standstill = match result.choice.clone() {
        Choice::One(_) | Choice::Tie(_) => global.pause.then_some(Standstill::Paused),
        Choice::Wait { member, reason: WaitReason::Starting { .. } } => Some(Standstill::MemberStarting { member }),
        Choice::Wait { member, reason: WaitReason::LeftInPause } => Some(Standstill::UnfencedPrimary { member }),
        Choice::Wait { member, .. } => Some(Standstill::PrimaryAlive { member }),
        Choice::Nobody if responses.is_empty() => Some(Standstill::Alone),
        Choice::Nobody if let Some((votes, quorum)) = most_votes.max() => Some(Standstill::NoQuorum { votes, quorum }),
        Choice::Nobody => Some(Standstill::NobodyFit),
    };
    let lacks_votes = |peer: &&PeerStatus| {
        matches!(result.candidate(&peer.name).and_then(|it| it.obstacle()), Some(Obstacle::NoQuorum { .. }))
    };
    let located = responses.iter().filter(lacks_votes).filter_map(|peer| {
        let at = cluster.lineage().locate_member(peer)?;
        let is_known = matches!(at.branch, Branch::Published | Branch::Reserved(_));
        is_known.then(|| (at.branch.is_reserved(), at.lsn, peer.name.clone()))
    });
    let is_short_of_votes = matches!(standstill, Some(Standstill::NoQuorum { .. }));
    let furthest = located.max().map(|(.., name)| name).filter(|_| is_short_of_votes);
    let winners = result.winners();
    let least = winners.iter().map(|name| result.candidate(name)?.shared).min().flatten();
    let candidates = responses.iter().zip(&result.candidates).map(|(peer, candidate)| Candidate {
        name: peer.name.clone(),
        obstacle: candidate.obstacle(),
        position: peer.reachable.then_some(peer.position),
    });
    Succession {
        candidates: candidates.collect(),
        standstill,
        next: winners.first().cloned(),
        tied: if winners.len() > 1 { winners.to_vec() } else { Vec::new() },
        furthest,
        missing: least.zip(position.or(cluster.status.optime)).map(|(least, written)| written.ahead_of(least)),
        missing_is_minimum: position.is_none(),
        commits_are_safe: election.mode() != SynchronousMode::Off && !winners.is_empty(),
    }
}

#[cfg(test)]
#[path = "forecast_tests.rs"]
mod tests;
