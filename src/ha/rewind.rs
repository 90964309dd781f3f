//! Compares a server's history with the leader's. [`super::memory::Rewind`] keeps the result.

use crate::cluster::{ControlData, ControlState};
use crate::types::{Lsn, Timeline};

/// The end of a server's own history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalPoint {
    /// The server is or was a standby.
    pub in_recovery: bool,
    pub timeline: Timeline,
    /// A standby's last position, a former primary's last checkpoint.
    pub lsn: Lsn,
}

impl LocalPoint {
    /// The end of a stopped server's history. `None`: it is unknown, because the server was not shut down cleanly.
    #[must_use]
    pub fn of_stopped(control: &ControlData) -> Option<Self> {
        let standby = matches!(control.state, ControlState::ShutDownInRecovery | ControlState::InArchiveRecovery);
        if standby && control.min_recovery_lsn.0 != 0 && control.min_recovery_timeline.0 != 0 {
            return Some(Self {
                in_recovery: true,
                timeline: control.min_recovery_timeline,
                lsn: control.min_recovery_lsn,
            });
        }
        // A standby without a minimum recovery point was a primary when it stopped.
        let primary = standby || control.state == ControlState::ShutDown;
        primary.then_some(Self { in_recovery: false, timeline: control.timeline, lsn: control.checkpoint_lsn })
    }
}

/// A leader's history: its timeline, and where the earlier ones ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderHistory<'a> {
    pub timeline: Timeline,
    /// Lines of its history file.
    pub lines: &'a [(Timeline, Lsn)],
}

/// The result of comparing both histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Diverged.
    Need,
    /// Not diverged.
    NotNeed,
    /// Not diverged if the checkpoint record ends exactly here.
    IfCheckpointEndsAt(Lsn),
}

/// Compares the local end of history with the leader's history. `None`: the leader is on a later timeline, but its
/// history is empty.
#[must_use]
pub fn compare(local: LocalPoint, leader: LeaderHistory<'_>) -> Option<Verdict> {
    match local.timeline.cmp(&leader.timeline) {
        std::cmp::Ordering::Greater => return Some(Verdict::Need),
        std::cmp::Ordering::Equal => return Some(Verdict::NotNeed),
        std::cmp::Ordering::Less if leader.lines.is_empty() => return None,
        std::cmp::Ordering::Less => {}
    }
    let line = leader.lines.iter().find(|(timeline, _)| *timeline == local.timeline);
    let Some((_, switch_point)) = line else { return Some(Verdict::Need) };
    let ahead = if local.in_recovery { local.lsn > *switch_point } else { local.lsn >= *switch_point };
    if ahead {
        return Some(Verdict::Need);
    }
    Some(if local.in_recovery { Verdict::NotNeed } else { Verdict::IfCheckpointEndsAt(*switch_point) })
}

/// A position in a timeline history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryPoint {
    pub timeline: Timeline,
    pub lsn: Lsn,
}

impl From<(Timeline, Lsn)> for HistoryPoint {
    fn from((timeline, lsn): (Timeline, Lsn)) -> Self {
        Self { timeline, lsn }
    }
}

impl HistoryPoint {
    /// For two points in the same history.
    #[must_use]
    pub fn is_at_or_before(self, other: Self) -> bool {
        (self.timeline, self.lsn) <= (other.timeline, other.lsn)
    }
}

/// The last position that both histories have. `own` are the lines of the local history file.
#[must_use]
pub fn last_common_point(
    local: LocalPoint,
    own: &[(Timeline, Lsn)],
    leader: LeaderHistory<'_>,
    is_twin: bool,
) -> HistoryPoint {
    // The local timeline of a twin is not the leader's, even if it has the same number and start.
    let own_end = (!is_twin).then_some((local.timeline, local.lsn));
    let own = own.iter().copied().chain(own_end);
    let theirs = leader.lines.iter().copied().chain([(leader.timeline, Lsn(u64::MAX))]);
    let mut common = HistoryPoint::default();
    for ((timeline, own_end), (_, their_end)) in own.zip(theirs).take_while(|(own, theirs)| own.0 == theirs.0) {
        common = HistoryPoint { timeline, lsn: own_end.min(their_end) };
        if own_end != their_end {
            break;
        }
    }
    common
}

