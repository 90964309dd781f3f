//! The cluster's timeline history, and a server's position relative to it.

use super::{
    Cluster, ControlData, ControlState, History, NodeStatus, PeerStatus, PublishedTimeline, TimelineStart,
    TimelineState,
};
use crate::types::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// What a server reports about the end of its WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalEnd {
    /// The server's timeline, if it reports one.
    pub timeline: Option<Timeline>,
    /// The identity of its timeline, if it reports one. This is read from the WAL, so it takes precedence over `timeline`.
    pub start: Option<TimelineStart>,
    /// What it has received or written. This is inside a record only if the server cannot tell.
    pub received: Lsn,
    /// What it has replayed or written.
    pub replayed: Lsn,
}

impl WalEnd {
    #[must_use]
    pub fn timeline(&self) -> Option<Timeline> {
        self.start.map(|start| start.timeline).max(self.timeline).filter(|timeline| timeline.0 > 0)
    }

    fn crc(&self) -> Option<u32> {
        self.start.filter(|start| Some(start.timeline) == self.timeline()).map(|start| start.crc)
    }
}

impl NodeStatus {
    /// The end of the server's WAL. A standby that does not stream reports its timeline only in `timeline_start`.
    #[must_use]
    pub fn wal_end(&self) -> WalEnd {
        let (timeline, replayed) = match self.in_recovery {
            true => (self.receiver.as_ref().map(|receiver| receiver.timeline), self.replay_lsn.unwrap_or_default()),
            false => (Some(self.timeline), self.write_lsn),
        };
        WalEnd {
            timeline,
            start: self.timeline_start,
            received: self.complete_lsn.unwrap_or(self.position()),
            replayed,
        }
    }
}

impl PeerStatus {
    /// The end of its server's WAL.
    #[must_use]
    pub fn wal_end(&self) -> WalEnd {
        WalEnd { timeline: self.timeline, start: self.timeline_start, received: self.position, replayed: self.replayed }
    }

    /// The last lines of the history file of its timeline, if it reports them.
    #[must_use]
    pub fn ancestors(&self) -> &[(Timeline, Lsn)] {
        if self.wal_end().crc().is_some() { &self.switch_points } else { &[] }
    }
}

/// The WAL that a server can send, from IDENTIFY_SYSTEM and TIMELINE_HISTORY.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SenderWal {
    pub timeline: Timeline,
    pub lsn: Lsn,
    /// The lines of its history file.
    pub history: Vec<(Timeline, Lsn)>,
}

impl SenderWal {
    /// How far it has the WAL of this timeline. `None`: the timeline is not in its history.
    #[must_use]
    pub fn end_of(&self, timeline: Timeline) -> Option<Lsn> {
        let mut ends = self.history.iter().copied().chain([(self.timeline, self.lsn)]);
        ends.find(|(own, _)| *own == timeline).map(|(_, lsn)| lsn)
    }

    /// Where its history leaves this timeline. `None`: that is not an ancestor of its own.
    #[must_use]
    pub fn fork_of(&self, parent: Timeline) -> Option<Fork> {
        let mut lines = self.history.iter().copied().skip_while(|(timeline, _)| *timeline != parent);
        let (_, lsn) = lines.next()?;
        Some(Fork { parent, lsn, child: lines.next().map_or(self.timeline, |(timeline, _)| timeline) })
    }
}

/// The point at which the cluster's history leaves a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    pub parent: Timeline,
    pub lsn: Lsn,
    pub child: Timeline,
}

impl Fork {
    /// Whether the files of a stopped standby have no change from after the fork.
    #[must_use]
    pub fn is_ahead_of(self, control: &ControlData) -> bool {
        let is_standby = matches!(control.state, ControlState::ShutDownInRecovery | ControlState::InArchiveRecovery);
        is_standby
            && (Timeline(1)..=self.parent).contains(&control.min_recovery_timeline)
            && (Lsn(1)..=self.lsn).contains(&control.min_recovery_lsn)
            && control.checkpoint_lsn < self.lsn
    }
}

/// The history that a position is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Branch {
    /// The server does not report its timeline.
    Unknown,
    /// The cluster's timeline or one of its ancestors.
    Published,
    /// The timeline that the last holder of the lock reserved and did not publish, with its identity if that is known.
    Reserved(Option<u32>),
    /// Any other later timeline: a test restore, a promotion by hand or by Patroni, or one that the DCS has lost.
    Unproven(Timeline, Option<u32>),
}

impl Branch {
    #[must_use]
    pub fn is_reserved(self) -> bool {
        matches!(self, Self::Reserved(_))
    }
}

/// Whether a server's timeline is the cluster's timeline of that number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimelineOrigin {
    /// The identities match.
    Same,
    /// The identities differ, so another promotion began it.
    Twin,
    /// The server ran as a primary on it and has no identity, while the `timeline` key names another member.
    Suspect,
    /// One of the two has no identity.
    Unknown,
}

impl TimelineOrigin {
    /// Whether its WAL must not be taken for the cluster's.
    #[must_use]
    pub fn is_foreign(self) -> bool {
        matches!(self, Self::Twin | Self::Suspect)
    }
}

