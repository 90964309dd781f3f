//! Archives placeholders, because recovery to the `latest` timeline stops at the first number without a history file.
//!
//! The server's archiver is not used. If the archive has the real file of that number, a correct `archive_command`
//! fails every time, which would block all WAL archiving.

use super::placeholders::{complete, marker, remove_if_present};
use crate::cluster::NodeStatus;
use crate::postgres::configuration::{guc, restore_gate};
use crate::postgres::data_dir::history::{HistoryFiles, file_name};
use crate::postgres::instance::Instance;
use crate::postgres::provision::{archive, rewind};
use crate::postgres::{Cancel, PgError};
use crate::types::{Mono, Timeline};
use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::{info, warn};

/// After this many failed attempts, a warning is logged. The next start or promotion resets the count.
const MAX_FAILURES: u32 = 10;
/// The delay after a failed attempt doubles from the first value to the second.
const FIRST_DELAY: Duration = Duration::from_secs(2);
const MAX_DELAY: Duration = Duration::from_secs(300);
/// One run of `archive_command` or `restore_command`.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one attempt waits for the server to archive the real history file, and how often it checks.
const ARCHIVER_TIMEOUT: Duration = Duration::from_secs(10);
const ARCHIVER_POLL: Duration = Duration::from_millis(200);
/// The file in the WAL directory that `restore_command` writes to when only testing whether a file is archived.
const FETCHED: &str = "RECOVERYHISTORY.patroni";

/// Archives the placeholders below the server's timeline, once for each start and timeline.
#[derive(Default)]
pub struct PlaceholderArchiver {
    running: Mutex<()>,
    progress: RefCell<Option<(Subject, Progress)>>,
}

#[derive(Clone, PartialEq)]
struct Subject {
    postmaster_start_time: Option<String>,
    timeline: Timeline,
    in_recovery: bool,
}

#[derive(Clone, Copy)]
enum Progress {
    Retry { failures: u32, at: Mono },
    Ended,
}

enum Attempt {
    Complete,
    /// The real history file is not archived yet, and a placeholder must never be the newest in the archive.
    Postponed,
    Failed(String),
}

impl Subject {
    /// `None`: no number can have been skipped.
    fn of(status: &NodeStatus) -> Option<Self> {
        let streamed = status.receiver.as_ref().map(|receiver| receiver.timeline);
        let timeline = Some(status.timeline).max(streamed).max(status.timeline_start.map(|start| start.timeline));
        Some(Self {
            timeline: timeline.filter(|timeline| timeline.0 > 2)?,
            postmaster_start_time: status.postmaster_start_time.clone(),
            in_recovery: status.in_recovery,
        })
    }
}

impl PlaceholderArchiver {
    /// Whether an attempt should be made now.
    pub fn is_due(&self, instance: &Instance) -> bool {
        self.due(instance).is_some() && self.running.try_lock().is_ok()
    }

    /// The pending work and its number of failures.
    fn due(&self, instance: &Instance) -> Option<(Subject, u32)> {
        let subject = Subject::of(instance.last_status().as_ref()?)?;
        match self.progress.borrow().as_ref().filter(|(of, _)| *of == subject).map(|(_, progress)| *progress) {
            None => Some((subject, 0)),
            Some(Progress::Retry { failures, at }) if instance.clock().mono() >= at => Some((subject, failures)),
            Some(_) => None,
        }
    }

    /// Makes an attempt if one is due.
    pub async fn attempt(&self, instance: &Instance, cancel: &Cancel) {
        let (Ok(_running), Some((subject, failures))) = (self.running.try_lock(), self.due(instance)) else { return };
        let mut lacking = Vec::new();
        let attempt = archive_all(instance, &subject, &mut lacking, cancel).await;
        instance.lacking_placeholders.replace(lacking);
        let now = instance.clock().mono();
        let progress = match attempt.unwrap_or_else(|error| Attempt::Failed(error.to_string())) {
            Attempt::Complete => Progress::Ended,
            Attempt::Postponed => Progress::Retry { failures, at: now + FIRST_DELAY },
            Attempt::Failed(reason) if failures + 1 < MAX_FAILURES => {
                info!("Could not archive placeholder history files, will retry: {reason}");
                Progress::Retry { failures: failures + 1, at: now + MAX_DELAY.min(FIRST_DELAY * (1 << failures)) }
            }
            Attempt::Failed(reason) => {
                warn_operator(&subject, &reason);
                Progress::Ended
            }
        };
        self.progress.replace(Some((subject, progress)));
    }
}

fn warn_operator(subject: &Subject, reason: &str) {
    warn!(
        "Could not archive the history files of skipped timelines: {reason}. Recovery from the archive with \
         recovery_target_timeline = latest may not find timeline {}. Copy each pg_wal/*.history file to the \
         archive, unless the archive has a file of that name",
        subject.timeline
    );
}

