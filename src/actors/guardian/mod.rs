//! The guardian: builds the actors, passes signals on, builds anew what broke and may be built anew, and ends the process
//! where it may not.
//!
//! actix does not start an actor again that panicked, so it is looked whether each still takes messages.

mod crew;
mod start;

pub use crew::StoreFactory;
pub use start::{Blueprint, LocalChange, StartError, run};

use super::client_manager::ReleasePools;
use super::config_store::{Flush, ReloadLocal};
use super::coordinator::{AgentDone, LookAround, StopAgent};
use super::messages::{LocalReread, SettingsChanged};
use super::rest::server::StopRest;
use crate::api::Snapshot;
use crate::clock::Clock;
use crate::config::Settings;
use crate::sys::notify;
use crate::types::Mono;
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, SpawnHandle, WrapFuture};
use crew::Crew;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// It is looked whether everybody is there after each cycle, and this often when the next one is late.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// A cycle that has not ended after this never will: each of its waits has a deadline.
const LONGEST_CYCLE: Duration = Duration::from_secs(300);
/// The REST server's end is not waited for longer.
const REST_TIMEOUT: Duration = Duration::from_secs(5);
/// For the cache of the dynamic configuration. A new store is filled from it, also with `pause`.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Between the end of the lease and the end of a process whose coordinator is lost.
const FENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Exit code after a bug.
const BROKEN: i32 = 1;

/// A signal arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub enum Signal {
    /// SIGTERM or SIGINT.
    Stop,
    /// SIGHUP.
    Reload,
}

/// The actor.
pub struct Guardian {
    clock: Clock,
    crew: Crew,
    local_change: LocalChange,
    /// After the last change of the local configuration.
    settings: Arc<Settings>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    /// Told the exit code, once.
    end: Option<oneshot::Sender<i32>>,
    stopping: bool,
    lost: bool,
    /// The next look that nobody asks for.
    next_look: Option<SpawnHandle>,
    /// How long a cycle's end has been waited for. Waits are added up, since the clock also counts while the machine or
    /// this process stands still, which is no fault of the cycle.
    waited: Duration,
}

impl Guardian {
    fn new(clock: Clock, crew: Crew, local_change: LocalChange, end: oneshot::Sender<i32>) -> Self {
        let snapshots = crew.snapshots.clone();
        let settings = snapshots.borrow().settings.clone();
        Self {
            clock,
            crew,
            local_change,
            settings,
            snapshots,
            end: Some(end),
            stopping: false,
            lost: false,
            next_look: None,
            waited: Duration::ZERO,
        }
    }

    fn end(&mut self, code: i32) {
        if let Some(end) = self.end.take()
            && end.send(code).is_err()
        {
            tracing::error!("the process ends already");
        }
    }

    /// Looks whether everybody is there.
    fn look(&mut self, ctx: &mut Context<Self>) {
        if self.lost || self.end.is_none() {
            return;
        }
        let hung = hung_for(&self.snapshots.borrow(), self.clock.mono(), self.waited);
        if let Some(name) = self.crew.broken_for_good() {
            self.lose(&format!("{name} has broken down"), ctx);
        } else if let Some(silence) = hung {
            self.lose(&format!("no HA cycle was begun for {} s", silence.as_secs()), ctx);
        } else {
            self.crew.rebuild();
        }
    }

    /// Looks after this time unless a cycle ends before.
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

    /// Somebody is lost without whom this process must not go on. A primary is left to the fence, which needs this
    /// process until the lease has run out; anything else is left as it is, to be adopted by the next process.
    fn lose(&mut self, reason: &str, ctx: &mut Context<Self>) {
        self.lost = true;
        notify::stopping();
        tracing::error!(target: "patroni.__main__", critical = true, "{reason}: Patroni ends");
        let snapshot = self.snapshots.borrow().clone();
        let wait = fence_needs(&snapshot, self.clock.mono());
        if !wait.is_zero() {
            tracing::error!("The leader lease is not renewed any more; waiting until it has run out");
        }
        ctx.run_later(wait, |act, _ctx| act.end(BROKEN));
    }
}