/// A position that has not diverged from the cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalPosition {
    pub branch: Branch,
    /// The LSN on it.
    pub lsn: Lsn,
}

impl WalPosition {
    /// Whether the two LSNs refer to the same WAL, based on what the servers report.
    #[must_use]
    pub fn shares_history(self, other: Self) -> bool {
        let may_be_same = |a: Option<u32>, b: Option<u32>| a.is_none() || b.is_none() || a == b;
        match (self.branch, other.branch) {
            (Branch::Unknown, _) | (_, Branch::Unknown) | (Branch::Published, Branch::Published) => true,
            (Branch::Reserved(x), Branch::Reserved(y)) => may_be_same(x, y),
            (Branch::Unproven(a, x), Branch::Unproven(b, y)) => a == b && may_be_same(x, y),
            _ => false,
        }
    }

    /// The reserved timeline comes last. All other positions are ordered by LSN: a number proves nothing.
    #[must_use]
    pub fn compare(self, other: Self) -> Ordering {
        let key = |position: Self| (position.branch.is_reserved(), position.lsn);
        key(self).cmp(&key(other))
    }
}

/// The cluster's history according to the keys `history` and `timeline`.
#[derive(Clone, Copy, Debug)]
pub struct Lineage<'a> {
    history: Option<&'a History>,
    published: Option<&'a PublishedTimeline>,
    key: Option<&'a TimelineState>,
}

impl Cluster {
    /// The `timeline` key, unless it belongs to another system identifier.
    #[must_use]
    pub fn timeline_key(&self) -> Option<&TimelineState> {
        // During a bootstrap `initialize` is empty, like the identifier of a key that does not exist.
        let system_id = self.initialize.as_deref().filter(|text| !text.is_empty())?;
        Some(&self.timeline_state).filter(|state| state.system_id == system_id)
    }

    /// The LSN at which the last primary left the published timeline, if it could not publish its own.
    #[must_use]
    pub fn unpublished_switch_point(&self) -> Option<Lsn> {
        let (timeline, lsn) = self.timeline_key()?.left?;
        (timeline == self.lineage().timeline()).then_some(lsn)
    }

    #[must_use]
    pub fn lineage(&self) -> Lineage<'_> {
        let (history, key) = (self.history.as_deref(), self.timeline_key());
        let end = history.and_then(History::end);
        // A leader that does not support the key updates only `history`.
        let fits =
            |current: &&PublishedTimeline| current.parent == end || current.replaces == Some(end.unwrap_or_default());
        let published = key.and_then(|key| key.current.as_ref()).filter(fits);
        Lineage { history, published, key }
    }

    /// Whether the DCS shows no trace of an earlier leader. That is so in a new cluster, and after the keys were lost.
    #[must_use]
    pub fn is_without_past(&self) -> bool {
        let has_history = self.history.as_ref().is_some_and(|history| !history.lines.is_empty());
        self.status.optime.is_none() && !has_history && self.timeline_key().is_none()
    }
}

