//! A member's local work in a restore of the cluster. The rules decide when each task runs.

mod replay;

use super::archive::Archive;
use super::pgbackrest::Repository;
use super::reader::Reader;
use super::recovery::{Placement, Recovery};
use super::scratch::{self, Ending, Installation};
use super::sources::{self, Failures};
use super::survey::{Contents, Survey};
use super::target::{self, Resolved, local_history};
use super::work_directory::WorkDirectory;
use super::{commit_time, failure, on_disk, parcel, roles, scratch_settings};
use crate::cluster::backup::{Plan, Target, WalPoint};
use crate::cluster::operation::{RestoreReport, RestoreTask, RestoreWork, Restored};
use crate::cluster::{ControlState, Upstream};
use crate::config::backup::names;
use crate::postgres::configuration::backups::restore_backups;
use crate::postgres::configuration::parameters;
use crate::postgres::configuration::places::postgresql_conf;
use crate::postgres::connection::session::Session;
use crate::postgres::data_dir::controldata::ControlFile;
use crate::postgres::data_dir::unfinished;
use crate::postgres::instance::Instance;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::provision::{create_replica, rewind_marker};
use crate::postgres::upgrade::layout::entries;
use crate::postgres::{Cancel, PgError};
use crate::types::{Lsn, Timeline};
use std::ops::Range;

/// Lines of the history file in the record. A member on an older timeline is copied.
const KEPT_ANCESTORS: usize = 16;
/// The offset of the first record in a segment.
const FIRST_RECORD: u64 = 40;

struct Work<'a> {
    instance: &'a Instance,
    id: &'a str,
    directory: WorkDirectory,
    activity: &'a Activity,
    cancel: &'a Cancel,
}

struct Wanted<'a> {
    system_id: &'a str,
    target: &'a Target,
    timeline: Option<Timeline>,
    label: Option<&'a str>,
    /// The cluster's timeline.
    current: Timeline,
}

impl Wanted<'_> {
    async fn read<'r>(&self, source: &'r Repository) -> Result<Contents<'r>, PgError> {
        let contents = Contents::read_for(source, Some(self.system_id), self.target, self.label).await?;
        let is_foreign = contents.stanza.system_id != self.system_id;
        if is_foreign || (contents.is_superseded && source.kept.is_none()) {
            return failure(
                "that data is from before a major upgrade or its rollback; use --copy, or patroni init --from-backup",
            );
        }
        Ok(contents)
    }
}

pub(in crate::postgres) async fn run(
    (instance, control): (&Instance, &ControlFile),
    task: &RestoreTask,
    activity: &Activity,
    cancel: &Cancel,
) -> Result<RestoreReport, PgError> {
    let directory = WorkDirectory::new(&instance.data_dir(), "restore");
    scratch::end_leftovers(&directory.scratch(), &instance.bin("postgres")).await;
    let (work, done) = (Work { instance, id: &task.id, directory, activity, cancel }, |()| RestoreReport::default());
    let result = match &task.work {
        RestoreWork::Recover { system_id, target, timeline, backup, repository, current, reaches } => {
            let (kept, label) = names::kept_or_label(backup.as_deref());
            let wanted = Wanted { system_id, target, timeline: *timeline, label, current: *current };
            let sources = sources::candidates(&instance.settings(), repository.as_deref(), kept, cancel)?;
            work.recover(&wanted, &sources, *reaches).await
        }
        RestoreWork::Unpack { backup, repository, timeline } => {
            work.unpack(backup.as_deref(), repository.as_deref(), *timeline).await.map(done)
        }
        RestoreWork::Replay { plan, is_second } => work.replay(plan, *is_second).await,
        RestoreWork::CatchUp { plan, prepared, api_url, parcel } => {
            work.catch_up(plan, prepared, api_url, parcel).await.map(done)
        }
        RestoreWork::Prepare { plan, timeline, is_rollback, primary, proven, current, has_second } => {
            work.prepare((plan, *timeline), *is_rollback, primary.as_deref(), (*proven, *current), *has_second).await
        }
        RestoreWork::CheckArchive { proven } => work.check_archive(control, *proven).await,
        RestoreWork::CheckPrepared => work.check_prepared().await.map(done),
        RestoreWork::Install => work.install().await.map(done),
        RestoreWork::Discard => work.on_disk("remove the scratch directory", |it, _| it.discard()).await.map(done),
        RestoreWork::CleanUp => work.on_disk("remove the files of the restore", |it, _| it.clean_up()).await.map(done),
    };
    if let Some(error) = result.as_ref().err().filter(|error| **error != PgError::Cancelled) {
        tracing::error!("A step of the restore has failed: {error}");
    }
    result
}

