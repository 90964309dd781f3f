//! Keeps `pg_dist_node` of one database in line with all groups. Runs on the leader of the coordinator.
//!
//! Before a worker's primary changes, its row gets a different address in a transaction that stays open. Statements
//! that use the node block, and continue on the new primary after the commit. The transaction always ends at its
//! deadline.

use super::{HearWorker, Shared};
use crate::cluster::{Cluster, Groups};
use crate::config::Citus;
use crate::ha::citus_nodes::{GroupNodes, Hold, has_primary, steps, suspend};
use crate::postgres::mpp::NodeTable;
use crate::postgres::{CitusControl, PgError};
use crate::reports::{NodeStep, WorkerChange, WorkerEvent};
use crate::sys::Alarm;
use crate::types::Mono;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tracing::{debug, info, warn};

/// PostgreSQL terminates the transaction if it is still open this long after its deadline.
const OVERDUE: Duration = Duration::from_secs(5);
/// Delay before the first retry of a failed step. Later retries happen once per cycle.
const AGAIN: Duration = Duration::from_secs(1);
/// Blocking statements are cancelled after this time, unless the event specifies another.
const COOLDOWN: Duration = Duration::from_secs(10);

/// An open transaction that blocks the clients of a group.
struct Held {
    group: u32,
    hold: Hold,
    until: Mono,
}

/// A queued event.
struct Waiting {
    message: HearWorker,
    until: Mono,
}

/// The groups as they were last read, and the cycle of that read. The updaters of all databases share it.
pub(super) type LastRead = Rc<tokio::sync::Mutex<Option<(Mono, Rc<Groups>)>>>;

pub(super) struct NodeUpdater {
    shared: Shared,
    control: Rc<dyn CitusControl>,
    database: String,
    last_read: LastRead,
    inbox: UnboundedReceiver<HearWorker>,
    waiting: VecDeque<Waiting>,
    table: Option<Box<dyn NodeTable>>,
    held: Option<Held>,
    /// Start time of the cycle after which the table was last compared.
    compared: Option<Mono>,
    /// When to retry a failed step.
    again: Option<Mono>,
    /// The last error logged, to avoid repeating it in every cycle.
    problem: String,
}

impl NodeUpdater {
    pub(super) fn new(
        shared: Shared,
        control: Rc<dyn CitusControl>,
        database: &str,
        inbox: UnboundedReceiver<HearWorker>,
        last_read: LastRead,
    ) -> Self {
        Self {
            shared,
            control,
            database: database.to_owned(),
            last_read,
            inbox,
            waiting: VecDeque::new(),
            table: None,
            held: None,
            compared: None,
            again: None,
            problem: String::new(),
        }
    }

    /// Runs until the agent exits.
    pub(super) async fn run(mut self) {
        let alarm = Alarm::new(self.shared.clock.clone());
        loop {
            let until = self.held.as_ref().map(|held| held.until);
            let next = until.into_iter().chain(self.again).min();
            tokio::select! {
                biased;
                () = async { alarm.until(next.unwrap_or_default()).await }, if next.is_some() => {
                    if until == next {
                        self.roll_back().await;
                    } else {
                        (self.again, self.compared) = (None, None);
                        *self.last_read.lock().await = None;
                    }
                }
                message = self.inbox.recv() => match message {
                    Some(message) => {
                        let until = self.shared.clock.mono() + message.event.timeout;
                        self.waiting.push_back(Waiting { message, until });
                    }
                    None => return,
                },
                changed = self.shared.snapshots.changed() => if changed.is_err() {
                    return;
                },
            }
            if self.shared.leads() {
                let done = self.work().await;
                self.note(done);
            } else {
                // Closing the session also ends its transaction.
                (self.table, self.held, self.compared, self.again) = (None, None, None, None);
                self.waiting.clear();
            }
        }
    }

    /// After an error, drops the session so that the table is reread over a new one.
    fn note(&mut self, done: Result<(), PgError>) {
        let Err(error) = done else { return };
        (self.table, self.held) = (None, None);
        let text = error.to_string();
        if text == self.problem {
            debug!("pg_dist_node: {text}");
            return;
        }
        warn!("could not update pg_dist_node in the database {}, retrying in the next cycle: {text}", self.database);
        self.problem = text;
        self.again = Some(self.shared.clock.mono() + AGAIN);
    }

    async fn roll_back(&mut self) {
        let Some(held) = self.held.take() else { return };
        warn!("Rolling back transaction: group {} got no new primary in time; its clients are released", held.group);
        let done = match &self.table {
            Some(table) => table.rollback().await,
            None => Ok(()),
        };
        self.note(done);
    }

    /// Handles queued events, one group at a time, then the changes that no event has announced.
    async fn work(&mut self) -> Result<(), PgError> {
        let now = self.shared.clock.mono();
        self.waiting.retain(|waiting| waiting.until > now);
        while let Some(at) = self.waiting.iter().position(|waiting| self.may_change(waiting.message.event.group)) {
            let Some(Waiting { message, .. }) = self.waiting.remove(at) else { break };
            self.handle(&message.event).await?;
            // The manager may have stopped.
            let _ = message.done.send(());
        }
        let (cycle, is_open) = {
            let snapshot = self.shared.snapshots.borrow();
            (snapshot.cycle_started, snapshot.cycle_open)
        };
        if !is_open && self.compared != Some(cycle) {
            self.compared = Some(cycle);
            if let Some(groups) = self.groups(Some(cycle)).await {
                self.compare(&groups).await?;
                self.problem.clear();
            }
        }
        Ok(())
    }

