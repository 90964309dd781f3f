//! This member's audit record in memory. Nothing here waits, so recording never delays a request.

mod report;

pub use report::{report, user};

use crate::reports::audit::{Entry, Known, Record, Stamped, Transition};
use crate::types::Wall;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

/// The recorded changes of the configuration that this member has not seen in the DCS yet, at most.
const MAX_CLAIMS: usize = 100;

/// The body of POST /audit between members, and of its response.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Exchange {
    pub scope: String,
    /// What the sender has.
    pub known: Known,
    pub entries: Vec<Stamped>,
}

#[derive(Debug)]
pub struct AuditLog {
    record: Mutex<Record>,
    /// Oldest first, with the time of the entry.
    claims: Mutex<Vec<(Wall, Transition)>>,
    opened_at: Wall,
    /// Changes with the entries.
    pub changed: watch::Sender<()>,
    /// Changes when other members may lack entries, or may have some.
    pub to_exchange: watch::Sender<()>,
    /// An entry's count has risen; see [`Self::publish_counts`].
    pub repeated: Notify,
}

impl AuditLog {
    #[must_use]
    pub fn new(stored: Vec<Stamped>, now: Wall) -> Self {
        // Not from `fastrand`, whose sequence a simulation depends on.
        let origin = crate::types::digest::random_hex::<6>().unwrap_or_else(|_| now.as_nanosecond().to_string());
        let mut record = Record::new(origin);
        record.merge(stored);
        Self {
            record: Mutex::new(record),
            claims: Mutex::default(),
            opened_at: now,
            changed: watch::Sender::default(),
            to_exchange: watch::Sender::default(),
            repeated: Notify::new(),
        }
    }

    /// Oldest first.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry> {
        self.record.lock().entries().cloned().collect()
    }

    /// What a member with these numbers lacks, and what this one has.
    #[must_use]
    pub fn offer(&self, scope: &str, known: Option<&Known>) -> Exchange {
        let record = self.record.lock();
        let entries = known.map(|known| record.after(known)).unwrap_or_default();
        Exchange { scope: scope.to_owned(), known: record.known().clone(), entries }
    }

    /// Adds and logs an entry of this member. `config` is its change of the dynamic configuration.
    pub fn add(&self, entry: Entry, config: Option<Transition>) {
        let added = self.record.lock().add(entry, config.clone());
        let Some(entry) = added else { return self.repeated.notify_one() };
        self.claim(entry.at, config);
        self.publish(&[entry]);
    }

    /// Like [`Self::add`], for a change that this member has seen in the DCS already.
    pub fn add_seen(&self, entry: Entry, config: Transition) {
        let added = self.record.lock().add(entry, Some(config));
        self.publish(added.as_slice());
    }

    /// Whether an entry may be neither saved nor passed on yet.
    #[must_use]
    pub fn has_recent(&self, now: Wall) -> bool {
        // An entry has the time at which its request began, and a restart can take long.
        self.record.lock().entries().next_back().is_some_and(|last| now.duration_since(last.at).as_mins() < 10)
    }

    /// Logs the counts that have risen, and passes them on.
    pub fn publish_counts(&self) {
        let entries = self.record.lock().publish_counts();
        self.publish(&entries);
    }

    fn publish(&self, entries: &[Entry]) {
        for entry in entries {
            tracing::info!("Audit: {}: {}: {}", entry.who, entry.what(), entry.outcome());
            self.changed.send_replace(());
            self.to_exchange.send_replace(());
        }
    }

    /// Adds entries that another member has.
    pub fn merge(&self, entries: Vec<Stamped>) {
        let new = self.record.lock().merge(entries);
        for stamped in new {
            self.claim(stamped.entry.at, stamped.config);
            self.changed.send_replace(());
        }
    }

    fn claim(&self, at: Wall, config: Option<Transition>) {
        // The other member's clock can be behind.
        let is_recent = self.opened_at.duration_since(at).as_secs() < 60;
        let mut claims = self.claims.lock();
        claims.extend(config.filter(|_| is_recent).map(|transition| (at, transition)));
        claims.sort_by_key(|(at, _)| *at);
        let excess = claims.len().saturating_sub(MAX_CLAIMS);
        claims.drain(..excess);
    }

    /// Whether entries account for a change of the configuration that this member has seen in the DCS. It may have missed
    /// versions in between. Each entry accounts for one change only, and so does none from before the last that did.
    #[must_use]
    pub fn accounts_for(&self, seen: &Transition) -> bool {
        let mut claims = self.claims.lock();
        let mut reached = vec![seen.from.clone()];
        let mut is_last = |(_, claim): &(Wall, Transition)| {
            let follows = reached.contains(&claim.from);
            reached.extend(follows.then(|| claim.to.clone()));
            follows && claim.to == seen.to
        };
        claims.iter().position(&mut is_last).inspect(|last| drop(claims.drain(..=*last))).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_accounts_for_one_change_of_the_configuration() {
        let log = AuditLog::new(Vec::new(), Wall::UNIX_EPOCH);
        let step = |text: &str| Transition { from: text[..1].to_owned(), to: text[1..].to_owned() };
        for recorded in ["ab", "ba", "ac", "cd", "dd"] {
            log.add(Entry::default(), Some(step(recorded)));
        }
        let seen = ["ab", "ba", "ab", "ad", "dd", "dd"].map(|seen| log.accounts_for(&step(seen)));
        assert_eq!(seen, [true, true, false, true, true, false]);
    }
}
