//! The state of a standby from the moment at which it has the leader lock until it is a primary.
//!
//! The lock alone does not entitle a standby to be promoted. The election ran before the lock was taken, so another
//! standby can have received more WAL since then, and an agent can find a lock that it has never won. The holder therefore
//! repeats the election under the lock:
//!
//! ```text
//! begin --> Checking --pass--> Passed(revision of the sync key) --signalled--> Final
//! ```
//!
//! In `Checking` it can ask the voters to detach from the former primary, and catch up from a standby that is ahead.
//! `Passed` holds for one revision of the `sync` key, because a former leader that has changed the key can have stopped
//! waiting for this member. With another revision the election is repeated. Before the promotion, the holder also proves
//! that it can read its WAL up to the position that the election relied on. `Final` begins as soon as the server may have
//! got the signal. A promotion cannot be taken back then, so a new election could only release the lock of a primary.
//!
//! All of it ends with the lock or with the server, because the data can have changed before the next start.

use super::is_default;
use crate::cluster::{Failover, Member, NameSet, Revision, WalEnd};
use crate::types::{Lsn, Mono, Timeline, UnchangedLsn};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TakeoverMemory {
    current: Option<Box<Takeover>>,
}

impl TakeoverMemory {
    /// This standby has won an election, or continues with the state that [`Self::take`] has returned.
    pub fn begin(&mut self, takeover: Takeover) {
        self.current = Some(Box::new(takeover));
    }

    /// For the check under the lock, which changes the state while it issues commands.
    pub fn take(&mut self) -> Option<Takeover> {
        self.current.take().map(|takeover| *takeover)
    }

    /// The Python members that come before this one have left the lock to it.
    pub fn replace_python(&mut self) {
        self.current.iter_mut().for_each(|takeover| takeover.replaces_python = true);
    }

    /// `pre_promote` has succeeded, and this is the newest timeline in the archive.
    pub fn prepared(&mut self, archived: Timeline) {
        self.current.iter_mut().for_each(|takeover| takeover.prepared = Some(archived));
    }

    /// The promotion job has started. The server may get the signal even if the job fails.
    pub fn signalled(&mut self) {
        if let Some(takeover) = &mut self.current {
            (takeover.stage, takeover.ballot, takeover.prepared) = (Stage::Final, None, None);
        }
    }

    /// The server is a primary or is down, or the lock is gone.
    pub fn end(&mut self) {
        self.current = None;
    }

    #[must_use]
    pub fn get(&self) -> Option<&Takeover> {
        self.current.as_deref()
    }
}

/// From the moment at which a standby has the lock until it is a primary.
#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Takeover {
    since: Mono,
    origin: Origin,
    /// The switchover that was due, or the manual failover to this member. Its key is cleared when the lock is taken.
    request: Option<Failover>,
    /// The members to ask. Their keys may have expired.
    members: Vec<Member>,
    /// The number under which it has asked for votes.
    ballot: Option<u64>,
    catch_up: Option<CatchUp>,
    stage: Stage,
    /// `pre_promote` has succeeded, and this was the newest timeline in the archive.
    prepared: Option<Timeline>,
    /// The election under the lock has shown that it has every acknowledged commit.
    #[serde(default, skip_serializing_if = "is_default")]
    has_all_commits: bool,
    /// It has the last record of a switchover, so the archive has nothing more.
    #[serde(default, skip_serializing_if = "is_default")]
    has_shutdown_checkpoint: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    required_wal: Option<RequiredWal>,
    /// In a manual failover that keeps newer commits, how far the other standbys have the cluster's WAL.
    #[serde(default, skip_serializing_if = "is_default")]
    standby_wal: BTreeMap<String, Lsn>,
    /// Those of them that have WAL which this member could not get. They keep their data.
    #[serde(default, skip_serializing_if = "is_default")]
    left_ahead: NameSet,
    /// The Python members that come before it have left the lock to it.
    #[serde(default, skip_serializing_if = "is_default")]
    replaces_python: bool,
}

/// The WAL that a promotion must not fork before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequiredWal {
    /// The timeline of the holder's segments.
    pub timeline: Timeline,
    /// The confirmed position, or the end of the WAL that a switchover or a manual failover is to keep.
    pub until: Lsn,
    /// How far `pg_wal` was found intact.
    pub read_until: Lsn,
    /// The replay position while the next segment cannot be read.
    pub replay: Option<UnchangedLsn>,
}

/// How the standby came to hold the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    Elected,
    /// It won only because it can catch up from another standby.
    ElectedToCatchUp,
    /// The key had its name: its server or its agent was restarted within `ttl`, or the DCS was restored.
    Found,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    Checking,
    /// It may be promoted while the `sync` key has this revision.
    Passed(Option<Revision>),
    /// It is not checked again.
    Final,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUp {
    /// The position of the source at the start. A source that cannot detach may keep moving.
    pub goal: Lsn,
    #[serde(flatten, with = "PositionKeys")]
    pub position: UnchangedLsn,
    /// PostgreSQL streams only when it has replayed the WAL that it has, so replay is progress too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<UnchangedLsn>,
}

/// The keys of [`CatchUp::position`] in the journal.
#[derive(Serialize, Deserialize)]
#[serde(remote = "UnchangedLsn")]
struct PositionKeys {
    #[serde(rename = "position")]
    lsn: Lsn,
    #[serde(rename = "moved_at")]
    since: Mono,
}

