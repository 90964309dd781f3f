//! Restores outside a cluster: a side copy, and the data directory of a new cluster.

use super::pgbackrest::Repository;
use super::recovery::{Placement, Recovery};
use super::rescue::{self, Rescue};
use super::scratch::{self, Ending, Installation, Scratch};
use super::survey::Contents;
use super::target::{self, Resolved, local_history};
use super::work_directory::tablespaces;
use super::{failure, on_disk, scratch_settings, sources};
use crate::cluster::ControlData;
use crate::cluster::backup::{Plan, Target};
use crate::config::settings::PgUser;
use crate::postgres::PgError;
use crate::postgres::configuration::conf_file;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::data_dir::directory;
use crate::postgres::data_dir::names::is_tablespace_of;
use crate::postgres::instance::Instance;
use crate::postgres::process::program::Program;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::provision::password::{self, Commit};
use crate::postgres::provision::users;
use crate::postgres::upgrade::layout::{entries, remove};
use crate::types::Timeline;
use serde_json::{Map, Value, json};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Files of the agents of the cluster that was backed up.
const OF_SOURCE: [&str; 4] = ["patroni.generation", "patroni.switch", "patroni.restored", "patroni.dynamic.json"];

pub struct Request<'a> {
    pub repository: &'a Repository,
    pub target: &'a Target,
    pub timeline: Option<Timeline>,
    /// The label of the only backup that may be used.
    pub backup: Option<&'a str>,
    /// It must be empty or missing.
    pub dir: &'a Path,
    pub activity: &'a Activity,
}

/// A copy whose server is running.
pub struct SideCopy {
    pub plan: Plan,
    pub rescue: Option<Rescue>,
    pub warnings: Vec<String>,
    pub conninfo: Conninfo,
    pub bin_dir: PathBuf,
    /// The data directory, and that of the tablespaces if there are any.
    pub directories: Vec<PathBuf>,
}

/// The roles of a new cluster's agents.
pub struct Roles {
    pub superuser_password: Option<String>,
    pub replication: PgUser,
    /// `None`: the superuser serves for pg_rewind.
    pub rewind: Option<PgUser>,
}

pub struct NewCluster {
    pub plan: Plan,
    pub warnings: Vec<String>,
    /// The timeline that the restore has begun.
    pub timeline: Timeline,
    /// The dynamic configuration at the time of the backup.
    pub dynamic: Map<String, Value>,
}

/// The major version of the data at the target.
pub async fn major_for(repository: &Repository, target: &Target, backup: Option<&str>) -> Result<u32, PgError> {
    Ok(Contents::read_for(repository, None, target, backup).await?.stanza.major)
}

