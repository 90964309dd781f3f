//! Test restores, and the list of their results.

use super::pgbackrest::Repository;
use super::recovery::{Placement, Recovery};
use super::scratch::{self, Ending, Installation, Scratch};
use super::survey::Contents;
use super::work_directory::WorkDirectory;
use super::{QUERY_TIMEOUT, commit_time, failure, notes, on_disk, relay, target};
use crate::cluster::backup::{KEPT_VERIFICATIONS, Point, Run, RunEnd, Target, Tested};
use crate::config::backup::names;
use crate::postgres::PgError;
use crate::postgres::connection::conninfo;
use crate::postgres::instance::Instance;
use crate::postgres::monitoring::host::DATABASES;
use crate::postgres::process::task_activity::Activity;
use crate::types::{Lsn, PgVersion};
use std::time::Duration;

/// One line of JSON for each verification. The DCS would store a copy of that list with each change of its key.
const NOTE: &str = "patroni.verifications";
/// Statements for the current database. Nobody would release the locks of a prepared transaction, an event trigger can
/// forbid the installation of amcheck, and pg_amcheck cannot use the version of it that an upgrade has kept.
const PREPARATIONS: &str = "SELECT pg_catalog.format('ROLLBACK PREPARED %L', gid), 1 FROM pg_catalog.pg_prepared_xacts \
        WHERE database = pg_catalog.current_database() \
    UNION ALL SELECT 'UPDATE pg_catalog.pg_event_trigger SET evtenabled = $$D$$ WHERE evtenabled <> $$D$$', 2 \
    UNION ALL SELECT 'ALTER EXTENSION amcheck UPDATE', 3 FROM pg_catalog.pg_available_extensions \
        WHERE name = 'amcheck' AND installed_version <> default_version ORDER BY 2";
/// A rollback can have many files to remove.
const PREPARATION_TIMEOUT: Duration = Duration::from_mins(10);

/// Restores the newest backup up to the run's marker, or the named one up to its own end. It then checks the result, and
/// removes it. Returns the time until the server was ready. The history comes from the repository alone.
pub async fn run(
    instance: &Instance,
    parent: &Repository,
    (system_id, run): (&str, &Run),
    activity: &Activity,
    tested: &mut Tested,
) -> Result<Duration, PgError> {
    remove_scratch(instance).await?;
    let (kept, label) = names::kept_or_label(run.backup.as_deref());
    (tested.kept, tested.backup) = (kept.map(str::to_owned), label.map(str::to_owned));
    let repository = &kept.map_or_else(|| parent.clone(), |name| parent.of_kept(name));
    if let Some(marker) = run.marker.filter(|_| repository.is_relayed()) {
        relay::await_wal(repository, marker, relay::PATIENCE, activity).await?;
    }
    let contents = Contents::read_for(repository, Some(system_id), &Target::Latest, label).await?;
    let named = contents.backups().filter(|backup| label.is_none_or(|label| backup.label == label)).last();
    let Some(end) = run.marker.or(named.map(|backup| backup.end())) else { return failure("there is no backup") };
    let survey = contents.survey(end.timeline, None, activity).await?;
    if run.marker.is_some() {
        tested.foreign_timeline = contents.above(&survey.archive).await?;
    }
    let mut installation = Installation::of(instance, survey.major).await?;
    if contents.is_superseded {
        installation.parameters.clear();
    }
    let (dir, live) = (directory(instance).scratch(), Some(instance.data_dir()));
    let placement = Placement::Below(dir.with_file_name("tablespaces"));
    let recovery = Recovery::new(repository, installation, survey, (dir, placement), live, activity);
    // The backup's last position is just before its end, to which the windows refer.
    let (lsn, database) = (Lsn(end.lsn.0 + u64::from(run.marker.is_none())), &instance.settings().postgresql.database);
    let result = restore_and_check(recovery, lsn, run.marker.is_none(), database, tested).await;
    remove_scratch(instance).await.and(result)
}

/// The saved verifications and these, oldest first. The second value says whether the newest generation has them all.
async fn merged(repository: &Repository, unsaved: &[RunEnd]) -> Result<(Vec<RunEnd>, bool), PgError> {
    let (mut all, mut is_saved) = (Vec::<RunEnd>::new(), true);
    // A major upgrade begins a new directory in the archive.
    for (age, stanza) in repository.generations().await?.iter().rev().enumerate() {
        if let Some(text) = notes::read(repository, stanza, NOTE).await? {
            (all, is_saved) = (text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect(), age == 0);
            break;
        }
    }
    for end in unsaved {
        if all.iter().all(|known| (&known.id, known.at) != (&end.id, end.at)) {
            all.push(end.clone());
            is_saved = false;
        }
    }
    all.drain(..all.len().saturating_sub(KEPT_VERIFICATIONS));
    Ok((all, is_saved))
}

