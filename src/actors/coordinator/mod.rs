//! The coordinator: owns the view and drives each cycle between the rules and the other actors. It has no rules and no
//! connections. A reply that misses its deadline is ignored for the rest of the cycle.

mod cycle;
mod cycle_log;
mod failsafe;
mod handlers;
mod lead;
mod lease_timeout;
pub mod me;
mod requests;
mod routing;
mod run_cycle;
mod schedule;
mod state;

#[cfg(test)]
mod tests;

pub(super) use cycle_log::lines as log_lines;

use crate::actors::config_store::{ApplyDynamic, DataDirExists};
use crate::actors::journal::Journal;
use crate::actors::messages::{Execute, LoadCluster, Observe, QueryStatus, Ticket};
use crate::actors::rest::snapshot_publisher::SnapshotPublisher;
use crate::actors::watchdog::LeadRenewed;
use crate::clock::Clock;
use crate::config::Settings;
use crate::fencing::Fencing;
use crate::ha::memory::FailsafeCaller;
use crate::ha::{Exit, Memory, Round, View, WatchdogReport};
use crate::types::Mono;
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Message, Recipient, WrapFuture};
use cycle::OpenCycle;
use requests::Requests;
use serde_json::{Map, Value};
use state::{ConfigDelivery, Identity, Planned, ServerState, StoreHealth, Timers};
use std::sync::Arc;

/// The actors that the coordinator sends requests to. Also sent as a message after actors were restarted.
#[derive(Clone, Message)]
#[rtype(result = "()")]
pub struct Partners {
    /// DCS session: the read at the start of a cycle.
    pub load: Recipient<LoadCluster>,
    /// DCS session: commands.
    pub store: Recipient<Execute>,
    /// Supervisor: reports.
    pub observe: Recipient<Observe>,
    /// Supervisor: commands.
    pub server: Recipient<Execute>,
    pub status: Recipient<QueryStatus>,
    pub slots: Recipient<Execute>,
    pub sync: Recipient<Execute>,
    pub peers: Recipient<Execute>,
    pub callbacks: Recipient<Execute>,
    /// Watchdog: commands.
    pub watchdog: Recipient<Execute>,
    /// Only in a cluster that `patroni init` created.
    pub membership: Option<Recipient<Execute>>,
    /// Watchdog and supervisor: lease renewals.
    pub renewals: Vec<Recipient<LeadRenewed>>,
    /// Config store: the dynamic configuration that a cycle has read.
    pub config: Recipient<ApplyDynamic>,
    /// Config store: the data directory exists.
    pub data_dir_seen: Recipient<DataDirExists>,
}

/// The constructor arguments of a [`Coordinator`].
pub struct Parts {
    pub clock: Clock,
    /// The rules ([`crate::ha`]'s `decide`).
    pub decide: fn(&View) -> Round,
    pub partners: Partners,
    pub fence: Box<dyn Fencing>,
    pub publisher: SnapshotPublisher,
    pub journal: Journal,
    /// Notified when the process must exit.
    pub lifecycle: Recipient<AgentDone>,
    /// Checks after each cycle that all actors are alive.
    pub actor_check: Recipient<CheckActors>,
    pub settings: Arc<Settings>,
    /// The effective dynamic configuration: from the DCS, the cache file or `bootstrap.dcs`.
    pub dynamic: Arc<Map<String, Value>>,
    /// The memory of an earlier coordinator in this process.
    pub memory: Memory,
}

/// Shuts the agent down (SIGTERM, SIGINT): the rules stop PostgreSQL, then [`AgentDone`] follows.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct StopAgent;

/// Tells the lifecycle actor that the rules have decided to exit.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct AgentDone(pub Exit);

/// Asks the lifecycle actor to check that all actors are alive. Sent after each cycle and when the coordinator stops.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct CheckActors;

/// Requests the explanation of the latest cycle, if one has run.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ReadJournal {
    pub response: tokio::sync::oneshot::Sender<Option<crate::ha::explanation::Explanation>>,
}

pub struct Coordinator {
    clock: Clock,
    decide: fn(&View) -> Round,
    partners: Partners,
    fence: Box<dyn Fencing>,
    publisher: SnapshotPublisher,
    journal: Journal,
    lifecycle: Recipient<AgentDone>,
    actor_check: Recipient<CheckActors>,
    settings: Arc<Settings>,
    identity: Identity,
    config: ConfigDelivery,
    server: ServerState,
    store: StoreHealth,
    timers: Timers,
    watchdog: WatchdogReport,
    memory: Memory,
    /// The sender of the last accepted failsafe call.
    caller: Option<FailsafeCaller>,
    /// How often the fence had fired at the last check.
    fenced: u64,
    requests: Requests,
    stopping: bool,
    /// [`AgentDone`] was sent; no cycle follows.
    finished: bool,
    number: u64,
    cycle: Option<OpenCycle>,
}

impl Coordinator {
    /// The first cycle begins as soon as the actor starts.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        let fenced = parts.fence.fired();
        let watchdog = lead::unseen_watchdog(parts.settings.watchdog.mode);
        Self {
            identity: Identity { api_url: parts.settings.restapi.api_url(), host: None, me: None },
            config: ConfigDelivery { effective: parts.dynamic, applied: None, offered: None },
            server: ServerState::default(),
            store: StoreHealth::default(),
            timers: Timers::new(&parts.clock),
            clock: parts.clock,
            decide: parts.decide,
            partners: parts.partners,
            fence: parts.fence,
            publisher: parts.publisher,
            journal: parts.journal,
            lifecycle: parts.lifecycle,
            actor_check: parts.actor_check,
            settings: parts.settings,
            watchdog,
            memory: parts.memory,
            caller: None,
            fenced,
            requests: Requests::default(),
            stopping: false,
            finished: false,
            number: 0,
            cycle: None,
        }
    }

    /// Whether the ticket belongs to the open cycle.
    fn is_current(&self, ticket: Ticket) -> bool {
        self.cycle.as_ref().is_some_and(|c| c.number == ticket.cycle)
    }

    /// Schedules the next cycle for `at`, unless one is scheduled earlier.
    fn plan(&mut self, at: Mono, woken: bool, ctx: &mut Context<Self>) {
        if self.finished || self.timers.next.as_ref().is_some_and(|n| n.at <= at) {
            return;
        }
        if let Some(planned) = self.timers.next.take() {
            ctx.cancel_future(planned.timer);
        }
        let alarm = self.timers.alarm.clone();
        let rings = async move { alarm.until(at).await };
        let timer = ctx.spawn(rings.into_actor(self).map(move |(), act, ctx| {
            act.timers.next = None;
            act.begin(woken, ctx);
        }));
        self.timers.next = Some(Planned { at, timer });
    }
}

impl Actor for Coordinator {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        // A burst holds the replies of at most one cycle, and wake-ups coalesce.
        ctx.set_mailbox_capacity(256);
        self.begin(true, ctx);
    }

    fn stopped(&mut self, _ctx: &mut Self::Context) {
        self.actor_check.do_send(CheckActors);
    }
}
