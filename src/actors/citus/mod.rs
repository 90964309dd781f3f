//! The Citus manager. On the leader of a worker group it tells the coordinator when the primary changes; on the leader of the
//! coordinator it keeps the table of nodes true. It has a client of the store of its own: no lease waits for it.

mod nodes;
#[cfg(test)]
mod tests;
mod worker;

use crate::actors::messages::{LocalReread, SettingsChanged};
use crate::actors::peers::{PeerTransport, UseTransport};
use crate::api::Snapshot;
use crate::clock::Clock;
use crate::cluster::{Groups, PgState, Role, WorkerChange, WorkerEvent};
use crate::config::{Citus, Settings};
use crate::dcs::AllGroups;
use crate::postgres::PostgresControl;
use crate::types::Mono;
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, WrapFuture};
use nodes::NodeKeeper;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

/// The primary of this member's group is about to change (from a job of the supervisor, which goes on when it is answered).
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AnnounceChange {
    /// What happens.
    pub change: WorkerChange,
    /// Answered when the coordinator has heard of it, or cannot be told.
    pub done: oneshot::Sender<()>,
}

/// Whom a supervisor tells of changes (to the supervisor).
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct AnnounceTo(pub Recipient<AnnounceChange>);

/// The leader of a worker group tells of a change (from the REST API).
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct HearWorker {
    /// What it says.
    pub event: WorkerEvent,
    /// Answered when clients are held up, or go on.
    pub done: oneshot::Sender<()>,
}

/// Read the clusters of all groups (from the REST API).
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ReadGroups {
    /// Dropped when the store does not answer.
    pub answer: oneshot::Sender<Groups>,
}

/// What both halves work with.
#[derive(Clone)]
struct Shared {
    clock: Clock,
    citus: Citus,
    groups: Arc<AllGroups>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    transport: Rc<RefCell<Arc<dyn PeerTransport>>>,
}

impl Shared {
    /// This member leads, and its server accepts writes.
    fn leads(&self) -> bool {
        let (snapshot, now) = (self.snapshots.borrow(), self.clock.mono());
        let holds_lock = |until: Mono| until > now;
        snapshot.lease_until.is_some_and(holds_lock)
            && (snapshot.server.role, snapshot.server.state) == (Role::Primary, PgState::Running)
    }
}

/// The actor.
pub struct CitusManager {
    shared: Shared,
    control: Rc<dyn PostgresControl>,
    events: mpsc::UnboundedSender<HearWorker>,
    heard: Option<mpsc::UnboundedReceiver<HearWorker>>,
    /// Told before [`LocalReread`]. A snapshot may still have the former ones then.
    settings: Option<Arc<Settings>>,
}

impl CitusManager {
    /// A manager for a member of this group.
    #[must_use]
    pub fn new(
        clock: Clock,
        citus: Citus,
        groups: AllGroups,
        control: Rc<dyn PostgresControl>,
        snapshots: watch::Receiver<Arc<Snapshot>>,
        transport: Arc<dyn PeerTransport>,
    ) -> Self {
        let (events, heard) = mpsc::unbounded_channel();
        let transport = Rc::new(RefCell::new(transport));
        let shared = Shared { clock, citus, groups: Arc::new(groups), snapshots, transport };
        Self { shared, control, events, heard: Some(heard), settings: None }
    }
}

impl Actor for CitusManager {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let Some(heard) = self.heard.take() else { return };
        let shared = self.shared.clone();
        let work = if shared.citus.is_coordinator() {
            futures_util::future::Either::Left(NodeKeeper::new(shared, Rc::clone(&self.control), heard).run())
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
        let budget = self.shared.snapshots.borrow().settings.global.retry_timeout;
        actix::spawn(async move {
            if let Ok(groups) = store.load(budget).await {
                drop(message.answer.send(groups));
            }
        });
    }
}

impl Handler<HearWorker> for CitusManager {
    type Result = ();

    /// Where nobody listens the caller is answered by the end of the channel.
    fn handle(&mut self, message: HearWorker, _: &mut Self::Context) {
        if self.events.send(message).is_err() {
            tracing::debug!("event of a worker passed over: this member keeps no table of nodes");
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
