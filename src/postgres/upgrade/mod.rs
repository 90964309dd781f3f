//! A member's local work in a major upgrade. The rules decide when each task runs, and only one runs at a time.

mod catalog_archive;
mod check;
mod facts;
mod finalize;
mod indexes;
pub(super) mod layout;
mod proof;
mod reindex;
pub(super) mod saved;
mod slots;
mod sql;
mod tools;
pub(super) mod transfer;

pub(super) use catalog_archive::Hashed;
pub use transfer::read_catalog_archive;

use super::data_dir::directory;
use super::instance::Instance;
use super::process::postmaster;
use super::process::task_activity::Activity;
use super::{Cancel, PgError, files};
use crate::cluster::ControlState;
use crate::cluster::operation::{NewCluster, TaskReport, UpgradeTask, UpgradeWork};
use crate::net::HttpOptions;
use crate::types::{Lsn, PgVersion};
use layout::{Layout, RESULT};
use proof::Writer;
use tools::Tools;
use tracing::{error, info};

const PROGRESS_INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);
const WHO_WRITES: &str = "Look for a library in shared_preload_libraries that writes to tables";

/// The context of a task.
struct Work<'a> {
    instance: &'a Instance,
    task: &'a UpgradeTask,
    layout: Layout,
    activity: &'a Activity,
    cancel: &'a Cancel,
}

/// Runs a task. Processes that an interrupted one has left behind are stopped first.
pub(super) async fn run(
    instance: &Instance,
    task: &UpgradeTask,
    http: HttpOptions,
    activity: &Activity,
    cancel: &Cancel,
) -> Result<TaskReport, PgError> {
    let work = Work { instance, task, layout: Layout::new(&instance.data_dir(), task), activity, cancel };
    tools::end_leftovers(&work.layout.work()).await?;
    let done = |()| TaskReport::default();
    let result = match &task.work {
        UpgradeWork::Check { is_leader, prepares } => check::run(&work, *is_leader, *prepares).await,
        UpgradeWork::TestSlots => slots::test(&work, slots::FINAL_MARKERS).await,
        UpgradeWork::PgUpgrade => {
            pg_upgrade(&work).await.map(|new| TaskReport { new: Some(new), ..TaskReport::default() })
        }
        UpgradeWork::Park { checkpoint } => park(&work, *checkpoint).await.map(done),
        UpgradeWork::Relink { api_url, new } => relink(&work, http, api_url, new).await.map(done),
        UpgradeWork::Unpark => unpark_standby(&work).await.map(done),
        UpgradeWork::Revert => revert(&work).await,
        UpgradeWork::Finalize { is_rollback } => finalize::run(&work, *is_rollback).await,
        UpgradeWork::CleanUp => clean_up(&work).await.map(done),
    };
    tools::end_leftovers(&work.layout.work()).await?;
    result.inspect_err(|error| {
        if *error != PgError::Cancelled {
            error!("A step of the upgrade has failed: {error}");
        }
    })
}

impl Work<'_> {
    /// Runs file operations on another thread. They are never interrupted.
    async fn on_disk<T: Send + 'static>(
        &self,
        what: &str,
        step: impl FnOnce(&Layout) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, PgError> {
        let layout = self.layout.clone();
        let result = tokio::task::spawn_blocking(move || step(&layout)).await.map_err(std::io::Error::other);
        result.flatten().map_err(|error| PgError::File(format!("could not {what}: {error}")))
    }

    /// Shows what a long step is doing, and for how long.
    async fn showing<T>(&self, what: &str, step: impl Future<Output = T>) -> T {
        let clock = self.instance.clock();
        let began = clock.mono();
        let ticks = async {
            self.activity.update(|| what.to_owned());
            loop {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                self.activity.begin(&format!("{what} ({} s so far)", clock.mono().since(began).as_secs()));
            }
        };
        tokio::select! {
            result = step => result,
            result = ticks => result,
        }
    }

    async fn refuse_while_running(&self) -> Result<(), PgError> {
        match postmaster::find(self.instance) {
            Some(running) => Err(PgError::Program(format!("PostgreSQL is still running (pid={})", running.pid))),
            None => postmaster::ensure_unused(self.instance).await,
        }
    }
}

