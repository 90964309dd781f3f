//! The lifecycle actor: builds the actors, forwards signals, restarts failed actors where that is safe, and otherwise
//! exits the process.
//!
//! actix does not restart an actor that has panicked, so this actor checks that each mailbox is still connected.

mod addresses;
mod departure;
mod start;
mod unique_name;

pub use addresses::StoreFactory;
pub use start::{Blueprint, LocalChange, StartError, run};

use super::client_manager::ReleaseClients;
use super::config_store::{Flush, ReloadLocal};
use super::coordinator::{AgentDone, CheckActors, StopAgent};
use super::dcs_session::EndSession;
use super::messages::{ConfirmReload, LocalReread, SettingsChanged};
use super::rest::server::StopRest;
use crate::api::Snapshot;
use crate::clients::Exit;
use crate::clock::Clock;
use crate::config::Settings;
use crate::sys::notify;
use crate::types::Mono;
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseFuture, SpawnHandle, WrapFuture};
use addresses::Addresses;
use futures_util::future::OptionFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The actors are checked after each cycle, and at this interval while the next cycle is overdue.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// A cycle that runs longer than this is hung, because each of its steps has a deadline.
const LONGEST_CYCLE: Duration = Duration::from_secs(300);
/// Maximum wait for the REST server to stop.
const REST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum wait for the cache file of the dynamic configuration. An empty DCS is filled from it, including `pause`.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between lease expiry and process exit after the coordinator has failed.
const FENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Exit code after an internal error.
const BROKEN: i32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub enum Signal {
    /// SIGTERM.
    Stop,
    /// SIGINT: the same, and the proxy does not wait for another agent.
    StopAll,
    /// This member was removed from the cluster: the same, and its key is deleted.
    Leave,
    /// SIGHUP.
    Reload,
}

pub struct Lifecycle {
    clock: Clock,
    addresses: Addresses,
    local_change: LocalChange,
    /// The settings after the last change of the local configuration.
    settings: Arc<Settings>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    /// Receives the exit code.
    end: Option<oneshot::Sender<i32>>,
    stopping: bool,
    /// This member held the leader lock when it was told to stop.
    has_led: bool,
    is_removed: bool,
    exit: Exit,
    lost: bool,
    /// The timer of the next periodic check.
    next_look: Option<SpawnHandle>,
    /// Time spent waiting for the end of a cycle. This is a sum of timer intervals, because the clock also advances
    /// while the machine or the process is suspended, which does not mean that the cycle hangs.
    waited: Duration,
}

impl Lifecycle {
    fn new(clock: Clock, addresses: Addresses, local_change: LocalChange, end: oneshot::Sender<i32>) -> Self {
        let snapshots = addresses.snapshots.clone();
        let settings = snapshots.borrow().settings.clone();
        Self {
            clock,
            addresses,
            local_change,
            settings,
            snapshots,
            end: Some(end),
            stopping: false,
            has_led: false,
            is_removed: false,
            exit: Exit::MayReturn,
            lost: false,
            next_look: None,
            waited: Duration::ZERO,
        }
    }

    fn end(&mut self, code: i32) {
        if let Some(end) = self.end.take()
            && end.send(code).is_err()
        {
            tracing::error!("the process is already exiting");
        }
    }

    /// Checks that all actors are alive and cycles are running.
    fn look(&mut self, ctx: &mut Context<Self>) {
        if self.lost || self.end.is_none() {
            return;
        }
        let hung = hung_for(&self.snapshots.borrow(), self.clock.mono(), self.waited);
        if let Some(name) = self.addresses.broken_for_good() {
            self.lose(&format!("{name} has failed"), ctx);
        } else if let Some(silence) = hung {
            self.lose(&format!("no HA cycle has started for {} s", silence.as_secs()), ctx);
        } else {
            self.addresses.rebuild();
        }
    }

    /// Schedules a check after `wait`, unless a cycle ends first.
    fn look_after(&mut self, wait: Duration, ctx: &mut Context<Self>) {
        let next = ctx.run_later(wait, move |act, ctx| {
            act.waited = act.waited.saturating_add(wait);
            act.look(ctx);
            act.look_after(LOOK_EVERY, ctx);
        });
        if let Some(old) = self.next_look.replace(next) {
            ctx.cancel_future(old);
        }
    }

    /// Exits after an essential actor has failed. On a primary, waits until the lease has expired, because the fence
    /// runs in this process. Any other server is left running for the next agent to adopt.
    fn lose(&mut self, reason: &str, ctx: &mut Context<Self>) {
        self.lost = true;
        notify::stopping();
        tracing::error!(target: "patroni.__main__", critical = true, "{reason}: Patroni is exiting");
        let snapshot = self.snapshots.borrow().clone();
        let wait = fence_needs(&snapshot, self.clock.mono());
        if !wait.is_zero() {
            tracing::error!("The leader lease is no longer renewed; waiting until it expires");
        }
        ctx.run_later(wait, |act, _ctx| act.end(BROKEN));
    }
}

/// How long the cycles have been stalled, if that exceeds the limit: none started in that time, and none ended during
/// `waited`.
fn hung_for(snapshot: &Snapshot, now: Mono, waited: Duration) -> Option<Duration> {
    let silence = now.since(snapshot.cycle_started).min(waited);
    let limit = LONGEST_CYCLE.max(snapshot.settings.global.loop_wait * 3);
    (silence > limit).then_some(silence)
}

/// How long the fence needs this process, to stop a writable server when its lease expires. During a demotion no lease
/// is published; it expires no later than one granted now.
fn fence_needs(snapshot: &Snapshot, now: Mono) -> Duration {
    let global = &snapshot.settings.global;
    let facts = &snapshot.server.facts;
    let writes = facts.postmaster.is_some() && !facts.recovery_files;
    match snapshot.lease_until {
        _ if global.pause => Duration::ZERO,
        Some(until) => until.since(now) + FENCE_TIMEOUT,
        None if writes => global.ttl + FENCE_TIMEOUT,
        None => Duration::ZERO,
    }
}