    /// Citus allows only one transaction at a time to change the table.
    fn may_change(&self, group: u32) -> bool {
        self.held.as_ref().is_none_or(|held| held.group == group)
    }

    /// A read from `cycle` is reused. The reads are serialized, so no updater gets an older one than it has had.
    async fn groups(&self, cycle: Option<Mono>) -> Option<Rc<Groups>> {
        let mut last = self.last_read.lock().await;
        if let Some((_, groups)) = last.as_ref().filter(|(read_in, _)| Some(*read_in) == cycle) {
            return Some(Rc::clone(groups));
        }
        let snapshot = Arc::clone(&self.shared.snapshots.borrow());
        match self.shared.groups.load(snapshot.settings.global.retry_timeout).await {
            Ok(groups) => Some(Rc::clone(&last.insert((snapshot.cycle_started, Rc::new(groups))).1)),
            Err(error) => {
                warn!("the groups of the Citus cluster could not be read: {error}");
                None
            }
        }
    }

    async fn table(&mut self) -> Result<&dyn NodeTable, PgError> {
        if self.table.is_none() {
            self.table = Some(self.control.node_table(&self.database).await?);
        }
        self.table.as_deref().ok_or_else(|| PgError::NoConnection("no session".to_owned()))
    }

    async fn handle(&mut self, event: &WorkerEvent) -> Result<(), PgError> {
        let groups = self.groups(None).await.unwrap_or_default();
        let cluster = groups
            .get(&event.group)
            .filter(|cluster| cluster.leader_name().is_some_and(|leader| *leader == event.leader.as_str()));
        let Some((cluster, wanted)) = cluster.and_then(|cluster| Some((cluster, GroupNodes::of(cluster)?))) else {
            info!("Discarding event {}", event.to_json());
            return Ok(());
        };
        let until = self.shared.clock.mono() + event.timeout;
        let hold = match event.change {
            WorkerChange::AfterPromote => return self.finish(event.group, cluster, event.cooldown).await,
            WorkerChange::BeforeDemote => {
                let suspended = match self.held.take() {
                    Some(held) => held.hold.suspended,
                    None => {
                        let table = self.table().await?.rows().await?;
                        let Some((former, step)) = suspend(event.group, &table) else { return Ok(()) };
                        self.begin_with(&[step], event.timeout, event.cooldown).await?;
                        Some(former)
                    }
                };
                Hold { suspended, leaving: Some(event.leader.clone()) }
            }
            WorkerChange::BeforePromote => {
                let steps = self.steps(event.group, &wanted).await?;
                if self.held.is_some() {
                    self.apply(&steps, event.cooldown).await?;
                } else if steps.iter().any(|step| matches!(step, NodeStep::Update(..))) {
                    self.begin_with(&steps, event.timeout, event.cooldown).await?;
                } else {
                    // An unregistered group has no clients to block.
                    return Ok(());
                }
                Hold::default()
            }
        };
        self.held = Some(Held { group: event.group, hold, until });
        Ok(())
    }

    async fn steps(&mut self, group: u32, wanted: &GroupNodes) -> Result<Vec<NodeStep>, PgError> {
        let table = self.table().await?.rows().await?;
        Ok(steps(group, &table, self.held.as_ref().map(|held| &held.hold), wanted))
    }

    async fn begin_with(&mut self, steps: &[NodeStep], lasts: Duration, cooldown: Duration) -> Result<(), PgError> {
        self.table().await?.begin(lasts + OVERDUE).await?;
        self.apply(steps, cooldown).await
    }

    async fn apply(&mut self, steps: &[NodeStep], cooldown: Duration) -> Result<(), PgError> {
        let table = self.table().await?;
        for step in steps {
            debug!("pg_dist_node: {step:?}");
            table.apply(step, cooldown).await?;
        }
        Ok(())
    }

    /// Updates the rows of a group and releases its clients.
    async fn finish(&mut self, group: u32, cluster: &Cluster, cooldown: Duration) -> Result<(), PgError> {
        let Some(wanted) = GroupNodes::of(cluster) else { return Ok(()) };
        let steps = self.steps(group, &wanted).await?;
        match (self.held.is_some(), steps.len()) {
            (true, _) => self.apply(&steps, cooldown).await?,
            (false, 0) => return Ok(()),
            // A single statement needs no explicit transaction.
            (false, 1) => return self.apply(&steps, cooldown).await,
            (false, _) => self.begin_with(&steps, cooldown, cooldown).await?,
        }
        self.held = None;
        self.table().await?.commit().await
    }

    /// Compares all groups with the table. While the clients of a group are blocked, compares only that group.
    async fn compare(&mut self, groups: &Groups) -> Result<(), PgError> {
        let mut problem = Ok(());
        for (group, cluster) in groups {
            let has_primary = has_primary(cluster, self.held.as_ref().map(|held| &held.hold));
            // This member is the coordinator's leader, even if its member key does not show that yet.
            if self.may_change(*group) && (has_primary || *group == Citus::COORDINATOR) {
                let done = self.finish(*group, cluster, COOLDOWN).await;
                if done.is_err() {
                    // An error in one group must not block the others.
                    (self.table, self.held) = (None, None);
                    problem = done;
                }
            }
        }
        problem
    }
}