pub(super) async fn list(repository: &Repository, unsaved: &[RunEnd]) -> Result<Vec<RunEnd>, PgError> {
    Ok(merged(repository, unsaved).await?.0)
}

/// On the leader: adds these to the list in the repository.
pub async fn save(repository: &Repository, unsaved: &[RunEnd]) -> Result<(), PgError> {
    let (all, false) = merged(repository, unsaved).await? else { return Ok(()) };
    let lines = all.iter().filter_map(|end| serde_json::to_string(end).ok()).map(|line| line + "\n");
    notes::write(repository, NOTE, lines.collect()).await
}

fn directory(instance: &Instance) -> WorkDirectory {
    let purpose = instance.settings().backup.name.as_ref().map_or("verify".to_owned(), |name| format!("verify-{name}"));
    WorkDirectory::new(&instance.data_dir(), &purpose)
}

/// Also removes what an agent that was killed has left.
pub async fn remove_scratch(instance: &Instance) -> Result<(), PgError> {
    let directory = self::directory(instance);
    scratch::end_leftovers(&directory.scratch(), &instance.bin("postgres")).await;
    on_disk("remove the scratch directory", move || directory.remove()).await
}

/// Removes what would block or fail pg_amcheck on sound data. Only for a copy that is removed afterwards.
async fn prepare_for_amcheck(server: &Scratch, database: &str) -> Result<(), PgError> {
    let session = server.connect(database).await?;
    for row in session.query_within(PREPARATIONS, QUERY_TIMEOUT).await? {
        session.query_within(row.text(0).unwrap_or_default(), PREPARATION_TIMEOUT).await?;
    }
    Ok(())
}

/// Returns the time until the server was ready.
async fn restore_and_check(
    mut recovery: Recovery<'_>,
    end: Lsn,
    is_named: bool,
    database: &str,
    tested: &mut Tested,
) -> Result<Duration, PgError> {
    let (activity, major) = (recovery.activity, recovery.survey.major);
    let began = activity.clock().mono();
    tested.backup = recovery.survey.catalog.candidates(end).first().map(|backup| backup.label.clone());
    let start = recovery.unpack_for(end).await?.start_lsn;
    // A restore would go on with an older backup, but the operator must learn of the damage.
    if let Some(reason) = recovery.failed.values().next_back() {
        return failure(reason);
    }
    let archive = &recovery.survey.archive;
    let next_segment = archive.start_of(archive.number(end) + 1);
    let point = if is_named { target::last_record(&mut recovery, next_segment).await? } else { Point::After(end) };
    let replayed = start..Lsn(point.lsn().0 + 1);
    tested.last_commit = commit_time::last_in(recovery.reader(), replayed, commit_time::DESCRIBED_SEGMENTS).await?;
    activity.begin("replaying WAL");
    let server = recovery.replay(point, Ending::Promote).await?;
    let took = activity.clock().mono().since(began);
    if major >= 14 {
        activity.begin("running pg_amcheck");
        for row in server.connect(database).await?.query_within(DATABASES, QUERY_TIMEOUT).await? {
            let name = row.text(0).unwrap_or_default();
            // pg_amcheck decides whether this is a failure.
            if let Err(error) = prepare_for_amcheck(&server, name).await {
                tracing::warn!("Could not prepare the database {name} of the restored copy for pg_amcheck: {error}");
            }
        }
        let conn = conninfo::format(&server.conninfo(database), PgVersion(major * 10_000));
        let program = recovery.installation.program("pg_amcheck").arg(format!("--maintenance-db={conn}"));
        // The copy has no other client, so a lock that is still held would never be released.
        let program = program.env("PGOPTIONS", &(server.options() + " -c lock_timeout=10min"));
        let finished = program.args(["--all", "--install-missing"]).run(&recovery.repository.cancel).await?;
        if !finished.success() {
            let report: Vec<&str> =
                finished.stdout.lines().chain(finished.stderr.lines()).map(str::trim).take(6).collect();
            return failure(format!("pg_amcheck has failed on the restored data: {}", report.join(" ")));
        }
    }
    recovery.stop(server).await?;
    Ok(took)
}