/// The names of the placeholders that the last attempt has not archived. The operator can mark one as archived.
pub async fn unarchived(instance: &Instance) -> Vec<String> {
    let (lacking, mut names) = (instance.lacking_placeholders.borrow().clone(), Vec::new());
    for timeline in lacking {
        if !tokio::fs::try_exists(marker(&instance.wal_dir(), timeline, "done")).await.unwrap_or(false) {
            names.push(file_name(timeline));
        }
    }
    names
}

/// `missing` receives the placeholders that are due and were not found in the archive.
async fn archive_all(
    instance: &Instance,
    subject: &Subject,
    missing: &mut Vec<Timeline>,
    cancel: &Cancel,
) -> Result<Attempt, PgError> {
    let (wal_dir, timeline) = (instance.wal_dir(), subject.timeline);
    let mut placeholders = on_disk(&wal_dir, move |wal_dir| take_over(wal_dir, timeline)).await?;
    // What a standby has streamed with `archive_mode = on` is marked as archived.
    placeholders.retain(|(_, is_done)| !(*is_done && subject.in_recovery));
    if placeholders.is_empty() {
        return Ok(Attempt::Complete);
    }
    match guc::offline(instance, "archive_mode").await?.as_deref() {
        Some("always") => {}
        Some("on") if !subject.in_recovery => {}
        _ => return Ok(Attempt::Complete),
    }
    if let Some(end) = wait_for_archiver(&wal_dir, timeline).await? {
        return Ok(end);
    }
    let restore = rewind::restore_command(instance).await.command;
    missing.extend(placeholders.iter().map(|(placeholder, _)| *placeholder));
    for (placeholder, is_done) in placeholders {
        // The mark does not prove that the former primary has archived the file.
        let is_archived = match &restore {
            Some(command) => can_fetch(instance, command, placeholder, cancel).await?,
            None => is_done,
        };
        if is_archived {
            missing.retain(|other| *other != placeholder);
        } else {
            on_disk(&wal_dir, move |wal_dir| remove_if_present(&marker(wal_dir, placeholder, "done"))).await?;
        }
    }
    if missing.is_empty() {
        return Ok(Attempt::Complete);
    }
    let names = |timelines: &[Timeline]| timelines.iter().map(|t| file_name(*t)).collect::<Vec<_>>().join(", ");
    if instance.any_version().await.at_least(150_000) && guc::offline(instance, "archive_library").await?.is_some() {
        warn_operator(subject, &format!("archive_library cannot be called for {}", names(missing)));
        return Ok(Attempt::Complete);
    }
    let command = guc::offline(instance, "archive_command").await?;
    let command = command.ok_or_else(|| PgError::Program("archive_command is not set".to_owned()))?;
    let mut failed = Vec::new();
    for placeholder in missing.iter().copied() {
        let name = file_name(placeholder);
        if run(instance, &command, &name, &name, cancel).await? {
            info!("Archived the placeholder history file {name}");
            on_disk(&wal_dir, move |wal_dir| std::fs::write(marker(wal_dir, placeholder, "done"), "")).await?;
        } else {
            failed.push(placeholder);
        }
    }
    if failed.is_empty() {
        return Ok(Attempt::Complete);
    }
    Ok(Attempt::Failed(format!("archive_command failed for {}", names(&failed))))
}

/// The placeholders below `timeline`, each with whether it is marked as archived. With `archive_mode = always` a standby
/// marks the ones it has streamed as ready. Those marks are removed, so that they cannot block its archiver.
fn take_over(wal_dir: &Path, timeline: Timeline) -> io::Result<Vec<(Timeline, bool)>> {
    let below = HistoryFiles::list(wal_dir)?.placeholders.into_iter().filter(|placeholder| *placeholder < timeline);
    let state = |placeholder| {
        remove_if_present(&marker(wal_dir, placeholder, "ready"))?;
        complete(wal_dir, placeholder)?;
        Ok((placeholder, marker(wal_dir, placeholder, "done").try_exists()?))
    };
    below.map(state).collect()
}

/// Waits until the server has archived the history file of `timeline`. `Some` ends the attempt.
async fn wait_for_archiver(wal_dir: &Path, timeline: Timeline) -> Result<Option<Attempt>, PgError> {
    let has = async |status| on_disk(wal_dir, move |wal_dir| marker(wal_dir, timeline, status).try_exists()).await;
    let archived = async {
        while has("ready").await? {
            tokio::time::sleep(ARCHIVER_POLL).await;
        }
        has("done").await
    };
    match timeout(ARCHIVER_TIMEOUT, archived).await {
        // Without either mark the timeline is older than archiving on this server.
        Ok(is_done) => Ok((!is_done?).then_some(Attempt::Complete)),
        Err(_) => Ok(Some(Attempt::Postponed)),
    }
}

