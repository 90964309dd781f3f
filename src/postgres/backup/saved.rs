//! The copy of a restore's record in the data directory, from which a restored DCS is corrected.

use super::work_directory;
use crate::cluster::{Operation, UpgradeFiles};
use crate::postgres::files::{self, Step};
use crate::postgres::instance::Instance;
use crate::postgres::{PgError, upgrade};
use serde::{Deserialize, Serialize};

const FILE: &str = "patroni.restored";

#[derive(Serialize, Deserialize)]
struct Saved {
    /// A clone of the cluster gets the file too.
    scope: String,
    record: Operation,
}

/// Writes the record of any kind of operation to its file.
pub(in crate::postgres) async fn write(instance: &Instance, record: &Operation) -> Result<(), PgError> {
    // A restored DCS must not get a consent back that has ended.
    let record = &Operation { commit_alone: false, ..record.clone() };
    let data_dir = instance.data_dir();
    if record.restore().is_none() {
        return upgrade::saved::write(&data_dir, record).await;
    }
    let saved =
        Saved { scope: instance.settings().scope.clone(), record: Operation { revision: None, ..record.clone() } };
    let (content, mode) = (serde_json::to_vec(&saved).unwrap_or_default(), files::data_file_mode(&data_dir));
    files::carry_out(vec![Step::Write { path: data_dir.join(FILE), content, mode }]).await.map(drop)
}

pub(in crate::postgres) fn read(instance: &Instance) -> Option<Operation> {
    let saved: Saved = serde_json::from_slice(&std::fs::read(instance.data_dir().join(FILE)).ok()?).ok()?;
    (saved.scope == instance.settings().scope).then_some(saved.record)
}

/// What operations of any kind have left.
pub(in crate::postgres) fn look(instance: &Instance) -> Option<Box<UpgradeFiles>> {
    let (data_dir, restore) = (instance.data_dir(), read(instance).and_then(|record| record.as_saved_restore()));
    let restore_directory = work_directory::look(&data_dir);
    let files = UpgradeFiles { restore, restore_directory, ..upgrade::saved::look(&data_dir) };
    (files != UpgradeFiles::default()).then(|| Box::new(files))
}
