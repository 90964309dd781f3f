//! Chooses the next leader. The leader race, switchover, failover, the REST API, `explain` and `doctor` all use
//! [`elect`].

mod catch_up;
mod eligibility;
mod python;
mod returning;
mod verdict;
mod votes;

pub use verdict::{Awaited, Candidate, Choice, ElectionResult, Obstacle, Verdict, WaitReason};

use crate::cluster::{Branch, Cluster, Failover, PeerStatus, Role, WalPosition};
use crate::config::DynamicConfig;
use crate::config::settings::SynchronousMode;
use crate::types::{Lsn, Wall};
use std::cmp::Ordering;
use std::time::Duration;

/// A switchover or a manual failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The leader that steps down. `None` in a manual failover.
    pub leader: Option<&'a str>,
    /// The member that is to take over.
    pub candidate: Option<&'a str>,
    /// In a switchover without a candidate, the site whose members are to take over.
    pub site: Option<&'a str>,
}

impl<'a> Request<'a> {
    /// The request in the `failover` key.
    #[must_use]
    pub fn of(key: &'a Failover) -> Self {
        Self { leader: key.leader.as_deref(), candidate: key.candidate.as_deref(), site: key.site.as_deref() }
    }

    /// The request in the `failover` key, if it is due. A scheduled one is never due in maintenance mode.
    #[must_use]
    pub fn due(cluster: &'a Cluster, global: &DynamicConfig, now: Wall) -> Option<Self> {
        let key = cluster.failover.as_ref().filter(|key| !key.is_empty())?;
        let is_due = key.scheduled_at.is_none_or(|at| at <= now && !global.pause);
        is_due.then(|| Self::of(key))
    }

    /// Whether it names this member, or the site of this member.
    #[must_use]
    pub fn selects(self, peer: &PeerStatus) -> bool {
        let name = Some(peer.name.as_str());
        let is_in_site = self.site.is_some() && self.site == peer.site.as_deref() && self.leader != name;
        self.candidate == name || is_in_site
    }

    /// `switchover` or `manual failover`, as in the log.
    #[must_use]
    pub fn action(self) -> &'static str {
        if self.leader.is_some() { "switchover" } else { "manual failover" }
    }
}

/// The reason for an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion<'a> {
    /// The leader lock is free.
    Vacancy {
        former_leader: Option<&'a str>,
        /// For how long the election has had no result.
        elapsed: Duration,
    },
    /// The leader asks whether it can step down.
    Handover {
        /// The shutdown checkpoint that the successor must have received.
        reached: Option<Lsn>,
        /// The members that were within `maximum_lag_on_failover` when the check before this switchover began. The
        /// leader publishes newer positions during that check.
        within_lag: &'a [String],
    },
    /// A standby that holds the lock asks whether it may be promoted. Only its own verdict matters.
    Takeover {
        holder: &'a str,
        /// A voter that can detach counts only if it has done so for this ballot. `None`: every voter counts.
        ballot: Option<u64>,
    },
}

impl Occasion<'_> {
    #[must_use]
    pub fn handover(reached: Option<Lsn>) -> Self {
        Self::Handover { reached, within_lag: &[] }
    }
}

/// The input of [`elect`].
#[derive(Clone, Copy, Debug)]
pub struct Election<'a> {
    pub cluster: &'a Cluster,
    /// The dynamic configuration.
    pub global: &'a DynamicConfig,
    /// One response for each member that takes part, also for those that are unreachable.
    pub responses: &'a [PeerStatus],
    /// The request that is due.
    pub request: Option<Request<'a>>,
    pub occasion: Occasion<'a>,
}

/// A response with its position. That is `None` if the server does not respond or has diverged.
struct Entry<'a> {
    peer: &'a PeerStatus,
    position: Option<WalPosition>,
}

