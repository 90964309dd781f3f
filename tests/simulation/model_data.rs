//! Creating and repairing a model data directory: initdb, copy, rewind and single-user recovery.

use super::model_postgres::{CHECKPOINT_RECORD, FIRST_LSN, ModelPostgres, refused};
use super::parts::Part;
use super::server::{Data, Server};
use super::wal::Position;
use async_trait::async_trait;
use patroni::cluster::{ControlState, DataDir, Fork, SlotCopy, Upstream, WantedSlot};
use patroni::postgres::{Cancel, DataControl, PgError, RewindEnd, StartAs, TimelineHead};
use patroni::types::{Lsn, SystemId, Timeline};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::sleep;

impl ModelPostgres {
    pub(super) async fn make_cluster(&self, cancel: Cancel) -> Result<(), PgError> {
        self.disk().await;
        self.cancellable(500, 4000, cancel).await?;
        let mut inner = self.world.lock();
        let branch = inner.wal.root();
        let system_id = SystemId(7_000_000_000_000_000_000 + inner.rng.u64(0..1_000_000_000));
        inner.nodes[self.node].server.data = Some(Data {
            system_id,
            end: Position { branch, lsn: FIRST_LSN },
            replayed: FIRST_LSN,
            control: ControlState::ShutDown,
            checkpoint: FIRST_LSN,
            checkpoint_timeline: Timeline(1),
            newest_timeline: Timeline(1),
            standby_signal: false,
            upstream: None,
            slots: BTreeMap::new(),
            logical: None,
            sync_names: String::new(),
            fresh: true,
        });
        drop(inner);
        self.log("initdb".to_owned());
        Ok(())
    }

    pub(super) async fn copy(&self, source: Option<&Upstream>, cancel: Cancel) -> Result<(), PgError> {
        self.disk().await;
        let Some(upstream) = source else { return self.restore_backup(cancel).await };
        // `pg_basebackup` requires an empty directory.
        if self.world.lock().data_dir(self.node) != DataDir::Empty {
            self.remove_data().await?;
        }
        self.base_backup(upstream, cancel).await
    }

    /// Replaces any old data when the copy is complete.
    async fn base_backup(&self, upstream: &Upstream, cancel: Cancel) -> Result<(), PgError> {
        if self.reachable(upstream).is_none() {
            sleep(Duration::from_millis(200)).await;
            return Err(PgError::Program("pg_basebackup exited with code=1".to_owned()));
        }
        self.log(format!("copies {}", upstream.name));
        self.cancellable(3000, 15_000, cancel).await?;
        let Some(from) = self.reachable(upstream) else {
            return Err(PgError::Program("pg_basebackup: connection lost".to_owned()));
        };
        let mut inner = self.world.lock();
        let Some(copied) = inner.nodes[from].server.data.clone() else { return Err(refused()) };
        inner.nodes[self.node].server.extras = inner.nodes[from].server.extras.copied();
        inner.nodes[self.node].server.data = Some(Data {
            replayed: copied.end.lsn,
            control: ControlState::InArchiveRecovery,
            standby_signal: true,
            upstream: None,
            slots: BTreeMap::new(),
            logical: None,
            sync_names: String::new(),
            fresh: false,
            ..copied
        });
        Ok(())
    }

    async fn restore_backup(&self, cancel: Cancel) -> Result<(), PgError> {
        self.cancellable(3000, 15_000, cancel).await?;
        let mut inner = self.world.lock();
        inner.nodes[self.node].image.as_ref().ok_or_else(|| PgError::Program("there is no backup".to_owned()))?;
        inner.restore(self.node, self.world.now());
        Ok(())
    }

    pub(super) async fn rewind_to(&self, leader: &Upstream, cancel: Cancel) -> RewindEnd {
        self.disk().await;
        let Some(from) = self.reachable(leader) else {
            return RewindEnd::TryAgain("the leader does not respond".to_owned());
        };
        let ready = {
            let inner = self.world.lock();
            let them = &inner.nodes[from].server;
            them.writable(self.world.now())
                && them.data.as_ref().is_some_and(|d| d.checkpoint_timeline == inner.wal.timeline(d.end.branch))
        };
        if !ready {
            return RewindEnd::TryAgain("the leader has not made its checkpoint".to_owned());
        }
        if self.cancellable(1000, 6000, cancel).await.is_err() {
            return RewindEnd::Failed("cancelled".to_owned());
        }
        if self.is_broken(Part::Rewind) {
            return RewindEnd::Failed("pg_rewind exited with code=1".to_owned());
        }
        if self.reachable(leader).is_none() {
            return RewindEnd::TryAgain("the leader went away".to_owned());
        }
        let now = self.world.now();
        let mut inner = self.world.lock();
        let name = inner.name(self.node);
        let Some(theirs) = inner.nodes[from].server.data.clone() else {
            return RewindEnd::TryAgain("the leader went away".to_owned());
        };
        let running = inner.nodes[self.node].server.process.is_some();
        let Some(mine) = inner.nodes[self.node].server.data.clone() else {
            return RewindEnd::Failed("no data directory".to_owned());
        };
        if running {
            inner.violate(now, format!("{name} rewinds a running server"));
        }
        if mine.system_id != theirs.system_id {
            return RewindEnd::Failed("source and target clusters are from different systems".to_owned());
        }
        if mine.checkpoint_timeline == theirs.checkpoint_timeline {
            inner.log(now, format!("{name} not rewound: source and target cluster are on the same timeline"));
            return RewindEnd::Done;
        }
        // pg_rewind finds the point of divergence by comparing numbers and switch points.
        let twin = inner.wal.ancestor(theirs.end.branch, inner.wal.timeline(mine.end.branch));
        let same_history = |twin| inner.wal.history(twin) == inner.wal.history(mine.end.branch);
        if twin.is_some_and(|twin| twin != mine.end.branch && (twin == theirs.end.branch || same_history(twin))) {
            inner.log(now, format!("{name} not rewound: pg_rewind cannot distinguish the twin timelines"));
            return RewindEnd::Done;
        }
        inner.nodes[self.node].server.extras = inner.nodes[from].server.extras.copied();
        inner.nodes[self.node].server.data = Some(Data {
            replayed: theirs.end.lsn,
            control: ControlState::InArchiveRecovery,
            standby_signal: true,
            upstream: None,
            slots: mine.slots,
            logical: None,
            sync_names: mine.sync_names,
            ..theirs
        });
        inner.log(now, format!("{name} rewound"));
        RewindEnd::Done
    }

