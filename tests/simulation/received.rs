//! Asynchronous mode promises little. But an agent that gives up a running primary had the choice to keep it, so that
//! failover must lose no commit that a standby has received.

use super::parts::Part;
use super::promise::Level;
use super::wal::Position;
use super::world::Inner;
use patroni::types::Mono;
use std::time::Duration;

/// The primary knows of a standby that has been available for this long.
const KNOWN: Duration = Duration::from_secs(15);

/// An agent has given up its primary while that ran.
#[derive(Clone)]
pub struct ChosenFailover {
    primary: usize,
    began: Mono,
}

impl Inner {
    pub(super) fn note_chosen_failover(&mut self, now: Mono) {
        if let Some(primary) = super::checked_rules::take_chosen_failover().and_then(|name| self.find(&name)) {
            self.promise.chosen_failover = Some(ChosenFailover { primary, began: now });
        }
    }

    /// `node` is promoted at `at`.
    pub(super) fn judge_chosen_failover(&mut self, node: usize, at: Position, now: Mono) {
        let Some(ChosenFailover { primary, began }) = self.promise.chosen_failover.clone() else { return };
        let since = began - KNOWN;
        let counts = |other: &usize| {
            let last = &self.nodes[*other].availability;
            // A member with a full disk may not lead, but the winner can stream from it.
            let may_lead = last.barred < since && (last.full < since || self.could_receive(node, since));
            let is_reached = [primary, node].into_iter().all(|from| self.was_linked(from, *other, since));
            *other != node && self.was_standby(*other, since) && may_lead && is_reached && last.silent < began
        };
        let mut ends = (0..self.members()).filter(counts).filter_map(|it| Some((it, self.nodes[it].server.end()?)));
        let lost = ends.find(|(_, end)| !self.is_diverged(*end) && !self.wal.contains(at, *end));
        if let Some((standby, end)) = lost.filter(|_| self.promise.level == Level::BoundedLoss) {
            let (name, standby, end) = (self.name(node), self.name(standby), self.wal.show(end));
            self.violate(now, format!("a chosen failover loses commits: {name} lacks {end}, which {standby} has"));
        }
    }

    /// Whether something other than its WAL disk keeps the member from leading.
    pub(super) fn is_barred(&self, node: usize) -> bool {
        let bars = |part: &Part| *part == Part::Tag || *part != Part::WalDisk && part.spoils_promotion();
        self.nodes[node].server.broken.iter().any(bars)
    }

    /// An agent is about to remove this data directory.
    pub(super) fn judge_removal(&mut self, node: usize, now: Mono) {
        let Some(last) = self.promise.last else { return };
        let has_it = |it: &usize| self.nodes[*it].server.end().is_some_and(|end| self.wal.contains(end, last));
        if (0..self.members()).filter(has_it).eq([node]) {
            self.violate(now, format!("{} deletes the last copy of {}", self.name(node), self.wal.show(last)));
        }
    }
}
