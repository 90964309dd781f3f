//! `patroni.reindex`: the indexes that a major upgrade must rebuild. Rebuilding or dropping an index empties or removes its
//! file, whoever does it, so the list never has to change.

use crate::postgres::instance::Instance;
use crate::postgres::{PgError, files};
use crate::types::PgVersion;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

const FILE: &str = "patroni.reindex";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StaleIndex {
    pub database: String,
    pub oid: u32,
    /// Qualified and quoted.
    pub name: String,
    /// Relative to the data directory.
    pub file: PathBuf,
    /// PostgreSQL cannot rebuild the index of an exclusion constraint concurrently.
    #[serde(default)]
    pub is_exclusion: bool,
}

impl std::fmt::Display for StaleIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.is_exclusion { " (exclusion constraint)" } else { "" };
        write!(f, "{} in database {}{kind}", self.name, self.database)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StaleIndexes {
    /// The ID of the operation.
    pub upgrade: String,
    pub major: u32,
    pub indexes: Vec<StaleIndex>,
}

impl StaleIndexes {
    pub fn write(&self, instance: &Instance) -> Result<(), PgError> {
        let data_dir = instance.data_dir();
        files::write(
            &data_dir.join(FILE),
            &serde_json::to_vec(self).unwrap_or_default(),
            files::data_file_mode(&data_dir),
        )
    }

    /// The list for the present major version, without the indexes that have been dealt with.
    pub async fn left(instance: &Instance) -> Option<Self> {
        let data_dir = instance.data_dir();
        let mut list: Self = serde_json::from_slice(&tokio::fs::read(data_dir.join(FILE)).await.ok()?).ok()?;
        if instance.major_version().map(PgVersion::number) != Some(list.major) {
            return None;
        }
        let filter = move || {
            list.indexes.retain(|index| data_dir.join(&index.file).metadata().is_ok_and(|file| file.len() > 0));
            list
        };
        tokio::task::spawn_blocking(filter).await.ok()
    }
}
