//! The WAL that was lost in an incident.

use super::Loss;
use super::continuity::is_mixed;
use super::draft::Draft;
use super::note::{Fact, Gap, Note, until};
use crate::types::{Lsn, Timeline, Wall};

/// A checkpoint record with a page header. No commit fits into it besides that record.
const CHECKPOINT_SIZE: u64 = 144;

impl<'n> Draft<'_, 'n> {
    pub fn loss(&self) -> Loss {
        let Some(resumed) = self.resumed() else { return Loss::new(0, None, false) };
        if self.ends_with_restore() {
            return Loss { text: "all after the target".to_owned(), ..Loss::new(0, None, false) };
        }
        let leads_again = self.new.map(|new| new.leader) == self.old_leader();
        let missing =
            |known: Option<Lsn>| known.zip(resumed.promoted_from).map_or(0, |(lsn, (_, end))| lsn.ahead_of(end));
        let seen = missing(self.vacancies().filter_map(|it| it.published).chain(resumed.furthest).max());
        // If the old leader leads again, this position can be that of a leader that no note names.
        let in_dcs = missing(self.gaps().filter_map(|(_, gap)| gap.published).max());
        let min = if leads_again { seen } else { seen.max(in_dcs) };
        let own_stop = self.stop().filter(|_| leads_again);
        let unmanaged_since = own_stop.and_then(|(stopped_at, ..)| {
            let unmanaged = self.of_old_leader().filter(|note| matches!(note.fact, Fact::Unmanaged { .. }));
            unmanaged.map(|note| note.at).find(|at| *at >= stopped_at)
        });
        let unconfirmed_by: Vec<String> = self.unconfirmed().into_iter().map(str::to_owned).collect();
        let max = match resumed.promoted_from {
            _ if !unconfirmed_by.is_empty() || !self.excludes_other_leader() => None,
            // Both positions would come from the disk with which the host has returned.
            _ if leads_again && own_stop.is_none() => None,
            // The same data directory was started again.
            _ if own_stop.is_some() && unmanaged_since.is_none() => Some(0),
            // A later report can describe a restored backup.
            Some((timeline, switch)) => self.beyond(timeline, switch, unmanaged_since.unwrap_or(Wall::MAX)),
            None => None,
        };
        // A synchronous commit of an unknown leader takes two members.
        let synchronous = resumed.is_synchronous && self.has_dcs_kept_keys() && unconfirmed_by.len() < 2;
        Loss { unconfirmed_by, ..Loss::new(min, max.filter(|max| *max >= in_dcs), synchronous) }
    }

    /// The takeovers since the old leader last noted that it leads.
    pub fn gaps(&self) -> impl Iterator<Item = (&'n Note, &'n Gap)> {
        let led_at =
            self.of_old_leader().filter(|note| matches!(note.fact, Fact::Observed { .. })).last().map(|it| it.at);
        self.notes().filter(move |note| Some(note.at) > led_at).filter_map(|note| match &note.fact {
            Fact::Gap(gap) => Some((note, gap)),
            _ => None,
        })
    }

    /// Whether the timeline numbers and the DCS show no leader between the old and the new one. They are the only evidence
    /// about a member that has joined during a gap.
    fn excludes_other_leader(&self) -> bool {
        let Some((old, new)) = self.old.zip(self.new) else { return false };
        let has_asked = self.gaps().next().is_none() || self.inquiry().is_some();
        let all_reserve = self.gaps().all(|(note, gap)| !gap.is_mixed && !is_mixed(until(note.at, self.all)));
        let is_next = old.timeline == old.last_timeline && new.timeline.0 <= old.timeline.0.saturating_add(1);
        is_next && has_asked && all_reserve && self.has_dcs_kept_keys()
    }

    /// A DCS that was wiped has no position in `status`, and one that was restored from a backup has an earlier one.
    fn has_dcs_kept_keys(&self) -> bool {
        let last_own = self.notes().rev().find_map(|note| match note.fact {
            Fact::Published { lsn, .. } => Some(lsn),
            _ => None,
        });
        let before = self.vacancies().filter_map(|it| it.published).chain(last_own).max().unwrap_or_default();
        self.gaps().all(|(_, gap)| gap.published >= Some(before))
    }

    /// How much WAL the old leader has after this position, if it has reported its end before this time.
    fn beyond(&self, from: Timeline, switch: Lsn, before: Wall) -> Option<u64> {
        let ends = self.of_old_leader().filter(|note| note.at < before).filter_map(|note| match note.fact {
            Fact::Ended { timeline, lsn, after_crash, .. } if timeline == from => Some((lsn, after_crash)),
            _ => None,
        });
        let (lsn, after_crash) = ends.max()?;
        // It has written more since that checkpoint.
        if switch.ahead_of(lsn) > CHECKPOINT_SIZE {
            return None;
        }
        // Crash recovery writes a checkpoint before it shuts down.
        let length = lsn.ahead_of(switch);
        Some(if after_crash && length <= CHECKPOINT_SIZE { 0 } else { length })
    }
}
