//! Who may take over: the checks that rules, `patronictl explain` and `patronictl doctor` share.

use crate::cluster::{Cluster, PeerStatus};
use crate::config::Global;
use crate::config::settings::SynchronousMode;
use crate::types::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

/// Why a member cannot take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// Its REST API does not answer, or not as that of a member that can be counted on.
    NotReachable,
    /// Its agent answers, but its PostgreSQL does not.
    NoServer,
    /// Its tags forbid it.
    NoFailover,
    /// It needs a watchdog and has none that works.
    NoWatchdog,
    /// Its disk is full.
    DiskFull,
    /// It lacks more WAL than `maximum_lag_on_failover` allows.
    Lagging {
        /// Bytes behind the position that the leader published last.
        behind: u64,
        /// Bytes allowed.
        allowed: u64,
    },
    /// It has not received what the stopped leader has written.
    NotCaughtUp,
    /// It is on a timeline that the cluster has left.
    OldTimeline {
        /// Its own; 0: it does not say.
        own: Timeline,
        /// The cluster's by `history`.
        cluster: Timeline,
    },
    /// The `sync` key does not name it: it may miss acknowledged commits.
    NotSynchronous,
}

impl Obstacle {
    /// The words of the log, which are Patroni's.
    pub(super) fn log_line(self, name: &str) -> String {
        match self {
            Self::Lagging { .. } | Self::NotCaughtUp => format!("Member {name} exceeds maximum replication lag"),
            Self::OldTimeline { own, cluster } => {
                format!("Timeline {own} of member {name} is behind the cluster timeline {cluster}")
            }
            other => format!("Member {name} is {}", other.limitation()),
        }
    }

    /// The words of the log for what the member says of itself.
    pub(super) fn limitation(self) -> &'static str {
        match self {
            Self::NotReachable | Self::NoServer => "not reachable",
            Self::NoFailover => "not allowed to promote",
            Self::NoWatchdog => "not watchdog capable",
            Self::DiskFull => "out of disk space",
            Self::NotSynchronous => "not synchronous",
            Self::Lagging { .. } | Self::NotCaughtUp => "lagging",
            Self::OldTimeline { .. } => "on an old timeline",
        }
    }
}

/// Why this member cannot take over by what it says of itself, if so.
#[must_use]
pub fn limitation(peer: &PeerStatus) -> Option<Obstacle> {
    if !peer.reachable {
        Some(Obstacle::NotReachable)
    } else if peer.tags.nofailover() {
        Some(Obstacle::NoFailover)
    } else if peer.watchdog_failed {
        Some(Obstacle::NoWatchdog)
    } else {
        None
    }
}

/// What a cluster asks of whoever takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    optime: Lsn,
    allowed_lag: u64,
    timeline: Timeline,
    /// Where `timeline` begins, if a standby at that position counts as being on it.
    switch_point: Option<Lsn>,
    check_timeline: bool,
    standby_cluster: bool,
}

impl Terms {
    /// The terms by the store and the dynamic settings.
    #[must_use]
    pub fn new(cluster: &Cluster, global: &Global) -> Self {
        let strict = global.check_timeline || global.synchronous_mode != SynchronousMode::Off;
        let last_switch = cluster.history.as_ref().and_then(|history| history.lines.last());
        Self {
            switch_point: last_switch.filter(|_| !strict).map(|line| line.lsn),
            optime: cluster.last_lsn(),
            allowed_lag: global.maximum_lag_on_failover,
            timeline: cluster.timeline(),
            check_timeline: global.check_timeline,
            standby_cluster: global.standby_cluster.is_some(),
        }
    }

    /// Whether this position is too far behind the one that the leader published last.
    #[must_use]
    pub fn is_lagging(&self, position: Lsn) -> bool {
        self.optime.ahead_of(position) > self.allowed_lag
    }

    /// The timeline that counts for a standby. One that stands exactly where the cluster's timeline begins, and has its history
    /// file, is on that timeline: it lacks WAL like any standby that lags, and its promotion begins the timeline after.
    #[must_use]
    pub fn timeline_of(&self, replayed: Timeline, position: Lsn, on_disk: Option<Timeline>) -> Timeline {
        let is_parent = replayed.0.checked_add(1) == Some(self.timeline.0);
        let is_at_start = is_parent && self.switch_point == Some(position) && on_disk == Some(self.timeline);
        if is_at_start { self.timeline } else { replayed }
    }

    /// [`Self::timeline_of`] another member.
    #[must_use]
    pub fn timeline_of_peer(&self, peer: &PeerStatus) -> Option<Timeline> {
        peer.timeline.map(|replayed| self.timeline_of(replayed, peer.position, peer.newest_timeline))
    }

