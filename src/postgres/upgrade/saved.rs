//! The copies of the records of an upgrade and a switch in the data directory, from which a restored DCS is corrected.

use super::layout::{CATALOG_ARCHIVE, work_directory};
use crate::cluster::{Operation, Revision, UpgradeFiles};
use crate::postgres::PgError;
use crate::postgres::files::{self, Step};
use std::path::Path;

/// Unlike the work directory, it stays after the upgrade and is copied to new standbys.
const FILE: &str = "patroni.generation";
const SWITCH_FILE: &str = "patroni.switch";

pub(in crate::postgres) async fn write(data_dir: &Path, record: &Operation) -> Result<(), PgError> {
    let (content, mode) = (record.to_json().into_bytes(), files::data_file_mode(data_dir));
    let path = data_dir.join(if record.switch().is_some() { SWITCH_FILE } else { FILE });
    files::carry_out(vec![Step::Write { path, content, mode }]).await.map(drop)
}

pub(in crate::postgres) fn read(data_dir: &Path) -> Result<Operation, PgError> {
    let text = std::fs::read(data_dir.join(FILE)).map_err(|error| PgError::File(format!("{FILE}: {error}")))?;
    Ok(Operation { revision: None, ..Operation::parse(Revision(0), &text) })
}

pub(in crate::postgres) fn look(data_dir: &Path) -> UpgradeFiles {
    let work = std::fs::read_to_string(work_directory(data_dir).join("id")).ok();
    let saved = read(data_dir).ok().and_then(|record| record.as_saved_upgrade());
    let switch = std::fs::read(data_dir.join(SWITCH_FILE)).ok();
    let switch = switch.and_then(|text| Operation::parse(Revision(0), &text).as_saved_switch());
    let catalog_archive = work.as_ref().and_then(|_| work_directory(data_dir).join(CATALOG_ARCHIVE).metadata().ok());
    UpgradeFiles { work, saved, parcel_size: catalog_archive.map(|file| file.len()), switch, ..UpgradeFiles::default() }
}
