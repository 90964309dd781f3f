//! The last read, kept up to date by the watch, so that an idle cycle of the leader needs no read.
//!
//! Only updates of `status` and of existing member keys are taken from the watch. Any other change, and any failure,
//! clears the cache. Every decision about leadership is therefore based on a quorum read.
//!
//! A watch can lose events on a working connection. The leader still checks its lock with each renewal. A standby has
//! no such check and would miss the expiry of the lock, so it has etcd confirm the last read in each cycle.

use crate::cluster::Keys;
use crate::dcs::wake::Change;
use crate::types::Mono;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub key: String,
    pub value: Vec<u8>,
    pub revision: u64,
    pub lease: i64,
}

struct Contents {
    items: Vec<Item>,
    /// The items are complete up to this revision.
    revision: u64,
    read_at: Mono,
    /// The watch has changed an item since the read.
    is_updated: bool,
}

/// The result of a read, without any update from the watch.
pub(super) struct LastRead {
    pub items: Vec<Item>,
    revision: u64,
}

impl LastRead {
    /// The revision of the key that was written last.
    pub(super) fn newest(&self) -> u64 {
        self.items.iter().map(|item| item.revision).max().unwrap_or(0)
    }

    /// Whether nothing has changed, if at `revision` etcd has `count` keys, and `recent` are those from
    /// [`Self::newest`] on. A write or a restore changes `recent`, and a deletion without a write changes `count`.
    pub(super) fn is_current(&self, revision: u64, count: i64, recent: &[Item]) -> bool {
        let newest = self.newest();
        let expected = self.items.iter().filter(|item| item.revision == newest).map(|item| (&item.key, newest));
        let has_no_write = expected.eq(recent.iter().map(|item| (&item.key, item.revision)));
        has_no_write && revision >= self.revision && usize::try_from(count) == Ok(self.items.len())
    }
}

pub(super) struct Cache {
    keys: Keys,
    contents: Option<Contents>,
    is_watched: bool,
    /// Incremented by each `clear`, so that a read sent before it is not cached.
    generation: u64,
    /// Contents older than this revision lack something that this member has read or written.
    needed: u64,
    last_event: u64,
}

impl Cache {
    pub(super) fn new(keys: Keys) -> Self {
        Self { keys, contents: None, is_watched: false, generation: 0, needed: 0, last_event: 0 }
    }

    /// The keys, if the leader key is bound to `lease` and the last read is less than `ttl` old.
    pub(super) fn items(&self, now: Mono, lease: i64, ttl: Duration) -> Option<&[Item]> {
        let (contents, leader) = (self.contents.as_ref()?, self.keys.key("leader"));
        let leads = contents.items.iter().any(|item| item.key == leader && item.lease == lease);
        (leads && contents.revision >= self.needed && now.since(contents.read_at) < ttl).then_some(&contents.items)
    }

