//! The WAL replay progress of a starting server. It accepts no connections, but the title of its startup process shows
//! the segment.

use crate::api::Snapshot;
use crate::cluster::{ControlData, PgState};
use crate::postgres::process::titles::replayed_segment;
use crate::reports::{Progress, Work};
use crate::sys;
use crate::types::Lsn;

/// Used if the control data does not give the segment size.
const DEFAULT_SEGMENT: u64 = 16 << 20;

/// Reads the process titles of a starting server. `None` if it is not starting or not replaying WAL.
#[must_use]
pub fn look(snapshot: &Snapshot) -> Option<Progress> {
    let server = &snapshot.server;
    if !matches!(server.state, PgState::Starting | PgState::BootstrapStarting) {
        return None;
    }
    let postmaster = server.facts.postmaster?;
    let published = snapshot.cluster.as_ref().map_or(Lsn(0), |(cluster, _)| cluster.last_lsn());
    let children = sys::children_of(postmaster.pid);
    let titles = children.iter().filter_map(|child| sys::command_line(child.pid));
    progress(titles, server.facts.control.as_ref()?, published)
}

/// Progress from the redo location to the known end: that of the backup or the last run, or the position published by
/// the leader.
fn progress(mut titles: impl Iterator<Item = String>, control: &ControlData, published: Lsn) -> Option<Progress> {
    let segment = titles.find_map(|title| replayed_segment(&title).map(str::to_owned))?;
    let size = control.segment_size();
    let place = start_of(&segment, size.unwrap_or(DEFAULT_SEGMENT))?;
    let begin = control.redo_lsn;
    let end = control.min_recovery_lsn.max(published);
    let total = Some(end.ahead_of(begin)).filter(|total| *total > 0);
    Some(Progress {
        work: Work::Recovery,
        bytes: place.ahead_of(begin).min(total.unwrap_or(u64::MAX)),
        total_bytes: total,
    })
}

/// The first LSN of the segment file `TTTTTTTTXXXXXXXXYYYYYYYY`.
fn start_of(name: &str, size: u64) -> Option<Lsn> {
    let digits = name.get(..24).filter(|n| n.len() == name.len() && n.bytes().all(|b| b.is_ascii_hexdigit()))?;
    let high = u64::from_str_radix(digits.get(8..16)?, 16).ok()?;
    let low = u64::from_str_radix(digits.get(16..)?, 16).ok()?;
    Some(Lsn((high << 32).checked_add(low.checked_mul(size)?)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ControlState;
    use crate::types::Timeline;

    fn control(redo: u64, min_recovery: u64) -> ControlData {
        ControlData {
            system_id: None,
            state: ControlState::InArchiveRecovery,
            checkpoint_lsn: Lsn(redo),
            redo_lsn: Lsn(redo),
            timeline: Timeline(1),
            min_recovery_lsn: Lsn(min_recovery),
            min_recovery_timeline: Timeline(1),
            checksums: true,
            wal_log_hints: false,
            lines: vec![("Bytes per WAL segment".to_owned(), "1048576".to_owned())].into(),
        }
    }

    #[test]
    fn the_segment_in_the_title_is_a_place_between_begin_and_end() {
        let of = |title: &str, control: &ControlData, published| {
            progress(["postgres: logger".to_owned(), title.to_owned()].into_iter(), control, Lsn(published))
        };
        let title = "postgres: batman: startup recovering 00000001000000010000000A";
        let (four, place) = (1 << 32, (1 << 32) + (10 << 20));
        let found = of(title, &control(four, four + (20 << 20)), 0).unwrap();
        assert_eq!((found.bytes, found.total_bytes, found.percent()), (place - four, Some(20 << 20), Some(50)));
        let further = of(title, &control(four, 0), four + (40 << 20)).unwrap();
        assert_eq!(further.percent(), Some(25), "the leader's position is the end");
        let unknown = of(title, &control(four, 0), 0).unwrap();
        assert_eq!((unknown.bytes, unknown.percent()), (10 << 20, None));
        for title in ["postgres: startup", "postgres: startup waiting for 00000001000000010000000A", "recovering x"] {
            assert_eq!(of(title, &control(four, 0), 0), None, "{title}");
        }
    }
}