fn no_way_back(error: PgError) -> PgError {
    let PgError::Program(reason) = error else { return error };
    PgError::Program(format!(
        "the repository cannot restore the present state, which a rollback needs. Run patronictl backup now --full, or use \
         --no-rollback. The cause: {reason}"
    ))
}

/// Reads the backup and the WAL that a rollback would use. Returns the end of the archive, which is not before `lsn`.
async fn prove_way_back(recovery: &mut Recovery<'_>, lsn: Lsn) -> Result<WalPoint, PgError> {
    let Some(window) = recovery.survey.catalog.open_window().filter(|window| window.to_lsn >= lsn).cloned() else {
        return failure("the archive lacks WAL");
    };
    let backup = recovery.unpack_for(window.last_lsn()).await?;
    prove_wal(recovery.reader(), backup.start_lsn..window.to_lsn).await
}

async fn prove_wal(reader: Reader<'_>, range: Range<Lsn>) -> Result<WalPoint, PgError> {
    reader.activity.begin("checking the WAL for a rollback");
    reader.scan(range.clone(), Some("XLOG"), |_| None::<()>).await?;
    Ok(WalPoint { timeline: reader.archive.timeline, lsn: range.end })
}

/// Continues an earlier proof up to `end`. One segment is read again, because a record can span two.
async fn prove_rest(reader: Reader<'_>, proven: WalPoint, end: Lsn) -> Result<WalPoint, PgError> {
    // A failover can have left that timeline at an earlier point.
    let fork = reader.archive.ancestors.iter().rfind(|(timeline, _)| *timeline <= proven.timeline);
    let fork = fork.filter(|_| reader.archive.timeline != proven.timeline).map_or(proven.lsn, |(_, lsn)| *lsn);
    prove_wal(reader, Lsn(proven.lsn.min(fork).0.saturating_sub(1))..end).await.map_err(no_way_back)
}

/// If the limit was lowered after the target, the member would not start on the restored data.
async fn require_origins(recovery: &Recovery<'_>, restored: &Session) -> Result<(), PgError> {
    let name = scratch_settings::origin_limit(recovery.survey.major);
    let limit = parameters::get(&recovery.installation.parameters, name).and_then(|it| it.parse::<u64>().ok());
    let count = scratch_settings::count_origins(restored).await?;
    // With 0, the server ignores the origins.
    if limit.is_some_and(|limit| limit > 0 && limit < count) {
        return failure(format!(
            "the restored data has {count} replication origins; run patronictl edit-config -p {name}={count}, and \
             repeat the restore"
        ));
    }
    Ok(())
}

