//! The stops and the work on the data directory of [`ScriptedPostgres`].

use super::scripted_postgres::{ScriptedPostgres, not_scripted};
use crate::cluster::operation::{Operation, RestoreReport, RestoreTask, TaskReport, UpgradeTask};
use crate::cluster::{ControlState, Fork, Postmaster, SlotCopy, StopMode, Upstream, WantedSlot};
use crate::net::HttpOptions;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::{
    Cancel, DataControl, OperationControl, PgError, RewindEnd, ShutdownPoint, StartAs, StopControl, TimelineHead,
};
use crate::reports::{SenderProcess, SenderProgress, ServerProbe, WalSender};
use crate::types::{Lsn, Timeline};
use async_trait::async_trait;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::sleep;

#[async_trait(?Send)]
impl StopControl for ScriptedPostgres {
    async fn exited(&self, postmaster: Postmaster) {
        let mut alive = self.alive.subscribe();
        alive.wait_for(|now| *now != Some(postmaster)).await.unwrap();
    }

    async fn signal_stop(&self, _: Postmaster, mode: StopMode) -> Result<(), PgError> {
        if self.signal_fails.get() {
            return Err(PgError::Program("too many open files".to_owned()));
        }
        self.note(format!("signal {mode:?}"));
        match mode {
            StopMode::Fast => {
                if let Some(takes) = self.fast_stop_takes.get() {
                    let end =
                        if self.standby.get() { ControlState::ShutDownInRecovery } else { ControlState::ShutDown };
                    self.control.set(end);
                    self.die_after(takes);
                }
            }
            StopMode::Immediate if self.immediate_works.get() => self.die_after(Duration::from_millis(50)),
            StopMode::Immediate => {}
        }
        Ok(())
    }

    async fn kill_all(&self, _: Postmaster, _: Duration) -> Result<(), PgError> {
        self.note("kill_all");
        self.kill();
        Ok(())
    }

    async fn no_clients(&self, _: Postmaster) -> bool {
        true
    }

    async fn shutdown_point(&self) -> Option<ShutdownPoint> {
        (self.control.get() == ControlState::ShutDown)
            .then_some(ShutdownPoint { checkpoint: Lsn(1000), release: Lsn(960) })
    }

    async fn checkpointer_writes(&self, _: Postmaster) -> Option<u64> {
        self.checkpointer_writes.get()
    }

    async fn shipping_io(&self, _: Postmaster) -> Option<u64> {
        self.io.get()
    }

    async fn before_stop(&self) {
        self.note("before_stop");
    }

    async fn may_have_commits_after(&self, _: Timeline, _: Lsn) -> Result<bool, PgError> {
        Ok(true)
    }

    async fn is_checkpointer_blocked(&self, _: Postmaster) -> bool {
        false
    }

    async fn wal_senders(&self) -> Result<Vec<WalSender>, PgError> {
        Ok(Vec::new())
    }

    fn end_sender(&self, _: SenderProcess) -> bool {
        false
    }

    async fn sender_progress(&self, _: Postmaster) -> Vec<SenderProgress> {
        Vec::new()
    }

    fn has_built_in_archiver(&self) -> bool {
        false
    }

    async fn archive_backlog(&self) -> Option<usize> {
        None
    }

    async fn before_abort(&self, _: Postmaster) {}
}

#[async_trait(?Send)]
impl DataControl for ScriptedPostgres {
    async fn initdb(&self, _: Cancel) -> Result<(), PgError> {
        self.note("initdb");
        self.data.set(true);
        Ok(())
    }

    async fn custom_bootstrap(&self, _: Cancel) -> Result<StartAs, PgError> {
        self.data.set(true);
        let target = [("recovery_target_name".to_owned(), "here".to_owned())];
        Ok(StartAs::CustomRecovery { recovery: target.into_iter().collect() })
    }

    async fn post_bootstrap(&self, _: Cancel) -> Result<bool, PgError> {
        self.note("post_bootstrap");
        Ok(self.restart_after_bootstrap.get())
    }

