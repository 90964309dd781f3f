//! One operation with one kind of trouble. Afterwards the operation must end, and all members must be in service.

use super::checker::Accepted;
use super::{DELAY, Layout, Run};
use crate::faults::Fault;
use patroni::cluster::membership::Rotated;
use patroni::cluster::operation::{OperationState, RestoreStep, Upgrade, UpgradeStep};
use patroni::cluster::{DataDir, Operation};
use patroni::ha::operation::{Action, OperationRequest};
use std::time::Duration;
use tokio::time::sleep;

/// Longer than the deadline of any step without a primary, and the failover after it.
const WITHOUT_PRIMARY: Duration = Duration::from_mins(7);
/// The same without a fault: the minute for the archiver, a start, and a failover.
const PLANNED_DOWNTIME: Duration = Duration::from_mins(3);
const BACKLOG: Duration = Duration::from_mins(5);
const END_BOUND: Duration = Duration::from_mins(20);
/// After this time, the operator copies a member that was left behind.
const LEFT_BEHIND: Duration = Duration::from_mins(7);
const LOOK: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Trouble {
    None,
    /// One to three of the usual faults.
    Faults,
    /// A standby is away at the beginning, and returns during or after the operation, possibly with an empty disk.
    Absent,
    /// A host is lost, and does not return before there is a primary without it.
    HostLost,
    Restored,
    Wiped,
    /// The kept standby loses its disk.
    KeptEmptied,
    SlowArchiver,
    FailingPrograms,
}

impl Run {
    pub(super) async fn operation_episode(&self) {
        use Trouble::{Absent, FailingPrograms, Faults, HostLost, KeptEmptied, Restored, SlowArchiver, Wiped};
        let common = [Faults, Faults, Faults, Absent, HostLost, Restored, Restored, Wiped];
        let all = [&common[..], &common, &[Trouble::None, KeptEmptied, SlowArchiver, FailingPrograms]].concat();
        let (trouble, aborts) = (all[self.draw_below(all.len())], self.draw_below(4) == 0);
        self.world.log(format!("episode with {trouble:?}"));
        let Some(primary) = self.primary() else { return self.finish_episode(Faults, true).await };
        let standby = (primary + 1 + self.draw_below(self.nodes() - 1)) % self.nodes();
        let cluster = {
            let mut world = self.world.lock();
            let failover = !self.sync.get().on() && matches!(trouble, Faults | HostLost);
            world.operations.accepted = Accepted { failover, ..Accepted::default() };
            world.operations.programs_fail = trouble == FailingPrograms;
            world.cluster_of(primary)
        };
        if trouble == Absent {
            Fault::NodeLost(standby).begin(self);
            sleep(Duration::from_secs(60)).await;
        }
        let abort = async {
            if aborts {
                self.await_some_step().await;
                self.act(self.draw_below(self.clients.len()), Action::Abort).await;
            }
        };
        let (begun, (), ()) = tokio::join!(biased; self.operate(cluster, trouble), self.cause(trouble, standby), abort);
        // A switch that is aborted after the stop leaves two standby clusters.
        let may_need_operator = matches!(trouble, HostLost | Restored | Wiped) || aborts && self.layout == Layout::Pair;
        let has_no_data = self.world.lock().operations.accepted.has_no_data;
        self.finish_episode(trouble, may_need_operator || has_no_data).await;
        let last = self.load(cluster).await.operation.clone().filter(|last| last.state != OperationState::Done);
        if let Some(last) = last.filter(|_| begun.is_some() && trouble == Trouble::None && !aborts) {
            self.violate(format!("no fault justifies this: {}", last.summary()));
        }
    }

    /// A snapshot from during the checks is restored while the upgrade waits for `--finish`.
    pub(super) async fn restore_to_checks(&self) {
        self.begin(0, &OperationRequest::Upgrade { to: 18, check_only: false, keep: None }).await.unwrap();
        let snapshot = self.store.entries();
        sleep(Duration::from_secs(90)).await;
        (0..self.nodes()).for_each(|node| Fault::NodeLost(node).begin(self));
        self.reset_dcs(0, Some(&snapshot)).await;
        sleep(Duration::from_secs(40)).await;
        (0..self.nodes()).for_each(|node| Fault::NodeLost(node).end(self));
        self.finish_episode(Trouble::Restored, false).await;
    }

    /// The member's work directory is emptied while the primary stops for the restore.
    pub(super) async fn lose_prepared_data(&self) {
        self.choose_target();
        sleep(Duration::from_secs(20)).await;
        let next_record = async |is_wanted: fn(RestoreStep) -> bool| loop {
            sleep(Duration::from_millis(20)).await;
            let state = self.load(0).await;
            if let Some(restore) =
                state.operation.as_deref().and_then(Operation::restore).filter(|it| is_wanted(it.step))
            {
                break restore.clone();
            }
        };
        let removal = async {
            let member = next_record(|step| step >= RestoreStep::Stop).await.member;
            let node = self.world.lock().find(&member).unwrap();
            self.world.lock().nodes[node].server.extras.restore_directory = None;
            if next_record(|step| !matches!(step, RestoreStep::Stop | RestoreStep::Handover)).await.attempt == 0 {
                self.violate("a restore has passed its point of no return without data".to_owned());
            }
        };
        tokio::join!(biased; self.restore(), removal);
        self.finish_episode(Trouble::None, false).await;
        if self.load(0).await.operation.as_ref().is_none_or(|last| last.state != OperationState::Done) {
            self.violate("the restore has not succeeded".to_owned());
        }
    }

