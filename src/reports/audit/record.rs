//! One member's copy of the record.
//!
//! Each run of an agent is an origin, and numbers its entries. A member passes on all entries above the numbers that the
//! other one has, so those numbers are enough to tell which are new.

use super::{Entry, Kind, Transition};
use crate::types::digest::{hex, sha256};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The highest number of each origin.
pub type Known = BTreeMap<String, u64>;

impl Kind {
    /// How many entries are kept.
    const fn room(self) -> usize {
        match self {
            Self::Change => 1000,
            Self::Refusal => 300,
            Self::FailedLogin => 200,
        }
    }

    /// How many entries a member adds in a minute, before it counts all further ones together.
    const fn per_minute(self) -> usize {
        match self {
            Self::Change => usize::MAX,
            Self::Refusal => 60,
            Self::FailedLogin => 10,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamped {
    pub origin: String,
    pub number: u64,
    pub entry: Entry,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<Transition>,
}

#[derive(Clone, Debug, Default)]
pub struct Record {
    origin: String,
    /// Oldest first.
    held: Vec<Stamped>,
    known: Known,
    /// The minute of the last entry that was counted, and the IDs of those in that minute.
    counted: (i64, Vec<(Kind, String)>),
    /// The IDs of the entries whose count has risen since they were numbered.
    repeated: Vec<String>,
}

impl Record {
    #[must_use]
    pub fn new(origin: String) -> Self {
        Self { origin, ..Self::default() }
    }

    /// Oldest first.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.held.iter().map(|it| &it.entry)
    }

    #[must_use]
    pub fn known(&self) -> &Known {
        &self.known
    }

    /// What a member with these numbers lacks.
    #[must_use]
    pub fn after(&self, known: &Known) -> Vec<Stamped> {
        self.held.iter().filter(|it| known.get(&it.origin) < Some(&it.number)).cloned().collect()
    }

    /// Adds an entry of this member, and returns it unless it only repeats one.
    pub fn add(&mut self, entry: Entry, config: Option<Transition>) -> Option<Entry> {
        let mut entry = Entry { count: 1, ..entry.cleaned() };
        if entry.kind != Kind::Change {
            entry = self.counted_entry(entry);
            if let Some(known) = self.held.iter_mut().rfind(|it| it.entry.id == entry.id) {
                known.entry.count += 1;
                if !self.repeated.contains(&entry.id) {
                    self.repeated.push(entry.id);
                }
                return None;
            }
        }
        let number = self.next_number();
        if entry.id.is_empty() {
            entry.id = format!("{}-{number:06}", self.origin);
        }
        self.merge(vec![Stamped { origin: self.origin.clone(), number, entry, config }]).pop().map(|it| it.entry)
    }

    /// Gives the entry the ID that its like have in this minute.
    fn counted_entry(&mut self, mut entry: Entry) -> Entry {
        let minute = entry.at.as_second() / 60;
        // An entry has the time at which its request began, so it can be late.
        if minute > self.counted.0 || minute < self.counted.0 - 60 {
            self.counted = (minute, Vec::new());
        }
        let (minute, counted) = (self.counted.0, &mut self.counted.1);
        let id = |it: &Entry| {
            let likeness = format!("{:?}", (&self.origin, minute, it.kind, &it.who, it.what(), &it.result));
            hex(&sha256(likeness.as_bytes())[..8])
        };
        let own = (entry.kind, id(&entry));
        if !counted.contains(&own) {
            if counted.iter().filter(|(kind, _)| *kind == entry.kind).count() < entry.kind.per_minute() {
                counted.push(own);
            } else {
                let action = if entry.kind == Kind::Refusal { "further requests" } else { "further logins" }.to_owned();
                let Entry { at, kind, member, count, .. } = entry;
                let (who, result) = ("various callers".to_owned(), "refused".to_owned());
                entry = Entry { at, kind, who, member, action, result, count, ..Entry::default() };
            }
        }
        Entry { id: id(&entry), ..entry }
    }

    fn next_number(&mut self) -> u64 {
        let number = self.known.entry(self.origin.clone()).or_default();
        *number = number.saturating_add(1);
        *number
    }

    /// Numbers the entries again whose count has risen, so that the other members get them. Returns them.
    pub fn publish_counts(&mut self) -> Vec<Entry> {
        let repeated = std::mem::take(&mut self.repeated);
        let renumber = |id: String| {
            let number = self.next_number();
            let held = self.held.iter_mut().rfind(|it| it.entry.id == id)?;
            held.number = number;
            Some(held.entry.clone())
        };
        repeated.into_iter().filter_map(renumber).collect()
    }

    /// Adds the entries of another member or of the file, and returns those that are new.
    pub fn merge(&mut self, entries: Vec<Stamped>) -> Vec<Stamped> {
        let mut new = Vec::new();
        for mut stamped in entries {
            let highest = self.known.entry(stamped.origin.clone()).or_default();
            *highest = stamped.number.max(*highest);
            stamped.entry = stamped.entry.cleaned();
            match self.held.iter_mut().rfind(|it| it.entry.id == stamped.entry.id) {
                Some(held) if (held.entry.count, held.number) >= (stamped.entry.count, stamped.number) => continue,
                Some(held) if held.entry.kind == Kind::Change => continue,
                Some(held) => held.clone_from(&stamped),
                None => self.held.push(stamped.clone()),
            }
            new.push(stamped);
        }
        self.held.sort_by(|a, b| (a.entry.at, &a.entry.id).cmp(&(b.entry.at, &b.entry.id)));
        for kind in [Kind::Change, Kind::Refusal, Kind::FailedLogin] {
            let excess = self.entries().filter(|entry| entry.kind == kind).count().saturating_sub(kind.room());
            if excess > 0 {
                self.evict(kind, excess);
            }
        }
        new
    }

    /// Removes the oldest entries of whichever login has the most, so that no login can push out those of the others.
    fn evict(&mut self, kind: Kind, excess: usize) {
        let mut shares = BTreeMap::<Option<String>, usize>::new();
        for entry in self.entries().filter(|entry| entry.kind == kind) {
            *shares.entry(entry.login.clone()).or_default() += 1;
        }
        for _ in 0..excess {
            shares.values_mut().max().into_iter().for_each(|largest| *largest -= 1);
        }
        self.held.reverse();
        self.held.retain(|it| {
            let Some(share) = shares.get_mut(&it.entry.login).filter(|_| it.entry.kind == kind) else { return true };
            share.checked_sub(1).map(|rest| *share = rest).is_some()
        });
        self.held.reverse();
    }
}
