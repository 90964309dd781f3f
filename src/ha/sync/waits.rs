//! Finds the periods in which a primary's commits wait for standbys that confirm nothing.

use crate::cluster::{CommitWait, NodeStatus};
use crate::types::{Lsn, Wall};
use jiff::SignedDuration;
use std::time::Duration;

/// Shorter waits are not reported.
const MIN_WAIT: SignedDuration = SignedDuration::from_secs(1);
/// How often a primary is queried while its commits need a confirmation.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the primary is queried during a wait or a lack of standbys, to date its end.
const POLL_INTERVAL: SignedDuration = SignedDuration::from_millis(250);
/// Several waits can begin and end between two cycles.
const MAX_WAITS: usize = 16;

#[derive(Debug, Default)]
pub struct Waits {
    last_status_at: Option<Wall>,
    suspect: Option<Suspect>,
    waits: Vec<CommitWait>,
    /// The position that was confirmed when the last wait began.
    blocked_at: Option<Lsn>,
}

/// A statement that was seen waiting. PostgreSQL shows when the statement began, but not when its wait did.
#[derive(Clone, Copy, Debug)]
struct Suspect {
    statement: Wall,
    confirmed: Option<Lsn>,
    seen_at: Wall,
    since: Wall,
}

impl Waits {
    /// Records a status and sets its `commit_waits`. Returns how soon the primary has to be queried again.
    pub fn note(&mut self, status: &mut NodeStatus, now: Wall) -> Option<Duration> {
        let confirmed = status.confirmed();
        let before = self.last_status_at.replace(now);
        if let Some(wait) = self.waits.last_mut().filter(|wait| wait.until.is_none()) {
            // The clock can be set back, but a wait never ends before it began.
            let end = now.max(wait.since + MIN_WAIT);
            wait.until = (confirmed > self.blocked_at || !status.awaits_confirmation()).then_some(end);
        } else {
            self.suspect = status.oldest_sync_wait.map(|statement| {
                let known = self.suspect.filter(|it| it.statement == statement && confirmed <= it.confirmed);
                let since = before.map_or(statement, |before| before.max(statement));
                known.unwrap_or(Suspect { statement, confirmed, seen_at: now, since })
            });
            let is_blocked = |it: &mut Suspect| {
                let stands_still = confirmed.is_none() || now.duration_since(it.seen_at) >= POLL_INTERVAL;
                stands_still && now.duration_since(it.since) >= MIN_WAIT
            };
            if let Some(it) = self.suspect.take_if(is_blocked) {
                self.waits.drain(..self.waits.len().saturating_sub(MAX_WAITS - 1));
                self.waits.push(CommitWait { since: it.since, until: None });
                self.blocked_at = it.confirmed;
            }
        }
        status.commit_waits.clone_from(&self.waits);
        // A busy primary nearly always has a commit that has just begun to wait.
        let is_suspect = |it: Suspect| confirmed.is_none() || now.duration_since(it.since) >= POLL_INTERVAL;
        let is_blocked = status.lacks_standbys() || self.waits.last().is_some_and(|wait| wait.until.is_none());
        if is_blocked || self.suspect.is_some_and(is_suspect) {
            return Some(POLL_INTERVAL.unsigned_abs());
        }
        (!status.in_recovery && !status.synchronous_standby_names.is_empty()).then_some(IDLE_POLL_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ha::testing::standby;

    /// The time, the standby's position and the start of the waiting statement. Times are milliseconds.
    type Sample = (i64, Option<u64>, Option<i64>);

    /// The waits, and whether the primary is polled at the short interval.
    fn after(samples: &[Sample]) -> (Vec<(i64, Option<i64>)>, bool) {
        let (mut waits, mut result) = (Waits::default(), (vec![], false));
        let time = |milliseconds| Wall::from_millisecond(milliseconds).unwrap();
        for (now, confirmed, statement) in samples {
            let mut status = NodeStatus {
                write_lsn: Lsn(100),
                synchronous_standby_names: "b".to_owned(),
                replication: confirmed.iter().map(|lsn| standby("b", "sync", *lsn)).collect(),
                oldest_sync_wait: statement.map(time),
                ..NodeStatus::default()
            };
            let polls = waits.note(&mut status, time(*now)) == Some(POLL_INTERVAL.unsigned_abs());
            let times = |it: &CommitWait| (it.since.as_millisecond(), it.until.map(Wall::as_millisecond));
            result = (status.commit_waits.iter().map(times).collect(), polls);
        }
        result
    }

    #[test]
    fn a_wait_lasts_from_the_first_blocked_statement_until_a_standby_confirms() {
        let lost = [(0, Some(10), Some(0)), (9000, None, Some(4000))];
        assert_eq!(after(&lost), (vec![(4000, None)], true));
        let cancelled = [lost[0], lost[1], (9250, None, None)];
        assert_eq!(after(&cancelled), (vec![(4000, None)], true));
        let replaced = [lost[0], lost[1], (9250, Some(90), Some(9249)), (9500, Some(100), None)];
        assert_eq!(after(&replaced), (vec![(4000, Some(9250))], false));
        let stalled = [(0, Some(100), None), (9000, Some(10), Some(4000)), (9250, Some(10), Some(4000))];
        assert_eq!(after(&stalled[..2]), (vec![], true));
        assert_eq!(after(&stalled), (vec![(4000, None)], true));
    }

    #[test]
    fn the_last_waits_are_kept() {
        let wait = |n: i64| [(n * 5000 + 2000, None, Some(n * 5000)), (n * 5000 + 3000, Some(100), None)];
        let (waits, _) = after(&(0..20).flat_map(wait).collect::<Vec<_>>());
        assert_eq!((waits.len(), waits[0]), (MAX_WAITS, (20_000, Some(23_000))));
        assert_eq!(after(&[(9000, None, Some(4000)), (1000, Some(100), None)]).0, [(4000, Some(5000))]);
    }

    #[test]
    fn a_primary_is_polled_whenever_its_commits_can_block() {
        for (names, in_recovery, polls) in
            [("ANY 1 (b)", false, true), ("*", false, true), ("", false, false), ("b", true, false)]
        {
            let mut status =
                NodeStatus { in_recovery, synchronous_standby_names: names.to_owned(), ..NodeStatus::default() };
            status.replication.extend((!in_recovery).then(|| standby("b", "sync", 0)));
            assert_eq!(
                Waits::default().note(&mut status, Wall::UNIX_EPOCH),
                polls.then_some(IDLE_POLL_INTERVAL),
                "{names}"
            );
        }
    }

    #[test]
    fn busy_and_slow_standbys_block_nothing() {
        assert_eq!(after(&[(0, Some(10), Some(0)), (1000, Some(20), Some(999))]), (vec![], false));
        let bulk_load = [(0, Some(5), None), (9000, Some(10), Some(1)), (9250, Some(20), Some(1))];
        assert_eq!(after(&bulk_load), (vec![], true));
        let long_statement = [(9000, Some(100), None), (9100, Some(10), Some(1)), (9400, Some(10), Some(1))];
        assert_eq!(after(&long_statement), (vec![], true));
    }
}
