//! How clients reach the cluster: the agent's own endpoint (`proxy`), the local PgBouncer (`pgbouncer`), and the same
//! proxy on the application's host (`connect`).
//!
//! The first two derive their routes from the agent's snapshots. The proxy is a separate process. A thread of the agent supervises
//! it and manages PgBouncer; it exists only once one of the two is configured, or another proxy has asked about the server.

mod access;
mod choice;
pub mod connect;
mod knowledge;
mod local_server;
mod metrics;
mod pgbouncer;
mod process;
mod proxy;
mod remote;
mod report;
mod router;
mod routes;
mod session_options;
pub mod sessions;
mod view;

pub use access::review_unlisted;
pub use pgbouncer::{RESUMER_COMMAND, run_resumer};
pub use process::{Exit, PROXY_COMMAND, run_proxy};

use crate::api::Snapshot;
use crate::clock::Clock;
use crate::config::Settings;
use crate::config::hba::{Gap, LoadedRules};
use crate::net::HttpOptions;
use crate::reports::sessions::{Listing, SessionInfo};
use crate::types::Mono;
use access::{Access, ServerRules};
use pgbouncer::Pools;
use process::SessionRequest;
use router::Router;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use view::{ClientSettings, Handover, Input, View};

/// An agent that exits during a handover waits this long for the next primary, and again for the pools to be resumed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for a proxy's response, and for the leader to stop, beyond `proxy.hold_timeout`.
const MARGIN: Duration = Duration::from_secs(4);
/// How long a planned stop waits for a member that has only to make new connections wait.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
/// The steps of a cycle renew several times of the view. Unless the cycle takes longer than this, they are sent together.
const RENEWAL_DELAY: Duration = Duration::from_millis(100);
/// Between a panic on the thread and its next start.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// Each name lookup takes a thread and a descriptor.
const BLOCKING_THREADS: usize = 8;

/// Whether the settings ask for the thread.
#[must_use]
pub fn is_wanted(settings: &Settings) -> bool {
    settings.proxy.is_on() || pgbouncer::local(&settings.pgbouncer).is_some()
}

/// How long a planned stop of the primary waits for clients. `None` if it is not announced.
#[must_use]
pub fn pause_timeout(settings: &Settings) -> Option<Duration> {
    let for_transactions = settings.pgbouncer.as_ref().map(|config| config.pause_timeout).max(hold_timeout(settings));
    for_transactions.or(settings.proxy.is_on().then_some(ANNOUNCE_TIMEOUT))
}

fn hold_timeout(settings: &Settings) -> Option<Duration> {
    settings.proxy.session_listen.as_ref().map(|_| settings.proxy.hold_timeout)
}

/// The sessions of this member's session port. `None` if a proxy does not respond.
pub async fn list_sessions(settings: &Settings, listing: Listing) -> Option<Vec<SessionInfo>> {
    let (request, limit) = match listing {
        Listing::Plain => (SessionRequest::List, MARGIN),
        Listing::Checked => (SessionRequest::Check, settings.proxy.hold_timeout + MARGIN),
    };
    process::ask(&process::socket_name(settings), request, limit).await
}

/// Whether this member's proxy has closed its listeners for a stop, and still has sessions.
pub async fn is_draining(settings: &Settings) -> bool {
    process::is_draining(&process::socket_name(settings)).await
}

async fn sessions_held(settings: &Settings, since: Mono) -> Result<(), String> {
    let Some(limit) = hold_timeout(settings) else { return Ok(()) };
    let response = process::ask(&process::socket_name(settings), SessionRequest::Held(since), limit).await;
    response.map(drop).ok_or_else(|| "some sessions were not held within proxy.hold_timeout".to_owned())
}

/// A handle of the thread.
#[derive(Clone)]
pub struct Clients {
    clock: Clock,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    handover: watch::Sender<Option<Handover>>,
    pools: watch::Sender<Pools>,
    access: watch::Sender<Access>,
    server_rules: ServerRules,
    exit: watch::Sender<Option<Exit>>,
}

