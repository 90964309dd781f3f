//! The model of a restore: the repository, the work directory, the operator's commands, and what may be lost.

use super::Run;
use crate::model_postgres::{CHECKPOINT_RECORD, ModelPostgres};
use crate::server::Data;
use crate::wal::{BranchId, Position};
use crate::world::Inner;
use patroni::cluster::backup::{ArchiveMark, Plan, Point, Target, WalPoint};
use patroni::cluster::operation::{Parcel, RestoreReport, RestoreStep, RestoreTask, RestoreWork, Restored};
use patroni::cluster::{ControlState, RestoreDirectory};
use patroni::ha::operation::{Action, OperationRequest, RestoreRequest};
use patroni::postgres::process::task_activity::Activity;
use patroni::postgres::{Cancel, PgError};
use patroni::types::{Lsn, Timeline};
use std::time::Duration;

#[derive(Default)]
pub struct Repository {
    /// The states that a target names.
    states: Vec<Data>,
    /// The timelines that restores have begun, and whether each is that of a rollback.
    branches: Vec<(BranchId, bool)>,
    /// The last commit that the present restore has discarded.
    discarded: Option<Position>,
}

#[derive(Clone, Default)]
pub struct Directory {
    id: String,
    scratch: Option<Data>,
    is_prepared: bool,
    /// The prepared data whose WAL the second member can fetch.
    parcel: Option<Data>,
    is_exchanging: bool,
    pub replaced: Vec<Data>,
}

impl Directory {
    pub fn look(&self) -> RestoreDirectory {
        match (self.is_exchanging, &self.scratch) {
            (true, _) => RestoreDirectory::Exchange,
            (false, Some(_)) => RestoreDirectory::Scratch,
            (false, None) => RestoreDirectory::Replaced,
        }
    }
}

fn failure(text: &str) -> PgError {
    PgError::Program(text.to_owned())
}

impl Inner {
    fn archive_state(&mut self, node: usize) -> Option<WalPoint> {
        let data = self.nodes[node].server.data.clone()?;
        let point = WalPoint { timeline: self.wal.timeline(data.end.branch), lsn: data.end.lsn };
        self.operations.repository.states.push(data);
        Some(point)
    }

    /// The index of the last restore in the history of this position.
    fn generation(&self, at: Position) -> Option<usize> {
        let is_ancestor = |branch: BranchId| self.wal.ancestor(at.branch, self.wal.timeline(branch)) == Some(branch);
        self.operations.repository.branches.iter().rposition(|(branch, _)| is_ancestor(*branch))
    }

    /// Whether a primary at `end` may lack the commit `last`. `None`: no restore lies between them.
    pub(super) fn is_accepted_restore(&mut self, end: Position, last: Position) -> Option<bool> {
        let (own, before) = (self.generation(end), self.generation(last));
        if own <= before {
            return (own < before).then_some(false);
        }
        let (accepted, repository) = (self.operations.accepted, &mut self.operations.repository);
        let discarded = *repository.discarded.get_or_insert(last);
        Some(match repository.branches[own?] {
            (_, true) => accepted.rollback && (accepted.failover || self.wal.contains(end, discarded)),
            (_, false) => accepted.restore,
        })
    }

    fn directory(&mut self, node: usize, id: &str) -> Result<&mut Directory, PgError> {
        let directory = self.nodes[node].server.extras.restore_directory.as_mut();
        directory.filter(|it| it.id == id).ok_or_else(|| failure("the recovered data has been removed"))
    }