    async fn upgrade(&self) -> Option<Upgrade> {
        self.load(0).await.running_operation().and_then(Operation::upgrade).cloned()
    }

    /// Begins an operation, and decides an upgrade when it waits for that. `None`: it was refused.
    async fn operate(&self, cluster: usize, trouble: Trouble) -> Option<()> {
        self.wait(0, 300).await;
        let requested = match (self.layout, self.draw_below(8)) {
            (_, 0) => OperationRequest::Restart { pending_only: false, timeout: None },
            (Layout::Pair, _) => return self.begin_switch(cluster).await,
            (Layout::Backups, 2..) => return self.restore().await,
            (Layout::Reporting, 1 | 2) => OperationRequest::Restart { pending_only: false, timeout: Some(DELAY / 2) },
            (Layout::Reporting, 3) => OperationRequest::Rotate(Rotated::Certificates),
            (Layout::Enrolled, 1 | 2) | (Layout::Reporting, 4) => {
                let node = self.draw_below(self.nodes());
                self.world.lock().keeps_majority_without(node).then_some(())?;
                OperationRequest::Remove { member: super::NAMES[node].to_owned() }
            }
            (Layout::Enrolled, 3..=6) => OperationRequest::Rotate(
                [Rotated::Passwords, Rotated::Certificates, Rotated::Authority][self.draw_below(3)],
            ),
            _ => OperationRequest::Upgrade { to: self.major()? + 1, check_only: self.draw_below(20) == 0, keep: None },
        };
        self.begin(cluster, &requested).await?;
        for _ in 0..60 {
            let Some(upgrade) = self.upgrade().await else { break };
            if upgrade.step != UpgradeStep::Wait {
                sleep(LOOK).await;
                continue;
            }
            if let Some(kept) = upgrade.kept.filter(|_| trouble == Trouble::KeptEmptied) {
                let node = self.world.lock().find(&kept).unwrap();
                self.reinitialize(node);
            }
            self.wait(0, 40_000).await;
            self.act(0, [Action::Finish, Action::Rollback][self.draw_below(2)]).await;
            break;
        }
        Some(())
    }

    async fn cause(&self, trouble: Trouble, standby: usize) {
        let before = self.store.entries();
        let older = self.old_snapshot.take();
        self.world.lock().operations.archive_backlog = BACKLOG * u32::from(trouble == Trouble::SlowArchiver);
        sleep(Duration::from_millis(400)).await;
        self.await_some_step().await;
        let during = self.store.entries();
        self.old_snapshot.replace(Some(during.clone()));
        match trouble {
            Trouble::Faults => self.inject_faults().await,
            Trouble::Absent => match self.draw_below(3) {
                0 => Fault::NodeLost(standby).end(self),
                1 => self.reinitialize(standby),
                _ => {}
            },
            Trouble::HostLost => {
                let holder = self.world.lock().holder(self.world.now());
                Fault::NodeLost(holder.filter(|_| self.draw_below(3) > 0).unwrap_or(standby)).begin(self);
            }
            Trouble::Restored => {
                self.await_some_step().await;
                let snapshot = [&during, &during, &before, older.as_ref().unwrap_or(&before)][self.draw_below(4)];
                // Two clusters may share a DCS.
                let spared = self.draw_below(3);
                let clusters = (0..self.clients.len()).filter(|it| self.layout != Layout::Pair || *it != spared);
                futures_util::future::join_all(clusters.map(|cluster| self.reset_dcs(cluster, Some(snapshot)))).await;
            }
            // A member without data would run initdb, as in Patroni.
            Trouble::Wiped if (0..self.nodes()).all(|node| self.world.lock().data_dir(node) != DataDir::Empty) => {
                self.reset_dcs(self.draw_below(self.clients.len()), None).await;
            }
            _ => {}
        }
    }

    async fn inject_faults(&self) {
        let mut faults = Vec::new();
        for _ in 0..=self.draw_below(3) {
            let holder = self.world.lock().holder(self.world.now());
            let fault = Fault::draw(&mut self.world.lock().rng, self.nodes(), holder);
            // These lose commits or confirm them falsely whether or not an operation is under way.
            if !matches!(fault, Fault::DiskReplaced(_) | Fault::Restored(_) | Fault::ForeignStandby(_)) {
                fault.begin(self);
                faults.push(fault);
                self.wait(0, 15_000).await;
            }
        }
        self.wait(1_000, 90_000).await;
        faults.iter().for_each(|fault| fault.end(self));
    }

