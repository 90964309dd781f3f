//! The model of an upgrade's files: both versions of a data directory, the work directory, and the saved records.

use crate::model_postgres::{CHECKPOINT_RECORD, ModelPostgres};
use crate::parts::Part;
use crate::server::{Data, Server};
use crate::wal::Position;
use crate::world::Inner;
use async_trait::async_trait;
use patroni::cluster::operation::{NewCluster, RestoreReport, RestoreTask, TaskReport, UpgradeTask, UpgradeWork};
use patroni::cluster::{ControlState, DataDir, Operation, UpgradeFiles};
use patroni::net::HttpOptions;
use patroni::postgres::process::task_activity::Activity;
use patroni::postgres::{Cancel, OperationControl, PgError};
use patroni::reports::ServerProbe;
use patroni::types::{Lsn, Mono, PgVersion, SystemId, Timeline};

const FIRST_MAJOR: u32 = 15;

/// What a data directory has beside the files that are in place.
#[derive(Clone, Default)]
pub struct Extras {
    pub work: Option<Work>,
    pub upgrade: Option<Operation>,
    pub switch: Option<Operation>,
    pub restore: Option<Operation>,
    pub restore_directory: Option<super::restores::Directory>,
    /// The configuration files stay when the data is moved. This says whether they are those of a standby.
    pub standby_signal: Option<bool>,
}

#[derive(Clone, Default)]
pub struct Work {
    id: String,
    pub old: Option<Data>,
    has_begun_pg_upgrade: bool,
    result: Option<NewCluster>,
}

/// The result of one `pg_upgrade`.
pub struct Version {
    major: u32,
    /// The data before its first start.
    pub data: Data,
    /// The end of the old version's WAL that it was made from.
    pub origin: Position,
}

impl Extras {
    /// What `pg_basebackup` and `pg_rewind` leave on their target.
    pub fn copied(&self) -> Self {
        Self { work: None, restore_directory: None, ..self.clone() }
    }

    pub fn files(&self) -> Option<Box<UpgradeFiles>> {
        let files = UpgradeFiles {
            work: self.work.as_ref().map(|work| work.id.clone()),
            saved: self.upgrade.as_ref().and_then(Operation::as_saved_upgrade),
            parcel_size: None,
            switch: self.switch.as_ref().and_then(Operation::as_saved_switch),
            restore: self.restore.as_ref().and_then(Operation::as_saved_restore),
            restore_directory: self.restore_directory.as_ref().map(super::restores::Directory::look),
        };
        (files != UpgradeFiles::default()).then(|| Box::new(files))
    }
}

impl Server {
    pub fn erase(&mut self) {
        (self.data, self.extras) = (None, Extras::default());
        self.broken.remove(&Part::RetainedWal);
    }

    /// The data in place, and that in the work directory.
    pub fn copies(&self) -> impl Iterator<Item = &Data> {
        let replaced = self.extras.restore_directory.iter().flat_map(|directory| &directory.replaced);
        self.data.iter().chain(self.extras.work.iter().flat_map(|work| &work.old)).chain(replaced)
    }

    fn work_of(&mut self, task: &UpgradeTask) -> Result<&mut Work, PgError> {
        let work = self.extras.work.as_mut().filter(|work| work.id == task.id);
        work.ok_or_else(|| failure("the work directory of this upgrade is missing"))
    }

    pub(super) fn require_stopped(&self) -> Result<(), PgError> {
        if self.process.is_some() { Err(failure("PostgreSQL is still running")) } else { Ok(()) }
    }

    /// Returns the old data.
    fn park(&mut self, task: &UpgradeTask) -> Result<Data, PgError> {
        self.require_stopped()?;
        if self.work_of(task)?.old.is_none() {
            let data = self.data.take();
            self.extras.standby_signal = data.as_ref().map(|data| data.standby_signal);
            self.work_of(task)?.old = data;
        }
        self.work_of(task)?.old.clone().ok_or_else(|| failure("the old files are missing"))
    }
}

fn failure(text: &str) -> PgError {
    PgError::Program(text.to_owned())
}

impl Inner {
    fn version(&self, system_id: SystemId) -> Option<&Version> {
        self.operations.versions.iter().find(|version| version.data.system_id == system_id)
    }

