//! The WAL that was lost in an incident.

use super::Loss;
use super::draft::Draft;
use super::note::{Fact, Gap, until};
use crate::types::{Lsn, Timeline, Wall};
use std::collections::BTreeSet;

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
        let in_dcs = missing(self.gaps().filter_map(|gap| gap.published).max());
        let min = if leads_again { seen } else { seen.max(in_dcs) };
        let own_stop = self.stop().filter(|_| leads_again);
        let unmanaged_since = own_stop.and_then(|(stopped_at, ..)| {
            let unmanaged = self.of_old_leader().filter(|note| matches!(note.fact, Fact::Unmanaged { .. }));
            unmanaged.map(|note| note.at).find(|at| *at >= stopped_at)
        });
        // The DCS cannot prove that no member has led during a gap, because it can have been restored from a backup.
        let has_gap = self.gaps().next().is_some();
        let max = match resumed.promoted_from {
            _ if has_gap || !self.is_next_timeline() => None,
            // Both positions would come from the disk with which the host has returned.
            _ if leads_again && own_stop.is_none() => None,
            // The same data directory was started again.
            _ if own_stop.is_some() && unmanaged_since.is_none() => Some(0),
            // A later report can describe a restored backup.
            Some((timeline, switch)) => self.beyond(timeline, switch, unmanaged_since.unwrap_or(Wall::MAX)),
            None => None,
        };
        let unconfirmed_by = if has_gap { self.unconfirmed() } else { Vec::new() };
        Loss { unconfirmed_by, ..Loss::new(min, max, resumed.is_synchronous && !has_gap) }
    }

    /// The takeovers since the old leader last noted that it leads.
    fn gaps(&self) -> impl Iterator<Item = &'n Gap> {
        let led_at =
            self.of_old_leader().filter(|note| matches!(note.fact, Fact::Observed { .. })).last().map(|it| it.at);
        self.notes().filter(move |note| Some(note.at) > led_at).filter_map(|note| match &note.fact {
            Fact::Gap(gap) => Some(gap),
            _ => None,
        })
    }

    /// A skipped number can be that of a leader in between.
    fn is_next_timeline(&self) -> bool {
        let Some((old, new)) = self.old.zip(self.new) else { return false };
        old.timeline == old.last_timeline && new.timeline.0 <= old.timeline.0.saturating_add(1)
    }

    /// The known members that can have led during a gap.
    fn unconfirmed(&self) -> Vec<String> {
        let Some((old, new)) = self.old.zip(self.new) else { return Vec::new() };
        let mut names = BTreeSet::new();
        for note in until(new.start.at, self.all) {
            names.insert(&note.member);
            if let Fact::Member { name, .. } = &note.fact {
                names.insert(name);
            }
        }
        // Version 0.1 has asked them.
        for note in self.all {
            if let Fact::Confirmed { resumed_at, timeline: Some(timeline) } = note.fact
                && resumed_at == new.start.at
                && timeline <= old.timeline
            {
                names.remove(&note.member);
            }
        }
        names.into_iter().filter(|name| *name != new.leader).cloned().collect()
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
