//! What the backups mean for the first member of a new cluster: the bootstrap method `from_backup`, and the check that
//! initdb does not hide a lost cluster behind an empty one.

use super::copy::{Request, Roles, major_for};
use super::pgbackrest::Repository;
use super::scratch::{self, Installation};
use super::survey::Contents;
use super::work_directory::WorkDirectory;
use super::{config_file, failure, notes, on_disk};
use crate::cluster::HistoryLine;
use crate::cluster::backup::Target;
use crate::config::backup::{Origin, Policy, Secrets, detached, names};
use crate::config::patch;
use crate::postgres::data_dir::config_cache;
use crate::postgres::data_dir::history;
use crate::postgres::instance::Instance;
use crate::postgres::process::program::pause;
use crate::postgres::process::progress::{ProgressBoard, ProgressReader};
use crate::postgres::process::task_activity::Activity;
use crate::postgres::upgrade::layout::move_entries;
use crate::postgres::{Cancel, PgError};
use crate::reports::Work;
use crate::sys::durable;
use crate::types::Timeline;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

const RETRY: Duration = Duration::from_secs(5);

/// The new cluster's own repository. `None` without the section `backup`.
async fn own_repository(instance: &Instance, cancel: &Cancel) -> Result<Option<Repository>, PgError> {
    let settings = instance.settings();
    let Some(policy) = &settings.backup.policy else { return Ok(None) };
    config_file::write(&settings, policy, settings.backup.config_file()).await?;
    Repository::of(&settings, cancel).map(Some)
}

/// The names of the directories are not encrypted, so this works with a wrong passphrase too.
async fn has_backups(repository: &Repository) -> Result<bool, PgError> {
    let entries = repository.entries(&format!("backup/{}", repository.stanza)).await?;
    Ok(entries.iter().any(|name| names::is_label(name)))
}

/// Fails if the cluster's stanza has backups, which can only be those of another cluster. It waits for the answer, because
/// an empty database would take the writes that are meant for a lost one.
pub(in crate::postgres) async fn require_unused_stanza(instance: &Instance, cancel: &Cancel) -> Result<(), PgError> {
    let look = async || {
        let settings = instance.settings();
        let Some(policy) = &settings.backup.policy else { return Ok(None) };
        let mut repository = Repository::of(&settings, cancel)?;
        // `backup enable` can supply the passphrase later.
        if config_file::write(&settings, policy, repository.config_file.clone()).await.is_err() {
            repository.config_file.set_file_name("check.conf");
            let plain = Policy { encrypt: false, ..policy.clone() };
            config_file::write(&settings, &plain, repository.config_file.clone()).await?;
        }
        Ok(has_backups(&repository).await?.then_some(repository.place))
    };
    let waiting = |cause: &dyn std::fmt::Display| {
        warn!(
            "No database is created until the backup repository has shown that it has no backups of a lost cluster: \
             {cause}. To skip this check, set bootstrap.check_repository to false (in the Helm chart, \
             backup.checkRepository=false)"
        );
    };
    let place = loop {
        if instance.settings().bootstrap.as_ref().is_some_and(|bootstrap| bootstrap.skips_repository_check) {
            return Ok(());
        }
        let slow = async {
            tokio::time::sleep(RETRY).await;
            waiting(&"it has not responded yet");
            std::future::pending().await
        };
        match tokio::select! { found = look() => found, never = slow => never } {
            Ok(Some(place)) => break place,
            Ok(None) => return Ok(()),
            Err(PgError::Cancelled) => return Err(PgError::Cancelled),
            Err(error) => waiting(&error),
        }
        pause(RETRY, cancel).await?;
    };
    failure(format!(
        "{place} has the backups of another cluster, so no empty database is created. If that cluster is lost, restore \
         it with the bootstrap method from_backup and its key continue (in the Helm chart, fromBackup.continue=true). \
         For an empty database, choose another backup.stanza"
    ))
}

async fn source(instance: &Instance, origin: &Origin, cancel: &Cancel) -> Result<Repository, PgError> {
    let (settings, own) = (instance.settings(), own_repository(instance, cancel).await?);
    let Some(mut policy) = origin.source.clone() else {
        return own.map_or_else(|| failure("from_backup.continue needs the section backup in bootstrap.dcs"), Ok);
    };
    if let Some(own) = own
        && has_backups(&own).await?
    {
        return failure(format!(
            "this cluster's own {} has backups, which are newer than the source. Restore them with continue instead \
             of repo and stanza, or choose another backup.stanza",
            own.place
        ));
    }
    let file = origin.secrets_file.clone();
    let read = move || Secrets::of_file(file.as_deref()).map_err(std::io::Error::other);
    let secrets = on_disk("read from_backup.secrets_file", read).await?;
    policy.encrypt = secrets.0.contains_key(Secrets::PASSPHRASE);
    policy.add_group(settings.citus.as_ref().map(|citus| citus.group));
    policy.check_secrets(&secrets).or_else(failure)?;
    let dir = settings.backup.dir.join("source");
    let path = dir.join("pgbackrest.conf");
    config_file::write_private(path.clone(), config_file::render(&policy, &secrets, &dir, &dir)).await?;
    let mut repository = Repository::new(&settings.backup.program, path, &policy, cancel);
    repository.is_foreign = true;
    Ok(repository)
}

