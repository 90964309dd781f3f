//! Keys, versions, leases and the log of changes.

use patroni::cluster::Revision;
use patroni::dcs::Change;
use patroni::dcs::key_value::Entry;
use patroni::types::Mono;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

/// How many changes are kept for watches. A watch that falls further behind reports a change.
const LOG_LENGTH: usize = 4096;

#[derive(Clone, Debug)]
pub(super) struct Record {
    pub value: String,
    pub revision: u64,
    pub lease: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Logged {
    pub revision: u64,
    pub key: String,
    pub change: Change,
    /// The session that made the change. 0 for an expiry or an external client.
    pub by: u64,
}

#[derive(Clone, Copy, Debug)]
struct LeaseRecord {
    ttl: Duration,
    until: Mono,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub revision: u64,
    pub entries: BTreeMap<String, Record>,
    leases: HashMap<u64, LeaseRecord>,
    last_lease: u64,
    pub log: VecDeque<Logged>,
    pub keeps_member_keys: bool,
}

impl State {
    /// Removes expired leases and their keys. Call it before any other operation.
    pub(super) fn expire(&mut self, now: Mono) {
        let mut ended: Vec<u64> = self.leases.iter().filter(|(_, l)| l.until <= now).map(|(id, _)| *id).collect();
        ended.sort_unstable();
        for lease in ended {
            self.revoke(lease, 0);
        }
    }

    pub(super) fn next_expiry(&self) -> Option<Mono> {
        self.leases.values().map(|l| l.until).min()
    }

    pub(super) fn grant(&mut self, ttl: Duration, now: Mono) -> u64 {
        self.last_lease += 1;
        self.leases.insert(self.last_lease, LeaseRecord { ttl, until: now + ttl });
        self.last_lease
    }

    /// Returns `false` if the lease does not exist.
    pub(super) fn keep_alive(&mut self, lease: u64, now: Mono) -> bool {
        let record = self.leases.get_mut(&lease);
        record.is_some_and(|record| {
            record.until = now + record.ttl;
            true
        })
    }

    pub(super) fn revoke(&mut self, lease: u64, by: u64) {
        self.leases.remove(&lease);
        let bound: Vec<String> =
            self.entries.iter().filter(|(_, e)| e.lease == lease && lease != 0).map(|(k, _)| k.clone()).collect();
        for key in bound {
            if !(self.keeps_member_keys && key.contains("/members/")) {
                self.delete(&key, by);
            }
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Record> {
        self.entries.get(key)
    }

    /// Returns the key's new version. `lease` is 0 for a key without a lease.
    pub(super) fn put(&mut self, key: &str, value: &str, lease: u64, by: u64) -> Revision {
        self.revision += 1;
        let entry = Record { value: value.to_owned(), revision: self.revision, lease };
        let change =
            if self.entries.insert(key.to_owned(), entry).is_some() { Change::Modified } else { Change::Created };
        self.note(key, change, by);
        Revision(self.revision)
    }

    pub(super) fn delete(&mut self, key: &str, by: u64) {
        if self.entries.remove(key).is_some() {
            self.revision += 1;
            self.note(key, Change::Deleted, by);
        }
    }

    pub(super) fn delete_prefix(&mut self, prefix: &str, by: u64) {
        let doomed: Vec<String> = self.entries.keys().filter(|k| k.starts_with(prefix)).cloned().collect();
        for key in doomed {
            self.delete(&key, by);
        }
    }

    /// The keys with this prefix, as the owner of `own_lease` sees them.
    pub(super) fn read(&self, prefix: &str, own_lease: u64) -> Vec<Entry> {
        let found = self.entries.iter().filter(|(key, _)| key.starts_with(prefix));
        let entry = |(key, record): (&String, &Record)| Entry {
            key: key.clone(),
            value: record.value.clone().into_bytes(),
            revision: Revision(record.revision),
            own_session: own_lease != 0 && record.lease == own_lease,
        };
        found.map(entry).collect()
    }

    fn note(&mut self, key: &str, change: Change, by: u64) {
        if self.log.len() == LOG_LENGTH {
            self.log.pop_front();
        }
        self.log.push_back(Logged { revision: self.revision, key: key.to_owned(), change, by });
    }
}
