//! Data directories whose creation was interrupted by a power cut, or because the agent was killed.
//!
//! The programs need an empty directory, so the marker is a file next to it. The program has the file as its standard
//! input and so holds a lock on it, even if it outlives the agent. A copy is complete only when [`finish`] has flushed
//! it and removed the marker: after a power cut, any of its files can be missing or empty.

use super::directory;
use crate::cluster::{DataDir, ServerFacts, Unfinished};
use crate::postgres::instance::Instance;
use crate::postgres::process::postmaster;
use crate::postgres::{PgError, claim, files};
use crate::sys::{self, durable, file_lock};
use crate::types::Timeline;
use rustix::fs::XattrFlags;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use tracing::warn;

/// The marker as an extended attribute of the data directory, for a parent that is read-only or, in a container, does
/// not last as long as the volume.
const ATTRIBUTE: &str = "user.patroni.unfinished";
/// The marker's content. For initdb it is the start time.
const BASE_BACKUP: &str = "pg_basebackup";
const SCRIPT: &str = "script";
/// Every start of a server writes this file, and backup tools skip it.
const OPTIONS_FILE: &str = "postmaster.opts";
/// A cluster whose control file was written more than this long after the marker may be in use, and is never treated as
/// unfinished.
const LONGEST_BOOTSTRAP_SECONDS: i64 = 3600;
const KILL_ROUNDS: usize = 3;

/// What fills the data directory.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Writer {
    Initdb,
    BaseBackup,
    /// A replica creation method or a custom bootstrap.
    Script,
}

/// What a data directory with the marker of a copy contains.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Content {
    PartialCopy,
    /// Data that a server has run on, such as that of a volume that was mounted late.
    OtherData,
    /// One of the two, because a script can start a server or copy its traces. It is neither started nor removed.
    Unknown,
}

fn marker(data_dir: &Path) -> PathBuf {
    let place = files::behind_link(data_dir).unwrap_or_else(|| data_dir.components().collect());
    let name = place.file_name().unwrap_or_default().to_string_lossy();
    place.with_file_name(format!(".{name}.patroni.unfinished"))
}

fn attribute(data_dir: &Path) -> Option<String> {
    let mut value = [0; 32];
    let length = rustix::fs::getxattr(data_dir, ATTRIBUTE, &mut value).ok()?;
    Some(String::from_utf8_lossy(value.get(..length)?).into_owned())
}

fn read(data_dir: &Path) -> Option<String> {
    attribute(data_dir).or_else(|| fs::read_to_string(marker(data_dir)).ok())
}

/// Marks the data directory, whose present content is given up. Returns the standard input for the program that fills
/// it, or `None` if the marker file cannot be written.
pub(crate) fn mark(instance: &Instance, writer: Writer) -> Result<Option<File>, PgError> {
    let data_dir = instance.data_dir();
    let text = match writer {
        Writer::Initdb => instance.clock().wall().as_second().to_string(),
        Writer::BaseBackup => BASE_BACKUP.to_owned(),
        Writer::Script => SCRIPT.to_owned(),
    };
    let path = marker(&data_dir);
    let file = create_file(&path, &text);
    let needs_attribute = file.is_err() || claim::is_mount_point(&data_dir) || attribute(&data_dir).is_some();
    let has_attribute = needs_attribute && set_attribute(&data_dir, &text).is_ok();
    if !has_attribute && let Err(error) = &file {
        warn!("Could not create {}: {error}. After an interruption, empty the data directory", path.display());
    }
    if writer != Writer::Initdb && instance.has_file(OPTIONS_FILE) {
        files::remove(&data_dir.join(OPTIONS_FILE))?;
    }
    Ok(file.ok())
}

/// Creates a locked file, as the standard input of a program.
pub(crate) fn create_file(path: &Path, text: &str) -> io::Result<File> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
    durable::replace(path, text.as_bytes(), 0o600)?;
    let mut file = OpenOptions::new().read(true).append(true).open(path)?;
    file_lock::try_lock(&file, 0)?;
    file.seek(io::SeekFrom::End(0))?;
    Ok(file)
}

