//! Finds standbys whose position does not advance while another standby is ahead.

use crate::cluster::NodeStatus;
use crate::types::{Lsn, Mono, UnchangedLsn};
use std::collections::BTreeMap;
use std::time::Duration;

/// How often a primary is queried while one of its synchronous standbys could be replaced.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// With the poll interval and the change of the list, commits wait less than 3 s.
const STALL_TIMEOUT: Duration = Duration::from_millis(1250);

/// The progress of a primary's replication connections, by the PID of the WAL sender.
#[derive(Debug, Default)]
pub struct Stalls {
    senders: BTreeMap<i32, Progress>,
    furthest: Lsn,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The standby's position while another standby is ahead.
    behind: Option<UnchangedLsn>,
    /// Stays set until the standby has caught up, so that a high `sync_priority` does not bring it back earlier.
    stalled: bool,
}

impl Stalls {
    /// Records a status and sets its `stalled_senders`. Returns whether a synchronous standby has newly stalled.
    pub fn note(&mut self, status: &mut NodeStatus, now: Mono) -> bool {
        let before = std::mem::take(self);
        if status.in_recovery || status.synchronous_standby_names.is_empty() {
            return false;
        }
        let rows = || status.replication.iter().filter_map(|row| Some((row, status.confirmed_by(row)?)));
        self.furthest = rows().map(|(_, lsn)| lsn).max().unwrap_or_default();
        let mut is_new = false;
        for (row, lsn) in rows() {
            let last = before.senders.get(&row.pid);
            let behind = (lsn < self.furthest).then(|| UnchangedLsn::observe(last.and_then(|it| it.behind), lsn, now));
            let was_stalled = last.is_some_and(|last| last.stalled);
            let is_still_behind = was_stalled && lsn < before.furthest;
            let stalled = behind.is_some_and(|behind| behind.duration(now) >= STALL_TIMEOUT) || is_still_behind;
            is_new |= stalled && !was_stalled && row.is_synchronous();
            self.senders.insert(row.pid, Progress { behind, stalled });
        }
        status.stalled_senders = self.senders.iter().filter(|(_, it)| it.stalled).map(|(pid, _)| *pid).collect();
        is_new
    }

    /// How soon the primary has to be queried again. `None`: no standby could replace a synchronous one.
    #[must_use]
    pub fn next_poll(&self, status: &NodeStatus, now: Mono) -> Option<Duration> {
        let rows = || status.replication.iter().filter_map(|row| Some((row, self.senders.get(&row.pid)?)));
        // A standby that connects later is a replacement too. In a quorum, PostgreSQL itself uses any listed standby.
        rows().find(|(row, _)| row.sync_state != "quorum")?;
        let wait = |progress: &Progress| {
            let since = if progress.stalled { None } else { progress.behind.map(|behind| behind.since) };
            since.map_or(POLL_INTERVAL, |since| (since + STALL_TIMEOUT).since(now).min(POLL_INTERVAL))
        };
        rows().filter(|(row, _)| row.is_synchronous()).map(|(_, progress)| wait(progress)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ha::testing::standby;

    fn status(rows: &[(&str, u64)]) -> NodeStatus {
        let row = |((state, lsn), pid): (&(&str, u64), i32)| crate::cluster::ReplicationConnection {
            pid,
            ..standby("b", state, *lsn)
        };
        let replication = rows.iter().zip(1..).map(row).collect();
        NodeStatus { replication, synchronous_standby_names: "b".to_owned(), ..NodeStatus::default() }
    }

    fn at(milliseconds: u64) -> Mono {
        Mono(Duration::from_millis(milliseconds))
    }

    #[test]
    fn a_standby_is_stalled_from_its_standstill_until_it_has_caught_up() {
        let mut stalls = Stalls::default();
        for (time, b, c, is_stalled, is_new, next_poll) in [
            (0, 10, 10, false, false, 1000),
            (5000, 10, 10, false, false, 1000),
            (6000, 11, 20, false, false, 1000),
            (7000, 12, 30, false, false, 1000),
            (8000, 12, 30, false, false, 250),
            (8250, 12, 30, true, true, 1000),
            (9250, 29, 40, true, false, 1000),
            (10_250, 40, 50, false, false, 1000),
        ] {
            let mut status = status(&[("sync", b), ("async", c)]);
            assert_eq!(stalls.note(&mut status, at(time)), is_new, "{time}");
            assert_eq!(status.stalled_senders, if is_stalled { vec![1] } else { vec![] }, "{time}");
            assert_eq!(stalls.next_poll(&status, at(time)), Some(Duration::from_millis(next_poll)), "{time}");
        }
    }

    #[test]
    fn a_primary_is_polled_only_if_a_standby_could_be_replaced() {
        for rows in [&[][..], &[("quorum", 1), ("quorum", 2)], &[("async", 1), ("async", 2)]] {
            let (mut stalls, mut status) = (Stalls::default(), status(rows));
            stalls.note(&mut status, at(0));
            assert_eq!(stalls.next_poll(&status, at(0)), None, "{rows:?}");
        }
        let (mut stalls, mut status) = (Stalls::default(), status(&[("sync", 1)]));
        stalls.note(&mut status, at(0));
        assert_eq!(stalls.next_poll(&status, at(0)), Some(POLL_INTERVAL), "another standby can connect at any time");
    }
}
