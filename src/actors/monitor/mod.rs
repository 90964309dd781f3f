//! The PostgreSQL monitor: owns the status query, whose result concurrent requests share. It also polls a primary whose
//! commits need a standby's confirmation, to find blocked commits, and wakes the coordinator when a standby stalls.

pub mod checkup;
#[cfg(test)]
mod tests;

use super::messages::{AskStatus, QueryStatus, StatusOutcome, StatusResponse, TimedStatus, Wake};
use super::monitor::checkup::Waiters;
use crate::api::Freshness;
use crate::clock::Clock;
use crate::cluster::NodeStatus;
use crate::ha::sync::stalls::Stalls;
use crate::ha::sync::waits::Waits;
use crate::postgres::{MonitorControl, PgError};
use crate::reports::ServerCheckup;
use crate::types::Mono;
use actix::{Actor, AsyncContext, Context, Handler, Message, Recipient, SpawnHandle};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{debug, warn};

/// The query times out after two attempts of 5 s. This limit covers a connection that hangs beyond that.
const QUERY_TIMEOUT: Duration = Duration::from_secs(12);
/// After a query has been pending this long, the server counts as unresponsive: the last status is no longer reused,
/// and a REST request waits only if its own time limit is longer than the query has taken so far.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(1);
/// A lasting error is logged again after this time, because the cycle's own line does not name it.
const REPEAT_AFTER: Duration = Duration::from_secs(20);

pub struct PostgresMonitor {
    control: Rc<dyn MonitorControl>,
    clock: Clock,
    supervisor: Recipient<StatusOutcome>,
    /// The last status; `None` if the last query failed.
    last: Option<TimedStatus>,
    /// The requests that wait for the running query; `None` if no query runs.
    running: Option<Waiting>,
    next_ask: u64,
    /// The last error logged, and when.
    complaint: Option<(String, Mono)>,
    waiters: Waiters,
    stalls: Stalls,
    waits: Waits,
    next_poll: Option<SpawnHandle>,
    coordinator: Option<Recipient<Wake>>,
}

struct Waiting {
    since: Mono,
    cycles: Vec<QueryStatus>,
    asks: Vec<WaitingAsk>,
}

struct WaitingAsk {
    id: u64,
    request: AskStatus,
    /// The running query began too early for this request.
    needs_next_query: bool,
}

/// The query has finished.
#[derive(Message)]
#[rtype(result = "()")]
struct Queried(Result<NodeStatus, PgError>);

/// A REST API request has reached its time limit.
#[derive(Message)]
#[rtype(result = "()")]
struct Impatient(u64);

impl PostgresMonitor {
    /// `supervisor` is notified after each query whether the server responded.
    #[must_use]
    pub fn new(control: Rc<dyn MonitorControl>, clock: Clock, supervisor: Recipient<StatusOutcome>) -> Self {
        Self {
            control,
            clock,
            supervisor,
            last: None,
            running: None,
            next_ask: 0,
            complaint: None,
            waiters: Waiters::default(),
            stalls: Stalls::default(),
            waits: Waits::default(),
            next_poll: None,
            coordinator: None,
        }
    }

    /// Wakes `coordinator` when a synchronous standby stalls.
    #[must_use]
    pub fn waking(self, coordinator: Recipient<Wake>) -> Self {
        Self { coordinator: Some(coordinator), ..self }
    }

    /// Marks the stalled standbys and blocked commits in `status` and schedules the next poll.
    fn watch_standbys(&mut self, status: &mut NodeStatus, context: &mut Context<Self>) {
        let now = self.clock.mono();
        if self.stalls.note(status, now)
            && let Some(coordinator) = &self.coordinator
        {
            coordinator.do_send(Wake::StandbyStalled);
        }
        if let Some(planned) = self.next_poll.take() {
            context.cancel_future(planned);
        }
        let delays = [self.stalls.next_poll(status, now), self.waits.note(status, self.clock.wall())];
        self.next_poll = delays.into_iter().flatten().min().map(|delay| {
            context.run_later(delay, |monitor, context| {
                monitor.next_poll = None;
                monitor.join(context);
            })
        });
    }

    /// Warns about unexpected errors, such as a wrong password or a hung server, but not about a server that is down,
    /// starting or stopping.
    fn complain(&mut self, error: &PgError) {
        let reason = &error.to_string();
        debug!("no status: {reason}");
        let now = self.clock.mono();
        let is_repeated =
            matches!(&self.complaint, Some((last, at)) if last == reason && now.since(*at) < REPEAT_AFTER);
        if !matches!(error, PgError::ServerDown(_)) && !is_repeated {
            warn!("The status query to PostgreSQL failed: {reason}");
            self.complaint = Some((reason.to_owned(), now));
        }
    }