impl Takeover {
    #[must_use]
    pub fn new(since: Mono, origin: Origin, request: Option<Failover>, members: Vec<Member>) -> Self {
        Self {
            since,
            origin,
            request,
            members,
            ballot: None,
            catch_up: None,
            stage: Stage::Checking,
            prepared: None,
            has_all_commits: false,
            has_shutdown_checkpoint: false,
            required_wal: None,
            standby_wal: BTreeMap::new(),
            left_ahead: NameSet::default(),
            replaces_python: false,
        }
    }

    /// A standby leader whose cluster is promoted has led all the time, so it needs no election.
    pub fn skip_election(&mut self) {
        self.stage = Stage::Final;
    }

    /// The member key shows this number, and the voters detach for it.
    pub fn request_votes(&mut self, ballot: Option<u64>) {
        self.ballot = ballot;
    }

    /// This member streams from a standby whose position is `source`, and has come as far as `own`.
    pub fn observe_catch_up(&mut self, source: Lsn, own: WalEnd, now: Mono) -> (UnchangedLsn, UnchangedLsn) {
        let before = self.catch_up;
        let position = UnchangedLsn::observe(before.map(|it| it.position), own.received, now);
        let replay = UnchangedLsn::observe(before.and_then(|it| it.replay), own.replayed, now);
        self.catch_up = Some(CatchUp { goal: before.map_or(source, |it| it.goal), position, replay: Some(replay) });
        (position, replay)
    }

    /// No standby is ahead. One that appears later gets the full timeout.
    pub fn end_catch_up(&mut self) {
        self.catch_up = None;
    }

    /// A manual failover has caught up as far as it could, and the other standbys have this much WAL.
    pub fn observe_standbys(&mut self, wal: BTreeMap<String, Lsn>) {
        self.standby_wal = wal;
    }

    /// The promotion will fork at `end`. Returns whether that has changed which standbys are left ahead.
    pub fn fork_at(&mut self, end: Lsn) -> bool {
        let ahead = self.standby_wal.iter().filter(|(_, lsn)| **lsn > end).map(|(name, _)| name).collect();
        std::mem::replace(&mut self.left_ahead, ahead) != self.left_ahead
    }

    /// The election under the lock allows the promotion while the `sync` key has this revision.
    pub fn pass(&mut self, sync_key: Option<Revision>, evidence: Evidence) {
        self.stage = Stage::Passed(sync_key);
        self.has_all_commits = evidence.has_all_commits && !self.is_manual_failover();
        self.has_shutdown_checkpoint = evidence.has_shutdown_checkpoint;
        self.required_wal = evidence.required_wal;
    }

    /// The required WAL is intact up to this position.
    pub fn wal_is_intact(&mut self, until: Lsn) {
        if let Some(wal) = &mut self.required_wal {
            (wal.read_until, wal.replay) = (until, None);
        }
    }

    /// The next segment cannot be read, so only replay can prove it. Returns since when that has stood still.
    pub fn wal_is_unreadable(&mut self, replayed: Lsn, now: Mono) -> UnchangedLsn {
        let replay = UnchangedLsn::observe(self.required_wal.and_then(|wal| wal.replay), replayed, now);
        self.required_wal.iter_mut().for_each(|wal| wal.replay = Some(replay));
        replay
    }

    /// A manual failover continues without the WAL that cannot be read.
    pub fn give_up_wal(&mut self) {
        self.required_wal = None;
    }

    #[must_use]
    pub fn since(&self) -> Mono {
        self.since
    }

    #[must_use]
    pub fn origin(&self) -> Origin {
        self.origin
    }

    #[must_use]
    pub fn stage(&self) -> Stage {
        self.stage
    }

    #[must_use]
    pub fn request(&self) -> Option<&Failover> {
        self.request.as_ref()
    }

    #[must_use]
    pub fn is_manual_failover(&self) -> bool {
        self.request.as_ref().is_some_and(|request| request.leader.is_none())
    }

    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    #[must_use]
    pub fn ballot(&self) -> Option<u64> {
        self.ballot
    }

    #[must_use]
    pub fn catch_up(&self) -> Option<CatchUp> {
        self.catch_up
    }

    #[must_use]
    pub fn prepared(&self) -> Option<Timeline> {
        self.prepared
    }

    #[must_use]
    pub fn has_all_commits(&self) -> bool {
        self.has_all_commits
    }

    #[must_use]
    pub fn has_shutdown_checkpoint(&self) -> bool {
        self.has_shutdown_checkpoint
    }

    #[must_use]
    pub fn required_wal(&self) -> Option<RequiredWal> {
        self.required_wal
    }

    #[must_use]
    pub fn furthest_standby(&self) -> Option<Lsn> {
        self.standby_wal.values().max().copied()
    }

    #[must_use]
    pub fn left_ahead(&self) -> &NameSet {
        &self.left_ahead
    }

    #[must_use]
    pub fn replaces_python(&self) -> bool {
        self.replaces_python
    }
}

/// What the election under the lock has shown about the holder's WAL.
#[derive(Clone, Copy, Debug)]
pub struct Evidence {
    pub has_all_commits: bool,
    pub has_shutdown_checkpoint: bool,
    pub required_wal: Option<RequiredWal>,
}
