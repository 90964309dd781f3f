//! The Citus manager. On the leader of a worker group it notifies the coordinator of primary changes; on the leader of
//! the coordinator it keeps `pg_dist_node` up to date in each database. It has its own DCS client, so it never delays a
//! lease renewal.

mod databases;
mod nodes;
#[cfg(test)]
mod tests;
mod worker;

use crate::actors::messages::{LocalReread, SettingsChanged};
use crate::actors::peers::{PeerTransport, UseTransport};
use crate::api::Snapshot;
use crate::clock::Clock;
use crate::cluster::{Groups, PgState, Role};
use crate::config::{Citus, Settings};
use crate::dcs::AllGroups;
use crate::postgres::CitusControl;
use crate::reports::{WorkerChange, WorkerEvent};
use crate::types::Mono;
use actix::{Actor, AsyncContext, Context, Handler, Message, Recipient, WrapFuture};
use futures_util::future::join_all;
use nodes::NodeUpdater;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

/// The primary of this member's group is about to change. Sent by a supervisor job, which waits for `done`.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AnnounceChange {
    pub change: WorkerChange,
    /// Completed when the coordinator has been notified or cannot be reached.
    pub done: oneshot::Sender<()>,
}

/// Sets the recipient of the supervisor's [`AnnounceChange`] messages.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct AnnounceTo(pub Recipient<AnnounceChange>);

/// An event from the leader of a worker group, received by the REST API.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct HearWorker {
    pub event: WorkerEvent,
    /// Completed when the event has been applied, that is, clients are blocked or released.
    pub done: oneshot::Sender<()>,
}

/// Reads the clusters of all groups for the REST API.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ReadGroups {
    /// Dropped if the DCS does not respond.
    pub response: oneshot::Sender<Groups>,
}

/// State shared by the worker side and the coordinator side.
#[derive(Clone)]
struct Shared {
    clock: Clock,
    citus: Citus,
    groups: Arc<AllGroups>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    transport: Rc<RefCell<Arc<dyn PeerTransport>>>,
}

impl Shared {
    /// Whether this member is the leader and its server accepts writes.
    fn leads(&self) -> bool {
        let (snapshot, now) = (self.snapshots.borrow(), self.clock.mono());
        let holds_lock = |until: Mono| until > now;
        snapshot.lease_until.is_some_and(holds_lock)
            && (snapshot.server.role, snapshot.server.state) == (Role::Primary, PgState::Running)
    }
}

pub struct CitusManager {
    shared: Shared,
    control: Rc<dyn CitusControl>,
    /// The inbox of each database's node updater.
    updaters: Vec<mpsc::UnboundedSender<HearWorker>>,
    /// Arrives before [`LocalReread`], when the snapshot may still hold the previous settings.
    settings: Option<Arc<Settings>>,
}

impl CitusManager {
    #[must_use]
    pub fn new(
        clock: Clock,
        citus: Citus,
        groups: AllGroups,
        control: Rc<dyn CitusControl>,
        snapshots: watch::Receiver<Arc<Snapshot>>,
        transport: Arc<dyn PeerTransport>,
    ) -> Self {
        let transport = Rc::new(RefCell::new(transport));
        let shared = Shared { clock, citus, groups: Arc::new(groups), snapshots, transport };
        Self { shared, control, updaters: Vec::new(), settings: None }
    }
}

impl Actor for CitusManager {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let (shared, last_read) = (self.shared.clone(), Rc::default());
        for database in &shared.citus.databases {
            ctx.spawn(databases::prepare(shared.clone(), Rc::clone(&self.control), database.clone()).into_actor(self));
            if shared.citus.is_coordinator() {
                let (events, inbox) = mpsc::unbounded_channel();
                self.updaters.push(events);
                let (control, last_read) = (Rc::clone(&self.control), Rc::clone(&last_read));
                ctx.spawn(NodeUpdater::new(shared.clone(), control, database, inbox, last_read).run().into_actor(self));
            }
        }
        if !shared.citus.is_coordinator() {
            ctx.spawn(worker::tell_of_promotions(shared).into_actor(self));
        }
    }
}

impl Handler<AnnounceChange> for CitusManager {
    type Result = ();

    fn handle(&mut self, message: AnnounceChange, _: &mut Self::Context) {
        let shared = self.shared.clone();
        actix::spawn(async move {
            if !shared.citus.is_coordinator() {
                worker::announce(&shared, message.change).await;
            }
            if message.done.send(()).is_err() {
                tracing::debug!("the job that announced {} was cancelled", message.change.as_str());
            }
        });
    }
}

impl Handler<ReadGroups> for CitusManager {
    type Result = ();

    fn handle(&mut self, message: ReadGroups, _: &mut Self::Context) {
        let store = Arc::clone(&self.shared.groups);
        let time_limit = self.shared.snapshots.borrow().settings.global.retry_timeout;
        actix::spawn(async move {
            if let Ok(groups) = store.load(time_limit).await {
                drop(message.response.send(groups));
            }
        });
    }
}

impl Handler<HearWorker> for CitusManager {
    type Result = ();

    /// The caller waits for all databases. Its channel is closed if none has applied the event.
    fn handle(&mut self, HearWorker { event, done }: HearWorker, _: &mut Self::Context) {
        // All updaters get the events in the same order, so none blocks one group while another blocks a second.
        let pass_on = |updater: &mpsc::UnboundedSender<HearWorker>| {
            let (done, applied) = oneshot::channel();
            updater.send(HearWorker { event: event.clone(), done }).ok().map(|()| applied)
        };
        let applied = join_all(self.updaters.iter().filter_map(pass_on));
        actix::spawn(async move {
            if applied.await.iter().any(Result::is_ok) && done.send(()).is_err() {
                tracing::debug!("group {} did not wait for its event", event.group);
            }
        });
    }
}

impl Handler<UseTransport> for CitusManager {
    type Result = ();

    fn handle(&mut self, message: UseTransport, _: &mut Self::Context) {
        *self.shared.transport.borrow_mut() = message.0;
    }
}

impl Handler<SettingsChanged> for CitusManager {
    type Result = ();

    fn handle(&mut self, message: SettingsChanged, _: &mut Self::Context) {
        self.settings = Some(message.0);
    }
}

impl Handler<LocalReread> for CitusManager {
    type Result = ();

    fn handle(&mut self, _: LocalReread, _: &mut Self::Context) {
        let settings = self.settings.clone().unwrap_or_else(|| self.shared.snapshots.borrow().settings.clone());
        self.shared.groups.adopt(&settings.store);
    }
}