    pub fn data_dir(&self, node: usize) -> DataDir {
        let server = &self.nodes[node].server;
        let major = |data: &Data| self.version(data.system_id).map_or(FIRST_MAJOR, |version| version.major);
        match &server.data {
            None if server.extras.standby_signal.is_none() => DataDir::Empty,
            data => DataDir::Present(data.as_ref().map(|data| PgVersion(major(data) * 10_000))),
        }
    }

    fn create_version(&mut self, old: &Data, major: u32) -> NewCluster {
        let (branch, checkpoint) = (self.wal.root(), Lsn(old.end.lsn.0 + (32 << 20)));
        let end = Position { branch, lsn: Lsn(checkpoint.0 + CHECKPOINT_RECORD) };
        let system_id = SystemId(old.system_id.0 + self.rng.u64(1..1_000_000_000));
        let data = Data {
            system_id,
            end,
            replayed: end.lsn,
            checkpoint,
            checkpoint_timeline: Timeline(1),
            newest_timeline: Timeline(1),
            slots: [].into(),
            ..old.clone()
        };
        self.operations.versions.push(Version { major, data, origin: old.end });
        let (system_id, parcel_digest) = (system_id.to_string(), String::new());
        NewCluster { system_id, checkpoint, seconds: 2.0, parcel_size: 1, parcel_digest }
    }

    /// Links the old data files to the new catalog.
    fn install(&mut self, node: usize, task: &UpgradeTask, new: &NewCluster, now: Mono) -> Result<(), PgError> {
        self.nodes[node].server.require_stopped()?;
        let old = self.nodes[node].server.work_of(task)?.old.clone().ok_or_else(|| failure("no old files"))?;
        let version = self.version(SystemId::parse(&new.system_id).unwrap()).unwrap();
        let (data, origin) = (version.data.clone(), version.origin);
        if old.end != origin {
            self.violate(now, format!("data is destroyed: {} links files that lack WAL", self.name(node)));
        }
        let Data { standby_signal, upstream, sync_names, .. } = old;
        self.nodes[node].server.data.get_or_insert(Data { standby_signal, upstream, sync_names, ..data });
        Ok(())
    }

    fn unpark(&mut self, node: usize, task: &UpgradeTask, now: Mono) -> Result<(), PgError> {
        let server = &mut self.nodes[node].server;
        let Some(old) = server.work_of(task).ok().and_then(|work| work.old.clone()) else { return Ok(()) };
        server.require_stopped()?;
        let is_unused = |data: &Data| {
            data.control == ControlState::ShutDown && self.version(data.system_id).unwrap().data.end == data.end
        };
        if !self.nodes[node].server.data.as_ref().is_none_or(is_unused) {
            // The real task refuses this, but the rules must not rely on that.
            let text = format!("data is destroyed: {} puts the old catalog over changed files", self.name(node));
            self.violate_once(now, text);
        }
        let server = &mut self.nodes[node].server;
        (server.data, server.work_of(task)?.old) = (Some(old), None);
        Ok(())
    }
}

impl ModelPostgres {
    pub async fn run_task(&self, task: &UpgradeTask, cancel: Cancel) -> Result<TaskReport, PgError> {
        self.disk().await;
        self.take(5, 200).await;
        let mut report = TaskReport::default();
        match &task.work {
            UpgradeWork::Check { is_leader, .. } => {
                self.connect().await?;
                self.server(|s| s.extras.work = Some(Work { id: task.id.clone(), ..Work::default() }));
                self.cancellable(500, 8000, cancel).await?;
                report.estimate = is_leader.then_some(2.0);
            }
            UpgradeWork::TestSlots => self.connect().await?,
            UpgradeWork::PgUpgrade => report.new = Some(self.pg_upgrade(task, cancel).await?),
            UpgradeWork::Park { checkpoint } => {
                let old = self.server(|s| s.park(task))?;
                if old.control != ControlState::ShutDownInRecovery || old.end.lsn.0 != checkpoint.0 + CHECKPOINT_RECORD
                {
                    return Err(failure("it has not stopped at the shutdown checkpoint"));
                }
            }
            UpgradeWork::Relink { new, .. } => {
                self.run_program(cancel).await?;
                self.require_parcel(new)?;
                self.world.lock().install(self.node, task, new, self.world.now())?;
            }
            UpgradeWork::Unpark => self.world.lock().unpark(self.node, task, self.world.now())?,
            UpgradeWork::Revert => {
                self.world.lock().unpark(self.node, task, self.world.now())?;
                self.take(5, 200).await;
                self.server(|s| s.extras.work = None);
            }
            UpgradeWork::Finalize { .. } => self.run_program(cancel).await?,
            UpgradeWork::CleanUp => self.server(|s| s.extras.work = None),
        }
        let shown = format!("{:?}", task.work);
        self.log(format!("has done {}", shown.split(' ').next().unwrap()));
        Ok(report)
    }