/// For how long the cycles have stood still, if that is too long: none was begun in that time, and none ended while it was
/// `waited` for.
fn hung_for(snapshot: &Snapshot, now: Mono, waited: Duration) -> Option<Duration> {
    let silence = now.since(snapshot.cycle_started).min(waited);
    let limit = LONGEST_CYCLE.max(snapshot.settings.global.loop_wait * 3);
    (silence > limit).then_some(silence)
}

/// How long the fence may need this process: a server that can write has to be stopped when its lease ends. While it is
/// being demoted no lease is shown, and it lasts no longer than one that is granted now.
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

impl Actor for Guardian {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.look_after(LOOK_EVERY, ctx);
    }
}

impl Handler<LookAround> for Guardian {
    type Result = ();

    /// In good times the next cycle ends before the look that is planned here, which then costs no wake-up.
    fn handle(&mut self, _msg: LookAround, ctx: &mut Self::Context) {
        self.waited = Duration::ZERO;
        self.look(ctx);
        let pace = self.snapshots.borrow().settings.global.loop_wait;
        self.look_after(pace + LOOK_EVERY, ctx);
    }
}

impl Handler<Signal> for Guardian {
    type Result = ();

    fn handle(&mut self, msg: Signal, _ctx: &mut Self::Context) {
        match msg {
            Signal::Reload => {
                notify::reloading(Clock::monotonic_micros());
                self.crew.config.do_send(ReloadLocal);
            }
            Signal::Stop if self.stopping => tracing::info!("Patroni is being stopped already"),
            Signal::Stop => {
                self.stopping = true;
                notify::stopping();
                // First of all nobody may take this member for one that serves (HA-40).
                let (done, _gone) = oneshot::channel();
                self.crew.rest.do_send(StopRest { done });
                self.crew.coordinator.do_send(StopAgent);
            }
        }
    }
}

impl Handler<SettingsChanged> for Guardian {
    type Result = ();

    /// The local configuration has changed. The files are looked at next: LocalReread follows.
    fn handle(&mut self, msg: SettingsChanged, _ctx: &mut Self::Context) {
        self.settings = msg.0;
    }
}

impl Handler<LocalReread> for Guardian {
    type Result = ();

    /// The local configuration was read, whatever came of it: certificates for calls to members may be others, under the
    /// same name or another, so may the log file, and the reload is over.
    fn handle(&mut self, _msg: LocalReread, _ctx: &mut Self::Context) {
        (self.local_change)(&self.settings);
        self.crew.renew_transport(&self.settings);
        notify::ready();
    }
}

impl Handler<AgentDone> for Guardian {
    type Result = ();

    fn handle(&mut self, msg: AgentDone, ctx: &mut Self::Context) {
        notify::stopping();
        // The member key is not taken back: until it expires it tells that this member is stopped.
        let (done, gone) = oneshot::channel();
        self.crew.rest.do_send(StopRest { done });
        let released = self.crew.clients.send(ReleasePools);
        let (done, saved) = oneshot::channel();
        self.crew.config.do_send(Flush(done));
        let stopped = async move {
            if let Err(error) = released.await {
                tracing::warn!("the client manager has broken down: {error}");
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
    fn a_machine_that_stood_still_in_a_cycle_has_not_waited_for_it() {
        let started = Mono(Duration::from_secs(1000));
        let (_, snapshots) = SnapshotPublisher::new(Arc::new(settings(|_| ())), started, Arc::new(|| (0, 0)));
        let hung = |passed, waited| {
            let now = started + Duration::from_secs(passed);
            hung_for(&snapshots.borrow(), now, Duration::from_secs(waited)).map(|silence| silence.as_secs())
        };
        assert_eq!(hung(900, 0), None, "the cycle ended after all");
        assert_eq!(hung(900, 15), None, "the cycle goes on");
        assert_eq!(hung(300, 315), None, "the cycle was begun after a long wait");
        assert_eq!(hung(301, 315), Some(301), "the cycle does not end");
    }
}