async fn move_aside(work: &Work<'_>) -> Result<(), PgError> {
    work.refuse_while_running().await?;
    work.on_disk("move the old files aside", Layout::park).await
}

/// A standby that lacks one commit could be relinked without any error, so only the control file is proof.
async fn park(work: &Work<'_>, checkpoint: Lsn) -> Result<(), PgError> {
    move_aside(work).await?;
    let control = Tools::of(work, work.task.from).await?.control_data(&work.layout.old()).await?;
    match (control.state, control.checkpoint_lsn) {
        (ControlState::ShutDownInRecovery, own) if own == checkpoint => Ok(()),
        (ControlState::ShutDownInRecovery, own) => Err(PgError::Program(format!(
            "its latest checkpoint is at {own}, but the primary's shutdown checkpoint is at {checkpoint}"
        ))),
        _ => Err(PgError::Program("it did not shut down cleanly".to_owned())),
    }
}

async fn pg_upgrade(work: &Work<'_>) -> Result<NewCluster, PgError> {
    let (layout, result_file) = (&work.layout, work.layout.work().join(RESULT));
    move_aside(work).await?;
    let earlier = std::fs::read(&result_file).ok().map(|text| serde_json::from_slice::<NewCluster>(&text));
    let new = match earlier {
        Some(Ok(new)) => new,
        Some(Err(_)) => return Err(PgError::Program("pg_upgrade was interrupted".to_owned())),
        None => {
            files::write(&result_file, b"", 0o600)?;
            let (old, new) = (Tools::of(work, work.task.from).await?, Tools::of(work, work.task.to).await?);
            let superuser = work.on_disk("read the superuser's name", |layout| layout.read("superuser")).await?;
            let before = work.on_disk("list the data files", proof::snapshot).await?;
            info!("Running pg_upgrade");
            let seconds =
                new.pg_upgrade(&old, &superuser, (&layout.old(), &layout.next()), tools::Purpose::Upgrade).await;
            let seconds = seconds.map_err(slots::with_remedy)?;
            match work.on_disk("compare the data files", |layout| proof::find_writer(layout, Some(before))).await? {
                None => {}
                Some(Writer::New(file)) => return Err(PgError::Program(damage(work, &file))),
                Some(Writer::Old(file)) => {
                    return Err(PgError::Program(format!(
                        "PostgreSQL {} has changed the data file {} during pg_upgrade, and the standbys would lack that \
                         change. No data is lost. {WHO_WRITES}",
                        work.task.from,
                        file.display()
                    )));
                }
            }
            info!("pg_upgrade has finished after {seconds:.1} s");
            let control = new.control_data(&layout.next()).await?;
            let segment = tools::control_line(&control, "Latest checkpoint's REDO WAL file")?.to_owned();
            let (parcel_size, parcel_digest) =
                work.on_disk("write the parcel", move |layout| catalog_archive::pack(layout, &segment)).await?;
            let system_id = tools::control_line(&control, "Database system identifier")?.to_owned();
            let new = NewCluster { system_id, checkpoint: control.checkpoint_lsn, seconds, parcel_size, parcel_digest };
            // pg_upgrade can start a server with fsync off after its own flush. This covers the catalog archive too.
            work.on_disk("flush the new files", |layout| directory::sync_disks(&layout.next())).await?;
            files::write(&result_file, &serde_json::to_vec(&new).unwrap_or_default(), 0o600)?;
            new
        }
    };
    work.on_disk("put the new files in place", Layout::install).await?;
    Ok(new)
}

