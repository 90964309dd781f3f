//! The DCS session: owns the DCS client, runs its operations within their timeouts, and turns DCS changes into wake-ups.
//! It never renews the lease on its own, because a hung coordinator must lose the lock.

use super::messages::{
    ClusterLoaded, ConfirmReload, Execute, Executed, LoadCluster, LocalReread, Report, SettingsChanged, Wake,
};
use crate::clock::Clock;
use crate::cluster::backup::BackupState;
use crate::cluster::membership::Membership;
use crate::cluster::{Cluster, Operation, Revision, Status};
use crate::config::Settings;
use crate::dcs::{Dcs, DcsError, FailoverRequest};
use crate::diagnosis::doctor::DcsReport;
use crate::diagnosis::probes;
use crate::ha::{Command, Outcome};
use crate::types::{Lsn, Mono};
use actix::{Actor, AsyncContext, Context, Handler, Message, Recipient, ResponseFuture};
use futures_util::FutureExt;
use serde_json::{Map, Value};
use std::cell::{Cell, RefCell};
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The longest pause between attempts to reach the DCS at startup. The first ones are short, because the lease of a
/// primary runs down while its agent restarts.
const START_PAUSE: Duration = Duration::from_secs(5);
/// Pause after a change, during which further changes coalesce.
const CHANGE_PAUSE: Duration = Duration::from_millis(20);
/// Lets the client's own timeout fire first, because only that makes it switch to another server.
const OWN_TIMEOUT_FIRST: Duration = Duration::from_millis(20);
/// How long a check is reused after its write has succeeded, because etcd keeps every revision by default.
const CHECK_VALID_FOR: Duration = Duration::from_mins(1);

/// Checks the DCS as `patronictl doctor` does, with this timeout.
#[derive(Debug, Message)]
#[rtype(result = "Option<DcsReport>")]
pub struct CheckStore(pub Duration);

/// Reads the DCS immediately, for the REST API.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ReadStore {
    pub time_limit: Duration,
    pub response: oneshot::Sender<Result<Arc<Cluster>, DcsError>>,
}

/// Deletes this member's key, within this time.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct EndSession(pub Duration);

/// A write that the REST API may perform without the rules.
#[derive(Clone, Debug, PartialEq)]
pub enum StoreWrite {
    /// The `failover` key; compare-and-swap if a revision is given.
    Failover(FailoverRequest, Option<Revision>),
    /// The `config` key; compare-and-swap if a revision is given.
    Config(Map<String, Value>, Option<Revision>),
    Failsafe(Map<String, Value>),
    /// The `timeline` key, by compare-and-swap.
    Timeline(Box<crate::cluster::TimelineState>),
    /// The `operation` key, by compare-and-swap.
    Operation(Box<Operation>),
    /// The `membership` key, by compare-and-swap.
    Membership(Box<Membership>),
    /// The `backup` key, by compare-and-swap.
    Backup(Box<BackupState>),
    /// The `logins` key, by compare-and-swap.
    Logins(crate::cluster::logins::Logins),
}

impl StoreWrite {
    async fn send(&self, dcs: &dyn Dcs, time_limit: Duration) -> Result<(), DcsError> {
        match self {
            Self::Failover(request, expect) => {
                within(time_limit, dcs.write_failover(request, *expect, time_limit)).await
            }
            Self::Config(data, expect) => within(time_limit, dcs.write_config(data, *expect, time_limit)).await,
            Self::Failsafe(members) => within(time_limit, dcs.write_failsafe(members, time_limit)).await,
            Self::Timeline(state) => within(time_limit, dcs.write_timeline(state, time_limit)).await.map(drop),
            Self::Operation(operation) => {
                within(time_limit, dcs.write_operation(operation, time_limit)).await.map(drop)
            }
            Self::Backup(backup) => within(time_limit, dcs.write_backup(backup, time_limit)).await.map(drop),
            Self::Logins(logins) => within(time_limit, dcs.write_logins(logins, time_limit)).await.map(drop),
            Self::Membership(membership) => {
                within(time_limit, dcs.write_membership(membership, time_limit)).await.map(drop)
            }
        }
    }
}

/// Writes to the DCS for the REST API.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct WriteStore {
    pub write: StoreWrite,
    pub time_limit: Duration,
    pub response: oneshot::Sender<Result<(), DcsError>>,
}

/// Waits without a time limit until the DCS can be read.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AwaitStore {
    /// Timeout of each attempt.
    pub time_limit: Duration,
    pub response: oneshot::Sender<Arc<Cluster>>,
}

/// Asks why the last attempt of [`AwaitStore`] has failed.
#[derive(Debug, Message)]
#[rtype(result = "Option<DcsError>")]
pub struct AskStartError;

/// Starts forwarding DCS changes to this recipient.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct WatchStore(pub Recipient<Wake>);