    /// The last read, if no change since then is known. An election always reads all keys.
    pub(super) fn last_read(&self) -> Option<LastRead> {
        let (contents, leader) = (self.contents.as_ref()?, self.keys.key("leader"));
        let is_locked = contents.items.iter().any(|item| item.key == leader);
        let is_changed = contents.is_updated || contents.revision < self.needed;
        (is_locked && !is_changed).then(|| LastRead { items: contents.items.clone(), revision: contents.revision })
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Caches a read that was sent in `generation`.
    pub(super) fn fill(&mut self, generation: u64, items: Vec<Item>, revision: u64, read_at: Mono) {
        let is_current = self.is_watched && generation == self.generation && revision >= self.last_event;
        self.needed = self.needed.max(revision);
        self.contents = is_current.then_some(Contents { items, revision, read_at, is_updated: false });
    }

    pub(super) fn clear(&mut self) {
        self.contents = None;
        self.generation += 1;
    }

    /// Call when etcd was restored or recreated, which restarts its revisions.
    pub(super) fn reset(&mut self) {
        self.clear();
        (self.needed, self.last_event) = (0, 0);
    }

    pub(super) fn set_watched(&mut self, is_watched: bool) {
        self.clear();
        self.is_watched = is_watched;
    }

    pub(super) fn note_write(&mut self, revision: u64) {
        self.needed = self.needed.max(revision);
    }

    /// Applies the events of one message. The events of a transaction share a revision and arrive together.
    pub(super) fn apply(&mut self, events: Vec<(Change, Item)>) {
        let known = self.contents.as_ref().map_or(0, |contents| contents.revision);
        for (change, item) in events {
            self.last_event = self.last_event.max(item.revision);
            let Some(contents) = self.contents.as_mut().filter(|_| item.revision > known) else { continue };
            let is_position = item.key == self.keys.key("status") || item.key.starts_with(&self.keys.key("members/"));
            match contents.items.iter_mut().find(|old| old.key == item.key) {
                Some(old) if is_position && change == Change::Modified => {
                    (contents.revision, contents.is_updated) = (item.revision, true);
                    *old = item;
                }
                _ => self.contents = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Change::{Created, Deleted, Modified};

    fn item(name: &str, revision: u64) -> Item {
        Item { key: format!("/s/c/{name}"), value: Vec::new(), revision, lease: 7 }
    }

    fn read(cache: &mut Cache, generation: u64, revision: u64) {
        let items = ["leader", "status", "members/a"].map(|name| item(name, 1));
        cache.fill(generation, items.into(), revision, Mono::default());
    }

    fn event(cache: &mut Cache, change: Change, name: &str, revision: u64) {
        cache.apply(vec![(change, item(name, revision))]);
    }

    /// The revisions of the keys after a read at revision 5 and these steps.
    fn after(steps: &[fn(&mut Cache)]) -> Option<Vec<u64>> {
        let mut cache = Cache::new(Keys::new("s", "c"));
        cache.set_watched(true);
        read(&mut cache, 1, 5);
        steps.iter().for_each(|step| step(&mut cache));
        let ttl = Duration::from_secs(20);
        assert_eq!(cache.items(Mono(ttl), 7, ttl), None, "it is too old");
        assert_eq!(cache.items(Mono::default(), 8, ttl), None, "another member is the leader");
        cache.items(Mono::default(), 7, ttl).map(|items| items.iter().map(|item| item.revision).collect())
    }

    #[test]
    fn positions_come_from_the_watch() {
        assert_eq!(after(&[|c| event(c, Deleted, "leader", 5)]), Some(vec![1, 1, 1]));
        assert_eq!(after(&[|c| c.note_write(6), |c| event(c, Modified, "status", 6)]), Some(vec![1, 6, 1]));
        let together: fn(&mut Cache) = |c| c.apply(["status", "members/a"].map(|n| (Modified, item(n, 6))).into());
        assert_eq!(after(&[together]), Some(vec![1, 6, 6]));
        assert_eq!(after(&[Cache::reset, |c| read(c, 2, 2)]), Some(vec![1, 1, 1]));
    }

    #[test]
    fn anything_else_needs_a_read() {
        assert_eq!(after(&[|c| event(c, Modified, "leader", 6)]), None);
        assert_eq!(after(&[|c| event(c, Deleted, "members/a", 6)]), None);
        assert_eq!(after(&[|c| event(c, Created, "members/b", 6)]), None);
        assert_eq!(after(&[|c| c.note_write(6)]), None);
        assert_eq!(after(&[|c| c.fill(1, vec![item("status", 1)], 6, Mono::default())]), None);
        assert_eq!(after(&[|c| c.set_watched(false), |c| read(c, 2, 6)]), None);
    }

    #[test]
    fn only_an_unchanged_read_is_confirmed() {
        let last = LastRead { items: vec![item("leader", 2), item("status", 4)], revision: 5 };
        assert!(last.is_current(9, 2, &[item("status", 4)]));
        assert!(!last.is_current(9, 1, &[item("status", 4)]), "a deletion");
        assert!(!last.is_current(9, 2, &[item("leader", 8), item("status", 4)]), "a write");
        assert!(!last.is_current(4, 2, &[item("status", 4)]), "a restore");
        assert!(!last.is_current(9, 2, &[]), "a restore with a raised revision");

        let mut cache = Cache::new(Keys::new("s", "c"));
        cache.set_watched(true);
        read(&mut cache, 1, 5);
        assert!(cache.last_read().is_some());
        event(&mut cache, Modified, "status", 7);
        assert!(cache.last_read().is_none(), "the event of revision 6 may be lost");
    }

    #[test]
    fn a_read_that_was_overtaken_is_not_kept() {
        assert_eq!(after(&[Cache::clear, |c| read(c, 1, 6)]), None);
        assert_eq!(after(&[|c| read(c, 1, 4)]), None);
        let later: fn(&mut Cache) = |c| event(c, Modified, "status", 8);
        assert_eq!(after(&[|c| event(c, Deleted, "leader", 7), |c| read(c, 1, 6), later]), None);
    }
}