impl Entry<'_> {
    fn is_primary(&self) -> bool {
        self.peer.is_primary()
    }

    fn branch(&self) -> Option<Branch> {
        self.position.map(|position| position.branch)
    }

    fn is_on_reserved_timeline(&self) -> bool {
        self.branch().is_some_and(Branch::is_reserved)
    }

    fn is_on_unproven_timeline(&self) -> bool {
        matches!(self.branch(), Some(Branch::Unproven(..)))
    }

    fn is_ahead_of(&self, other: &Self) -> bool {
        self.compare(other) == Some(Ordering::Greater)
    }

    fn compare(&self, other: &Self) -> Option<Ordering> {
        Some(self.position?.compare(other.position?))
    }

    fn shares_history(&self, other: &Self) -> bool {
        self.position.zip(other.position).is_some_and(|(own, other)| own.shares_history(other))
    }
}

/// Gives a verdict for each response, and the result. All members come to the same result from the same responses.
#[must_use]
pub fn elect(election: &Election<'_>) -> ElectionResult {
    let mut result = election.by_present_positions();
    election.add_winners_that_catch_up(&mut result);
    election.add_winners_that_python_awaits(&mut result);
    result
}

impl<'a> Election<'a> {
    fn by_present_positions(&self) -> ElectionResult {
        self.ranked(Ranking::Own)
    }

    fn ranked(&self, ranking: Ranking) -> ElectionResult {
        let entries = self.entries();
        let mut verdicts: Vec<Verdict> = entries.iter().map(|entry| self.eligibility(entry, &entries)).collect();
        let choice = self.choose(&entries, &mut verdicts, ranking);
        let name = |entry: &Entry<'_>| entry.peer.name.clone();
        let is_synchronous = self.mode() != SynchronousMode::Off;
        let has_confirmed_commits = |entry: &Entry<'_>| is_synchronous && !entry.is_on_unproven_timeline();
        let candidate = |(entry, verdict): (&Entry<'_>, Verdict)| Candidate {
            name: name(entry),
            shared: (entry.branch() == Some(Branch::Published)).then(|| self.shared_with_leader(entry)),
            votes: self.votes(entry, &entries).map(name).collect(),
            source: self.source_for(entry, &entries).map(name),
            must_catch_up: false,
            replaces_python: false,
            has_all_commits: self.has_shutdown_checkpoint(entry, &entries) || has_confirmed_commits(entry),
            has_shutdown_checkpoint: self.has_shutdown_checkpoint(entry, &entries),
            ahead: entries.iter().filter(|other| other.is_ahead_of(entry)).map(name).collect(),
            verdict,
        };
        ElectionResult { candidates: entries.iter().zip(verdicts).map(candidate).collect(), choice }
    }

    /// The synchronous mode that the `sync` key was written in; `Off` if the key does not apply.
    #[must_use]
    pub fn mode(&self) -> SynchronousMode {
        match self.global.synchronous_mode {
            _ if self.global.standby_cluster.is_some() || self.cluster.sync.is_empty() => SynchronousMode::Off,
            SynchronousMode::On if self.cluster.sync.quorum > 0 => SynchronousMode::Quorum,
            mode => mode,
        }
    }

    /// The leader that has lost the lock. It does not outrank others by priority, nor in a synchronous mode by
    /// its position on the same history.
    #[must_use]
    pub fn is_former_leader(&self, name: &str) -> bool {
        match (self.mode(), self.occasion) {
            (SynchronousMode::Off, Occasion::Vacancy { former_leader, .. }) => former_leader == Some(name),
            (SynchronousMode::Off, _) => false,
            _ => self.cluster.sync.leader_matches(name),
        }
    }

    fn is_requested(&self, entry: &Entry<'_>) -> bool {
        self.request.is_some_and(|request| request.selects(entry.peer))
    }

    /// What is left of a wait of this length.
    fn left_of(&self, timeout: Duration) -> Option<Duration> {
        let Occasion::Vacancy { elapsed, .. } = self.occasion else { return None };
        Some(timeout.saturating_sub(elapsed)).filter(|left| !left.is_zero())
    }