pub struct DcsSession {
    dcs: Arc<dyn Dcs>,
    settings: Option<Arc<Settings>>,
    watch: Option<actix::SpawnHandle>,
    listener: Option<Recipient<Wake>>,
    /// The cluster last returned to a cycle.
    last_returned: Rc<RefCell<Option<Arc<Cluster>>>>,
    clock: Clock,
    /// Expiry of the last lease that the DCS has granted.
    lease_until: Rc<Cell<Option<Mono>>>,
    /// The last check whose write has succeeded.
    checked: Rc<RefCell<Option<(Mono, DcsReport)>>>,
    start_error: Rc<RefCell<Option<DcsError>>>,
}

impl DcsSession {
    /// The session watches the DCS only after [`WatchStore`].
    #[must_use]
    pub fn new(dcs: Arc<dyn Dcs>, clock: Clock) -> Self {
        Self {
            dcs,
            settings: None,
            watch: None,
            listener: None,
            last_returned: Rc::default(),
            checked: Rc::default(),
            start_error: Rc::default(),
            clock,
            lease_until: Rc::default(),
        }
    }
}

impl Actor for DcsSession {
    type Context = Context<Self>;
}

impl Handler<LoadCluster> for DcsSession {
    type Result = ();

    fn handle(&mut self, msg: LoadCluster, _ctx: &mut Self::Context) {
        let (dcs, last_returned) = (self.dcs.clone(), Rc::clone(&self.last_returned));
        actix::spawn(async move {
            let result = load(dcs.as_ref(), msg.time_limit).await;
            last_returned.replace(result.as_ref().ok().cloned());
            msg.reply.do_send(ClusterLoaded { ticket: msg.ticket, result });
        });
    }
}

impl Handler<Execute> for DcsSession {
    type Result = ();

    fn handle(&mut self, msg: Execute, _ctx: &mut Self::Context) {
        let (dcs, clock, lease_until) = (self.dcs.clone(), self.clock.clone(), Rc::clone(&self.lease_until));
        actix::spawn(async move {
            let outcome = match msg.command {
                Command::RenewLeader if lease_until.get().is_none_or(|until| until <= clock.mono()) => {
                    renew_if_present(dcs.as_ref(), &clock, msg.time_limit).await
                }
                command => execute(dcs.as_ref(), command, msg.time_limit).await,
            };
            if let Outcome::Leased { until, .. } = outcome {
                lease_until.set(Some(until));
            }
            msg.reply.do_send(Executed { ticket: msg.ticket, outcome });
        });
    }
}

impl Handler<ReadStore> for DcsSession {
    type Result = ();

    fn handle(&mut self, msg: ReadStore, _ctx: &mut Self::Context) {
        let (dcs, last_returned, listener) = (self.dcs.clone(), Rc::clone(&self.last_returned), self.listener.clone());
        actix::spawn(async move {
            let result = load_now(dcs.as_ref(), msg.time_limit).await;
            // The watch does not report a change that has already been read, even if no cycle has seen it.
            if let (Ok(read), Some(last_returned), Some(listener)) = (&result, &*last_returned.borrow(), listener)
                && crate::dcs::should_wake(last_returned, read)
            {
                listener.do_send(Wake::Store);
            }
            respond(msg.response, result);
        });
    }
}

impl Handler<EndSession> for DcsSession {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, EndSession(time_limit): EndSession, _ctx: &mut Self::Context) -> Self::Result {
        let dcs = self.dcs.clone();
        Box::pin(async move { drop(tokio::time::timeout(time_limit, dcs.close(time_limit)).await) })
    }
}

impl Handler<CheckStore> for DcsSession {
    type Result = ResponseFuture<Option<DcsReport>>;

    fn handle(&mut self, CheckStore(timeout): CheckStore, _ctx: &mut Self::Context) -> Self::Result {
        let (dcs, checked, now) = (self.dcs.clone(), Rc::clone(&self.checked), self.clock.mono());
        let recent = checked.borrow().clone().filter(|(at, _)| now.since(*at) < CHECK_VALID_FOR);
        Box::pin(async move {
            if let Some((_, report)) = recent {
                return Some(report);
            }
            let report = probes::dcs(dcs.as_ref(), timeout, timeout).await;
            if !matches!(report.write, Some(Err(_))) {
                checked.replace(Some((now, report.clone())));
            }
            Some(report)
        })
    }
}

impl Handler<WriteStore> for DcsSession {
    type Result = ();

    fn handle(&mut self, msg: WriteStore, _ctx: &mut Self::Context) {
        let (dcs, time_limit) = (self.dcs.clone(), msg.time_limit);
        actix::spawn(async move {
            let result = msg.write.send(dcs.as_ref(), time_limit).await;
            respond(msg.response, result);
        });
    }
}

impl Handler<AwaitStore> for DcsSession {
    type Result = ();