fn damage(work: &Work<'_>, file: &std::path::Path) -> String {
    let name = &work.instance.settings().name;
    format!(
        "PostgreSQL {} has changed the data file {} during pg_upgrade, so neither version can use the data of {name}. A \
         standby that has all commits takes over on {}, and {name} is copied from it; see patronictl list. If none does, \
         stop the agent of {name} to allow any other standby, or restore a backup. {WHO_WRITES}",
        work.task.to,
        file.display(),
        work.task.from
    )
}

/// `pg_upgrade` can also fail, or be interrupted, after its new server has written.
async fn revert(work: &Work<'_>) -> Result<TaskReport, PgError> {
    let is_unproven = work.layout.has_moved_files() && work.layout.read(RESULT).is_ok_and(|result| result.is_empty());
    if is_unproven
        && let Some(Writer::New(file)) =
            work.on_disk("compare the data files", |it| proof::find_writer(it, None)).await?
    {
        return Ok(TaskReport { is_damaged: true, obstacles: vec![damage(work, &file)], ..TaskReport::default() });
    }
    unpark(work).await?;
    clean_up(work).await.map(|()| TaskReport::default())
}

/// Under a control file with checksums, pages without them cannot be read.
async fn require_same_checksums(work: &Work<'_>) -> Result<(), PgError> {
    let (old, new) = (Tools::of(work, work.task.from).await?, Tools::of(work, work.task.to).await?);
    let (own, theirs) = (work.layout.old(), work.layout.next());
    match tokio::try_join!(old.control_data(&own), new.control_data(&theirs))? {
        (own, theirs) if own.checksums == theirs.checksums => Ok(()),
        _ => Err(PgError::Program("its data checksums are not set as on the primary".to_owned())),
    }
}

async fn relink(work: &Work<'_>, http: HttpOptions, api_url: &str, new: &NewCluster) -> Result<(), PgError> {
    work.refuse_while_running().await?;
    if !work.layout.work().join("unpacked").exists() {
        transfer::fetch(work, http, api_url, new).await?;
        work.on_disk("unpack the parcel", catalog_archive::unpack).await?;
        require_same_checksums(work).await?;
        work.on_disk("unpack the parcel", |layout| layout.write("unpacked", "")).await?;
    }
    work.on_disk("put the new files in place", Layout::install).await
}

async fn unpark(work: &Work<'_>) -> Result<(), PgError> {
    if !work.layout.has_moved_files() {
        return Ok(());
    }
    work.refuse_while_running().await?;
    if has_run_new_version(work).await? {
        let (from, to) = (work.task.from, work.task.to);
        return Err(PgError::Program(format!(
            "PostgreSQL {to} has run on this member and has changed the data files, so the files of {from} are not \
             put back. The DCS was probably restored: stop all agents, run patronictl remove, and start them again"
        )));
    }
    work.on_disk("put the old files back", Layout::unpark).await
}

/// Whatever the record says, the first start changes the control file that `pg_upgrade` wrote.
async fn has_run_new_version(work: &Work<'_>) -> Result<bool, PgError> {
    if work.instance.major_version().map(PgVersion::number) != Some(work.task.to) {
        return Ok(false);
    }
    let control = Tools::of(work, work.task.to).await?.control_data(&work.layout.data).await?;
    let result = work.layout.read(RESULT).ok().and_then(|text| serde_json::from_str::<NewCluster>(&text).ok());
    let has_checkpointed = result.is_some_and(|new| new.checkpoint != control.checkpoint_lsn);
    Ok(control.state != ControlState::ShutDown || control.timeline.0 > 1 || has_checkpointed)
}

/// A subscriber that has read the new version's WAL would continue on an old slot, and skip commits without an error.
async fn unpark_standby(work: &Work<'_>) -> Result<(), PgError> {
    if work.layout.has_moved_files() {
        work.on_disk("remove the old replication slots", Layout::remove_old_slots).await?;
    }
    unpark(work).await
}

async fn clean_up(work: &Work<'_>) -> Result<(), PgError> {
    work.on_disk("remove the files of the upgrade", Layout::clean_up).await
}
