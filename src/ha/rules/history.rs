//! Maintains the `history` key.

use super::{ancestry, timelines};
use crate::cluster::{History, HistoryLine, NodeStatus, TimelineState};
use crate::ha::Command;
use crate::ha::call;
use crate::ha::cycle::{Cycle, Stop};

/// Writes `history` and `timeline` when they do not describe the primary's timeline.
pub(super) fn maintain(cycle: &mut Cycle<'_>, status: &NodeStatus) -> Result<(), Stop> {
    let (stored, timeline) = (cycle.cluster.history.clone().unwrap_or_default(), status.timeline);
    let lineage = cycle.cluster.lineage();
    let published = if lineage.is_history_pending() { None } else { lineage.published() };
    let is_mine =
        published.map(|current| current.timeline == timeline && !lineage.origin(status.wal_end(), None).is_foreign());
    let is_complete = stored.lines.last().is_some_and(|line| line.timestamp.is_some() && line.new_leader.is_some());
    let changed = match timeline.0 {
        0 => return Ok(()),
        1 => (!stored.lines.is_empty()).then(History::default),
        _ if is_mine == Some(true) && is_complete => None,
        _ => {
            let local = match cycle.ask(call::read_history(timeline))? {
                Ok(local) if !local.lines.is_empty() => local,
                _ => {
                    timelines::publish_switch_point(cycle, status);
                    return Ok(());
                }
            };
            // The local lines name this member as the new leader, which may be wrong.
            let fits = is_mine.is_none() && is_complete && local.end() == stored.end();
            Some(merge(local, &stored, cycle.view.global.max_timelines_history)).filter(|new| !fits && *new != *stored)
        }
    };
    // Written first: on Kubernetes both keys are in one object, and a write of `history` changes its version.
    timelines::publish(cycle, status, changed.as_ref().unwrap_or(&stored));
    if let Some(history) = changed {
        cycle.tail(Command::WriteHistory(history));
    }
    Ok(())
}

/// A standby leader that streams is on the remote cluster's history. What a primary of this cluster has recorded, for
/// example in a drill, would make all members look diverged at the next promotion. Used numbers stay reserved.
pub(super) fn clear_stale_records(cycle: &mut Cycle<'_>) -> Result<(), Stop> {
    let Some(status) = &cycle.view.status else { return Ok(()) };
    // A switch between clusters can still be aborted, which needs the records.
    if !status.is_streaming() || cycle.cluster.running_operation().is_some() {
        return Ok(());
    }
    let Some(timeline) = status.wal_end().timeline() else { return Ok(()) };
    let stored = cycle.cluster.history.clone().unwrap_or_default();
    let mut own = Vec::new();
    if timeline.0 > 1 && !stored.lines.is_empty() {
        match ancestry::ancestors(cycle, timeline)? {
            Some(lines) if !lines.is_empty() => own = lines,
            _ => return Ok(()),
        }
    }
    let state = timelines::stored(cycle);
    if state.current.is_some() || state.left.is_some() {
        cycle.tail(Command::WriteTimeline(Box::new(TimelineState { current: None, left: None, ..state })));
    }
    let mut lines = stored.lines.clone();
    lines.retain(|line| own.contains(&(line.timeline, line.lsn)));
    if lines != stored.lines {
        cycle.info("Removing the timelines that the remote cluster does not have from the history key");
        cycle.tail(Command::WriteHistory(History { lines }));
    }
    Ok(())
}

/// The last `limit` local lines (0: all). Matching lines in the DCS supply their timestamp and leader.
fn merge(local: History, stored: &History, limit: u32) -> History {
    let total = local.lines.len();
    let keep = if limit == 0 { total } else { usize::try_from(limit).unwrap_or(total) };
    let enrich = |line: HistoryLine| {
        let known = stored.lines.iter().find(|s| s.timeline == line.timeline && s.lsn == line.lsn);
        match known {
            Some(known) if line.timestamp.is_none() => {
                HistoryLine { timestamp: known.timestamp.clone(), new_leader: known.new_leader.clone(), ..line }
            }
            _ => line,
        }
    };
    History { lines: local.lines.into_iter().skip(total.saturating_sub(keep)).map(enrich).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Lsn, Timeline};

    fn line(timeline: u32, lsn: u64, by: Option<&str>) -> HistoryLine {
        HistoryLine {
            timeline: Timeline(timeline),
            lsn: Lsn(lsn),
            reason: "no recovery target specified".to_owned(),
            timestamp: by.map(|_| "2026-01-01T00:00:00+00:00".to_owned()),
            new_leader: by.map(str::to_owned),
        }
    }

    #[test]
    fn known_lines_keep_their_time_and_leader() {
        let stored = History { lines: vec![line(1, 10, Some("a")), line(2, 99, Some("b"))] };
        let local = || History { lines: vec![line(1, 10, None), line(2, 20, None), line(3, 30, Some("c"))] };
        let merged = merge(local(), &stored, 0);
        assert_eq!(merged.lines, [line(1, 10, Some("a")), line(2, 20, None), line(3, 30, Some("c"))]);
        assert_eq!(merge(local(), &stored, 1).lines, [line(3, 30, Some("c"))]);
        assert_eq!(merge(local(), &stored, 9).lines.len(), 3);
    }
}