    fn handle(&mut self, msg: AwaitStore, _ctx: &mut Self::Context) {
        let (dcs, start_error) = (self.dcs.clone(), Rc::clone(&self.start_error));
        actix::spawn(async move {
            let mut pause = START_PAUSE / 32;
            loop {
                match load(dcs.as_ref(), msg.time_limit).await {
                    Ok(cluster) => return respond(msg.response, cluster),
                    Err(error) => {
                        tracing::error!("{error}");
                        tracing::warn!(target: "patroni.__main__", "Can not get cluster from dcs");
                        crate::sys::notify::status("Can not get cluster from dcs");
                        start_error.replace(Some(error));
                    }
                }
                tokio::time::sleep(pause).await;
                pause = START_PAUSE.min(pause * 2);
                if msg.response.is_closed() {
                    return;
                }
            }
        });
    }
}

impl Handler<AskStartError> for DcsSession {
    type Result = Option<DcsError>;

    fn handle(&mut self, _msg: AskStartError, _ctx: &mut Self::Context) -> Self::Result {
        self.start_error.borrow().clone()
    }
}

impl Handler<WatchStore> for DcsSession {
    type Result = ();

    fn handle(&mut self, msg: WatchStore, ctx: &mut Self::Context) {
        let dcs = self.dcs.clone();
        self.listener = Some(msg.0.clone());
        let watching = async move {
            loop {
                dcs.changed().await;
                msg.0.do_send(Wake::Store);
                tokio::time::sleep(CHANGE_PAUSE).await;
            }
        };
        let (dcs, listener) = (self.dcs.clone(), self.listener.clone());
        let minding = async move {
            loop {
                dcs.lost().await;
                if let Some(listener) = &listener {
                    listener.do_send(Wake::StoreLost);
                }
                tokio::time::sleep(CHANGE_PAUSE).await;
            }
        };
        let both = async move {
            tokio::join!(watching, minding);
        };
        let handle = ctx.spawn(actix::fut::wrap_future(both));
        if let Some(old) = self.watch.replace(handle) {
            ctx.cancel_future(old);
        }
    }
}

impl Handler<SettingsChanged> for DcsSession {
    type Result = ();

    fn handle(&mut self, msg: SettingsChanged, _ctx: &mut Self::Context) {
        self.dcs.set_ttl(msg.0.global.ttl);
        self.settings = Some(msg.0);
    }
}

impl Handler<Report> for DcsSession {
    type Result = ();

    fn handle(&mut self, msg: Report, _ctx: &mut Self::Context) {
        self.dcs.report(&msg.0);
    }
}

impl Handler<LocalReread> for DcsSession {
    type Result = ();

    fn handle(&mut self, _msg: LocalReread, _ctx: &mut Self::Context) {
        if let Some(settings) = &self.settings {
            self.dcs.adopt(&settings.store);
        }
    }
}

impl Handler<ConfirmReload> for DcsSession {
    type Result = ResponseFuture<Result<(), String>>;

    fn handle(&mut self, _msg: ConfirmReload, _ctx: &mut Self::Context) -> Self::Result {
        let (dcs, settings) = (self.dcs.clone(), self.settings.clone());
        Box::pin(async move {
            // Without a change, the client still has the settings that it was built with.
            let Some(settings) = settings else { return Ok(()) };
            dcs.confirm_adopted(&settings.store).await.map_err(|error| format!("the DCS client: {error}"))
        })
    }
}

async fn load(dcs: &dyn Dcs, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
    within(time_limit, dcs.load(time_limit)).await
}

async fn load_now(dcs: &dyn Dcs, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
    within(time_limit, dcs.load_now(time_limit)).await
}

/// By contract the DCS client meets its timeout and does not panic. This guards against a client that breaks the
/// contract.
async fn within<T>(time_limit: Duration, verb: impl Future<Output = Result<T, DcsError>>) -> Result<T, DcsError> {
    let late = || DcsError::Unknown(format!("no response from the DCS within {} s", time_limit.as_secs_f32()));
    match tokio::time::timeout(time_limit + OWN_TIMEOUT_FIRST, AssertUnwindSafe(verb).catch_unwind()).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(DcsError::Unknown("the DCS client has panicked".to_owned())),
        Err(_) => Err(late()),
    }
}

