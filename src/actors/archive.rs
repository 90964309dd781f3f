//! Two tasks that keep the WAL archive complete. They follow the snapshots, so no cycle or job waits for them.

use super::messages::WalRetentionChanged;
use crate::api::Snapshot;
use crate::clock::Clock;
use crate::cluster::archive::{WalFile, WalRange};
use crate::cluster::{Cluster, NodeStatus, PgState};
use crate::postgres::archiving::{ArchiveKeeper, Duty};
use crate::postgres::{PostgresControl, Server};
use crate::types::Mono;
use actix::Recipient;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The delay after a failure doubles from the first value to the second.
const FIRST_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(60);

type Snapshots = watch::Receiver<Arc<Snapshot>>;

/// The tasks run as long as the agent.
pub(super) fn start(
    control: &Rc<Server>,
    clock: &Clock,
    snapshots: &Snapshots,
    supervisor: Recipient<WalRetentionChanged>,
) {
    let keeper = control.archive_keeper();
    actix::spawn(keep_updated(Rc::clone(&keeper), Rc::clone(control), snapshots.clone(), supervisor));
    actix::spawn(fill_gaps(keeper, clock.clone(), snapshots.clone()));
}

/// `None` unless the server runs on the cluster's data, no job is at work on it, and the DCS was read recently.
fn steady(snapshot: &Snapshot) -> Option<(&Cluster, &NodeStatus)> {
    let ((cluster, read_at), (status, _)) = snapshot.cluster.as_ref().zip(snapshot.status.as_ref())?;
    let server = &snapshot.server;
    let is_member = server.facts.control.as_ref()?.system_id? == cluster.system_id()?;
    let is_recent = snapshot.cycle_started.since(*read_at) < snapshot.settings.global.ttl;
    let runs = server.state == PgState::Running && server.job.is_none() && server.facts.recovery_target.is_none();
    (is_member && is_recent && runs).then_some((&**cluster, &**status))
}

async fn keep_updated(
    keeper: Rc<ArchiveKeeper>,
    control: Rc<Server>,
    mut snapshots: Snapshots,
    supervisor: Recipient<WalRetentionChanged>,
) {
    let (mut last_cycle, mut last_result) = (None, Ok(()));
    while snapshots.changed().await.is_ok() {
        let snapshot = Arc::clone(&snapshots.borrow_and_update());
        if snapshot.cycle_open || last_cycle.replace(snapshot.cycle_started) == Some(snapshot.cycle_started) {
            continue;
        }
        let Some((cluster, status)) = steady(&snapshot) else { continue };
        let retention = keeper.retention();
        keeper.set_system_id(cluster.system_id());
        let result = keeper.update(cluster, status, control.configuration_loaded()).await;
        if result != last_result
            && let Err(error) = &result
        {
            tracing::warn!("Could not check which WAL is archived: {error}");
        }
        last_result = result;
        if keeper.retention() != retention {
            supervisor.do_send(WalRetentionChanged);
        }
    }
}

/// Takes the files in turn, so that one which always fails does not hold up the others.
#[derive(Default)]
struct Queue {
    last: Option<WalFile>,
    delay: Duration,
    not_before: Option<Mono>,
}

impl Queue {
    fn take(&mut self, ranges: &[WalRange], now: Mono) -> Option<WalFile> {
        if ranges.is_empty() {
            *self = Self::default();
        }
        if self.not_before > Some(now) {
            return None;
        }
        let successor = self.last.map(|last| WalFile { number: last.number + 1, ..last });
        let successor = successor.filter(|file| ranges.iter().any(|range| range.contains(*file)));
        let firsts = || ranges.iter().filter_map(|range| range.files().next());
        self.last = successor.or(firsts().filter(|file| Some(*file) > self.last).min()).or(firsts().min());
        self.last
    }
}

async fn fill_gaps(keeper: Rc<ArchiveKeeper>, clock: Clock, mut snapshots: Snapshots) {
    let mut queues = [Duty::Archive, Duty::LookUp].map(|duty| (duty, Queue::default()));
    while snapshots.changed().await.is_ok() {
        for (duty, queue) in &mut queues {
            loop {
                let snapshot = Arc::clone(&snapshots.borrow());
                let Some((cluster, _)) = steady(&snapshot) else { break };
                let Some(file) = queue.take(&keeper.files(*duty, cluster), clock.mono()) else { break };
                if keeper.carry_out(*duty, file).await {
                    queue.delay = Duration::ZERO;
                } else {
                    queue.delay = (queue.delay * 2).clamp(FIRST_DELAY, MAX_DELAY);
                    queue.not_before = Some(clock.mono() + queue.delay);
                }
            }
        }
    }
}
