//! Destroys a host at each step of a procedure. The cluster must keep every acknowledged commit, and heal without a
//! command that accepts a loss.

use super::checker::Accepted;
use super::episodes::Trouble;
use super::{NAMES, Run};
use crate::faults::Fault;
use patroni::ha::operation::OperationRequest;
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Procedure {
    Restore,
    Upgrade,
    /// The removal of a host whose successor has joined first.
    Removal,
    /// The first copy of a host whose predecessor was removed first.
    Join,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    /// The former primary is the first.
    Member(usize),
    /// The present primary, while the standbys that stream reboot.
    LonePrimary,
}

const VICTIMS: [Victim; 4] = [Victim::Member(0), Victim::Member(1), Victim::Member(2), Victim::LonePrimary];
/// No record changes during a join, so its steps are a matter of time.
const JOIN_STEPS: u64 = 4;

impl Run {
    /// The victims take turns, and the seed chooses the first. Each is also destroyed after the last step.
    pub(super) async fn destroy_hosts(&self, procedure: Procedure) {
        let turns = VICTIMS.into_iter().cycle().skip(usize::try_from(self.options.seed % 4).unwrap());
        let mut past_end = 0;
        for (step, victim) in (0..).zip(turns) {
            self.world.log(format!("{victim:?} is destroyed at step {step}"));
            self.world.lock().operations.accepted = Accepted::default();
            let mut members = Vec::from_iter(0..self.nodes());
            let Some(primary) = self.primary() else { return };
            members.sort_by_key(|node| *node != primary);
            self.begin_procedure(procedure, members[self.nodes() - 1]).await.unwrap();
            past_end += usize::from(!self.reach_step(procedure, step).await);
            self.destroy(victim, &members).await;
            self.finish_episode(Trouble::Faults, false).await;
            if past_end == VICTIMS.len() {
                return;
            }
        }
    }

    async fn begin_procedure(&self, procedure: Procedure, standby: usize) -> Option<()> {
        let removal = OperationRequest::Remove { member: NAMES[standby].to_owned() };
        match procedure {
            Procedure::Restore => {
                self.choose_target();
                sleep(Duration::from_secs(10)).await;
                self.begin_restore(true, false).await
            }
            Procedure::Upgrade => {
                self.begin(0, &OperationRequest::Upgrade { to: self.major()? + 1, check_only: false, keep: None }).await
            }
            Procedure::Removal => self.begin(0, &removal).await,
            Procedure::Join => {
                self.begin(0, &removal).await?;
                sleep(Duration::from_secs(120)).await;
                self.join_host(standby).await?;
                while self.load(0).await.confirming_servers().len() < 3 {
                    sleep(Duration::from_millis(50)).await;
                }
                Some(())
            }
        }
    }

    /// Returns whether the procedure has that many steps. If not, it has ended or waits for the operator.
    async fn reach_step(&self, procedure: Procedure, step: u64) -> bool {
        if procedure == Procedure::Join {
            sleep(Duration::from_secs(step)).await;
            return step < JOIN_STEPS;
        }
        let wanted = self.world.lock().operations.writes + step;
        while self.world.lock().operations.writes < wanted {
            if self.load(0).await.running_operation().is_none_or(|it| it.awaits_operator()) {
                return false;
            }
            sleep(Duration::from_millis(20)).await;
        }
        true
    }

    /// The host returns later with an empty disk.
    async fn destroy(&self, victim: Victim, members: &[usize]) {
        let (node, rebooting) = match victim {
            Victim::Member(index) => (members[index], Vec::new()),
            Victim::LonePrimary => {
                let Some(primary) = self.primary() else { return };
                let streams = |node: &usize| self.world.lock().streams_from(*node, self.world.now()).is_some();
                (primary, members.iter().copied().filter(streams).collect())
            }
        };
        if !rebooting.is_empty() {
            rebooting.iter().for_each(|node| Fault::NodeLost(*node).begin(self));
            sleep(Duration::from_secs(45)).await;
        }
        Fault::DiskReplaced(node).begin(self);
        rebooting.iter().for_each(|node| Fault::NodeLost(*node).end(self));
        sleep(Duration::from_secs(60)).await;
        Fault::DiskReplaced(node).end(self);
    }
}