impl<'a> Request<'a> {
    /// Without the timeline of a member, it follows the newest one in the repository.
    async fn recovery(
        &self,
        contents: &Contents<'_>,
        installation: Installation,
        placement: Placement,
        member: Option<(PathBuf, Timeline)>,
    ) -> Result<Recovery<'a>, PgError> {
        let (timeline, known) = match member.as_ref().filter(|_| !contents.is_superseded) {
            Some((data_dir, timeline)) => (*timeline, local_history(data_dir, *timeline)),
            None => (contents.newest_before(Timeline(u32::MAX)).await?, None),
        };
        let survey = contents.survey(timeline, known, self.activity).await?;
        let (place, live) = ((self.dir.to_owned(), placement), member.map(|(data_dir, _)| data_dir));
        Ok(Recovery::new(self.repository, installation, survey, place, live, self.activity))
    }

    /// After a failure, empties the directories again, so that the command can be repeated.
    async fn undo<T>(&self, installation: &Installation, others: Vec<PathBuf>, error: PgError) -> Result<T, PgError> {
        scratch::end_leftovers(self.dir, &installation.postgres).await;
        let dir = self.dir.to_owned();
        let empty =
            move || others.iter().chain([&dir]).filter(|it| it.exists()).try_for_each(|it| directory::empty(it));
        on_disk("remove the incomplete copy", empty).await?;
        Err(error)
    }

    /// On the host of a member.
    pub async fn side_copy(
        &self,
        instance: &Instance,
        system_id: &str,
        current: Timeline,
    ) -> Result<SideCopy, PgError> {
        let (data_dir, tablespaces) = (instance.data_dir(), self.dir.with_added_extension("tablespaces"));
        require_empty(&[self.dir.to_owned(), tablespaces.clone()])?;
        let existing = self.dir.ancestors().find_map(|it| it.canonicalize().ok()).unwrap_or_default();
        if self.dir.starts_with(&data_dir) || data_dir.canonicalize().is_ok_and(|own| existing.starts_with(own)) {
            return failure("the copy must be outside the member's data directory");
        }
        let contents = Contents::read_for(self.repository, Some(system_id), self.target, self.backup).await?;
        let mut installation = Installation::of(instance, contents.stanza.major).await?;
        if contents.is_superseded {
            installation.parameters.clear();
        }
        let placement = Placement::Below(tablespaces.clone());
        let mut recovery = self.recovery(&contents, installation.clone(), placement, Some((data_dir, current))).await?;
        let (Resolved { plan, loss, mut warnings }, server) =
            match self.recover(&mut recovery, &contents, Ending::Promote).await {
                Ok(recovered) => recovered,
                Err(error) => return self.undo(&installation, vec![tablespaces], error).await,
            };
        let mut rescue = None;
        if let (Target::BeforeDrop(table), Some(loss)) = (self.target, loss) {
            self.activity.begin("counting the rows");
            match rescue::examine(&server, table, &loss, &self.repository.cancel).await {
                Ok(found) => rescue = Some(found),
                Err(error) => warnings.push(format!("the lost tables could not be read in the copy: {error}")),
            }
        }
        let conninfo = server.conninfo(&instance.settings().postgresql.database);
        server.leave_running();
        let directories = [self.dir.to_owned(), tablespaces].into_iter().filter(|it| it.exists()).collect();
        Ok(SideCopy { plan, rescue, warnings, conninfo, bin_dir: installation.bin_dir, directories })
    }

    async fn recover(
        &self,
        recovery: &mut Recovery<'_>,
        contents: &Contents<'_>,
        ending: Ending,
    ) -> Result<(Resolved, Scratch), PgError> {
        let resolved = target::resolve(recovery, contents, self.target, self.timeline).await?;
        let mut server = recovery.replay(resolved.plan.point, ending).await.map_err(sources::conclusive)?;
        if let Placement::Below(parent) = &recovery.placement
            && tablespaces(self.dir).values().any(|location| !location.starts_with(parent))
        {
            recovery.stop(server).await?;
            self.move_tablespaces(parent, recovery.survey.major).await?;
            server = recovery.replay(resolved.plan.point, ending).await?;
        }
        Ok((resolved, server))
    }

    /// The replay of CREATE TABLESPACE uses the original location, which the member may use again.
    async fn move_tablespaces(&self, parent: &Path, major: u32) -> Result<(), PgError> {
        for (oid, location) in tablespaces(self.dir).into_iter().filter(|(_, location)| !location.starts_with(parent)) {
            let (target, link) = (parent.join(&oid), self.dir.join("pg_tblspc").join(&oid));
            let made = target.clone();
            let list = move || std::fs::create_dir_all(made).and_then(|()| entries(&location));
            let mut own = on_disk("read a tablespace", list).await?;
            own.retain(|entry| is_tablespace_of(&major.to_string(), &entry.file_name().to_string_lossy()));
            let mv = Program::new(crate::sys::system_program("mv"));
            let program = mv.args(own.iter().map(std::fs::DirEntry::path)).arg(&target).keep_output();
            let finished = program.run(&self.repository.cancel).await?;
            if !finished.success() {
                return failure(finished.stderr);
            }
            on_disk("link a tablespace", move || remove(&link).and_then(|()| std::os::unix::fs::symlink(target, link)))
                .await?;
        }
        Ok(())
    }

    /// Leaves a stopped primary. One that `continues` in the stanza keeps the WAL of its new timeline for the archiver.
    /// `condition` runs meanwhile, and its failure undoes the restore.
    pub async fn new_cluster(
        &self,
        installation: Installation,
        roles: &Roles,
        continues: bool,
        condition: impl Future<Output = Result<(), PgError>>,
    ) -> Result<NewCluster, PgError> {
        let contents = Contents::read_for(self.repository, None, self.target, self.backup).await?;
        let (mut locations, mut unreadable) = (vec![self.dir.to_owned()], Vec::new());
        for backup in contents.backups() {
            match self.repository.tablespaces(&backup.label).await {
                Ok(found) => locations.extend(found.into_values()),
                Err(error) => unreadable.push((backup, error)),
            }
        }
        require_empty(&locations)?;
        let mut recovery = self.recovery(&contents, installation.clone(), Placement::Original, None).await?;
        // Their tablespaces are not known to be empty.
        for (backup, error) in unreadable {
            recovery.reject(backup, error).await?;
        }
        let ending = if continues { Ending::PromoteForCluster } else { Ending::Promote };
        let result = tokio::try_join!(self.adapt(&mut recovery, &contents, roles, ending), condition);
        match result {
            Err(error) => self.undo(&installation, locations, error).await,
            Ok((done, ())) => Ok(done),
        }
    }

    async fn adapt(
        &self,
        recovery: &mut Recovery<'_>,
        contents: &Contents<'_>,
        roles: &Roles,
        ending: Ending,
    ) -> Result<NewCluster, PgError> {
        let (Resolved { plan, mut warnings, .. }, server) = self.recover(recovery, contents, ending).await?;
        let session = server.connect("postgres").await?;
        if let Some(secret) = &roles.superuser_password {
            password::set(&session, &recovery.installation.superuser, secret, Commit::Local).await?;
        }
        users::create_in_copy(&session, &roles.replication, roles.rewind.as_ref()).await?;
        // A clone would take the changes that are meant for its source.
        let sql = "UPDATE pg_catalog.pg_subscription SET subenabled = false WHERE subenabled RETURNING subname";
        for row in session.query(sql).await? {
            let name = row.text(0).unwrap_or_default();
            warnings.push(format!("the subscription {name} is disabled; its publisher may be ahead of this data"));
        }
        let origins = scratch_settings::count_origins(&session).await?;
        drop(session);
        recovery.stop(server).await?;
        let mut dynamic = crate::postgres::data_dir::config_cache::load(self.dir).ok().flatten().unwrap_or_default();
        allow_origins(&mut dynamic, origins, recovery.survey.major);
        // Standbys fetch the history file of every number.
        let control = recovery.installation.control_data(self.dir, &self.repository.cancel).await?;
        recovery.survey.write_histories(self.dir.join("pg_wal"), control.timeline).await?;
        let (dir, timeline) = (self.dir.to_owned(), control.timeline);
        on_disk("prepare the data directory", move || detach_files(&dir, &control)).await?;
        Ok(NewCluster { plan, warnings, timeline, dynamic })
    }
}