    fn promote_scratch(&mut self, node: usize, id: &str, to: Timeline, is_rollback: bool) -> Result<Restored, PgError> {
        let directory = self.directory(node, id)?.clone();
        let mut data = directory.scratch.ok_or_else(|| failure("the scratch directory is empty"))?;
        if !directory.is_prepared {
            let branch = self.wal.fork(data.end, Timeline(to.0 - 1));
            self.operations.repository.branches.push((branch, is_rollback));
            data.checkpoint = Lsn(data.end.lsn.0 + 4096);
            data.end = Position { branch, lsn: Lsn(data.checkpoint.0 + CHECKPOINT_RECORD) };
            (data.checkpoint_timeline, data.newest_timeline) = (self.wal.timeline(branch), self.wal.timeline(branch));
            (data.replayed, data.control, data.slots) = (data.end.lsn, ControlState::ShutDown, [].into());
            (data.standby_signal, data.upstream, data.sync_names) = (true, None, String::new());
        }
        let (system_id, history) = (data.system_id.to_string(), self.wal.history(data.end.branch));
        let restored = Restored { system_id, timeline: data.newest_timeline, checkpoint: data.checkpoint, history };
        let directory = self.directory(node, id)?;
        (directory.parcel, directory.scratch, directory.is_prepared) = (Some(data.clone()), Some(data), true);
        Ok(restored)
    }

    fn catch_up(&mut self, node: usize, id: &str, prepared: &Restored) -> Result<(), PgError> {
        let parcel_of = |other: usize| {
            let directory = self.nodes[other].server.extras.restore_directory.as_ref().filter(|it| it.id == id)?;
            let is_reachable = self.nodes[other].agent && self.linked(node, other);
            directory.parcel.clone().filter(|data| is_reachable && data.checkpoint == prepared.checkpoint)
        };
        let data = (0..self.nodes.len()).find_map(parcel_of).ok_or_else(|| failure("the parcel cannot be fetched"))?;
        let own = self.directory(node, id)?.scratch.clone().ok_or_else(|| failure("the scratch directory is empty"))?;
        assert!(self.wal.contains(data.end, own.end), "the second member has recovered other data than the first");
        let directory = self.directory(node, id)?;
        directory.scratch = Some(Data { control: ControlState::ShutDownInRecovery, ..data });
        directory.is_prepared = true;
        Ok(())
    }
}

impl ModelPostgres {
    pub async fn run_restore_task(
        &self,
        task: &RestoreTask,
        activity: &Activity,
        cancel: Cancel,
    ) -> Result<RestoreReport, PgError> {
        self.disk().await;
        self.take(5, 200).await;
        let (mut report, node) = (RestoreReport::default(), self.node);
        match &task.work {
            RestoreWork::Recover { target, current, .. } => {
                let (Target::Lsn(lsn) | Target::SegmentsBefore(lsn)) = *target else { panic!("{target}") };
                self.unpack(&task.id, Some(lsn));
                self.run_program(cancel).await?;
                let (backup, description) = Default::default();
                report.plan = Some(Plan {
                    backup,
                    repository: None,
                    kept: None,
                    timeline: *current,
                    point: Point::Before(lsn),
                    description,
                });
            }
            RestoreWork::Unpack { .. } => {
                self.unpack(&task.id, None);
                self.run_program(cancel).await?;
            }
            RestoreWork::Replay { plan, .. } => {
                self.unpack(&task.id, Some(plan.point.lsn()));
                self.replay(activity, cancel).await?;
                report.token_digest = Some(String::new());
            }
            RestoreWork::CatchUp { prepared, .. } => {
                self.run_program(cancel).await?;
                self.world.lock().catch_up(node, &task.id, prepared)?;
            }
            RestoreWork::Prepare { timeline, is_rollback, has_second, .. } => {
                report.parcel = has_second.then(|| Parcel { size: 1, digest: String::new() });
                report.prepared = Some(self.world.lock().promote_scratch(node, &task.id, *timeline, *is_rollback)?);
                self.run_program(cancel).await?;
            }
            RestoreWork::CheckArchive { .. } => {
                if self.server(|s| s.data.as_ref().map(|data| data.control)) != Some(ControlState::ShutDown) {
                    return Err(failure("the primary did not shut down cleanly"));
                }
                report.way_back = self.world.lock().archive_state(node);
            }
            RestoreWork::CheckPrepared => drop(self.prepared(&task.id)?),
            RestoreWork::Install => self.exchange(&task.id).await?,
            RestoreWork::Discard => {
                self.server(|s| s.extras.restore_directory.iter_mut().for_each(|it| it.scratch = None))
            }
            RestoreWork::CleanUp => self.server(|s| s.extras.restore_directory = None),
        }
        let shown = format!("{:?}", task.work);
        self.log(format!("has done {}", shown.split(' ').next().unwrap()));
        Ok(report)
    }

