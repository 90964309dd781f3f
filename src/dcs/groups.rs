//! Reads the coordinator group and all worker groups of a Citus cluster at once.

use super::DcsError;
use super::key_value::KeyValueStore;
use crate::cluster::{Groups, Keys, RawKey, groups_from_keys};
use crate::config::Store;
use std::time::Duration;

/// A separate client, so that reading other groups' keys never delays a lease renewal.
pub struct AllGroups {
    store: Box<dyn KeyValueStore>,
    /// The keys of the directory that contains the groups.
    keys: Keys,
}

impl AllGroups {
    pub fn new(store: Box<dyn KeyValueStore>, keys: Keys) -> Self {
        Self { store, keys }
    }

    /// Reads the clusters of all groups.
    ///
    /// # Errors
    /// As [`super::Dcs::load`].
    pub async fn load(&self, time_limit: Duration) -> Result<Groups, DcsError> {
        let entries = self.store.read_groups(time_limit).await?;
        let raw = entries.iter().map(|entry| RawKey { own_session: false, ..entry.raw() });
        Ok(groups_from_keys(&self.keys, raw))
    }

    /// See [`super::Dcs::adopt`].
    pub fn adopt(&self, store: &Store) {
        self.store.adopt(store);
    }
}