impl Work<'_> {
    async fn on_disk(
        &self,
        what: &str,
        step: impl FnOnce(&WorkDirectory, &str) -> std::io::Result<()> + Send + 'static,
    ) -> Result<(), PgError> {
        let (directory, id) = (self.directory.clone(), self.id.to_owned());
        on_disk(what, move || step(&directory, &id)).await
    }

    fn require(&self, stage: &str) -> Result<(), PgError> {
        if self.directory.has_mark(stage, self.id) { Ok(()) } else { failure("the recovered data has been removed") }
    }

    async fn survey(&self, contents: &Contents<'_>, timeline: Timeline) -> Result<Survey, PgError> {
        contents.survey(timeline, local_history(&self.instance.data_dir(), timeline), self.activity).await
    }

    async fn recovery<'r>(&'r self, repository: &'r Repository, survey: Survey) -> Result<Recovery<'r>, PgError> {
        let installation = Installation::of(self.instance, survey.major).await?;
        let (dir, live, activity) = (self.directory.scratch(), Some(self.instance.data_dir()), self.activity);
        Ok(Recovery::new(repository, installation, survey, (dir, Placement::Beside), live, activity))
    }

    /// Resolves the target in the first of `sources` that reaches it. A rollback always relies on the first repository,
    /// because only that one gets the last WAL of the primary that is stopped.
    async fn recover(
        &self,
        wanted: &Wanted<'_>,
        sources: &[Repository],
        reaches: Option<Lsn>,
    ) -> Result<RestoreReport, PgError> {
        self.begin().await?;
        self.mark_unpacked(None).await?;
        let first = Repository::of(&self.instance.settings(), self.cancel)?;
        let (mut report, mut failures) = (RestoreReport::default(), Failures::default());
        for source in sources {
            let contents = match wanted.read(source).await {
                Ok(contents) => contents,
                Err(error) => {
                    failures.add(source, error)?;
                    continue;
                }
            };
            let unpacked = match reaches.filter(|_| report.way_back.is_none()) {
                Some(lsn) => Some(self.prove(&first, wanted, lsn, &mut report).await.map_err(no_way_back)?),
                None => None,
            };
            let marker = reaches.filter(|lsn| *lsn > Lsn(0)).map(|lsn| WalPoint { timeline: wanted.current, lsn });
            let unpacked = unpacked.filter(|_| !source.is_relayed() && wanted.label.is_none());
            let attempt = async {
                sources::await_copy(
                    &self.instance.settings(),
                    source,
                    (wanted.target, wanted.current, marker),
                    self.activity,
                )
                .await?;
                self.resolve(&contents, wanted, unpacked).await
            };
            match Box::pin(attempt).await {
                Ok(resolved) => {
                    self.mark_unpacked(Some((&resolved.plan.backup, resolved.plan.timeline))).await?;
                    report.warnings.extend(failures.warnings().into_iter().chain(resolved.warnings));
                    return Ok(RestoreReport { plan: Some(resolved.plan), ..report });
                }
                Err(error) => failures.add(source, error)?,
            }
        }
        failures.into_error()
    }

    /// Proves that a rollback is possible. The backup that this has unpacked often serves the restore too.
    async fn prove<'r>(
        &'r self,
        first: &'r Repository,
        wanted: &Wanted<'_>,
        lsn: Lsn,
        report: &mut RestoreReport,
    ) -> Result<Recovery<'r>, PgError> {
        let contents = Contents::read(first, Some(wanted.system_id)).await?;
        let mut recovery = self.recovery(first, self.survey(&contents, wanted.current).await?).await?;
        report.way_back = Some(prove_way_back(&mut recovery, lsn).await?);
        if let Some(window) = recovery.survey.catalog.open_window().filter(|_| lsn == Lsn(0)) {
            let end = commit_time::describe_end(recovery.reader(), window.from_lsn..window.to_lsn).await?;
            report.warnings.push(format!(
                "no primary is running, so a rollback returns only to the end of the archive ({end}). Later \
                 commits are lost, unless you copy the last primary's data directory first. Without a running server, \
                 roles get their passwords from the time of the target"
            ));
        }
        Ok(recovery)
    }

    async fn resolve<'r>(
        &'r self,
        contents: &Contents<'r>,
        wanted: &Wanted<'_>,
        unpacked: Option<Recovery<'r>>,
    ) -> Result<Resolved, PgError> {
        let of_kept = contents.backups().last().filter(|_| contents.repository.kept.is_some()).map(|it| it.timeline);
        let mut recovery = match unpacked {
            Some(recovery) => recovery,
            None => {
                let survey = self.survey(contents, of_kept.unwrap_or(wanted.current)).await?;
                self.recovery(contents.repository, survey).await?
            }
        };
        target::resolve(&mut recovery, contents, wanted.target, wanted.timeline.or(of_kept)).await
    }

    async fn prepare(
        &self,
        (plan, timeline): (&Plan, Timeline),
        is_rollback: bool,
        primary: Option<&Upstream>,
        (proven, current): (Option<WalPoint>, Option<Timeline>),
        has_second: bool,
    ) -> Result<RestoreReport, PgError> {
        self.require("recovered")?;
        let settings = self.instance.settings();
        let (first, source) =
            (Repository::of(&settings, self.cancel)?, sources::of_plan(&settings, plan, self.cancel)?);
        let contents = Contents::read(&source, None).await?;
        let of_first = match source.is_relayed() {
            true if proven.is_some() => Some(Contents::read(&first, None).await.map_err(no_way_back)?),
            // Without a rollback, the first repository may be gone.
            true => Contents::read(&first, None).await.ok(),
            false => None,
        };
        let archived = of_first.as_ref().unwrap_or(&contents);
        let mut recovery = self.recovery(&source, self.survey(&contents, plan.timeline).await?).await?;
        // The confirmation can have taken hours. This comes first, so that the passwords below are recent.
        let proven = self.prove_archived(recovery.reader(), archived, proven, current).await?;
        let newest = contents.timelines.last().max(archived.timelines.last());
        let above_archive = newest.map(|newest| Timeline(newest.0.saturating_add(1)));
        if recovery.dir.join("recovery.signal").exists() {
            let timeline = timeline.max(above_archive.unwrap_or_default());
            recovery.survey.write_histories(recovery.dir.join("pg_wal"), timeline).await?;
        }
        let server = recovery.replay(plan.point, Ending::PromoteForCluster).await?;
        let session = server.connect(&self.instance.settings().postgresql.database).await?;
        require_origins(&recovery, &session).await?;
        let warnings = roles::carry_over(self.instance, primary, &session, is_rollback).await?;
        drop(session);
        recovery.stop(server).await?;
        let control = recovery.installation.control_data(&recovery.dir, self.cancel).await?;
        let lines = super::archive::ancestors(&local_history(&recovery.dir, control.timeline).unwrap_or_default());
        let (ControlState::ShutDown, Some(system_id), false) = (control.state, control.system_id, lines.is_empty())
        else {
            return failure("the recovered server has not shut down cleanly");
        };
        let way_back = self.prove_archived(recovery.reader(), archived, proven, current).await?;
        let finish = |directory: &WorkDirectory, id: &str| {
            directory.require_complete()?;
            scratch::restore_configuration(&directory.scratch()).and_then(|()| directory.mark("prepared", id))
        };
        self.on_disk("mark the data as prepared", finish).await?;
        let last = lines.iter().skip(lines.len().saturating_sub(KEPT_ANCESTORS));
        let prepared = Restored {
            system_id: system_id.to_string(),
            timeline: control.timeline,
            checkpoint: control.checkpoint_lsn,
            history: last.copied().collect(),
        };
        let (directory, packed, size) =
            (self.directory.clone(), prepared.clone(), recovery.survey.archive.segment_size);
        let pack = move || has_second.then(|| parcel::pack(&directory, &packed, size)).transpose();
        // A failure concerns only the second member.
        let parcel = on_disk("write the WAL for the second member", pack).await;
        let parcel = parcel.inspect_err(|error| tracing::error!("{error}")).unwrap_or_default();
        Ok(RestoreReport { prepared: Some(prepared), warnings, way_back, parcel, ..RestoreReport::default() })
    }

    /// Reads the WAL that was archived after `proven`, so that it does not add to the downtime. The primary keeps
    /// writing, so this is repeated while the rest gets shorter.
    async fn prove_archived(
        &self,
        reader: Reader<'_>,
        contents: &Contents<'_>,
        proven: Option<WalPoint>,
        current: Option<Timeline>,
    ) -> Result<Option<WalPoint>, PgError> {
        let Some(mut proven) = proven else { return Ok(None) };
        let mut last_rest = u64::MAX;
        loop {
            let archive = &self.survey(contents, current.unwrap_or(proven.timeline)).await?.archive;
            let end = archive.own_runs().last().map_or(proven.lsn, |run| archive.start_of(run.end));
            let rest = end.0.saturating_sub(proven.lsn.0);
            // Just after a promotion, the history file may be missing.
            let lacks_history = archive.timeline != proven.timeline && archive.ancestors.is_empty();
            if rest == 0 || rest >= last_rest || lacks_history {
                return Ok(Some(proven));
            }
            let reader = Reader { repository: contents.repository, archive, ..reader };
            (proven, last_rest) = (prove_rest(reader, proven, end).await?, rest);
        }
    }

    /// A primary that archives switches the segment just before its shutdown checkpoint.
    async fn check_archive(&self, file: &ControlFile, proven: Option<WalPoint>) -> Result<RestoreReport, PgError> {
        let Some(control) = file.read().await.filter(|control| control.state == ControlState::ShutDown) else {
            return failure("the primary did not shut down cleanly");
        };
        let size = super::lag::segment_size(&control).unwrap_or_default();
        let has_switched = control.checkpoint_lsn.0.checked_rem(size) == Some(FIRST_RECORD);
        let status = self.instance.wal_dir().join("archive_status");
        let files = on_disk("read archive_status", move || entries(&status)).await?;
        if !has_switched || files.iter().any(|file| file.path().extension().is_some_and(|it| it == "ready")) {
            return failure("the primary could not archive its last WAL; see its log");
        }
        let Some(proven) = proven else { return failure("the earlier WAL has not been checked") };
        let (repository, dir) = (&Repository::of(&self.instance.settings(), self.cancel)?, &self.instance.data_dir());
        let installation =
            &Installation::without_parameters(self.instance, self.instance.any_version().await.number()).await?;
        let archive = &Archive::new(size, control.timeline, &local_history(dir, control.timeline).unwrap_or_default());
        let reader = Reader { repository, installation, archive, dir, activity: self.activity };
        let end = prove_rest(reader, proven, Lsn(control.checkpoint_lsn.0 - FIRST_RECORD)).await?;
        Ok(RestoreReport { way_back: Some(end), ..RestoreReport::default() })
    }

    async fn check_prepared(&self) -> Result<(), PgError> {
        self.require("prepared")?;
        self.on_disk("check the recovered data", |directory, _| directory.require_complete()).await
    }

    async fn install(&self) -> Result<(), PgError> {
        self.require("prepared")?;
        create_replica::end_earlier_use(self.instance).await?;
        rewind_marker::remove(self.instance)?;
        let is_bare = !postgresql_conf(self.instance).exists() || unfinished::has_partial_copy(self.instance);
        self.on_disk("put the recovered files in place", move |directory, id| directory.exchange(id, is_bare)).await?;
        restore_backups(self.instance).await?;
        unfinished::unmark(self.instance)
    }
}

/// Before a copy: removes what an interrupted exchange has left in the tablespaces, where it would be in the way.
pub(in crate::postgres) async fn give_up_exchange(instance: &Instance) -> Result<(), PgError> {
    let data_dir = instance.data_dir();
    if super::work_directory::look(&data_dir) != Some(crate::cluster::RestoreDirectory::Exchange) {
        return Ok(());
    }
    on_disk("remove the files of the restore", move || WorkDirectory::new(&data_dir, "restore").clean_up()).await
}
