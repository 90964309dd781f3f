//! Finds the periods in which a primary's commits wait for standbys that confirm nothing.

use crate::cluster::{CommitWait, NodeStatus};
use crate::types::{Lsn, Wall};
use jiff::SignedDuration;
use std::time::Duration;

/// Shorter waits are not reported.
const MIN_WAIT: SignedDuration = SignedDuration::from_secs(1);
/// How often the primary is queried during a wait, to date its end.
const POLL_INTERVAL: SignedDuration = SignedDuration::from_millis(250);

#[derive(Debug, Default)]
pub struct Waits {
    last_status_at: Option<Wall>,
    suspect: Option<Suspect>,
    /// The last wait, and the position that was confirmed when it began.
    last: Option<(CommitWait, Option<Lsn>)>,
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
    /// Records a status and sets its `commit_wait`. Returns how soon the primary has to be queried again.
    pub fn note(&mut self, status: &mut NodeStatus, now: Wall) -> Option<Duration> {
        let (confirmed, before) = (status.confirmed(), self.last_status_at.replace(now));
        if let Some((wait, at)) = self.last.as_mut().filter(|(wait, _)| wait.until.is_none()) {
            wait.until = (confirmed > *at || !status.awaits_confirmation()).then_some(now);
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
                self.last = Some((CommitWait { since: it.since, until: None }, it.confirmed));
            }
        }
        status.commit_wait = self.last.map(|(wait, _)| wait);
        // A busy primary nearly always has a commit that has just begun to wait.
        let is_suspect = |it: Suspect| confirmed.is_none() || now.duration_since(it.since) >= POLL_INTERVAL;
        let polls = self.suspect.is_some_and(is_suspect) || status.commit_wait.is_some_and(|wait| wait.until.is_none());
        polls.then_some(POLL_INTERVAL.unsigned_abs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ha::testing::standby;

    /// The time, the standby's position and the start of the waiting statement. Times are milliseconds.
    type Sample = (i64, Option<u64>, Option<i64>);

    /// The last wait, and whether the primary is polled.
    fn after(samples: &[Sample]) -> (Option<(i64, Option<i64>)>, bool) {
        let (mut waits, mut result) = (Waits::default(), (None, false));
        let time = |milliseconds| Wall::from_millisecond(milliseconds).unwrap();
        for (now, confirmed, statement) in samples {
            let mut status = NodeStatus {
                write_lsn: Lsn(100),
                synchronous_standby_names: "b".to_owned(),
                replication: confirmed.iter().map(|lsn| standby("b", "sync", *lsn)).collect(),
                oldest_sync_wait: statement.map(time),
                ..NodeStatus::default()
            };
            let polls = waits.note(&mut status, time(*now)).is_some();
            let wait = status.commit_wait.map(|it| (it.since.as_millisecond(), it.until.map(Wall::as_millisecond)));
            result = (wait, polls);
        }
        result
    }

    #[test]
    fn a_wait_lasts_from_the_first_blocked_statement_until_a_standby_confirms() {
        let lost = [(0, Some(10), Some(0)), (9000, None, Some(4000))];
        assert_eq!(after(&lost), (Some((4000, None)), true));
        let cancelled = [lost[0], lost[1], (9250, None, None)];
        assert_eq!(after(&cancelled), (Some((4000, None)), true));
        let replaced = [lost[0], lost[1], (9250, Some(90), Some(9249)), (9500, Some(100), None)];
        assert_eq!(after(&replaced), (Some((4000, Some(9250))), false));
        let stalled = [(0, Some(100), None), (9000, Some(10), Some(4000)), (9250, Some(10), Some(4000))];
        assert_eq!(after(&stalled[..2]), (None, true));
        assert_eq!(after(&stalled), (Some((4000, None)), true));
    }

    #[test]
    fn busy_and_slow_standbys_block_nothing() {
        assert_eq!(after(&[(0, Some(10), Some(0)), (1000, Some(20), Some(999))]), (None, false));
        let bulk_load = [(0, Some(5), None), (9000, Some(10), Some(1)), (9250, Some(20), Some(1))];
        assert_eq!(after(&bulk_load), (None, true));
        let long_statement = [(9000, Some(100), None), (9100, Some(10), Some(1)), (9400, Some(10), Some(1))];
        assert_eq!(after(&long_statement), (None, true));
    }
}
