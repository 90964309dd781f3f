//! The result of an election. The log, the REST API, `explain` and `doctor` only format it.

use crate::cluster::NameSet;
use crate::types::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Why a member cannot take over. `patronictl explain --format json` shows these names and fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// The member's REST API does not respond.
    NotReachable,
    /// The member's agent responds, but its PostgreSQL does not.
    NoServer,
    /// The member's tags forbid a failover.
    NoFailover,
    /// It requires a watchdog and has none that works.
    NoWatchdog,
    /// The member's disk is full.
    DiskFull,
    /// It runs as a primary without being the leader.
    NotStandby,
    /// A primary in failsafe mode would not have asked it for consent.
    NotInFailsafeMap,
    /// It has replayed WAL that is not in the cluster's history.
    Diverged,
    /// It is on an earlier timeline and has WAL left to replay, which may lead past the switch point.
    StillReplaying,
    /// It is `behind` bytes behind the position that the leader published, and `maximum_lag_on_failover` is `allowed`.
    Lagging { behind: u64, allowed: u64 },
    /// It has not received the shutdown checkpoint of the leader.
    NotCaughtUp,
    /// It is on timeline `own` (0: unknown), and the cluster has been on `cluster`.
    OldTimeline { own: Timeline, cluster: Timeline },
    /// The `sync` key does not name it.
    NotSynchronous,
    /// It lacks `behind` bytes of the WAL that synchronous standbys have confirmed.
    LacksConfirmedCommits { behind: u64 },
    /// It has `votes` votes and needs more than `quorum`.
    NoQuorum { votes: u32, quorum: u32 },
}

/// What the election reports about one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It can take over, and no member of its rank comes before it.
    Eligible,
    /// It could take over, but `member` has `bytes` more WAL.
    Behind { member: String, bytes: u64 },
    /// It could take over, but `member` is on the reserved timeline.
    OnOlderTimeline { member: String },
    /// It could take over, but `member` has the same WAL and a better site or priority, or has replayed more.
    Outranked { member: String },
    /// A running primary that waits for a response, for `left` at most.
    Undecided { awaited: Awaited, left: Duration },
    /// A running primary on timeline `own`, after `member` has reserved timeline `newer`, or shows it in an empty DCS.
    Superseded { member: String, own: Timeline, newer: Timeline },
    /// It cannot take over.
    Ineligible(Obstacle),
}

/// The responses that could still show whether another member was promoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Awaited {
    Member(String),
    /// The members of the `sync` key.
    Voters,
}

impl std::fmt::Display for Awaited {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Member(name) => f.write_str(name),
            Self::Voters => f.write_str("the members of the sync key"),
        }
    }
}

impl Verdict {
    /// Whether the member is eligible, even if another comes before it.
    #[must_use]
    pub fn can_take_over(&self) -> bool {
        matches!(self, Self::Eligible | Self::Behind { .. } | Self::OnOlderTimeline { .. } | Self::Outranked { .. })
    }

    /// Whether streaming from another standby can make the member eligible.
    pub(super) fn lacks_only_wal(&self) -> bool {
        use Obstacle::{LacksConfirmedCommits, Lagging, NoQuorum};
        matches!(self, Self::Ineligible(Lagging { .. } | LacksConfirmedCommits { .. } | NoQuorum { .. }))
    }
}

/// A member in an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub name: String,
    pub verdict: Verdict,
    /// How far it has the WAL of the published history. `None` if it is unreachable or on another history.
    pub shared: Option<Lsn>,
    /// In quorum mode, the members of the `sync` key that have nothing that it lacks. It can be one of them.
    pub votes: Vec<String>,
    /// The standby that is furthest ahead of it, from which it can catch up.
    pub source: Option<String>,
    /// It wins only because it can catch up from `source`.
    pub must_catch_up: bool,
    /// It wins only because the Python members that come before it have not taken the lock.
    pub replaces_python: bool,
    /// If it is eligible, it has every acknowledged commit.
    pub has_all_commits: bool,
    /// It has all WAL that the leader of a switchover has written.
    pub has_shutdown_checkpoint: bool,
    /// The standbys that have WAL that it lacks. They diverge if it is promoted.
    pub ahead: Vec<String>,
}

/// The next leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    One(String),
    /// Any of these. The leader lock decides.
    Tie(Vec<String>),
    /// No member yet, because of `member`.
    Wait {
        member: String,
        reason: WaitReason,
    },
    /// No member. The verdicts give the reasons.
    Nobody,
}

impl Choice {
    pub(super) fn among(winners: Vec<String>) -> Self {
        match <[String; 1]>::try_from(winners) {
            Ok([winner]) => Self::One(winner),
            Err(winners) if winners.is_empty() => Self::Nobody,
            Err(winners) => Self::Tie(winners),
        }
    }
}

/// Why an election waits for a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// It runs as a primary and has to step down first.
    StillPrimary,
    /// The member's agent and its guard have exited, and its PostgreSQL accepts writes.
    Unfenced,
    /// It was a primary in maintenance mode, and nothing has shown since that it is fenced or stopped.
    LeftInPause,
    /// It has a newer timeline on disk and cannot report its position yet. The wait ends after `left`.
    Starting { left: Duration },
    /// The member's server runs, but its agent could not read the position in time. The wait ends after `left`.
    Busy { left: Duration },
}

/// The output of [`super::elect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionResult {
    /// One for each response, in the same order.
    pub candidates: Vec<Candidate>,
    pub choice: Choice,
}

impl ElectionResult {
    /// The members that may take the lock.
    #[must_use]
    pub fn winners(&self) -> &[String] {
        match &self.choice {
            Choice::One(name) => std::slice::from_ref(name),
            Choice::Tie(names) => names,
            Choice::Wait { .. } | Choice::Nobody => &[],
        }
    }

    /// The standbys that diverge if this member is promoted.
    #[must_use]
    pub fn ahead_of(&self, name: &str) -> NameSet {
        self.candidate(name).into_iter().flat_map(|candidate| &candidate.ahead).collect()
    }

    #[must_use]
    pub fn candidate(&self, name: &str) -> Option<&Candidate> {
        self.candidates.iter().find(|candidate| candidate.name == name)
    }
}

impl Candidate {
    /// Why it cannot take over.
    #[must_use]
    pub fn obstacle(&self) -> Option<Obstacle> {
        match self.verdict {
            Verdict::Ineligible(obstacle) => Some(obstacle),
            Verdict::Superseded { own, newer, .. } => Some(Obstacle::OldTimeline { own, cluster: newer }),
            _ => None,
        }
    }
}
