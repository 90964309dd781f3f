//! What a restore does if its second member is healthy, slow or broken.

use super::Run;
use super::episodes::Trouble;
use crate::faults::Fault;
use patroni::cluster::operation::{Restore, RestoreStep, SecondProgress, WAITS_FOR_COPY};
use patroni::ha::operation::Action;
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SecondMember {
    Healthy,
    /// It needs much longer than the restore waits for a member without progress.
    Slow,
    /// Its host is down until the files are exchanged, so that the restore goes on without it.
    Late,
    /// Its recovery fails, and the operator chooses to commit alone.
    Failing,
}

impl Run {
    async fn restore_at(&self, is_wanted: impl Fn(&Restore) -> bool) -> Restore {
        let deadline = self.world.now() + Duration::from_mins(30);
        loop {
            let restore = self.load(0).await.operation.as_ref().unwrap().restore().unwrap().clone();
            if is_wanted(&restore) {
                return restore;
            }
            self.expect(self.world.now() < deadline, "the restore advances");
            sleep(Duration::from_millis(200)).await;
        }
    }

    fn expect(&self, holds: bool, what: &str) {
        if !holds {
            self.violate(format!("expected that {what}"));
        }
    }

    pub(super) async fn restore_with(&self, trouble: SecondMember) {
        self.choose_target();
        sleep(Duration::from_secs(20)).await;
        self.begin_restore(true, false).await.unwrap();
        let name = self.restore_at(|_| true).await.second.unwrap().member;
        let node = self.world.lock().find(&name).unwrap();
        match trouble {
            SecondMember::Healthy => {}
            SecondMember::Slow => self.world.lock().operations.slow_node = Some((node, Duration::from_mins(7))),
            SecondMember::Late => Fault::NodeLost(node).begin(self),
            SecondMember::Failing => {
                self.world.lock().operations.failing_node = Some(node);
                self.act(0, Action::CommitAlone).await.unwrap();
                self.expect(self.load(0).await.needs_standby(), "the former primary stays strict");
            }
        }
        let installing = self.restore_at(|it| it.step >= RestoreStep::Install).await;
        let has_warned = installing.warnings.iter().any(|text| text == WAITS_FOR_COPY);
        let progress = installing.second.unwrap().progress;
        match trouble {
            SecondMember::Healthy | SecondMember::Slow => {
                self.expect(progress >= SecondProgress::Ready && !has_warned, "it is ready before the downtime");
            }
            SecondMember::Late => {
                self.expect(has_warned, "the operator is told that commits wait");
                Fault::NodeLost(node).end(self);
            }
            SecondMember::Failing => self.expect(!self.load(0).await.needs_standby(), "the new primary commits alone"),
        }
        let waiting = self.restore_at(|it| it.step == RestoreStep::Wait).await;
        sleep(Duration::from_secs(20)).await;
        let expected =
            if trouble == SecondMember::Failing { SecondProgress::Failed } else { SecondProgress::Installed };
        self.expect(waiting.second.unwrap().progress == expected, "it is copied only after a failure");
        let directory = self.world.lock().nodes[node].server.extras.restore_directory.clone();
        self.expect(directory.is_none_or(|it| it.replaced.is_empty()), "it has room for a rollback");
        self.expect(self.load(0).await.needs_standby(), "strict mode is on");
        self.finish_episode(Trouble::Faults, false).await;
    }
}