impl Clients {
    /// Starts the thread. `http` provides the options for requests to other members.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub fn start(
        clock: Clock,
        snapshots: watch::Receiver<Arc<Snapshot>>,
        http: fn(&Settings) -> HttpOptions,
    ) -> std::io::Result<Self> {
        metrics::describe();
        let clients = Self {
            clock,
            snapshots,
            handover: watch::Sender::default(),
            pools: watch::Sender::default(),
            access: watch::Sender::default(),
            server_rules: ServerRules::default(),
            exit: watch::Sender::default(),
        };
        let own = clients.clone();
        std::thread::Builder::new().name("clients".to_owned()).spawn(move || {
            loop {
                // The panic hook logs a panic.
                if let Ok(Err(error)) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| own.run(http))) {
                    tracing::error!("could not run proxy and pgbouncer: {error}");
                }
                std::thread::sleep(RESTART_PAUSE);
            }
        })?;
        Ok(clients)
    }

    fn run(&self, http: fn(&Settings) -> HttpOptions) -> std::io::Result<()> {
        let runtime = crate::sys::shortage::runtime(
            tokio::runtime::Builder::new_current_thread().max_blocking_threads(BLOCKING_THREADS),
        )?;
        let inputs = watch::Sender::new(Input { view: Arc::default(), ..self.input(http) });
        let name = process::socket_name(&self.snapshots.borrow().settings);
        let local = tokio::task::LocalSet::new();
        let tasks = [
            local.spawn_local(access::follow(self.clock.clone(), self.snapshots.clone(), self.access.clone())),
            local.spawn_local(self.server_rules.clone().follow(
                self.clock.clone(),
                self.snapshots.clone(),
                self.access.clone(),
            )),
            local.spawn_local(self.server_rules.clone().try_logins(self.snapshots.clone())),
            local.spawn_local(local_server::follow(self.snapshots.clone(), self.access.clone())),
            local.spawn_local(process::supervise(name, inputs.subscribe(), self.exit.subscribe())),
            local.spawn_local(self.clone().manage_pools(inputs.subscribe())),
            local.spawn_local(self.clone().feed(inputs, http)),
        ];
        local.block_on(&runtime, futures_util::future::try_join_all(tasks))?;
        Ok(())
    }

    async fn manage_pools(self, mut inputs: watch::Receiver<Input>) {
        // The proxy has its own router, so this one runs only for PgBouncer.
        let (router, routes) = Router::new(self.clock, inputs.clone());
        let route = async {
            drop(inputs.wait_for(|now| pgbouncer::local(&now.settings.pgbouncer).is_some()).await);
            router.run(Arc::default()).await;
        };
        tokio::join!(route, pgbouncer::manage(routes, self.pools));
    }

    fn input(&self, http: fn(&Settings) -> HttpOptions) -> Input {
        // The order matters: the snapshot must not be older than the handover.
        let handover = self.handover.borrow().clone();
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let settings = ClientSettings::of(&snapshot.settings, http(&snapshot.settings), &self.access.borrow());
        Input { settings: Arc::new(settings), view: Arc::new(View::of(&snapshot, handover)), orphaned_at: None }
    }

    /// Publishes the input of the routers whenever it changes.
    async fn feed(mut self, inputs: watch::Sender<Input>, http: fn(&Settings) -> HttpOptions) {
        let (mut handover, mut access) = (self.handover.subscribe(), self.access.subscribe());
        drop(self.snapshots.wait_for(|now| now.knows_role()).await);
        loop {
            let (new, old) = (self.input(http), inputs.borrow().clone());
            let (is_open, started) = {
                let snapshot = self.snapshots.borrow();
                (snapshot.cycle_open, snapshot.cycle_started)
            };
            let delay = (started + RENEWAL_DELAY).since(self.clock.mono());
            let is_deferred = is_open && !delay.is_zero() && new.view.renews(&old.view);
            if new.settings != old.settings {
                inputs.send_replace(new);
            } else if new.view != old.view && !is_deferred {
                inputs.send_replace(Input { view: new.view, ..old });
            }
            tokio::select! {
                Ok(()) = self.snapshots.changed() => {}
                _ = handover.changed() => {}
                _ = access.changed() => {}
                () = sleep(delay), if is_deferred => {}
            }
        }
    }

    /// The pg_hba rules that the proxy cannot apply. `None` if no proxy is concerned.
    #[must_use]
    pub fn hba_gaps(&self) -> Option<Vec<Gap>> {
        let (settings, access) = (Arc::clone(&self.snapshots.borrow().settings), self.access.borrow());
        let effect = if access.policies.is_some() { "keeps the previous rules" } else { "admits no remote client" };
        let gap =
            |text| Gap { text, needs_tls: false, advice: Some("Correct pg_hba, and reload.".to_owned()), danger: None };
        let of_server = access.server_problem.clone();
        if settings.proxy.client_check().is_none() {
            return of_server.map(|gap| vec![gap]);
        }
        let error = access.error.iter().map(|error| gap(format!("the proxy {effect}: {error}")));
        Some(error.chain(of_server).chain(access.gaps.clone()).collect())
    }

    /// The pg_hba rules that this member's server may have loaded. The caller sets the deadline.
    pub async fn loaded_rules(&self) -> Option<LoadedRules> {
        self.server_rules.get().await
    }

    /// Tries a new login on a standby. Whether the server is full or broken.
    pub async fn refuses_logins(&self) -> bool {
        self.server_rules.refuses_logins().await
    }

    /// Pauses this member's pools and holds its sessions because `leader` is about to stop. They continue without a
    /// further call.
    ///
    /// # Errors
    /// PgBouncer cannot be reached, or transactions are still open after [`pause_timeout`].
    pub async fn pause_pools(&self, leader: String) -> Result<(), String> {
        let settings = Arc::clone(&self.snapshots.borrow().settings);
        let for_pools = pgbouncer::local(&settings.pgbouncer).map(|it| it.pause_timeout + it.resume_timeout);
        // Held sessions go on waiting for a primary after the handover, so it has to last only until the stop.
        let for_proxy = pause_timeout(&settings).filter(|_| settings.proxy.is_on()).map(|limit| limit + MARGIN);
        let for_sessions = hold_timeout(&settings).and(for_proxy);
        let (since, Some(length)) = (self.clock.mono(), for_pools.max(for_sessions).or(for_proxy)) else {
            return Ok(());
        };
        self.handover.send_replace(Some(Handover { leader, since, until: since + length }));
        let (pools, sessions) = tokio::join!(self.pools_paused(&settings, since), sessions_held(&settings, since));
        pools.and(sessions)
    }

    async fn pools_paused(&self, settings: &Settings, since: Mono) -> Result<(), String> {
        let Some(config) = pgbouncer::local(&settings.pgbouncer) else { return Ok(()) };
        let mut pools = self.pools.subscribe();
        let answered = pools.wait_for(|pools| pools.last_pause.as_ref().is_some_and(|(at, _)| *at >= since));
        let response =
            timeout(config.pause_timeout, answered).await.ok().and_then(|pools| pools.ok()?.last_pause.clone());
        response.map_or_else(|| Err(pgbouncer::PAUSE_TIMED_OUT.to_owned()), |(_, result)| result)
    }

    /// Called when the agent exits. Paused pools get a moment to follow the next primary, and are resumed in any case.
    /// Then the proxy is notified, and ends its sessions if no agent follows.
    pub async fn finish(&self, exit: Exit) {
        let mut pools = self.pools.subscribe();
        drop(timeout(EXIT_TIMEOUT, pools.wait_for(|pools| !pools.paused)).await);
        self.handover.send_replace(None);
        if timeout(EXIT_TIMEOUT, pools.wait_for(|pools| !pools.paused)).await.is_err() {
            tracing::error!("PgBouncer may still be paused: start the agent again, or run RESUME on its console");
        }
        self.exit.send_replace(Some(exit));
        drop(timeout(EXIT_TIMEOUT + proxy::DRAIN_TIMEOUT, self.exit.closed()).await);
    }
}