    pub(super) async fn run_program(&self, cancel: Cancel) -> Result<(), PgError> {
        self.cancellable(300, 5000, cancel).await?;
        self.disk().await;
        let mut inner = self.world.lock();
        if inner.operations.programs_fail && inner.rng.bool() { Err(failure("a program has failed")) } else { Ok(()) }
    }

    fn require_parcel(&self, new: &NewCluster) -> Result<(), PgError> {
        let inner = self.world.lock();
        let serves = |other: usize| {
            let work = inner.nodes[other].server.extras.work.as_ref();
            let has_parcel = work.is_some_and(|work| work.result.as_ref() == Some(new));
            has_parcel && inner.nodes[other].agent && inner.linked(self.node, other)
        };
        (0..inner.nodes.len()).any(serves).then_some(()).ok_or_else(|| failure("the parcel cannot be fetched"))
    }

    async fn pg_upgrade(&self, task: &UpgradeTask, cancel: Cancel) -> Result<NewCluster, PgError> {
        let old = self.server(|s| s.park(task))?;
        let work = self.server(|s| s.work_of(task).cloned())?;
        let new = match work.result {
            Some(new) => new,
            None if work.has_begun_pg_upgrade => return Err(failure("pg_upgrade was interrupted")),
            None if old.control != ControlState::ShutDown => return Err(failure("it was not shut down cleanly")),
            None => {
                self.server(|s| s.work_of(task).map(|work| work.has_begun_pg_upgrade = true))?;
                self.run_program(cancel).await?;
                let new = self.world.lock().create_version(&old, task.to);
                self.server(|s| s.work_of(task).map(|work| work.result = Some(new.clone())))?;
                self.take(5, 200).await;
                new
            }
        };
        self.world.lock().install(self.node, task, &new, self.world.now())?;
        Ok(new)
    }
}

#[async_trait(?Send)]
impl OperationControl for ModelPostgres {
    async fn upgrade(
        &self,
        task: &UpgradeTask,
        _: HttpOptions,
        _: &Activity,
        cancel: Cancel,
    ) -> Result<TaskReport, PgError> {
        self.run_task(task, cancel).await
    }

    async fn save_upgrade(&self, record: &Operation) -> Result<(), PgError> {
        self.disk().await;
        self.server(|s| {
            let file = match (record.switch(), record.restore()) {
                (Some(_), _) => &mut s.extras.switch,
                (_, Some(_)) => &mut s.extras.restore,
                _ => &mut s.extras.upgrade,
            };
            *file = Some(record.clone());
        });
        Ok(())
    }

    async fn saved_upgrade(&self) -> Result<Operation, PgError> {
        self.disk().await;
        self.server(|s| s.extras.upgrade.clone()).ok_or_else(|| PgError::File("no such file".to_owned()))
    }

    async fn saved_restore(&self) -> Result<Operation, PgError> {
        self.disk().await;
        self.server(|s| s.extras.restore.clone()).ok_or_else(|| PgError::File("no such file".to_owned()))
    }

    async fn restore(&self, task: &RestoreTask, activity: &Activity, cancel: Cancel) -> Result<RestoreReport, PgError> {
        self.run_restore_task(task, activity, cancel).await
    }

    /// Only a REST request runs it, and the model has no REST server.
    async fn probe_remote(&self, _: &str, _: u16) -> ServerProbe {
        unreachable!("no rule probes another cluster")
    }
}