pub(super) async fn execute(dcs: &dyn Dcs, command: Command, time_limit: Duration) -> Outcome {
    match command {
        Command::ReloadCluster => load_now(dcs, time_limit).await.map_or_else(failure, Outcome::Cluster),
        Command::AcquireLeader => lease(within(time_limit, dcs.acquire_leader(time_limit))).await,
        Command::RenewLeader => lease(within(time_limit, dcs.renew_leader(time_limit))).await,
        Command::TouchMember(data) => plain(within(time_limit, dcs.touch_member(&data, time_limit)).await),
        Command::WriteStatus(status) => plain(within(time_limit, dcs.write_status(&status, time_limit)).await),
        Command::ReleaseLeader { optime } => release(dcs, optime, time_limit).await,
        Command::Initialize { system_id, create_only } => {
            plain(within(time_limit, dcs.initialize(system_id, create_only, time_limit)).await)
        }
        Command::CancelInitialize => plain(within(time_limit, dcs.cancel_initialize(time_limit)).await),
        Command::WriteConfig { data, expect } => {
            plain(within(time_limit, dcs.write_config(&data, expect, time_limit)).await)
        }
        Command::WriteFailover { leader, candidate, site, scheduled_at, expect } => {
            let request = FailoverRequest { leader, candidate, site, scheduled_at, ..FailoverRequest::default() };
            plain(within(time_limit, dcs.write_failover(&request, expect, time_limit)).await)
        }
        Command::WriteSync(state) => {
            within(time_limit, dcs.write_sync(&state, time_limit)).await.map_or_else(failure, Outcome::Written)
        }
        Command::WriteTimeline(state) => {
            within(time_limit, dcs.write_timeline(&state, time_limit)).await.map_or_else(failure, Outcome::Written)
        }
        Command::WriteOperation(operation) => {
            within(time_limit, dcs.write_operation(&operation, time_limit)).await.map_or_else(failure, Outcome::Written)
        }
        Command::WriteMembership(membership) => within(time_limit, dcs.write_membership(&membership, time_limit))
            .await
            .map_or_else(failure, Outcome::Written),
        Command::WriteFailsafe(members) => {
            let map = members.into_iter().map(|(name, url)| (name, url.into())).collect();
            plain(within(time_limit, dcs.write_failsafe(&map, time_limit)).await)
        }
        Command::DeleteSync(expect) => plain(within(time_limit, dcs.delete_sync(expect, time_limit)).await),
        Command::WriteHistory(history) => plain(within(time_limit, dcs.write_history(&history, time_limit)).await),
        other => Outcome::Failed(format!("not a command for the DCS session: {other:?}")),
    }
}

/// A renewal creates a missing leader key. Without a valid lease that would bypass the election: the agent may have
/// been suspended since its cycle read the key, and another member may have been the leader meanwhile. If the key
/// is missing, the outcome is the cluster as it was read.
async fn renew_if_present(dcs: &dyn Dcs, clock: &Clock, time_limit: Duration) -> Outcome {
    let deadline = clock.mono() + time_limit;
    let read = load_now(dcs, time_limit).await;
    let left = deadline.since(clock.mono());
    match read {
        Err(error) => failure(error),
        Ok(cluster) if cluster.leader.is_none() => Outcome::Cluster(cluster),
        Ok(_) if left.is_zero() => Outcome::Unreachable("the DCS request timed out".to_owned()),
        Ok(_) => execute(dcs, Command::RenewLeader, left).await,
    }
}

/// Writes the WAL position first, so that the next leader knows it. The lock is released even if that write fails.
async fn release(dcs: &dyn Dcs, optime: Option<Lsn>, time_limit: Duration) -> Outcome {
    let half = time_limit / 2;
    if optime.is_some() {
        let status = Status { optime, ..Status::default() };
        if let Err(error) = within(half, dcs.write_status(&status, half)).await {
            tracing::warn!("could not write the leader's last WAL position: {error}");
        }
    }
    plain(within(half, dcs.release_leader(half)).await)
}

fn plain(result: Result<(), DcsError>) -> Outcome {
    result.map_or_else(failure, |()| Outcome::Ok)
}

#[expect(clippy::disallowed_methods, reason = "a duration on the runtime's clock, which the simulation also controls")]
async fn lease(verb: impl Future<Output = Result<crate::dcs::Lease, DcsError>>) -> Outcome {
    let asked = tokio::time::Instant::now();
    let result = verb.await;
    result.map_or_else(failure, |lease| Outcome::Leased { until: lease.until, took: asked.elapsed() })
}

/// A refused request has certainly not been applied, so the rules treat it like an unreachable DCS.
fn failure(error: DcsError) -> Outcome {
    match error {
        DcsError::Unreachable(reason) | DcsError::Refused(reason) | DcsError::TooLarge(reason) => {
            Outcome::Unreachable(reason)
        }
        DcsError::Revoked => Outcome::Unreachable(error.to_string()),
        DcsError::Unknown(reason) => Outcome::Unknown(reason),
        DcsError::Conflict(_) => Outcome::Conflict,
    }
}

fn respond<T>(channel: oneshot::Sender<T>, value: T) {
    if channel.send(value).is_err() {
        tracing::debug!("the DCS request was abandoned before its response");
    }
}

#[cfg(test)]
#[path = "dcs_session_tests.rs"]
mod tests;
