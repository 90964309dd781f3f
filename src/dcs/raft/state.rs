//! The replicated state: versioned keys and sessions. Every node must reach the same state from the same commands, so
//! this module uses no clock and no randomness.

use super::protocol::{Action, Applied, Change, Command, Expect, Item, Kind, Refusal, SessionLease};
use crate::types::lease::REGULAR_MIN_TTL;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// How many changes are kept for watches.
const CHANGES_KEPT: usize = 1024;
/// How many results are kept for commands that arrive again.
const OUTCOMES_KEPT: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    value: String,
    version: u64,
    session: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRecord {
    pub ttl_ms: u64,
    /// The log index of the last renewal.
    #[serde(rename = "heard")]
    pub renewal_index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    revision: u64,
    entries: BTreeMap<String, Entry>,
    sessions: BTreeMap<u64, SessionRecord>,
    outcomes: VecDeque<(u64, Applied)>,
    /// For watches on this node. Snapshots do not include them.
    #[serde(skip)]
    changes: VecDeque<Change>,
}

impl State {
    /// Applies the command at `index` in the log.
    pub fn apply(&mut self, index: u64, command: &Command) -> Applied {
        if let Some(outcome) = self.outcome_of(command.id) {
            return outcome;
        }
        if let Some(SessionLease { id, ttl_ms }) = command.session {
            // A late renewal of a short lease must not shorten the longer lease that followed it.
            let is_short = u128::from(ttl_ms) < REGULAR_MIN_TTL.as_millis();
            let before = self.sessions.get(&id).filter(|_| is_short);
            let ttl_ms = before.map_or(ttl_ms, |before| before.ttl_ms.max(ttl_ms));
            self.sessions.insert(id, SessionRecord { ttl_ms, renewal_index: index });
        }
        let outcome = self.act(command);
        if self.outcomes.len() == OUTCOMES_KEPT {
            self.outcomes.pop_front();
        }
        self.outcomes.push_back((command.id, outcome.clone()));
        outcome
    }

    /// The result of a recent command.
    pub fn outcome_of(&self, command: u64) -> Option<Applied> {
        self.outcomes.iter().find(|(id, _)| *id == command).map(|(_, outcome)| outcome.clone())
    }

    fn act(&mut self, command: &Command) -> Applied {
        let writer = command.writer;
        let session = command.session.map_or(0, |session| session.id);
        match &command.action {
            Action::KeepAlive => {}
            Action::Put { key, value, expect, bound } => {
                let present = self.entries.get(key);
                let fits = match expect {
                    Expect::Anything => true,
                    Expect::Absent => present.is_none(),
                    Expect::Version(version) => present.is_some_and(|entry| entry.version == *version),
                };
                if !fits {
                    return Err(Refusal::Changed);
                }
                let session = if *bound { session } else { 0 };
                return Ok(match present {
                    Some(entry) if *bound && entry.session == session && entry.value == *value => entry.version,
                    _ => self.put(key, value, session, writer),
                });
            }
            Action::Hold { key, value } => {
                return match self.entries.get(key) {
                    Some(entry) if entry.value != *value => Err(Refusal::Held(entry.value.clone())),
                    Some(entry) if entry.session == session => Ok(entry.version),
                    _ => Ok(self.put(key, value, session, writer)),
                };
            }
            Action::Delete { key, value, version } => {
                if let Some(entry) = self.entries.get(key) {
                    if value.as_ref().is_some_and(|value| *value != entry.value) {
                        return Err(Refusal::Held(entry.value.clone()));
                    }
                    if version.is_some_and(|version| version != entry.version) {
                        return Err(Refusal::Changed);
                    }
                    self.delete(key, writer);
                }
            }
            Action::DeletePrefix { prefix } => {
                self.delete_where(writer, |key, _| key.starts_with(prefix));
            }
            Action::EndSession { id } => self.end_session(*id, writer),
            Action::Expire { sessions } => {
                for (id, renewal_index) in sessions {
                    if self.sessions.get(id).is_some_and(|record| record.renewal_index == *renewal_index) {
                        self.end_session(*id, 0);
                    }
                }
            }
        }
        Ok(self.revision)
    }

    fn put(&mut self, key: &str, value: &str, session: u64, writer: u64) -> u64 {
        self.revision += 1;
        let entry = Entry { value: value.to_owned(), version: self.revision, session };
        let kind = if self.entries.insert(key.to_owned(), entry).is_some() { Kind::Modified } else { Kind::Created };
        self.note(key, kind, writer);
        self.revision
    }

    fn delete(&mut self, key: &str, writer: u64) {
        if self.entries.remove(key).is_some() {
            self.revision += 1;
            self.note(key, Kind::Deleted, writer);
        }
    }

    fn delete_where(&mut self, writer: u64, doomed: impl Fn(&str, &Entry) -> bool) {
        let keys: Vec<String> = self.entries.iter().filter(|(k, e)| doomed(k, e)).map(|(k, _)| k.clone()).collect();
        for key in keys {
            self.delete(&key, writer);
        }
    }

    fn end_session(&mut self, id: u64, writer: u64) {
        if self.sessions.remove(&id).is_some() {
            self.delete_where(writer, |_, entry| entry.session == id);
        }
    }

    fn note(&mut self, key: &str, kind: Kind, writer: u64) {
        if self.changes.len() == CHANGES_KEPT {
            self.changes.pop_front();
        }
        self.changes.push_back(Change { revision: self.revision, key: key.to_owned(), kind, writer });
    }

    /// Increases by one with each change of a key.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The keys with this prefix, sorted.
    #[must_use]
    pub fn items(&self, prefix: &str) -> Vec<Item> {
        let from = self.entries.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
        from.map(|(key, entry)| Item {
            key: key.clone(),
            value: entry.value.clone(),
            version: entry.version,
            session: entry.session,
        })
        .collect()
    }

    /// The version of a key, if it has this value and is the only one that is bound to the session.
    #[must_use]
    pub fn only_key_of(&self, session: u64, key: &str, value: &str) -> Option<u64> {
        let mut bound = self.entries.iter().filter(|(_, entry)| entry.session == session);
        let (name, entry) = bound.next()?;
        (name == key && entry.value == value && bound.next().is_none()).then_some(entry.version)
    }

    /// The changes after a revision to keys with this prefix. `None` if some are no longer kept.
    #[must_use]
    pub fn changes_after(&self, revision: u64, prefix: &str) -> Option<Vec<Change>> {
        // Revisions have no gaps.
        let missing = self.revision.saturating_sub(revision) > u64::try_from(self.changes.len()).unwrap_or(u64::MAX);
        let newer = self.changes.iter().filter(|c| c.revision > revision && c.key.starts_with(prefix));
        (!missing).then(|| newer.cloned().collect())
    }

    pub fn sessions(&self) -> impl Iterator<Item = (u64, SessionRecord)> + '_ {
        self.sessions.iter().map(|(id, record)| (*id, *record))
    }
}

#[cfg(test)]
#[path = "state_tests.rs"]
mod tests;
