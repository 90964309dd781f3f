//! Planned actions on a primary whose stop is delayed, and faults of a primary that still responds to queries.

use super::faults::Fault;
use super::model_stop::StopRecord;
use super::run::{Cluster, HEAL_BOUND};
use super::server::{Delays, OutsideClient};
use std::time::Duration;
use tokio::time::sleep;

/// Longer than the agent lets a stop make no progress.
const SLOW: Duration = Duration::from_secs(345);
/// Longer than `ttl`, and shorter than `wal_sender_timeout`.
const STALL: Duration = Duration::from_secs(45);
/// The time for an action, with a CHECKPOINT that times out and a slow stop.
const ACTION_BOUND: Duration = Duration::from_secs(300 + SLOW.as_secs() + 60);
/// From a release of the lock to a writable primary.
const TAKEOVER: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Action {
    Switchover,
    ServiceStop,
    Restart,
    /// A script stops the service after a switchover, whatever its result, or while it still waits.
    SwitchoverAndStop,
    RestartAndStop,
    /// All services stop together, and the standbys start first.
    Reboot,
}

/// What delays the stop.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Delay {
    SlowCheckpoint,
    HungCheckpointer,
    /// No WAL reaches the standbys for a while.
    StalledLinks,
    /// A user's `archive_command`.
    SlowArchiver,
    HungArchiver,
    SlowBuiltInArchiver,
    HungBuiltInArchiver,
    SlowSubscriber,
    StalledSubscriber,
    /// pg_receivewal has stopped reading.
    StalledReceiver,
}

/// A fault of a primary whose sessions still work.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Defect {
    HungPostmaster,
    StalledWalDisk,
    /// The status query fails, which is no reason to fail over.
    LockedCatalog,
    LockedCatalogAndStalledWalDisk,
}

impl Delay {
    /// Whether the server must be allowed to complete its fast stop.
    fn is_awaited(self, action: Action) -> bool {
        match self {
            Self::HungCheckpointer | Self::HungArchiver | Self::HungBuiltInArchiver => false,
            Self::SlowBuiltInArchiver => !matches!(action, Action::Restart | Action::RestartAndStop),
            _ => true,
        }
    }

    fn of_server(self) -> Delays {
        let none = Delays::default();
        match self {
            Self::SlowCheckpoint => Delays { checkpoint: SLOW, ..none },
            Self::HungCheckpointer => Delays { checkpointer_hangs: true, ..none },
            // Clients commit during the CHECKPOINT.
            Self::StalledLinks => Delays { checkpoint: Duration::from_secs(2), ..none },
            Self::SlowArchiver => Delays { archiver: SLOW, ..none },
            Self::HungArchiver => Delays { archiver_hangs: true, ..none },
            Self::SlowBuiltInArchiver => Delays { archiver: STALL, has_built_in_archiver: true, ..none },
            Self::HungBuiltInArchiver => Delays { archiver_hangs: true, has_built_in_archiver: true, ..none },
            Self::SlowSubscriber | Self::StalledSubscriber | Self::StalledReceiver => none,
        }
    }

    fn client(self) -> Option<OutsideClient> {
        match self {
            Self::SlowSubscriber => {
                Some(OutsideClient { is_logical: true, reads_for: Some(SLOW), ..OutsideClient::default() })
            }
            Self::StalledSubscriber => Some(OutsideClient { is_logical: true, ..OutsideClient::default() }),
            Self::StalledReceiver => Some(OutsideClient::default()),
            _ => None,
        }
    }
}

impl Cluster {
    /// No commit is lost, even if no standby has confirmed it. What is slow is awaited, and what hangs is not.
    pub async fn planned_action(&self, action: Action, delay: Delay) -> Option<()> {
        let primary = self.primary()?;
        self.world.log(format!("{action:?} with {delay:?}"));
        self.excuse_failover();
        let postmaster = {
            let mut world = self.world.lock();
            world.stops = StopRecord::default();
            world.heavy_writes = world.rng.bool();
            world.nodes[primary].server.delays = delay.of_server();
            let process = world.process(primary)?;
            process.outside_client = delay.client();
            process.postmaster
        };
        let has_exited = || self.world.lock().process(primary).is_none_or(|it| it.postmaster != postmaster);
        let exit = async {
            let exited = self.wait_for(ACTION_BOUND, || has_exited().then_some(())).await;
            self.world.lock().nodes[primary].server.delays = Delays::default();
            exited
        };
        let stall = async {
            if delay == Delay::StalledLinks {
                self.stall_links(primary, action).await;
            }
        };
        let ((), acted, exited) = tokio::join!(biased; stall, self.act(primary, action, delay), exit);
        let next = self.wait_for(HEAL_BOUND, || self.primary()).await;
        let mut world = self.world.lock();
        (world.heavy_writes, world.switchover_from, world.must_have) = (false, None, None);
        exited.and(acted)?;
        let end = world.nodes[next?].server.end()?;
        let must_serve = delay == Delay::SlowSubscriber;
        let faults = [
            (!world.stops.commits.iter().all(|at| world.wal.contains(end, *at)), "has lost commits"),
            (delay.is_awaited(action) && !world.stops.completed.contains(&postmaster), "has aborted the server"),
            (must_serve && world.stops.served_clients == 0, "has cut off a client that reads"),
        ];
        for (_, fault) in faults.into_iter().filter(|(applies, _)| *applies) {
            world.violate(self.world.now(), format!("a planned stop {fault}: {action:?} with {delay:?}"));
        }
        Some(())
    }