    pub(super) async fn recover_alone(&self, cancel: Cancel) -> Result<(), PgError> {
        self.disk().await;
        self.await_repair(Part::Recovery, cancel.clone()).await?;
        self.cancellable(300, 4000, cancel).await?;
        let mut inner = self.world.lock();
        let Some(end) = inner.nodes[self.node].server.end() else { return Err(refused()) };
        let timeline = inner.wal.timeline(end.branch);
        if let Some(data) = &mut inner.nodes[self.node].server.data {
            data.control = ControlState::ShutDown;
            // One checkpoint ends the recovery, and another one the shutdown.
            data.end.lsn = Lsn(data.end.lsn.0 + CHECKPOINT_RECORD);
            data.checkpoint = data.end.lsn;
            data.checkpoint_timeline = timeline;
            data.end.lsn = Lsn(data.end.lsn.0 + CHECKPOINT_RECORD);
            data.standby_signal = false;
        }
        drop(inner);
        self.log("crash recovery in single-user mode".to_owned());
        Ok(())
    }
}

#[async_trait(?Send)]
impl DataControl for ModelPostgres {
    async fn initdb(&self, cancel: Cancel) -> Result<(), PgError> {
        self.make_cluster(cancel).await
    }

    async fn custom_bootstrap(&self, _: Cancel) -> Result<StartAs, PgError> {
        Err(PgError::Program("no such method".to_owned()))
    }

    async fn post_bootstrap(&self, cancel: Cancel) -> Result<bool, PgError> {
        self.connect().await?;
        self.cancellable(100, 1000, cancel).await?;
        if std::mem::take(&mut self.world.lock().bootstrap_fails) {
            return Err(PgError::Program("post_bootstrap has failed".to_owned()));
        }
        Ok(false)
    }

    async fn create_replica(&self, source: Option<&Upstream>, _: bool, cancel: Cancel) -> Result<(), PgError> {
        self.copy(source, cancel).await
    }

    async fn copy_beside(&self, source: &Upstream, cancel: Cancel) -> Result<bool, PgError> {
        self.disk().await;
        if self.is_broken(Part::Space) || self.world.lock().rng.u32(0..3) == 0 {
            return Ok(false);
        }
        self.base_backup(source, cancel).await.map(|()| true)
    }

    async fn rewind(&self, leader: &Upstream, cancel: Cancel) -> RewindEnd {
        self.rewind_to(leader, cancel).await
    }

    async fn fetch_timeline(&self, source: &Upstream, _: Fork) -> Result<TimelineHead, PgError> {
        sleep(Duration::from_millis(200)).await;
        self.reachable(source).map(|_| TimelineHead::default()).ok_or_else(refused)
    }

    async fn install_timeline(&self, fork: Fork, _: TimelineHead) -> Result<(), PgError> {
        self.disk().await;
        let mut inner = self.world.lock();
        // A model server has replayed all of its WAL when it stops, so the job must not get here with more.
        if inner.nodes[self.node].server.end().is_some_and(|end| end.lsn > fork.lsn) {
            let name = inner.name(self.node);
            inner.violate(self.world.now(), format!("{name} discards WAL that it has replayed"));
        }
        Ok(())
    }

    async fn crash_recovery(&self, cancel: Cancel) -> Result<(), PgError> {
        self.recover_alone(cancel).await
    }

    async fn archive_checkpoint(&self, _: Cancel) -> Result<(), PgError> {
        self.disk().await;
        Ok(())
    }

    async fn remove_data(&self) -> Result<(), PgError> {
        self.disk().await;
        self.log("data directory removed".to_owned());
        self.world.lock().judge_removal(self.node, self.world.now());
        self.server(Server::erase);
        Ok(())
    }

    async fn move_data_aside(&self) -> Result<PathBuf, PgError> {
        self.disk().await;
        self.log("data directory moved aside".to_owned());
        self.server(Server::erase);
        Ok(PathBuf::from("/data.failed"))
    }

    async fn read_slots(&self, leader: &Upstream, wanted: &[WantedSlot]) -> Vec<SlotCopy> {
        Vec::from_iter(self.read_original(leader, wanted))
    }

    async fn write_slots(&self, copies: &[SlotCopy]) -> Result<(), PgError> {
        self.disk().await;
        copies.iter().for_each(|copy| self.write_copy(copy));
        Ok(())
    }

    /// A copy in the model leaves either no data or complete data.
    fn copy_has_begun(&self) -> bool {
        self.server(|s| s.data.is_none())
    }
}