/// The limit can have been raised after the backup, or in a member's own configuration.
fn allow_origins(dynamic: &mut Map<String, Value>, count: u64, major: u32) {
    const DEFAULT: u64 = 10;
    let name = scratch_settings::origin_limit(major);
    let saved = dynamic.get("postgresql").and_then(|it| it.get("parameters")?.get(name));
    let limit = saved.and_then(|it| it.as_u64().or_else(|| it.as_str()?.parse().ok()));
    if limit.unwrap_or(DEFAULT) < count {
        let change = json!({"postgresql": {"parameters": {name: count + DEFAULT}}});
        crate::config::patch(dynamic, change.as_object().unwrap_or(&Map::new()));
    }
}

fn require_empty(directories: &[PathBuf]) -> Result<(), PgError> {
    let is_foreign = |dir: &Path| dir.metadata().is_ok_and(|it| it.uid() != rustix::process::geteuid().as_raw());
    match directories.iter().find(|dir| !directory::is_empty(dir) || is_foreign(dir)) {
        Some(dir) => failure(format!(
            "{} must be a new directory, or an empty one that belongs to PostgreSQL's user",
            dir.display()
        )),
        None => Ok(()),
    }
}

/// Removes what ties the files to the cluster that was backed up, above all a command that writes to its archive.
fn detach_files(dir: &Path, control: &ControlData) -> std::io::Result<()> {
    scratch::restore_configuration(dir)?;
    OF_SOURCE.iter().try_for_each(|name| remove(&dir.join(name)))?;
    let is_of_source = |name: &str| name.starts_with("archive_") || name == "synchronous_standby_names";
    for name in ["postgresql.conf", "postgresql.base.conf", "postgresql.auto.conf"] {
        let is_missing = !dir.join(name).exists();
        if is_missing && name == "postgresql.base.conf" {
            continue;
        }
        let text =
            if is_missing { String::new() } else { String::from_utf8_lossy(&std::fs::read(dir.join(name))?).into() };
        let is_kept =
            |line: &&str| !conf_file::parse_line(line).is_some_and(|(name, _)| is_of_source(&name.to_lowercase()));
        let mut kept: String = text.split_inclusive('\n').filter(is_kept).collect();
        // initdb has written these to a file that was outside the data directory.
        if is_missing && name == "postgresql.conf" {
            kept.extend(scratch_settings::wal_sizes(control).iter().map(|(name, value)| conf_file::line(name, value)));
        }
        crate::sys::durable::replace(&dir.join(name), kept.as_bytes(), 0o600)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_has_capacity_for_its_origins() {
        let with = |limit: Value| json!({"postgresql": {"parameters": {"max_replication_slots": limit}}});
        for (mut saved, count, expected) in
            [(json!({}), 10, json!({})), (json!({}), 11, with(json!(21))), (with(json!("50")), 11, with(json!("50")))]
        {
            allow_origins(saved.as_object_mut().unwrap(), count, 17);
            assert_eq!(saved, expected);
        }
    }

    #[test]
    fn a_backup_without_configuration_files_gets_a_wal_size_that_fits_its_segments() {
        let (dir, control) =
            (tempfile::tempdir().unwrap(), "Database cluster state: shut down\nBytes per WAL segment: 67108864");
        detach_files(dir.path(), &crate::postgres::data_dir::controldata::parse(control).unwrap()).unwrap();
        assert_eq!(std::fs::read_to_string(dir.path().join("postgresql.conf")).unwrap(), "min_wal_size = '128MB'\n");
    }
}