fn set_attribute(data_dir: &Path, text: &str) -> io::Result<()> {
    rustix::fs::setxattr(data_dir, ATTRIBUTE, text.as_bytes(), XattrFlags::empty())?;
    durable::sync_directory(data_dir)
}

/// Records that the copy is complete.
pub(crate) async fn finish(instance: &Instance) -> Result<(), PgError> {
    directory::flush(instance).await?;
    unmark(instance)
}

/// Removes the marker once the data directory is durable or removed.
pub(crate) fn unmark(instance: &Instance) -> Result<(), PgError> {
    let data_dir = instance.data_dir();
    if attribute(&data_dir).is_some() {
        let removed = rustix::fs::removexattr(&data_dir, ATTRIBUTE).map_err(io::Error::from);
        let failed = |error| PgError::File(format!("could not remove {ATTRIBUTE} of {}: {error}", data_dir.display()));
        removed.and_then(|()| durable::sync_directory(&data_dir)).map_err(failed)?;
    }
    let path = marker(&data_dir);
    if path.exists() { files::remove(&path) } else { Ok(()) }
}

/// `None` without the marker of a copy.
fn content(data_dir: &Path) -> Option<Content> {
    let text = read(data_dir).filter(|text| text == BASE_BACKUP || text == SCRIPT)?;
    Some(match data_dir.join(OPTIONS_FILE).try_exists() {
        Ok(false) => Content::PartialCopy,
        Ok(true) if text == BASE_BACKUP => Content::OtherData,
        // A server would have renamed it.
        Ok(true) if data_dir.join("backup_label").exists() => Content::PartialCopy,
        Ok(true) | Err(_) => Content::Unknown,
    })
}

/// Whether an interrupted copy has left files.
pub(crate) fn has_partial_copy(instance: &Instance) -> bool {
    let data_dir = instance.data_dir();
    content(&data_dir) == Some(Content::PartialCopy) && matches!(directory::look(&data_dir), DataDir::Present(_))
}

/// Adds what the marker says to the facts. A partial copy counts as no data, so no rule relies on it. Its files stay
/// until the next attempt, in which a method with `keep_data` can use them.
pub(crate) fn apply(instance: &Instance, facts: ServerFacts) -> ServerFacts {
    let data_dir = instance.data_dir();
    let Some(content) = content(&data_dir) else { return ServerFacts { unfinished: look(&data_dir), ..facts } };
    if facts.postmaster.is_some() {
        // The operator has started this server. The marker must not prevent its restart.
        let is_outdated = content != Content::PartialCopy && !is_in_use(&marker(&data_dir));
        if is_outdated && let Err(error) = unmark(instance) {
            warn!("{error}");
        }
        return facts;
    }
    if content != Content::PartialCopy || matches!(facts.data_dir, DataDir::Inaccessible(_)) {
        return facts;
    }
    ServerFacts {
        data_dir: DataDir::Empty,
        unfinished: Some(Unfinished::NeverStarted),
        control: None,
        newest_timeline: Some(Timeline(0)),
        recovery_files: false,
        backup_label: false,
        recovery_target: None,
        upgrade_files: None,
        ..facts
    }
}

/// Fails if the data directory may be a partial copy.
pub(crate) fn refuse_start(instance: &Instance) -> Result<(), PgError> {
    let data_dir = instance.data_dir();
    match content(&data_dir) {
        None => Ok(()),
        Some(Content::OtherData) => unmark(instance),
        Some(Content::PartialCopy | Content::Unknown) => {
            let mut command = format!("rm -f {}", marker(&data_dir).display());
            if attribute(&data_dir).is_some() {
                command += &format!("; setfattr -x {ATTRIBUTE} {}", data_dir.display());
            }
            Err(PgError::File(format!(
                "a copy into the data directory was interrupted, and files may be missing. Run patronictl reinit for \
                 this member, or empty the directory. If you know that the data is complete, run `{command}` instead"
            )))
        }
    }
}

fn is_in_use(input: &Path) -> bool {
    let Ok(file) = OpenOptions::new().append(true).open(input) else { return false };
    matches!(file_lock::try_lock(&file, 0), Ok(false))
}

