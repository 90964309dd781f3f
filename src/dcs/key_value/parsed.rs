//! Caches the last read as a [`Cluster`], so that only changed keys are parsed.

use super::Entry;
use crate::cluster::{Cluster, Keys};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Parsed {
    entries: Vec<Entry>,
    cluster: Arc<Cluster>,
}

impl Parsed {
    /// Equivalent to [`Cluster::from_keys`] on these entries.
    pub(super) fn update(&mut self, keys: &Keys, entries: Vec<Entry>) -> Arc<Cluster> {
        if entries != self.entries {
            let changed = || self.entries.iter().zip(&entries).filter(|(old, new)| old != new);
            // The meaning of `optime/leader` depends on another key.
            let in_place = entries.len() == self.entries.len()
                && changed().all(|(old, new)| old.key == new.key && !new.key.ends_with("optime/leader"));
            self.cluster = Arc::new(if in_place {
                Cluster::clone(&self.cluster).with_keys(keys, changed().map(|(_, new)| new.raw()))
            } else {
                Cluster::from_keys(keys, entries.iter().map(Entry::raw))
            });
            self.entries = entries;
        }
        Arc::clone(&self.cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Revision;
    use std::collections::BTreeMap;

    #[test]
    fn after_any_changes_it_equals_a_parse_of_all_keys() {
        let names = "initialize config leader status optime/leader failover sync history failsafe members/a members/b";
        let names: Vec<_> = names.split(' ').collect();
        let values = ["", "{", "7", "8", r#"[[1,2,"r"]]"#, r#"{"optime":5,"leader":"a","role":"primary"}"#];
        let (keys, mut rng) = (Keys::new("s", "c"), fastrand::Rng::with_seed(1));
        let (mut store, mut parsed) = (BTreeMap::new(), Parsed::default());
        for _ in 0..5000 {
            for _ in 0..rng.u8(0..4) {
                let (key, value) = (keys.key(rng.choice(&names).unwrap()), rng.choice(values).unwrap().into());
                let (revision, own_session) = (Revision(rng.u64(1..3)), rng.bool());
                match rng.u8(0..6) {
                    0 => store.remove(&key),
                    _ => store.insert(key.clone(), Entry { key, value, revision, own_session }),
                };
            }
            let expected = Cluster::from_keys(&keys, store.values().map(Entry::raw));
            assert_eq!(*parsed.update(&keys, store.values().cloned().collect()), expected);
        }
    }
}
