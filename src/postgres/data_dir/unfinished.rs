//! Data directories that initdb, a later bootstrap step or `pg_basebackup` left unfinished because the agent was
//! killed.
//!
//! These binaries need an empty directory, so the marker is a file next to it that holds the start time. The binary has
//! the file as its standard input and so holds a lock on it, even if it outlives the agent.

use crate::cluster::Unfinished;
use crate::postgres::instance::Instance;
use crate::postgres::process::postmaster;
use crate::postgres::{PgError, files};
use crate::sys::{self, file_lock};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use tracing::{debug, warn};

/// A cluster whose control file was written more than this long after the marker may be in use, and is never treated as
/// unfinished.
const LONGEST_BOOTSTRAP_SECONDS: i64 = 3600;

fn marker(data_dir: &Path) -> PathBuf {
    let place = files::behind_link(data_dir).unwrap_or_else(|| data_dir.components().collect());
    let name = place.file_name().unwrap_or_default().to_string_lossy();
    place.with_file_name(format!(".{name}.patroni.unfinished"))
}

/// Marks the empty data directory. Returns the standard input for the binary that fills it, or `None` if the marker
/// cannot be written.
pub(crate) fn mark(instance: &Instance) -> Option<File> {
    let path = marker(&instance.data_dir());
    let create = || -> Result<File, Box<dyn std::error::Error>> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(&path))?;
        files::write(&path, instance.clock().wall().as_second().to_string().as_bytes(), 0o600)?;
        let mut file = OpenOptions::new().read(true).append(true).open(&path)?;
        file_lock::try_lock(&file, 0)?;
        file.seek(io::SeekFrom::End(0))?;
        Ok(file)
    };
    create().map_err(|error| debug!("{} cannot be used: {error}", path.display())).ok()
}

/// Removes the marker once the data directory is complete or removed.
pub(crate) fn unmark(instance: &Instance) {
    let path = marker(&instance.data_dir());
    if path.exists()
        && let Err(error) = files::remove(&path)
    {
        warn!("{error}");
    }
}

/// Kills the leftover processes of a binary that an earlier agent started, since the WAL receiver of `pg_basebackup`
/// never exits on its own. Fails while any of them is still running, even in another container.
pub(crate) async fn end_writers(instance: &Instance) -> Result<(), PgError> {
    let data_dir = instance.data_dir();
    let Ok(file) = OpenOptions::new().append(true).open(marker(&data_dir)) else { return Ok(()) };
    if let Ok(meta) = file.metadata() {
        postmaster::kill(&sys::with_input(meta.dev(), meta.ino())).await;
    }
    match file_lock::try_lock(&file, 0) {
        Ok(false) => Err(PgError::Program(format!("initdb or pg_basebackup still writes to {}", data_dir.display()))),
        _ => Ok(()),
    }
}

/// The stage of the data directory, if it is marked and is still the one that the marker was written for.
pub(crate) fn look(data_dir: &Path) -> Option<Unfinished> {
    let begun: i64 = fs::read_to_string(marker(data_dir)).ok()?.parse().ok()?;
    let was_started = data_dir.join("postmaster.opts").try_exists().ok()?;
    let during = |time: i64| (begun..=begun.saturating_add(LONGEST_BOOTSTRAP_SECONDS)).contains(&time);
    match control_file_times(data_dir) {
        Ok((created, written)) if during(created) && written <= begun.saturating_add(LONGEST_BOOTSTRAP_SECONDS) => {
            Some(if was_started { Unfinished::Started } else { Unfinished::NeverStarted })
        }
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
            (!was_started).then_some(Unfinished::NeverStarted)
        }
        _ => None,
    }
}

/// When initdb created the cluster, and when the control file was last written. The file starts with the system
/// identifier, whose upper half is the creation time.
fn control_file_times(data_dir: &Path) -> io::Result<(i64, i64)> {
    let mut file = File::open(data_dir.join("global/pg_control"))?;
    let mut system_id = [0; 8];
    file.read_exact(&mut system_id)?;
    Ok(((u64::from_ne_bytes(system_id) >> 32).cast_signed(), file.metadata()?.mtime()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::postgres::test_settings::settings;
    use std::sync::Arc;
    use std::time::{Duration, SystemTime};

    #[tokio::test]
    async fn only_what_the_marked_program_left_is_unfinished() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let (control, options) = (data.join("global/pg_control"), data.join("postmaster.opts"));
        let instance = Instance::new(Arc::new(settings(&data)), Clock::system());
        fs::create_dir_all(data.join("global")).unwrap();
        assert_eq!(look(&data), None);
        let input = mark(&instance).unwrap();
        assert_eq!(io::read_to_string(&input).unwrap(), "");
        assert!(end_writers(&instance).await.is_err(), "held by a process that cannot be identified");
        let mut orphan = std::process::Command::new("sleep").arg("60").stdin(input).spawn().unwrap();
        let _may_need_a_moment = end_writers(&instance).await;
        assert!(!orphan.wait().unwrap().success());
        assert_eq!(look(&data), Some(Unfinished::NeverStarted));
        fs::write(&options, "").unwrap();
        assert_eq!(look(&data), None, "a cluster that has lost its control file");
        let now = instance.clock().wall().as_second().cast_unsigned();
        let made_at = |time: u64| fs::write(&control, (time << 32).to_ne_bytes()).unwrap();
        made_at(now - 60);
        assert_eq!(look(&data), None, "older data that was restored here");
        made_at(now);
        assert_eq!(look(&data), Some(Unfinished::Started));
        let later = SystemTime::UNIX_EPOCH + Duration::from_secs(now + 7200);
        File::open(&control).unwrap().set_modified(later).unwrap();
        assert_eq!(look(&data), None, "a cluster that was used afterwards");
        made_at(now);
        fs::remove_file(&options).unwrap();
        assert_eq!(look(&data), Some(Unfinished::NeverStarted));
        unmark(&instance);
        assert_eq!((look(&data), end_writers(&instance).await), (None, Ok(())));
    }
}
