//! Maintains the `history` key.

use super::timelines;
use crate::cluster::{History, HistoryLine, NodeStatus, WalEnd};
use crate::ha::Command;
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::rules::elect::former_primary;

/// Writes `history` and `timeline` when they do not describe the primary's timeline.
pub fn maintain(cycle: &mut Cycle<'_>, status: &NodeStatus) -> Result<(), EarlyExit> {
    let stored = cycle.cluster.history.clone().unwrap_or_default();
    let timeline = status.timeline;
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
        cycle.defer(Command::WriteHistory(history));
    }
    Ok(())
}

/// A standby leader that streams is on the remote cluster's history. If the records contradict it, as after a drill, all
/// members would count as diverged at the next promotion. They are replaced and not removed, because they must still
/// exclude a member that has been down since the drill.
pub fn follow_remote(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let Some(status) = &cycle.view.status else { return Ok(()) };
    let stored = cycle.cluster.history.clone().unwrap_or_default();
    let has_records = !stored.lines.is_empty() || cycle.cluster.lineage().published().is_some();
    // A switch between clusters can still be aborted, which needs the records.
    if !has_records || !status.is_streaming() || cycle.cluster.running_operation().is_some() {
        return Ok(());
    }
    let end = status.wal_end();
    let Some(timeline) = end.timeline() else { return Ok(()) };
    // The primary of a twin timeline can stream too.
    if former_primary::was_on(cycle, timeline) {
        return Ok(());
    }
    let mut local = History::default();
    if timeline.0 > 1 {
        match cycle.ask(call::read_history(timeline))? {
            Ok(file) if !file.lines.is_empty() => local = file,
            _ => return Ok(()),
        }
    }
    if !are_outdated(cycle, end, &local, &stored) {
        return Ok(());
    }
    // This member has begun none of these timelines.
    for line in &mut local.lines {
        line.timestamp = None;
        line.new_leader = None;
    }
    let history = merge(local, &stored, cycle.view.global.max_timelines_history);
    if timelines::publish_remote(cycle, timeline, end.start, &history)? && history != *stored {
        cycle.info(format!("Replacing the history key with that of the remote cluster's timeline {timeline}"));
        cycle.defer(Command::WriteHistory(history));
    }
    Ok(())
}

/// Whether the records contradict a standby, or describe its timeline incompletely. Lag alone is no contradiction.
fn are_outdated(cycle: &Cycle<'_>, end: WalEnd, local: &History, stored: &History) -> bool {
    let lineage = cycle.cluster.lineage();
    let mut passed = stored.lines.iter().filter(|line| Some(line.timeline) < end.timeline());
    if lineage.locate(end).is_none() || !passed.all(|line| local.has_switch(line)) {
        return true;
    }
    let Some(current) = lineage.published().filter(|it| Some(it.timeline) == end.timeline()) else { return false };
    let lacks_identity =
        end.start.is_some_and(|own| own.timeline == current.timeline && !current.starts.contains(&own));
    lacks_identity || lineage.is_history_pending()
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