    /// Runs a checkup of the machine and the server.
    pub(super) fn look(&self, response: oneshot::Sender<ServerCheckup>) {
        self.waiters.join(&self.control, self.clock.mono(), response);
    }

    /// How long the running query has been pending.
    fn pending_for(&self, now: Mono) -> Duration {
        self.running.as_ref().map_or(Duration::ZERO, |waiting| now.since(waiting.since))
    }

    /// Starts a query unless one is running, and returns its list of waiting requests.
    fn join(&mut self, context: &mut Context<Self>) -> &mut Waiting {
        let (control, me, since) = (Rc::clone(&self.control), context.address(), self.clock.mono());
        self.running.get_or_insert_with(|| {
            actix::spawn(async move {
                let result = timeout(QUERY_TIMEOUT, control.status()).await;
                let timed_out = || Err(PgError::TimedOut("the status query hangs".to_owned()));
                me.do_send(Queried(result.unwrap_or_else(|_| timed_out())));
            });
            Waiting { since, cycles: Vec::new(), asks: Vec::new() }
        })
    }
}

impl Actor for PostgresMonitor {
    type Context = Context<Self>;
}

impl Handler<QueryStatus> for PostgresMonitor {
    type Result = ();

    fn handle(&mut self, message: QueryStatus, context: &mut Self::Context) {
        let cycles = &mut self.join(context).cycles;
        cycles.push(message);
        if cycles.len() > 1 {
            // An earlier cycle has timed out on this query. The supervisor probes the port from now on.
            self.supervisor.do_send(StatusOutcome::NoResponse);
        }
    }
}

impl Handler<AskStatus> for PostgresMonitor {
    type Result = ();

    fn handle(&mut self, message: AskStatus, context: &mut Self::Context) {
        let now = self.clock.mono();
        if self.last.as_ref().is_some_and(|last| last.is_fresh(now, message.freshness)) {
            return give(message.response, self.last.clone());
        }
        if self.pending_for(now) >= UNRESPONSIVE_AFTER.max(message.time_limit) {
            return give(message.response, None);
        }
        let id = self.next_ask;
        self.next_ask += 1;
        context.notify_later(Impatient(id), message.time_limit);
        let needs_next_query = message.freshness == Freshness::Current && self.running.is_some();
        self.join(context).asks.push(WaitingAsk { id, request: message, needs_next_query });
    }
}

impl Handler<Impatient> for PostgresMonitor {
    type Result = ();

    fn handle(&mut self, message: Impatient, _: &mut Self::Context) {
        let Some(waiting) = &mut self.running else { return };
        let Some(place) = waiting.asks.iter().position(|ask| ask.id == message.0) else { return };
        let AskStatus { freshness, response, .. } = waiting.asks.swap_remove(place).request;
        // Members wait for longer than `SILENCE`, and must still see a slow primary.
        let is_reusable = freshness == Freshness::Current || self.pending_for(self.clock.mono()) < UNRESPONSIVE_AFTER;
        give(response, self.last.clone().filter(|last| is_reusable && freshness.accepts_earlier(&last.status)));
    }
}

impl Handler<Queried> for PostgresMonitor {
    type Result = ();

    fn handle(&mut self, message: Queried, context: &mut Self::Context) {
        let Some(waiting) = self.running.take() else { return };
        self.supervisor.do_send(match &message.0 {
            Ok(_) => StatusOutcome::Answered,
            Err(PgError::Sql(_)) => StatusOutcome::Rejected,
            Err(_) => StatusOutcome::NoResponse,
        });
        self.last = match message.0 {
            Ok(mut status) => {
                self.watch_standbys(&mut status, context);
                self.complaint = None;
                Some(TimedStatus {
                    status: Arc::new(status),
                    at: self.clock.mono(),
                    session_end: self.control.status_session(),
                })
            }
            Err(error) => {
                self.complain(&error);
                None
            }
        };
        let status = self.last.as_ref().map(|last| Arc::clone(&last.status));
        for request in waiting.cycles {
            let status = status.as_deref().cloned();
            request.reply.do_send(StatusResponse { ticket: request.ticket, status });
        }
        for ask in waiting.asks {
            if ask.needs_next_query {
                self.join(context).asks.push(WaitingAsk { needs_next_query: false, ..ask });
            } else {
                give(ask.request.response, self.last.clone());
            }
        }
    }
}

fn give(response: oneshot::Sender<Option<TimedStatus>>, status: Option<TimedStatus>) {
    if response.send(status).is_err() {
        debug!("the request for the status was abandoned");
    }
}