/// Fills the empty data directory. Its `patroni.dynamic.json` is then the configuration for the new cluster.
pub(in crate::postgres) async fn restore(
    instance: &Instance,
    origin: &Origin,
    board: &ProgressBoard,
    cancel: &Cancel,
) -> Result<(), PgError> {
    // The scratch server runs outside the data directory, so no rule takes it for the member's server.
    let directory = WorkDirectory::new(&instance.data_dir(), "bootstrap");
    let clear = async || {
        scratch::end_leftovers(&directory.scratch(), &instance.bin("postgres")).await;
        let directory = directory.clone();
        on_disk("remove the scratch directory", move || directory.remove()).await
    };
    clear().await?;
    let result = Box::pin(fill(instance, origin, &directory, board, cancel)).await;
    // This file has the secrets of the source.
    let secrets = instance.settings().backup.dir.join("source");
    let forgotten =
        on_disk("remove the configuration of the source", move || crate::postgres::upgrade::layout::remove(&secrets));
    result.and(forgotten.await).and(clear().await)
}

/// A timeline that was right for one restore can stay in the configuration until the next.
async fn require_current(repository: &Repository, timeline: Timeline) -> Result<(), PgError> {
    let Some(later) = Contents::read(repository, None).await?.restored_after(timeline).await? else { return Ok(()) };
    failure(format!(
        "timeline {timeline} is superseded: a restore has since begun timeline {later} in {}, and its commits would be \
         missing. Remove from_backup.timeline for the latest data, or set from_backup.force to restore timeline \
         {timeline} anyway",
        repository.place
    ))
}

/// PostgreSQL records the end of the restore like an operator's target, after which the members discard what they have.
fn with_own_reason(history: &str) -> String {
    let start = history.trim_end().rsplit_once('\t').map(|(start, _)| start);
    start.map_or_else(|| history.to_owned(), |start| format!("{start}\t{}\n", HistoryLine::BOOTSTRAP))
}

async fn fill(
    instance: &Instance,
    origin: &Origin,
    directory: &WorkDirectory,
    board: &ProgressBoard,
    cancel: &Cancel,
) -> Result<(), PgError> {
    let now = instance.clock().wall().to_zoned_datetime(jiff::tz::TimeZone::system());
    let target = &Target::parse_time(origin.to.as_deref().unwrap_or("latest"), &now).or_else(failure)?;
    let ((kept, backup), whole) =
        (names::kept_or_label(origin.backup.as_deref()), source(instance, origin, cancel).await?);
    let repository = &kept.map(|name| whole.of_kept(name)).unwrap_or(whole);
    info!("Restoring {} to {target}", repository.place);
    if let (Some(timeline), Target::Latest, None, false) = (origin.timeline, target, &origin.backup, origin.force) {
        require_current(repository, Timeline(timeline)).await?;
    }
    let major = major_for(repository, target, backup).await?;
    repository.require_support(major).await?;
    let installation =
        Installation { overrides: origin.scratch_parameters.clone(), ..Installation::of(instance, major).await? };
    let (superuser, progress) = (instance.superuser(), Arc::new(ProgressReader::new(board, Work::BaseBackup)));
    let roles = Roles {
        superuser_password: superuser.password.as_ref().map(|password| password.reveal().to_owned()),
        replication: instance.replication_user(),
        rewind: Some(instance.rewind_user()).filter(|rewind| *rewind != superuser),
    };
    let (dir, activity) = (directory.scratch(), &Activity::printed(|line| info!("{line}")).publishing(&progress));
    let request = Request { repository, target, timeline: origin.timeline.map(Timeline), backup, dir: &dir, activity };
    let continues = origin.source.is_none();
    let is_gone = async {
        if continues && !origin.force { notes::require_silence(repository, instance.clock()).await } else { Ok(()) }
    };
    let restored = request.new_cluster(installation, &roles, continues, is_gone).await?;
    info!("Restored to {}", restored.plan.description);
    restored.warnings.iter().for_each(|warning| warn!("After the restore: {warning}"));
    let (mut dynamic, data_dir) = (detached(restored.dynamic), instance.data_dir());
    instance.settings().bootstrap.iter().for_each(|bootstrap| _ = patch(&mut dynamic, &bootstrap.dcs));
    let history = dir.join("pg_wal").join(history::file_name(restored.timeline));
    let install = move || {
        durable::replace(&history, with_own_reason(&std::fs::read_to_string(&history)?).as_bytes(), 0o600)?;
        config_cache::save(&dir, &dynamic).map_err(std::io::Error::other)?;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&data_dir)?;
        std::fs::set_permissions(&data_dir, dir.metadata()?.permissions())?;
        move_entries(&dir, &data_dir, |_| true)
    };
    on_disk("move the restored files into the data directory", install).await
}
