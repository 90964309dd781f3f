//! When a cycle may go by the state of its own node, without a round of the majority.
//!
//! Only the positions that members publish may differ from the last confirmed read. So every decision on who leads rests on a read
//! to which a majority has consented.

use super::protocol::Item;
use crate::cluster::Keys;
use crate::types::Mono;
use std::time::Duration;

/// Bounds the harm of a node that hears its leader and still falls behind.
const MAX_AGE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct LocalReads {
    /// The last read that a majority has confirmed, and when it was sent.
    confirmed: Option<(Vec<Item>, Mono)>,
    /// A state before this revision lacks something that this member has read or written.
    needed: u64,
}

impl LocalReads {
    pub(super) fn confirm(&mut self, revision: u64, items: Vec<Item>, sent: Mono) {
        self.require(revision);
        self.confirmed = Some((items, sent));
    }

    pub(super) fn require(&mut self, revision: u64) {
        self.needed = self.needed.max(revision);
    }

    /// The next read has to be confirmed.
    pub(super) fn clear(&mut self) {
        self.confirmed = None;
    }

    pub(super) fn allow(&self, keys: &Keys, revision: u64, items: &[Item], now: Mono) -> bool {
        let Some((confirmed, sent)) = &self.confirmed else { return false };
        let (leader, status, members) = (keys.key("leader"), keys.key("status"), keys.member(""));
        let is_position = |key: &str| key == status || key.starts_with(&members);
        let agree = |(old, new): (&Item, &Item)| {
            old.key == new.key && old.session == new.session && (old.version == new.version || is_position(&new.key))
        };
        revision >= self.needed
            && now.since(*sent) < MAX_AGE
            && items.iter().any(|item| item.key == leader)
            && items.len() == confirmed.len()
            && confirmed.iter().zip(items).all(agree)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From words such as `leader=2`: a key and its version.
    fn items(text: &str) -> Vec<Item> {
        let item = |(name, version): (&str, &str)| Item {
            key: format!("/s/c/{name}"),
            value: String::new(),
            version: version.parse().unwrap(),
            session: 0,
        };
        text.split(' ').filter_map(|word| word.split_once('=')).map(item).collect()
    }

    #[test]
    fn only_positions_may_differ_from_a_recent_confirmed_read() {
        const LED: &str = "leader=1 members/a=2 status=3 sync=4";
        for (confirmed, local, revision, seconds, expected) in [
            (LED, LED, 5, 59, true),
            (LED, "leader=1 members/a=6 status=7 sync=4", 7, 0, true),
            (LED, LED, 5, 60, false),
            (LED, LED, 4, 0, false),
            (LED, "leader=6 members/a=2 status=3 sync=4", 6, 0, false),
            (LED, "leader=1 members/a=2 status=3 sync=6", 6, 0, false),
            (LED, "leader=1 members/b=6 status=3 sync=4", 6, 0, false),
            (LED, "leader=1 members/a=2 status=3", 6, 0, false),
            ("members/a=2", "members/a=2", 5, 0, false),
        ] {
            let (keys, now) = (Keys::new("s", "c"), Mono(Duration::from_secs(seconds)));
            let mut reads = LocalReads::default();
            reads.confirm(5, items(confirmed), Mono::default());
            assert_eq!(reads.allow(&keys, revision, &items(local), now), expected, "{local} at {revision}");
            reads.clear();
            assert!(!reads.allow(&keys, revision, &items(local), now));
        }
    }
}