    /// Without a position, the newest state.
    fn unpack(&self, id: &str, end: Option<Lsn>) {
        let is_wanted = |state: &&Data| end.is_none_or(|end| state.end.lsn == end);
        let scratch = self.world.lock().operations.repository.states.iter().rfind(is_wanted).cloned();
        self.server(|s| {
            let directory = s.extras.restore_directory.get_or_insert_default();
            (directory.id, directory.scratch) = (id.to_owned(), scratch);
            (directory.is_prepared, directory.parcel) = (false, None);
        });
    }

    async fn replay(&self, activity: &Activity, cancel: Cancel) -> Result<(), PgError> {
        if self.world.lock().operations.failing_node == Some(self.node) {
            return Err(failure("the disk is full"));
        }
        let slow = self.world.lock().operations.slow_node.filter(|(node, _)| *node == self.node);
        for minute in 0..slow.map_or(0, |(_, delay)| delay.as_secs() / 60) {
            activity.begin(&format!("replaying segment {minute}"));
            self.cancellable(60_000, 60_001, cancel.clone()).await?;
        }
        self.run_program(cancel).await
    }

    fn prepared(&self, id: &str) -> Result<Data, PgError> {
        let directory = self.world.lock().directory(self.node, id)?.clone();
        directory.scratch.filter(|_| directory.is_prepared).ok_or_else(|| failure("nothing is prepared"))
    }

    async fn exchange(&self, id: &str) -> Result<(), PgError> {
        self.server(|s| s.require_stopped())?;
        let data = self.prepared(id)?;
        self.server(|s| {
            let directory = s.extras.restore_directory.as_mut().unwrap();
            directory.replaced.extend(s.data.take());
            (directory.is_exchanging, s.extras.standby_signal) = (true, Some(true));
        });
        self.take(5, 500).await;
        let mut inner = self.world.lock();
        let directory = inner.directory(self.node, id)?;
        (directory.scratch, directory.is_exchanging) = (None, false);
        inner.nodes[self.node].server.data = Some(data);
        Ok(())
    }
}

impl Run {
    /// Notes the present state as the target of the next restore.
    pub(super) fn choose_target(&self) {
        self.primary().and_then(|primary| self.world.lock().archive_state(primary));
    }

    /// `None`: it was refused.
    pub(super) async fn begin_restore(&self, is_confirmed: bool, is_on_primary: bool) -> Option<()> {
        let primary = self.primary()?;
        let requested = {
            let mut world = self.world.lock();
            let target = Target::Lsn(world.operations.repository.states.last()?.end.lsn);
            (world.operations.accepted.restore, world.operations.repository.discarded) = (is_confirmed, None);
            let mark =
                Some(ArchiveMark { marker: world.archive_state(primary)?, is_archived: true, readers: Vec::new() });
            let member = is_on_primary.then(|| world.name(primary));
            RestoreRequest {
                target,
                timeline: None,
                backup: None,
                repository: None,
                member,
                is_confirmed,
                needs_way_back: true,
                commit_alone: false,
                mark,
            }
        };
        self.begin(0, &OperationRequest::Restore(Box::new(requested))).await
    }

    /// Begins a restore, and answers its questions. `None`: it was refused.
    pub(super) async fn restore(&self) -> Option<()> {
        self.begin_restore(self.draw_below(2) == 0, self.draw_below(5) == 0).await?;
        for _ in 0..90 {
            tokio::time::sleep(Duration::from_secs(2)).await;
            match self.load(0).await.running_operation().and_then(|it| Some(it.restore()?.step)) {
                Some(RestoreStep::Confirm) => self.act(0, Action::Confirm).await,
                Some(step) if step == RestoreStep::Wait || step >= RestoreStep::Install && self.draw_below(20) == 0 => {
                    self.wait(0, 20_000).await;
                    let finishes = self.draw_below(2) == 0 && step == RestoreStep::Wait && self.primary().is_some();
                    self.act(0, if finishes { Action::Finish } else { Action::Rollback }).await;
                    break;
                }
                Some(_) => None,
                None => break,
            };
        }
        Some(())
    }
}