    fn entries(&self) -> Vec<Entry<'a>> {
        let lineage = self.cluster.lineage();
        let locate = |peer: &PeerStatus| match self.global.standby_cluster {
            _ if !peer.reachable => None,
            // The timelines of a standby cluster are created by the remote cluster, and `history` is not written.
            Some(_) => Some(WalPosition { branch: Branch::Published, lsn: peer.position }),
            None => lineage.locate_member(peer),
        };
        let entry = |peer| Entry { peer, position: locate(peer) };
        let mut entries: Vec<Entry<'a>> = self.responses.iter().map(entry).collect();
        let known = entries.iter().filter_map(|entry| entry.position).filter(|at| at.branch != Branch::Unknown);
        let best = known.max_by(|a, b| a.compare(*b)).map_or(Branch::Published, |at| at.branch);
        let incomplete: Vec<_> = entries.iter().filter_map(|entry| entry.position.zip(entry.peer.received)).collect();
        for position in entries.iter_mut().filter_map(|entry| entry.position.as_mut()) {
            // A member that does not report its timeline is compared with the best one by LSN.
            if position.branch == Branch::Unknown {
                position.branch = best;
            }
            // Patroni reports a position inside a record, which another member may know to be incomplete.
            for (complete, received) in &incomplete {
                if position.shares_history(*complete) && (complete.lsn..=*received).contains(&position.lsn) {
                    position.lsn = complete.lsn;
                }
            }
        }
        entries
    }

    fn choose(&self, entries: &[Entry<'a>], verdicts: &mut [Verdict], ranking: Ranking) -> Choice {
        let wait = |member: &str, reason| Choice::Wait { member: member.to_owned(), reason };
        // A member with a full disk will probably crash in its promotion, so others get time to catch up from it.
        let has_time = self.left_of(self.global.regular_ttl()).is_some();
        let awaits_other = has_time && verdicts.iter().any(Verdict::lacks_only_wal);
        let rank = |(entry, verdict): (&Entry<'_>, &Verdict)| {
            self.rank(entry, verdict, ranking).filter(|rank| *rank != Rank::DiskFull || !awaits_other)
        };
        let ranks: Vec<Option<Rank>> = entries.iter().zip(verdicts.iter()).map(rank).collect();
        let best = ranks.iter().flatten().min().copied();
        if best != Some(Rank::Primary)
            && let Some((primary, reason)) = self.other_primary(entries)
        {
            return wait(primary, reason);
        }
        let is_finalist = |at: &usize| best.is_some() && ranks.get(*at) == Some(&best);
        let finalists = || entries.iter().enumerate().filter(|(at, _)| is_finalist(at));
        let mut winners = Vec::new();
        for (at, entry) in finalists() {
            let lost = finalists().find_map(|(_, rival)| self.outranks(rival, entry, ranking));
            match (lost, verdicts.get_mut(at)) {
                (Some(lost), Some(verdict)) => *verdict = lost,
                _ => winners.push(entry),
            }
        }
        let starting = entries.iter().find(|other| winners.iter().all(|winner| self.may_have_more(other, winner)));
        if let Some((other, left)) = starting.zip(self.left_of(self.global.primary_start_timeout))
            && best > Some(Rank::Requested)
        {
            return wait(&other.peer.name, WaitReason::Starting { left });
        }
        let is_awaited = |other: &&Entry<'_>| {
            winners
                .iter()
                .any(|it| self.may_have_led_unrecorded(other, it) || self.may_be_ahead_in_empty_dcs(other, it))
        };
        if let Some((other, left)) = entries.iter().find(is_awaited).zip(self.left_of(self.global.regular_ttl()))
            && best > Some(Rank::Requested)
        {
            return wait(&other.peer.name, WaitReason::Starting { left });
        }
        // A member that is only slow to query its server may have more WAL or a higher priority.
        let is_busy =
            |peer: &&PeerStatus| peer.is_busy && !peer.tags.nofailover() && !self.is_former_leader(&peer.name);
        if let Some((other, left)) = self.responses.iter().find(is_busy).zip(self.left_of(self.global.loop_wait))
            && best > Some(Rank::Requested)
        {
            return wait(&other.name, WaitReason::Busy { left });
        }
        Choice::among(winners.iter().map(|winner| winner.peer.name.clone()).collect())
    }

    /// A member that accepts writes, or may do so. No standby is chosen beside it.
    fn other_primary(&self, entries: &[Entry<'a>]) -> Option<(&'a str, WaitReason)> {
        let recorded = self.cluster.unfenced_primary(self.global).map(|name| (name, WaitReason::LeftInPause));
        if !matches!(self.occasion, Occasion::Vacancy { .. }) {
            return recorded;
        }
        if let Some(primary) = entries.iter().find(|entry| entry.is_primary()) {
            return Some((&primary.peer.name, WaitReason::StillPrimary));
        }
        // The report of a member whose key has expired may be old.
        let mut reports = self.responses.iter().filter(|peer| self.cluster.member(&peer.name).is_some());
        let probed = reports.find_map(|peer| peer.unfenced_primary.as_deref());
        recorded.or(probed.map(|name| (name, WaitReason::Unfenced)))
    }

    /// Whether no other member has been promoted since this one, or may have been.
    fn is_last_primary(&self, name: &str) -> bool {
        let lineage = self.cluster.lineage();
        lineage.reservation().is_none_or(|(_, member)| member == name)
            && !lineage.is_begun_by_other(lineage.timeline(), name)
    }

    /// The group of candidates that this member is in. Only the best group that is not empty is compared by position.
    fn rank(&self, entry: &Entry<'_>, verdict: &Verdict, ranking: Ranking) -> Option<Rank> {
        let is_vacancy = matches!(self.occasion, Occasion::Vacancy { .. });
        // A leader steps down for the requested candidate or not at all.
        let is_selective = self.request.is_some_and(|r| r.candidate.or(r.site).is_some());
        let is_selective_handover = !is_vacancy && is_selective;
        let only_requested = self.global.pause || is_selective_handover;
        let seeks_leader = is_vacancy || self.request.is_some();
        // The member that a request prefers may respond to its peers and still be unable to reach the DCS.
        let is_overdue = is_vacancy && self.left_of(self.global.regular_ttl()).is_none();
        let is_absent = is_overdue && self.cluster.member(&entry.peer.name).is_none();
        let has_stepped_down = self.request.is_some_and(|r| r.leader == Some(&entry.peer.name));
        let is_shared = ranking == Ranking::SharedWithPython;
        let is_lapsed = is_shared && self.request.is_some_and(|r| r.candidate.is_none());
        let lacks_only_space = *verdict == Verdict::Ineligible(Obstacle::DiskFull);
        match if is_shared && lacks_only_space { &Verdict::Eligible } else { verdict } {
            Verdict::Eligible if entry.is_primary() => Some(Rank::Primary),
            Verdict::Eligible if self.is_requested(entry) && !is_absent && !is_lapsed => Some(Rank::Requested),
            // A switchover that fails in maintenance mode must not leave the cluster without a primary.
            Verdict::Eligible if has_stepped_down && self.global.pause && is_vacancy => {
                self.is_last_primary(&entry.peer.name).then_some(Rank::SteppedDown)
            }
            _ if only_requested && seeks_leader => None,
            Verdict::Eligible if has_stepped_down && !is_overdue => Some(Rank::SteppedDown),
            Verdict::Eligible => Some(Rank::Standby),
            Verdict::Ineligible(Obstacle::DiskFull) if is_vacancy => Some(Rank::DiskFull),
            _ => None,
        }
    }

    /// The verdict for `entry` if `rival` comes before it.
    fn outranks(&self, rival: &Entry<'_>, entry: &Entry<'_>, ranking: Ranking) -> Option<Verdict> {
        let member = rival.peer.name.clone();
        let is_former = self.is_former_leader(&rival.peer.name);
        // Python Patroni and earlier agents go on deferring to a stalled member, so it must not defer to them forever.
        let avoids_stalled_disks = self.left_of(self.global.regular_ttl()).is_some();
        let preference = |Entry { peer, .. }: &Entry<'_>| {
            let is_stalled = peer.disk_stalled && avoids_stalled_disks;
            (!is_stalled, self.is_in_preferred_site(peer), peer.tags.failover_priority(), peer.replayed)
        };
        let is_synchronous = self.mode() != SynchronousMode::Off;
        match rival.compare(entry)? {
            Ordering::Greater if rival.is_on_reserved_timeline() && !entry.is_on_reserved_timeline() => {
                // The rival runs and can take the lock at once, so a low `primary_start_timeout` would only lose commits.
                let has_time = self.left_of(self.global.primary_start_timeout.max(self.global.regular_ttl())).is_some();
                let may_have_confirmed = is_synchronous && !is_former;
                (may_have_confirmed || has_time).then_some(Verdict::OnOlderTimeline { member })
            }
            Ordering::Greater if is_synchronous && is_former && rival.shares_history(entry) => None,
            Ordering::Greater => {
                Some(Verdict::Behind { member, bytes: rival.position?.lsn.ahead_of(entry.position?.lsn) })
            }
            // A member without a key may be unable to reach the DCS, and so to take the lock.
            Ordering::Equal if !is_former && self.cluster.member(&member).is_some() => {
                let is_preferred = match ranking {
                    Ranking::Own => preference(rival) > preference(entry),
                    Ranking::SharedWithPython => self.precedes_in_every_version(rival.peer, entry.peer),
                };
                is_preferred.then_some(Verdict::Outranked { member })
            }
            _ => None,
        }
    }

    /// Among equals the last leader's site comes first, or last in a switchover that is meant to leave it.
    #[must_use]
    pub fn is_in_preferred_site(&self, peer: &PeerStatus) -> bool {
        let Some(current) = self.cluster.status.current_site.as_deref() else { return false };
        let leaves = self.request.and_then(|request| request.site).is_some_and(|site| site != current);
        (peer.site.as_deref() == Some(current)) != leaves
    }

    /// Whether `other` may be restarting as a standby after it was the primary of a timeline that the DCS does not
    /// know. A restored DCS demotes the real primary in this way.
    fn may_have_led_unrecorded(&self, other: &Entry<'_>, winner: &Entry<'_>) -> bool {
        let peer = other.peer;
        let theirs = peer.highest_timeline();
        let is_unrecorded = theirs > Some(self.cluster.lineage().highest()) && self.global.standby_cluster.is_none();
        let was_followed = winner.is_on_unproven_timeline() && winner.peer.wal_end().timeline() == theirs;
        let still_replays = peer.replays_own_wal && peer.name != winner.peer.name;
        let is_starting = !peer.reachable || still_replays;
        let may_have_led = was_followed || peer.role == Some(Role::Demoted);
        is_starting && is_unrecorded && may_have_led
    }

    /// Whether `other` is starting on the winner's timeline, while the DCS has no position that the winner must reach.
    fn may_be_ahead_in_empty_dcs(&self, other: &Entry<'_>, winner: &Entry<'_>) -> bool {
        let peer = other.peer;
        if !self.cluster.is_without_past() || self.global.standby_cluster.is_some() || peer.name == winner.peer.name {
            return false;
        }
        let has_same_timeline =
            peer.highest_timeline().is_some() && peer.highest_timeline() == winner.peer.highest_timeline();
        let is_starting = !peer.reachable || peer.replays_own_wal;
        has_same_timeline && is_starting
    }

    /// Whether `other` cannot report its position yet, and has the cluster's or the reserved timeline on its disk while
    /// `winner` is on an earlier one.
    fn may_have_more(&self, other: &Entry<'_>, winner: &Entry<'_>) -> bool {
        let peer = other.peer;
        let lineage = self.cluster.lineage();
        let (Some(theirs), Some(own)) = (peer.highest_timeline(), winner.peer.wal_end().timeline()) else {
            return false;
        };
        let is_proven = theirs == lineage.timeline() || lineage.reservation().is_some_and(|it| it.0 == theirs);
        // An empty DCS proves no timeline, and rules out none.
        let may_be_real = is_proven || self.cluster.is_without_past();
        if !may_be_real || theirs <= own || peer.tags.nofailover() || self.global.standby_cluster.is_some() {
            return false;
        }
        if peer.reachable {
            return peer.replays_own_wal && peer.name != winner.peer.name;
        }
        // The former leader has had `primary_start_timeout` already.
        !self.is_former_leader(&peer.name) || winner.peer.highest_timeline() < peer.highest_timeline()
    }
}

/// How eligible members are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ranking {
    Own,
    /// Without the preferences for a site and a free disk.
    SharedWithPython,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// A running primary takes the lock back.
    Primary,
    Requested,
    Standby,
    /// The former leader in a switchover. It takes the lock back if no other member is eligible, or none has taken it
    /// within `ttl`.
    SteppedDown,
    DiskFull,
}

#[cfg(test)]
mod tests;