    async fn copy_beside(&self, source: &Upstream, cancel: Cancel) -> Result<bool, PgError> {
        self.create_replica(Some(source), true, cancel).await.map(|()| true)
    }

    async fn create_replica(&self, _: Option<&Upstream>, _: bool, mut cancel: Cancel) -> Result<(), PgError> {
        self.note("create_replica");
        if self.copy_is_refused.get() {
            return Err(PgError::Program("another server runs on the data directory".to_owned()));
        }
        self.data.set(true);
        tokio::select! {
            biased;
            _ = cancel.wait_for(|raised| *raised) => Err(PgError::Cancelled),
            () = sleep(self.copy_takes.get()) => {
                if self.copy_fails.get() { Err(PgError::Program("exited with code=1".to_owned())) } else { Ok(()) }
            }
        }
    }

    fn copy_has_begun(&self) -> bool {
        !self.copy_is_refused.get()
    }

    async fn rewind(&self, _: &Upstream, _: Cancel) -> RewindEnd {
        assert!(!self.is_alive(), "pg_rewind on a running server");
        self.note("rewind");
        RewindEnd::Done
    }

    async fn fetch_timeline(&self, source: &Upstream, _: Fork) -> Result<TimelineHead, PgError> {
        if source.is_member { Ok(TimelineHead::default()) } else { not_scripted() }
    }

    async fn install_timeline(&self, _: Fork, _: TimelineHead) -> Result<(), PgError> {
        assert!(!self.is_alive(), "WAL for a running server");
        self.note("install_timeline");
        Ok(())
    }

    async fn crash_recovery(&self, _: Cancel) -> Result<(), PgError> {
        assert!(!self.is_alive(), "single-user mode beside a running server");
        self.note("crash_recovery");
        self.control.set(ControlState::ShutDown);
        Ok(())
    }

    async fn archive_checkpoint(&self, _: Cancel) -> Result<(), PgError> {
        assert!(!self.is_alive(), "the last segment of a running server archived");
        self.note("archive_checkpoint");
        Ok(())
    }

    async fn remove_data(&self) -> Result<(), PgError> {
        assert!(!self.is_alive(), "data of a running server removed");
        self.note("remove_data");
        self.data.set(false);
        Ok(())
    }

    async fn move_data_aside(&self) -> Result<PathBuf, PgError> {
        assert!(!self.is_alive(), "data of a running server moved");
        self.note("move_data_aside");
        self.data.set(false);
        Ok(PathBuf::from("/data.failed"))
    }

    async fn read_slots(&self, leader: &Upstream, wanted: &[WantedSlot]) -> Vec<SlotCopy> {
        self.note(format!("read_slots from {}", leader.name));
        let there = wanted.iter().filter(|slot| slot.lsn.is_some());
        there.map(|slot| SlotCopy { name: slot.name.clone(), state: vec![1], files: Vec::new() }).collect()
    }

    async fn write_slots(&self, copies: &[SlotCopy]) -> Result<(), PgError> {
        let names: Vec<&str> = copies.iter().map(|copy| copy.name.as_str()).collect();
        self.note(format!("write_slots {}", names.join(" ")));
        Ok(())
    }
}

#[async_trait(?Send)]
impl OperationControl for ScriptedPostgres {
    async fn save_upgrade(&self, _: &Operation) -> Result<(), PgError> {
        not_scripted()
    }

    async fn saved_upgrade(&self) -> Result<Operation, PgError> {
        not_scripted()
    }

    async fn saved_restore(&self) -> Result<Operation, PgError> {
        not_scripted()
    }

    async fn restore(&self, _: &RestoreTask, _: &Activity, _: Cancel) -> Result<RestoreReport, PgError> {
        not_scripted()
    }

    async fn upgrade(&self, _: &UpgradeTask, _: HttpOptions, _: &Activity, _: Cancel) -> Result<TaskReport, PgError> {
        not_scripted()
    }

    async fn probe_remote(&self, host: &str, port: u16) -> ServerProbe {
        ServerProbe::failed(host, port, "not in the script".to_owned())
    }
}