/// The lines of a leader's history around the local timeline, for the log.
#[must_use]
pub fn history_excerpt(local: Timeline, lines: &[(Timeline, Lsn)]) -> String {
    let at = lines.iter().position(|(timeline, _)| *timeline >= local).unwrap_or(lines.len());
    let end = if at + 4 >= lines.len() { lines.len() } else { at + 2 };
    let show = |(timeline, lsn): &(Timeline, Lsn)| format!("{timeline}\t{lsn}");
    let mut shown: Vec<String> = lines.iter().take(end).skip(at.saturating_sub(3)).map(show).collect();
    if let Some(last) = lines.last()
        && end < lines.len()
    {
        shown.extend(["...".to_owned(), show(last)]);
    }
    shown.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(in_recovery: bool, timeline: u32, lsn: u64) -> LocalPoint {
        LocalPoint { in_recovery, timeline: Timeline(timeline), lsn: Lsn(lsn) }
    }

    #[test]
    fn divergence_is_found_by_timeline_and_switch_point() {
        let lines = [(Timeline(1), Lsn(100)), (Timeline(2), Lsn(200)), (Timeline(4), Lsn(300))];
        let leader = |timeline| LeaderHistory { timeline: Timeline(timeline), lines: &lines };
        for (local, timeline, verdict) in [
            (at(true, 6, 1), 5, Some(Verdict::Need)),
            (at(true, 5, 999), 5, Some(Verdict::NotNeed)),
            (at(true, 1, 99), 5, Some(Verdict::NotNeed)),
            (at(true, 1, 100), 5, Some(Verdict::NotNeed)),
            (at(true, 1, 101), 5, Some(Verdict::Need)),
            (at(true, 2, 200), 5, Some(Verdict::NotNeed)),
            (at(false, 2, 200), 5, Some(Verdict::Need)),
            (at(false, 2, 199), 5, Some(Verdict::IfCheckpointEndsAt(Lsn(200)))),
            (at(false, 4, 299), 5, Some(Verdict::IfCheckpointEndsAt(Lsn(300)))),
            (at(true, 3, 1), 5, Some(Verdict::Need)),
            (at(false, 3, 1), 5, Some(Verdict::Need)),
        ] {
            assert_eq!(compare(local, leader(timeline)), verdict, "{local:?}");
        }
        assert_eq!(compare(at(true, 1, 1), LeaderHistory { timeline: Timeline(2), lines: &[] }), None);
    }

    fn control(state: ControlState, min: (u64, u32)) -> ControlData {
        ControlData {
            system_id: None,
            state,
            checkpoint_lsn: Lsn(50),
            redo_lsn: Lsn(40),
            timeline: Timeline(3),
            min_recovery_lsn: Lsn(min.0),
            min_recovery_timeline: Timeline(min.1),
            checksums: true,
            wal_log_hints: false,
            lines: std::sync::Arc::default(),
        }
    }

    #[test]
    fn a_stopped_server_tells_its_end_only_after_a_clean_stop() {
        use ControlState as S;
        for (state, min, point) in [
            (S::ShutDown, (0, 0), Some(at(false, 3, 50))),
            (S::ShutDownInRecovery, (70, 2), Some(at(true, 2, 70))),
            (S::InArchiveRecovery, (70, 2), Some(at(true, 2, 70))),
            (S::ShutDownInRecovery, (0, 2), Some(at(false, 3, 50))),
            (S::InArchiveRecovery, (70, 0), Some(at(false, 3, 50))),
            (S::InProduction, (0, 0), None),
            (S::InCrashRecovery, (0, 0), None),
            (S::ShuttingDown, (0, 0), None),
            (S::StartingUp, (0, 0), None),
            (S::Unrecognized, (0, 0), None),
        ] {
            assert_eq!(LocalPoint::of_stopped(&control(state, min)), point, "{state:?}");
        }
    }
}