/// Whether the configured `restore_command` delivers the history file of this timeline.
pub async fn is_archived(instance: &Instance, timeline: Timeline, cancel: &Cancel) -> bool {
    let settings = instance.settings();
    let Some(command) = restore_gate::configured(&settings) else { return false };
    can_fetch(instance, command, timeline, cancel).await.unwrap_or(false)
}

async fn can_fetch(instance: &Instance, command: &str, timeline: Timeline, cancel: &Cancel) -> Result<bool, PgError> {
    let remove = async || on_disk(&instance.wal_dir(), |wal_dir| remove_if_present(&wal_dir.join(FETCHED))).await;
    // An abandoned lookup can have left the file, and WAL-G does not overwrite its target.
    remove().await?;
    let succeeded = run(instance, command, FETCHED, &file_name(timeline), cancel).await;
    let fetched = remove().await?;
    Ok(succeeded? && fetched)
}

/// Runs a command with `%p` for `file` in the WAL directory and `%f` for `name`.
async fn run(instance: &Instance, command: &str, file: &str, name: &str, cancel: &Cancel) -> Result<bool, PgError> {
    let path = Path::new(instance.wal_dir().file_name().unwrap_or_default()).join(file);
    let program = archive::command_for(instance, command, &path, name);
    // pgBackRest fetches a history file directly in either mode, and the command can have options that need its mode.
    let program = if file == FETCHED { program } else { archive::synchronous(program) };
    Ok(program.within(COMMAND_TIMEOUT).run(cancel).await?.success())
}

async fn on_disk<T: Send + 'static>(
    wal_dir: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, PgError> {
    let failed = |reason: String| PgError::File(format!("{}: {reason}", wal_dir.display()));
    let directory = PathBuf::from(wal_dir);
    let ended = timeout(COMMAND_TIMEOUT, tokio::task::spawn_blocking(move || work(&directory))).await;
    let joined = ended.map_err(|_| failed("the disk does not respond".to_owned()))?;
    joined.map_err(|e| failed(e.to_string()))?.map_err(|e| failed(e.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(dir: &Path) -> Instance {
        let mut settings = crate::postgres::test_settings::settings(dir);
        settings.postgresql.bin_dir = Some(dir.to_owned());
        std::fs::create_dir_all(dir.join("pg_wal/archive_status")).unwrap();
        Instance::new(settings.into(), crate::clock::Clock::system())
    }

    #[tokio::test]
    async fn the_file_of_an_abandoned_lookup_does_not_affect_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let (instance, (_owner, cancel)) = (instance(dir.path()), tokio::sync::watch::channel(false));
        for (command, is_found) in [("set -C; echo 1 >%p", true), ("true", false)] {
            std::fs::write(instance.wal_dir().join(FETCHED), "").unwrap();
            assert_eq!(can_fetch(&instance, command, Timeline(2), &cancel).await, Ok(is_found));
        }
    }

    #[tokio::test]
    async fn a_lookup_keeps_pgbackrest_s_configured_mode() {
        let dir = tempfile::tempdir().unwrap();
        let (instance, (_owner, cancel)) = (instance(dir.path()), tokio::sync::watch::channel(false));
        let command = "test -z $PGBACKREST_ARCHIVE_ASYNC && echo 1 >%p";
        assert_eq!(can_fetch(&instance, command, Timeline(2), &cancel).await, Ok(true));
    }

    #[tokio::test]
    async fn a_placeholder_is_reported_until_it_is_archived() {
        let dir = tempfile::tempdir().unwrap();
        let (instance, (_owner, cancel)) = (instance(dir.path()), tokio::sync::watch::channel(false));
        let postgres = "#!/bin/sh\ncase $4 in archive_mode) echo on ;; archive_command) \
            echo 'test n = $PGBACKREST_ARCHIVE_ASYNC && cp %p archive/%f' ;; esac";
        let prepare = "echo \"$0\" >postgres; chmod +x postgres; echo 15 >PG_VERSION; cd pg_wal; \
            echo 1 >00000003.history; touch 00000002.history archive_status/00000003.history.done";
        let status = std::process::Command::new("sh").args(["-ec", prepare, postgres]).current_dir(&dir).status();
        assert!(status.unwrap().success());
        let subject = Subject { postmaster_start_time: None, timeline: Timeline(3), in_recovery: false };
        for expected in ["00000002.history", ""] {
            let mut lacking = Vec::new();
            archive_all(&instance, &subject, &mut lacking, &cancel).await.unwrap();
            instance.lacking_placeholders.replace(lacking);
            assert_eq!(unarchived(&instance).await.concat(), expected);
            std::fs::create_dir_all(dir.path().join("archive")).unwrap();
        }
    }
}
