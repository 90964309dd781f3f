//! The copy of an upgrade's record in the data directory, from which a restored DCS is corrected.

use super::layout::work_directory;
use crate::cluster::{Operation, Revision, SavedUpgrade, UpgradeFiles};
use crate::postgres::PgError;
use crate::postgres::files::{self, Step};
use std::path::Path;

/// Unlike the work directory, it stays after the upgrade and is copied to new standbys.
const FILE: &str = "patroni.generation";

pub(in crate::postgres) async fn write(data_dir: &Path, record: &Operation) -> Result<(), PgError> {
    let (content, mode) = (record.to_json().into_bytes(), files::data_file_mode(data_dir));
    files::carry_out(vec![Step::Write { path: data_dir.join(FILE), content, mode }]).await.map(drop)
}

pub(in crate::postgres) fn read(data_dir: &Path) -> Result<Operation, PgError> {
    let text = std::fs::read(data_dir.join(FILE)).map_err(|error| PgError::File(format!("{FILE}: {error}")))?;
    Ok(Operation { revision: None, ..Operation::parse(Revision(0), &text) })
}

pub(in crate::postgres) fn look(data_dir: &Path) -> Option<UpgradeFiles> {
    let work = std::fs::read_to_string(work_directory(data_dir).join("id")).ok();
    let saved = read(data_dir).ok().and_then(|record| {
        let upgrade = record.upgrade()?;
        let (milestone, target_system_id) = (upgrade.milestone()?, upgrade.target_system_id()?.to_owned());
        Some(SavedUpgrade { id: record.id, started_at: record.started_at, milestone, target_system_id })
    });
    Some(UpgradeFiles { work, saved }).filter(|files| *files != UpgradeFiles::default())
}