    /// Why this member would not lead, if so. With `reached` it must have received this position; otherwise it must not
    /// lag. One that is behind `history` leads only when it was `chosen` by name, and `check_timeline` is off.
    #[must_use]
    pub fn obstacle(&self, peer: &PeerStatus, reached: Option<Lsn>, chosen: bool) -> Option<Obstacle> {
        if let Some(obstacle) = limitation(peer) {
            return Some(obstacle);
        }
        if peer.disk_full {
            return Some(Obstacle::DiskFull);
        }
        match reached {
            Some(reached) if peer.position < reached => return Some(Obstacle::NotCaughtUp),
            None if self.is_lagging(peer.position) => {
                let behind = self.optime.ahead_of(peer.position);
                return Some(Obstacle::Lagging { behind, allowed: self.allowed_lag });
            }
            _ => {}
        }
        let (own, cluster) = (self.timeline_of_peer(peer).unwrap_or_default(), self.timeline);
        let behind =
            own.0 == 0 && self.check_timeline || own.0 > 0 && own < cluster && (self.check_timeline || !chosen);
        (behind && !self.standby_cluster).then_some(Obstacle::OldTimeline { own, cluster })
    }
}

/// Why nobody takes over by itself, whoever is fit to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standstill {
    /// Maintenance mode.
    Paused,
    /// No member but the leader is there.
    Alone,
    /// Each of the others has an obstacle.
    NobodyFit,
    /// Too few members of the `sync` key can vote.
    NoQuorum {
        /// Members of the key that would say yes, the candidate's own vote among them.
        votes: u32,
        /// Votes that are needed besides one.
        quorum: u32,
    },
}

/// A member other than the leader, and whether it could take over.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Candidate {
    /// Its name.
    pub name: String,
    /// Why it could not; `None`: it could.
    pub obstacle: Option<Obstacle>,
    /// What it has received or replayed; `None`: it does not answer.
    pub position: Option<Lsn>,
}

/// What would come of it if the leader were lost now.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Succession {
    /// All members but the leader, by name.
    pub candidates: Vec<Candidate>,
    /// Why nobody would take over by itself.
    pub standstill: Option<Standstill>,
    /// Who would win the race, or would with a failover by hand in pause.
    pub next: Option<String>,
    /// Bytes of WAL that the next leader lacks of the leader's `position`; `None`: there is none, or no position is known.
    pub missing: Option<u64>,
    /// Commits wait for a standby that may take over: none that was acknowledged would be lost.
    pub commits_are_safe: bool,
}

impl Succession {
    /// Tells members whose agents answer from those that do not: to the race both are not reachable.
    #[must_use]
    pub fn with_answers(mut self, answers: impl Fn(&str) -> bool) -> Self {
        for candidate in &mut self.candidates {
            if candidate.obstacle == Some(Obstacle::NotReachable) && answers(&candidate.name) {
                candidate.obstacle = Some(Obstacle::NoServer);
            }
        }
        self
    }
}

/// Looks at all members but the leader by the rules of the race: the furthest of those without an obstacle wins, among
/// equals the one with the higher `failover_priority`. `position` is where the leader writes now, `peers` what the
/// others have answered; members without an answer count as not reachable.
#[must_use]
pub fn succession(cluster: &Cluster, global: &Global, position: Option<Lsn>, peers: &[PeerStatus]) -> Succession {
    let leader = cluster.leader_name().map(|name| name.as_str().to_owned());
    let terms = Terms::new(cluster, global);
    let mode = if global.standby_cluster.is_some() { SynchronousMode::Off } else { global.synchronous_mode };
    let active = mode != SynchronousMode::Off && !cluster.sync.is_empty();
    let unknown = |name: &str| PeerStatus::unreachable(name);
    let mut fit: Vec<PeerStatus> = Vec::new();
    let mut candidates = Vec::new();
    for member in cluster.members.iter().filter(|m| Some(m.name.as_str()) != leader.as_deref()) {
        let name = member.name.as_str();
        let peer = peers.iter().find(|p| p.name == name).cloned().unwrap_or_else(|| unknown(name));
        let outside = active && !cluster.sync.matches(name, false);
        let obstacle = terms.obstacle(&peer, None, false).or_else(|| outside.then_some(Obstacle::NotSynchronous));
        let known = peer.reachable.then_some(peer.position);
        candidates.push(Candidate { name: name.to_owned(), obstacle, position: known });
        if obstacle.is_none() {
            fit.push(peer);
        }
    }
    let first = fit.iter().max_by_key(|p| (p.position, p.tags.failover_priority()));
    let quorum = if active { cluster.sync.quorum } else { 0 };
    // Who may not lead himself has his vote all the same.
    let votes = |p: &&PeerStatus| {
        let standby = p.reachable && p.in_recovery != Some(false) && cluster.sync.matches(&p.name, false);
        standby && first.is_some_and(|first| p.position <= first.position)
    };
    let votes = u32::try_from(peers.iter().filter(votes).count()).unwrap_or(u32::MAX);
    let standstill = if candidates.is_empty() {
        Some(Standstill::Alone)
    } else if fit.is_empty() {
        Some(Standstill::NobodyFit)
    } else if quorum > 0 && votes <= quorum {
        Some(Standstill::NoQuorum { votes, quorum })
    } else if global.pause {
        Some(Standstill::Paused)
    } else {
        None
    };
    let possible = matches!(standstill, None | Some(Standstill::Paused));
    let next = first.filter(|_| possible);
    let written = position.or(cluster.status.optime);
    Succession {
        missing: next.zip(written).map(|(next, written)| written.ahead_of(next.position)),
        next: next.map(|p| p.name.clone()),
        commits_are_safe: active && possible,
        standstill,
        candidates,
    }
}

#[cfg(test)]
#[path = "candidacy_tests.rs"]
mod tests;