impl Actor for Lifecycle {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.look_after(LOOK_EVERY, ctx);
    }
}

impl Handler<CheckActors> for Lifecycle {
    type Result = ();

    /// Normally the next cycle ends before the check scheduled here, so the timer causes no wake-up.
    fn handle(&mut self, _msg: CheckActors, ctx: &mut Self::Context) {
        self.waited = Duration::ZERO;
        self.look(ctx);
        let pace = self.snapshots.borrow().settings.global.loop_wait;
        self.look_after(pace + LOOK_EVERY, ctx);
    }
}

impl Handler<Signal> for Lifecycle {
    type Result = ();

    fn handle(&mut self, msg: Signal, _ctx: &mut Self::Context) {
        self.is_removed |= msg == Signal::Leave;
        if matches!(msg, Signal::StopAll | Signal::Leave) {
            self.exit = Exit::Final;
        }
        match msg {
            Signal::Reload => {
                notify::reloading(Clock::monotonic_micros());
                self.addresses.config.do_send(ReloadLocal);
            }
            _ if self.stopping => tracing::info!("Patroni is already shutting down"),
            Signal::Stop | Signal::StopAll | Signal::Leave => {
                self.stopping = true;
                self.has_led = self.snapshots.borrow().lease_until.is_some();
                notify::stopping();
                // Stop the REST API first, so that health checks stop routing clients to this member.
                let (done, _gone) = oneshot::channel();
                self.addresses.rest.do_send(StopRest { done });
                self.addresses.coordinator.do_send(StopAgent);
            }
        }
    }
}

impl Handler<SettingsChanged> for Lifecycle {
    type Result = ();

    /// The local configuration has changed. [`LocalReread`] follows and handles the files.
    fn handle(&mut self, msg: SettingsChanged, _ctx: &mut Self::Context) {
        self.settings = msg.0;
    }
}

impl Handler<LocalReread> for Lifecycle {
    type Result = ();

    /// Completes a reload, whatever its result. The log file and the certificates for peer requests may have changed,
    /// even if their paths have not.
    fn handle(&mut self, _msg: LocalReread, _ctx: &mut Self::Context) {
        (self.local_change)(&self.settings);
        self.addresses.renew_transport(&self.settings);
        notify::ready();
    }
}

impl Handler<ConfirmReload> for Lifecycle {
    type Result = ResponseFuture<Result<(), String>>;

    fn handle(&mut self, msg: ConfirmReload, _ctx: &mut Self::Context) -> Self::Result {
        let Addresses { session, rest, supervisor, .. } = &self.addresses;
        let (store, api, server) = (session.send(msg), rest.send(msg), supervisor.send(msg));
        Box::pin(async move {
            let (store, api, server) = tokio::try_join!(store, api, server).map_err(|error| error.to_string())?;
            store.and(api).and(server)
        })
    }
}

impl Handler<AgentDone> for Lifecycle {
    type Result = ();

    fn handle(&mut self, msg: AgentDone, ctx: &mut Self::Context) {
        notify::stopping();
        let (done, gone) = oneshot::channel();
        self.addresses.rest.do_send(StopRest { done });
        let released = self.addresses.clients.send(ReleaseClients(self.exit));
        let (done, saved) = oneshot::channel();
        self.addresses.config.do_send(Flush(done));
        let (incidents, audit) = (self.addresses.incidents.clone(), self.addresses.audit.clone());
        let (session, settings) = (self.addresses.session.clone(), Arc::clone(&self.snapshots.borrow().settings));
        let (has_led, is_removed) = (self.has_led, self.is_removed);
        let stopped = async move {
            let store = async {
                // Otherwise the member key is not deleted: until it expires, it shows this member as stopped.
                if is_removed {
                    session.send(EndSession(settings.global.retry_timeout)).await.unwrap_or_default();
                } else if has_led {
                    departure::await_successor(&session, &settings).await;
                }
            };
            tokio::join!(incidents.finish(), OptionFuture::from(audit.as_ref().map(|it| it.finish())), store);
            if let Err(error) = released.await {
                tracing::warn!("the client manager has failed: {error}");
            }
            if tokio::time::timeout(REST_TIMEOUT, gone).await.is_err() {
                tracing::warn!("the REST API did not stop in time");
            }
            if tokio::time::timeout(SAVE_TIMEOUT, saved).await.is_err() {
                tracing::warn!("patroni.dynamic.json may be out of date: check the disk of the data directory");
            }
        };
        ctx.spawn(stopped.into_actor(self).map(move |(), act, _ctx| act.end(msg.0.code)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::rest::snapshot_publisher::SnapshotPublisher;
    use crate::test_settings::settings;

    #[test]
    fn a_suspended_machine_does_not_count_as_a_hung_cycle() {
        let started = Mono(Duration::from_secs(1000));
        let (_, snapshots) = SnapshotPublisher::new(Arc::new(settings(|_| ())), started, Arc::new(|| (0, 0)));
        let hung = |passed, waited| {
            let now = started + Duration::from_secs(passed);
            hung_for(&snapshots.borrow(), now, Duration::from_secs(waited)).map(|silence| silence.as_secs())
        };
        assert_eq!(hung(900, 0), None, "the cycle ended after all");
        assert_eq!(hung(900, 15), None, "the cycle is still running");
        assert_eq!(hung(300, 315), None, "the cycle started after a long wait");
        assert_eq!(hung(301, 315), Some(301), "the cycle does not end");
    }
}