/// Removes the data directory with its marker.
pub(crate) async fn discard(instance: &Instance) -> Result<(), PgError> {
    end_writers(instance).await?;
    if directory::was_mounted_during_copy(instance) {
        // The marker is not about this data, whose removal is refused.
        unmark(instance)?;
    }
    directory::settle(instance).await?;
    directory::remove(instance).await?;
    unmark(instance)
}

/// Moves the data directory aside. The marker is also removed if there was nothing to move.
pub(crate) async fn move_aside(instance: &Instance) -> Result<PathBuf, PgError> {
    directory::settle(instance).await?;
    let moved = directory::move_aside(instance).await;
    if directory::look(&instance.data_dir()) == DataDir::Empty {
        unmark(instance)?;
    }
    moved
}

/// Kills the leftover processes of a binary that an earlier agent started, since the WAL receiver of `pg_basebackup`
/// never exits on its own. Fails while any of them is still running, even in another container.
pub(crate) async fn end_writers(instance: &Instance) -> Result<(), PgError> {
    end_users_of(&marker(&instance.data_dir())).await
}

/// The same for the programs that have this file from [`create_file`] as their standard input.
pub(crate) async fn end_users_of(input: &Path) -> Result<(), PgError> {
    let Ok(file) = fs::metadata(input) else { return Ok(()) };
    // A script can start its next program while it is being killed.
    for _ in 0..KILL_ROUNDS {
        let mut writers = sys::with_input(file.dev(), file.ino());
        // Later commands of a pipeline have another input.
        writers.extend(sys::descendants_of(&writers.iter().map(|it| it.pid).collect(), &sys::process_stats()));
        postmaster::kill(&writers).await;
        if !is_in_use(input) {
            return Ok(());
        }
    }
    Err(PgError::Program(format!("a program of an earlier agent still writes a copy; it has {} open", input.display())))
}

/// The stage of the data directory, if it is marked for initdb and is still the one that the marker was written for.
fn look(data_dir: &Path) -> Option<Unfinished> {
    let begun: i64 = read(data_dir)?.parse().ok()?;
    let was_started = data_dir.join(OPTIONS_FILE).try_exists().ok()?;
    let during = |time: i64| (begun..=begun.saturating_add(LONGEST_BOOTSTRAP_SECONDS)).contains(&time);
    match control_file_times(data_dir) {
        Ok((created, written)) if during(created) && written <= begun.saturating_add(LONGEST_BOOTSTRAP_SECONDS) => {
            Some(if was_started { Unfinished::Started } else { Unfinished::NeverStarted })
        }
        // A power cut can leave a file of zeros.
        Ok((0, _)) => (!was_started).then_some(Unfinished::NeverStarted),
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
        let input = mark(&instance, Writer::Initdb).unwrap().unwrap();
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
        made_at(0);
        assert_eq!(look(&data), Some(Unfinished::NeverStarted));
        unmark(&instance).unwrap();
        assert_eq!((look(&data), end_writers(&instance).await), (None, Ok(())));
    }

    #[tokio::test]
    async fn a_copy_is_partial_until_it_is_finished_but_other_data_is_never_given_up() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let instance = Instance::new(Arc::new(settings(&data)), Clock::system());
        let put = |name: &str| fs::write(data.join(name), "15\n").unwrap();
        let is_given_up_or_started = || (has_partial_copy(&instance), refuse_start(&instance).is_ok());
        fs::create_dir_all(data.join("global")).unwrap();
        ["PG_VERSION", "global/pg_control", OPTIONS_FILE].into_iter().for_each(put);
        for writer in [Writer::BaseBackup, Writer::Script] {
            mark(&instance, writer).unwrap();
            assert_eq!(is_given_up_or_started(), (true, false), "{writer:?}");
            put(OPTIONS_FILE);
            assert_eq!(is_given_up_or_started(), (false, writer == Writer::BaseBackup), "{writer:?}");
        }
        put("backup_label");
        assert_eq!(is_given_up_or_started(), (true, false), "the script has copied the source's options");
        finish(&instance).await.unwrap();
        assert_eq!(is_given_up_or_started(), (false, true));
    }
}