impl<'a> Lineage<'a> {
    /// What the last primary published, unless `history` has changed since.
    #[must_use]
    pub fn published(self) -> Option<&'a PublishedTimeline> {
        self.published
    }

    /// Whether the last primary has published its timeline but has not written `history` yet.
    #[must_use]
    pub fn is_history_pending(self) -> bool {
        self.published.is_some_and(|current| current.parent != self.history.and_then(History::end))
    }

    /// The cluster's timeline; 0 if it is unknown. `history` alone gives a lower bound, because numbers can be skipped.
    #[must_use]
    pub fn timeline(self) -> Timeline {
        let by_history = || self.history.map(History::next_timeline).unwrap_or_default();
        self.published.map_or_else(by_history, |current| current.timeline)
    }

    /// The highest number that is either in the cluster's history or known to be abandoned.
    #[must_use]
    pub fn highest(self) -> Timeline {
        self.published.map(|current| current.highest).unwrap_or_default().max(self.timeline()).max(Timeline(1))
    }

    /// The number that a holder of the lock has reserved and no primary has published, and that member.
    #[must_use]
    pub fn reservation(self) -> Option<(Timeline, &'a str)> {
        let key = self.key.filter(|key| key.reserved > self.highest())?;
        Some((key.reserved, key.reserved_by.as_deref()?))
    }

    /// Whether no holder of the lock has begun the timeline with this number.
    #[must_use]
    pub fn is_unreserved(self, timeline: Timeline) -> bool {
        let is_beyond_all = timeline > self.highest() && self.key.is_none_or(|key| timeline > key.reserved);
        is_beyond_all || self.key.is_some_and(|key| key.unreserved == Some(timeline))
    }

    /// The timeline on which this member ran as a primary after a promotion outside an election.
    #[must_use]
    pub fn promoted_by_hand(self, member: &str) -> Option<Timeline> {
        self.key?.promoted_by_hand.get(member).copied()
    }

    /// How far a member on a later timeline has the WAL of the cluster's history. `None`: it does not report that.
    #[must_use]
    pub fn fork_point(self, peer: &PeerStatus) -> Option<Lsn> {
        peer.ancestors().iter().rev().find_map(|(timeline, lsn)| {
            let ancestor = self.locate(WalEnd { timeline: Some(*timeline), received: *lsn, ..WalEnd::default() })?;
            (ancestor.branch == Branch::Published).then_some(ancestor.lsn)
        })
    }

    /// Like [`Self::locate_server`]. A timeline with the reserved number is another one if it begins too early.
    #[must_use]
    pub fn locate_member(self, peer: &PeerStatus) -> Option<WalPosition> {
        let position = self.locate_server(&peer.name, peer.wal_end())?;
        let (Branch::Reserved(crc), Some(key)) = (position.branch, self.key) else { return Some(position) };
        let begins_too_early = peer.ancestors().last().is_some_and(|(_, lsn)| Some(*lsn) < key.reserved_at);
        let branch = if begins_too_early { Branch::Unproven(key.reserved, crc) } else { position.branch };
        Some(WalPosition { branch, ..position })
    }

    /// Whether the DCS names another member as the one that began this timeline.
    #[must_use]
    pub fn is_begun_by_other(self, timeline: Timeline, member: &str) -> bool {
        let lines = self.history.map_or(&[][..], |history| &history.lines);
        let last = (!self.is_history_pending()).then(|| self.timeline());
        // The line of its parent names that member.
        let children = lines.iter().skip(1).map(|line| line.timeline).chain(last);
        let parent = lines.iter().zip(children).find(|(_, child)| *child == timeline);
        let publisher = self.published.filter(|current| current.timeline == timeline && self.is_history_pending());
        let name = parent.and_then(|(line, _)| line.new_leader.as_ref()).or(publisher.map(|current| &current.leader));
        name.is_some_and(|name| name != member)
    }

    /// Compares a server's timeline with the cluster's. `led` is the member, and the timeline on which it last ran as a
    /// primary.
    #[must_use]
    pub fn origin(self, end: WalEnd, led: Option<(&str, Timeline)>) -> TimelineOrigin {
        let identity = |timeline| self.published?.starts.iter().find(|start| start.timeline == timeline);
        let is_of_other = |(member, timeline): (&str, Timeline)| {
            identity(timeline).is_some() && self.is_begun_by_other(timeline, member)
                || self.reservation().is_some_and(|(reserved, by)| reserved == timeline && by != member)
        };
        let led = led.filter(|(_, timeline)| end.timeline().is_none_or(|own| own == *timeline));
        match end.start.and_then(|own| Some(*identity(own.timeline)? == own)) {
            Some(false) => TimelineOrigin::Twin,
            Some(true) if end.crc().is_some() => TimelineOrigin::Same,
            _ if end.crc().is_none() && led.is_some_and(is_of_other) => TimelineOrigin::Suspect,
            _ => TimelineOrigin::Unknown,
        }
    }

    /// [`Self::origin`] with the member's record in the `timeline` key.
    #[must_use]
    pub fn origin_of(self, member: &str, end: WalEnd) -> TimelineOrigin {
        self.origin(end, Some(member).zip(self.promoted_by_hand(member)))
    }

    /// Locates a member's server. `None` if it has diverged or is suspect.
    #[must_use]
    pub fn locate_server(self, member: &str, end: WalEnd) -> Option<WalPosition> {
        self.locate(end).filter(|_| self.origin_of(member, end) != TimelineOrigin::Suspect)
    }

    /// Locates the end of some WAL. `None` if its replayed part is not in the cluster's history.
    #[must_use]
    pub fn locate(self, end: WalEnd) -> Option<WalPosition> {
        let at = |branch, lsn| Some(WalPosition { branch, lsn });
        let lsn = end.received.max(end.replayed);
        let Some(timeline) = end.timeline() else { return at(Branch::Unknown, lsn) };
        if self.reservation().is_some_and(|(reserved, _)| reserved == timeline) {
            return at(Branch::Reserved(end.crc()), lsn);
        }
        if timeline > self.highest() {
            return at(Branch::Unproven(timeline, end.crc()), lsn);
        }
        if self.origin(end, None) == TimelineOrigin::Twin {
            return None;
        }
        if timeline == self.timeline().max(Timeline(1)) {
            return at(Branch::Published, lsn);
        }
        // The published parent takes precedence over a `history` that is still that of the previous primary.
        let parent = self.published.and_then(|current| current.parent);
        let lines = self.history.iter().flat_map(|history| &history.lines).map(|line| (line.timeline, line.lsn));
        let mut lines = lines.filter(|line| parent.is_none_or(|parent| line.0 < parent.0)).chain(parent).peekable();
        // `max_timelines_history` may have removed the oldest lines. The first remaining line bounds those timelines.
        let first = lines.peek().copied().filter(|line| timeline < line.0);
        let (_, switch_point) = lines.find(|line| line.0 == timeline).or(first)?;
        // WAL beyond the switch point that was only received is discarded when the standby follows the next timeline.
        at(Branch::Published, lsn.min(switch_point)).filter(|_| end.replayed <= switch_point)
    }
}

#[cfg(test)]
#[path = "lineage_tests.rs"]
mod tests;
