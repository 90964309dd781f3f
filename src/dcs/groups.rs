//! The clusters of all groups of a Citus cluster at once: the coordinator's and the workers'.

use super::DcsError;
use super::key_value::KeyValueStore;
use crate::cluster::{Groups, Keys, RawKey, groups_from_keys};
use crate::config::Store;
use std::time::Duration;

/// Reads all groups. It is a client of its own, so that nobody's lease waits for the keys of others.
pub struct AllGroups {
    store: Box<dyn KeyValueStore>,
    /// Those of the folder that the groups lie in.
    keys: Keys,
}

impl AllGroups {
    pub(super) fn new(store: Box<dyn KeyValueStore>, keys: Keys) -> Self {
        Self { store, keys }
    }

    /// Reads the clusters of all groups.
    ///
    /// # Errors
    /// As [`super::Dcs::load`].
    pub async fn load(&self, budget: Duration) -> Result<Groups, DcsError> {
        let entries = self.store.read_groups(budget).await?;
        let raw = entries.iter().map(|entry| RawKey { own_session: false, ..entry.raw() });
        Ok(groups_from_keys(&self.keys, raw))
    }

    /// As [`super::Dcs::adopt`].
    pub fn adopt(&self, store: &Store) {
        self.store.adopt(store);
    }
}