    /// The links pass the check before a switchover.
    async fn stall_links(&self, primary: usize, action: Action) {
        if matches!(action, Action::Switchover | Action::SwitchoverAndStop) {
            let has_job = || self.world.lock().nodes[primary].snapshot.as_ref()?.borrow().server.job.as_ref().map(drop);
            self.wait_for(HEAL_BOUND, has_job).await;
        }
        let stalls = || (0..self.nodes()).filter(|node| *node != primary).map(Fault::StreamStalled);
        stalls().for_each(|stall| stall.begin(self));
        sleep(STALL).await;
        stalls().for_each(|stall| stall.end(self));
    }

    async fn act(&self, primary: usize, action: Action, delay: Delay) -> Option<()> {
        sleep(Duration::from_secs(1)).await;
        match action {
            Action::Switchover | Action::SwitchoverAndStop => self.request_switchover(primary, None, None).await,
            Action::Restart | Action::RestartAndStop => self.restart_server(primary),
            Action::ServiceStop => self.stop_agent(primary),
            Action::Reboot => (0..self.nodes()).for_each(|node| self.stop_agent(node)),
        }
        self.wait_for(ACTION_BOUND, || (self.primary() != Some(primary)).then_some(())).await?;
        let has_ended = |node: usize| !self.world.lock().nodes[node].agent;
        let mut successor_waits = action == Action::ServiceStop;
        match action {
            Action::Switchover | Action::Restart => {
                return self.wait_for(ACTION_BOUND, || self.primary()).await.map(drop);
            }
            Action::SwitchoverAndStop | Action::RestartAndStop => {
                let patience = if self.world.lock().rng.bool() { ACTION_BOUND } else { Duration::from_secs(13) };
                successor_waits = self.wait_for(patience, || self.primary()).await.is_none();
                self.stop_agent(primary);
            }
            Action::ServiceStop => {}
            Action::Reboot => {
                self.wait_for(ACTION_BOUND, || (0..self.nodes()).all(has_ended).then_some(())).await?;
                (0..self.nodes()).for_each(|node| Fault::NodeLost(node).begin(self));
                (0..self.nodes()).filter(|node| *node != primary).for_each(|node| Fault::NodeLost(node).end(self));
            }
        }
        if successor_waits && matches!(delay, Delay::StalledSubscriber | Delay::StalledReceiver) {
            // Even with a short lease, a physical client gets 20 s.
            let least = Duration::from_secs(if delay == Delay::StalledSubscriber { 65 } else { 20 });
            let bound = self.world.lock().ttl.max(least) + TAKEOVER;
            if self.wait_for(bound, || self.primary()).await.is_none() {
                self.violate(format!("{delay:?} delays the failover for more than {} s", bound.as_secs()));
            }
        }
        self.wait_for(ACTION_BOUND, || has_ended(primary).then_some(())).await
    }

    /// The primary is replaced if it cannot serve clients, and only then.
    pub async fn defect_of_primary(&self, defect: Defect) -> Option<()> {
        let primary = self.primary()?;
        self.world.log(format!("{defect:?}"));
        self.excuse_failover();
        let delays = Delays {
            postmaster_hangs: defect == Defect::HungPostmaster,
            wal_disk_stalls: matches!(defect, Defect::StalledWalDisk | Defect::LockedCatalogAndStalledWalDisk),
            is_catalog_locked: matches!(defect, Defect::LockedCatalog | Defect::LockedCatalogAndStalledWalDisk),
            ..Delays::default()
        };
        self.world.lock().nodes[primary].server.delays = delays;
        let successor = self.wait_for(HEAL_BOUND * 2, || self.primary().filter(|next| *next != primary)).await;
        if successor.is_some() == (defect == Defect::LockedCatalog) {
            self.violate(format!("after {defect:?} the successor is {successor:?}"));
        }
        self.world.lock().nodes[primary].server.delays = Delays::default();
        self.world.changed.notify_waiters();
        Some(())
    }
}
