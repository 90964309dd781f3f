//! The Citus manager. On the leader of a worker group it notifies the coordinator of primary changes; on the leader of
//! the coordinator it keeps `pg_dist_node` up to date. It has its own DCS client, so it never delays a lease renewal.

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
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, WrapFuture};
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
    events: mpsc::UnboundedSender<HearWorker>,
    inbox: Option<mpsc::UnboundedReceiver<HearWorker>>,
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
        let (events, inbox) = mpsc::unbounded_channel();
        let transport = Rc::new(RefCell::new(transport));
        let shared = Shared { clock, citus, groups: Arc::new(groups), snapshots, transport };
        Self { shared, control, events, inbox: Some(inbox), settings: None }
    }
}

impl Actor for CitusManager {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let Some(inbox) = self.inbox.take() else { return };
        let shared = self.shared.clone();
        let work = if shared.citus.is_coordinator() {
            futures_util::future::Either::Left(NodeUpdater::new(shared, Rc::clone(&self.control), inbox).run())
        } else {
            futures_util::future::Either::Right(worker::tell_of_promotions(shared))
        };
        ctx.spawn(work.into_actor(self).map(|(), _, _| ()));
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

    /// If no node updater runs, the message is dropped, which closes the caller's channel.
    fn handle(&mut self, message: HearWorker, _: &mut Self::Context) {
        if self.events.send(message).is_err() {
            tracing::debug!("ignoring a worker event: this member does not maintain pg_dist_node");
        }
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