    pub(super) async fn finish_episode(&self, trouble: Trouble, may_need_operator: bool) {
        let has_faults = may_need_operator || trouble == Trouble::Faults;
        let bound = if has_faults { WITHOUT_PRIMARY } else { PLANNED_DOWNTIME };
        let (mut since, mut had_primary, mut calm_looks) = (self.world.now(), self.world.now(), 0);
        while calm_looks < 5 {
            sleep(LOOK).await;
            self.tend_hosts();
            let now = self.world.now();
            had_primary = self.primary().map_or(had_primary, |_| now);
            if now.since(had_primary) > bound {
                if !may_need_operator {
                    return self.violate(format!("the cluster is stranded: no primary for {} s", bound.as_secs()));
                }
                self.rescue().await;
                (since, had_primary) = (self.world.now(), self.world.now());
            }
            let (has_ended, health) = (self.continue_operations().await, self.world.lock().is_healthy(now));
            match health {
                Ok(()) if has_ended => {
                    // A later stop is not part of an operation.
                    self.world.lock().operations.archive_backlog = Duration::ZERO;
                    calm_looks = if self.bring_hosts_back().await { 0 } else { calm_looks + 1 };
                }
                Err((Some(node), _)) if self.needs_copy(node, trouble) && now.since(since) > LEFT_BEHIND => {
                    self.reinitialize(node);
                    sleep(Duration::from_secs(60)).await;
                }
                _ => calm_looks = 0,
            }
            if now.since(since) > END_BOUND {
                return self.violate(format!("not healed after {trouble:?}: {health:?}, has ended: {has_ended}"));
            }
        }
    }

    /// A reset of the DCS can leave a member behind. So can a known limit: after the operator has promoted the other
    /// cluster, a returning primary can be on a twin timeline, which a standby cluster does not detect.
    fn needs_copy(&self, node: usize, trouble: Trouble) -> bool {
        let (primary, world) = (self.primary(), self.world.lock());
        let is_twin = |primary: usize| {
            let ends = world.nodes[node].server.end().zip(world.nodes[primary].server.end());
            let is_elsewhere =
                world.operations.accepted.other_cluster && world.cluster_of(node) != world.cluster_of(primary);
            is_elsewhere && ends.is_some_and(|(mine, theirs)| world.wal.are_twins(mine.branch, theirs.branch))
        };
        matches!(trouble, Trouble::Restored | Trouble::Wiped) || primary.is_some_and(is_twin)
    }

    fn is_removed(&self, node: usize) -> bool {
        self.world.lock().is_removed(node)
    }

    /// Restarts agents that have exited, unless they were removed. No command helps if a lost host has the only data.
    fn tend_hosts(&self) {
        let has_data = self.world.lock().nodes.iter().any(|node| !node.off && node.server.copies().next().is_some());
        for node in 0..self.nodes() {
            if self.is_removed(node) && !self.world.lock().nodes[node].agent {
                self.power_off(node);
            } else if !has_data && self.world.lock().nodes[node].off {
                Fault::NodeLost(node).end(self);
            }
        }
        self.restart_ended();
    }

    /// Finishes an upgrade that waits, and ends a switch whose other side has lost its record.
    /// Returns whether no operation is running.
    async fn continue_operations(&self) -> bool {
        let mut has_ended = true;
        for cluster in 0..self.clients.len() {
            let state = self.load(cluster).await;
            let Some(running) = state.running_operation() else { continue };
            if running.awaits_operator() && self.primary().is_some() {
                let is_unconfirmed = running.restore().is_some_and(|restore| restore.can_be_undone());
                self.act(cluster, if is_unconfirmed { Action::Confirm } else { Action::Finish }).await;
            }
            if running.delay().is_some() && self.primary().is_some() {
                self.act(cluster, Action::Abort).await;
            }
            has_ended = false;
        }
        has_ended
    }

    /// Starts absent hosts, repeats an unfinished rotation or removal, and lets a removed host join again. Returns whether
    /// any of that was left to do.
    async fn bring_hosts_back(&self) -> bool {
        let state = self.load(0).await;
        let rotation = state.enrolled().and_then(|it| Some(OperationRequest::Rotate(it.rotation.as_ref()?.what)));
        let away = (0..self.nodes()).find(|node| self.world.lock().nodes[*node].off && !self.is_removed(*node));
        if let Some(node) = away {
            Fault::NodeLost(node).end(self);
        } else if let Some(node) = (0..self.nodes()).find(|node| self.is_removed(*node)) {
            let member = self.world.lock().name(node);
            // A join is refused while a rotation is unfinished.
            if self.begin(0, &OperationRequest::Remove { member }).await.is_none()
                && self.join_host(node).await.is_none()
                && let Some(rotation) = &rotation
            {
                self.begin(0, rotation).await;
            }
        } else if let Some(rotation) = &rotation {
            self.begin(0, rotation).await;
        } else {
            return false;
        }
        true
    }
}
