//! The disks that a backup is restored to. A running server may use them too, so they must not fill up.

use super::failure;
use super::scratch::{RESERVE, free_bytes};
use crate::postgres::PgError;
use crate::postgres::process::activity::size_of;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(50);
/// From the location of a tablespace down to `VERSION/DATABASE`.
const TABLESPACE_DEPTH: u32 = 2;

/// Directories by the OID of their tablespace.
type Tablespaces = BTreeMap<String, PathBuf>;

fn device(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|it| it.metadata().ok()).map(|it| it.dev())
}

fn require(place: &Path, needed: u64, free: u64) -> Result<(), PgError> {
    if free >= needed {
        return Ok(());
    }
    let (place, needed, free) = (place.display(), needed >> 20, free >> 20);
    failure(format!("{place} needs {needed} MiB, but {free} MiB are free; free space, or use another host"))
}

/// Checks that all disks together have room for a backup of this size.
pub(super) fn require_total(dir: &Path, places: &Tablespaces, size: u64) -> Result<(), PgError> {
    let paths = places.values().map(PathBuf::as_path).chain([dir]);
    let disks: BTreeMap<_, _> = paths.map(|it| (device(it), free_bytes(it))).collect();
    require(dir, size + size / 10 + RESERVE, disks.into_values().flatten().sum())
}

/// Checks each disk. pgBackRest does not report the size of a tablespace, so that of the `live` one is the estimate. Blocks.
pub(super) fn require_each(dir: &Path, places: &Tablespaces, live: &Tablespaces, size: u64) -> Result<(), PgError> {
    let (mut disks, mut rest) = (BTreeMap::from([(device(dir), (dir, RESERVE))]), size);
    for (oid, place) in places {
        let part = live.get(oid).map_or(0, |location| size_of(location, TABLESPACE_DEPTH)).min(size);
        disks.entry(device(place)).or_insert((place, 0)).1 += part + part / 10;
        rest = rest.saturating_sub(part);
    }
    disks.entry(device(dir)).and_modify(|(_, needed)| *needed += rest + rest / 10);
    disks.into_values().try_for_each(|(place, needed)| require(place, needed, free_bytes(place).unwrap_or(u64::MAX)))
}

/// Returns an error when one of the disks is almost full, and otherwise never returns.
pub(super) async fn watch(dir: &Path, places: &Tablespaces) -> PgError {
    let paths = Vec::from_iter(places.values().cloned().chain([dir.to_owned()]));
    let mut floors = BTreeMap::new();
    loop {
        for path in &paths {
            let place = path.clone();
            let Ok(Some(free)) = tokio::task::spawn_blocking(move || free_bytes(&place)).await else { continue };
            if free < *floors.entry(path).or_insert((free / 4).min(RESERVE / 2)) {
                return PgError::Program(format!("the disk of {} is almost full; free some space", path.display()));
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tablespace_needs_room_on_its_own_disk() {
        let (dir, live) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(live.path().join("table"), [0; 4096]).unwrap();
        let live = Tablespaces::from([("1".to_owned(), live.path().to_owned())]);
        // Nothing is free in /proc.
        let full = Tablespaces::from([("1".to_owned(), PathBuf::from("/proc/tablespace"))]);
        assert_eq!(require_total(dir.path(), &full, 4096), Ok(()));
        let refusal = require_each(dir.path(), &full, &live, 4096).unwrap_err().to_string();
        assert!(refusal.contains("/proc/tablespace needs"), "{refusal}");
        assert_eq!(require_each(dir.path(), &live, &live, 4096), Ok(()));
    }
}
