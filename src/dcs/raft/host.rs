//! The thread that runs this process's node. All clients in the process share it, and it keeps running when a client is
//! recreated. It is closed cleanly when the process exits.

use super::listener::Listener;
use super::protocol::{Envelope, Failure, Response};
use super::security::Security;
use super::settings::RaftSettings;
use super::wire::Wire;
use super::{Node, NodeOptions, Service, Transport};
use crate::clock::Clock;
use crate::dcs::ConnectError;
use crate::sys::shortage;
use async_trait::async_trait;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The interval between attempts to open a node. The disk may be full, or an exiting agent may still hold the address
/// or the file.
const AGAIN: Duration = Duration::from_secs(5);
/// The interval between checks of the voters for the metrics. The first check comes sooner.
const QUORUM_EVERY: Duration = Duration::from_secs(30);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// Threads for name lookups, which may block.
const BLOCKING_THREADS: usize = 2;

/// The nodes of this process: one, except in tests.
static HOSTS: Mutex<Vec<Arc<Host>>> = Mutex::new(Vec::new());

#[derive(Clone)]
enum Stand {
    Opening,
    Open(Arc<Node>),
    /// The reason why it cannot be opened.
    Closed(String),
}

/// A node in its own thread.
pub struct Host {
    address: String,
    security: Arc<Security>,
    clock: Clock,
    stand: watch::Receiver<Stand>,
    spares: watch::Sender<Vec<String>>,
    stop: watch::Sender<bool>,
    ended: Mutex<Receiver<()>>,
}

/// The state of the thread.
struct Work {
    address: String,
    raft: RaftSettings,
    vote_after: Option<PathBuf>,
    security: Arc<Security>,
    clock: Clock,
    stand: watch::Sender<Stand>,
    spares: watch::Receiver<Vec<String>>,
    stop: watch::Receiver<bool>,
    /// Dropped when the thread exits.
    _ended: Sender<()>,
}

/// Returns this process's node for this address, starting it if necessary. A failure to open it is logged, returned in
/// its responses, and retried. The partners can keep the store available in the meantime.
///
/// # Errors
/// The certificates are invalid, or the thread cannot be created.
pub(super) fn host(
    raft: &RaftSettings,
    address: &str,
    vote_after: Option<PathBuf>,
    clock: &Clock,
) -> Result<Arc<Host>, ConnectError> {
    let mut hosts = HOSTS.lock();
    if let Some(host) = hosts.iter().find(|host| host.address == address) {
        host.adopt(raft);
        return Ok(Arc::clone(host));
    }
    let host = Arc::new(Host::spawn(raft, address, vote_after, clock)?);
    hosts.push(Arc::clone(&host));
    Ok(host)
}

/// Closes all nodes of this process, waiting at most `time_limit` for each.
pub(in crate::dcs) fn end_all(time_limit: Duration) {
    let hosts = std::mem::take(&mut *HOSTS.lock());
    for host in hosts {
        host.end(time_limit);
    }
}

impl Host {
    /// Starts the thread.
    ///
    /// # Errors
    /// The certificates are invalid, or the thread cannot be created.
    pub fn start(raft: &RaftSettings, address: &str, clock: &Clock) -> Result<Self, ConnectError> {
        Self::spawn(raft, address, None, clock)
    }

    fn spawn(
        raft: &RaftSettings,
        address: &str,
        vote_after: Option<PathBuf>,
        clock: &Clock,
    ) -> Result<Self, ConnectError> {
        let security = Security::for_node(raft).map_err(|error| ConnectError::Invalid(format!("raft: {error}")))?;
        let security = Arc::new(security);
        let (sender, stand) = watch::channel(Stand::Opening);
        let (stop, stopped) = watch::channel(false);
        let (ending, ended) = channel();
        let spares = watch::Sender::new(raft.spare_voters.clone());
        let work = Work {
            address: address.to_owned(),
            raft: raft.clone(),
            vote_after,
            security: Arc::clone(&security),
            clock: clock.clone(),
            stand: sender,
            spares: spares.subscribe(),
            stop: stopped,
            _ended: ending,
        };
        let thread = std::thread::Builder::new().name("raft".to_owned()).spawn(move || work.run());
        thread.map_err(|error| ConnectError::Invalid(format!("raft: cannot create a thread: {error}")))?;
        let (address, clock, ended) = (address.to_owned(), clock.clone(), Mutex::new(ended));
        Ok(Self { address, security, clock, stand, spares, stop, ended })
    }

    #[must_use]
    pub fn security(&self) -> Arc<Security> {
        Arc::clone(&self.security)
    }

    /// Closes the node and waits at most `time_limit` for its thread to exit.
    pub fn end(&self, time_limit: Duration) {
        self.stop.send_replace(true);
        let ended = self.ended.lock();
        // Nothing is ever sent: the thread drops the sender when it exits.
        if ended.recv_timeout(time_limit) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            tracing::warn!("The Raft node did not close in time; it will check its file at the next start");
        }
    }
}

#[async_trait]
impl Service for Host {
    async fn serve(&self, mut envelope: Envelope) -> Response {
        let begun = self.clock.mono();
        let mut stand = self.stand.clone();
        let stand = stand.wait_for(|stand| !matches!(stand, Stand::Opening)).await.map(|stand| stand.clone());
        let waited = u64::try_from(self.clock.mono().since(begun).as_millis()).unwrap_or(u64::MAX);
        envelope.budget_ms = envelope.budget_ms.saturating_sub(waited);
        match stand {
            Ok(Stand::Open(node)) => node.serve(envelope).await,
            Ok(Stand::Closed(reason)) => Response::Failed(Failure::NotDone(reason)),
            Ok(Stand::Opening) | Err(_) => Response::Failed(Failure::NotDone("the node is closed".to_owned())),
        }
    }

    fn adopt(&self, raft: &RaftSettings) {
        self.spares.send_replace(raft.spare_voters.clone());
    }
}

/// Every node checks the voters itself, because the Raft leader may be a `patroni_raft_controller`, which serves no
/// metrics.
async fn export_quorum(node: &Node) -> Infallible {
    sleep(AGAIN).await;
    loop {
        if let Some(quorum) = node.quorum(QUORUM_TIMEOUT).await {
            quorum.export();
        }
        sleep(QUORUM_EVERY).await;
    }
}

impl Work {
    fn run(self) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.max_blocking_threads(BLOCKING_THREADS);
        crate::sys::raise_priority();
        builder.on_thread_start(crate::sys::raise_priority);
        match shortage::runtime(&mut builder) {
            Ok(runtime) => {
                runtime.block_on(self.live());
                // Do not wait for a hung name lookup.
                runtime.shutdown_background();
            }
            Err(error) => {
                let reason = format!("cannot create the runtime of the Raft node: {error}");
                tracing::error!("{reason}");
                self.stand.send_replace(Stand::Closed(reason));
            }
        }
    }

    async fn live(&self) {
        let mut stop = self.stop.clone();
        let mut logged = String::new();
        loop {
            let reason = tokio::select! {
                reason = self.keep() => reason,
                _ = stop.wait_for(|stop| *stop) => return self.close().await,
            };
            if reason != logged {
                tracing::error!("The Raft node {} cannot be opened, retrying: {reason}", self.address);
                logged.clone_from(&reason);
            }
            self.stand.send_replace(Stand::Closed(reason));
            tokio::select! {
                () = sleep(AGAIN) => {}
                _ = stop.wait_for(|stop| *stop) => return,
            }
        }
    }

    /// Opens the node and serves connections. Returns the reason when that fails.
    async fn keep(&self) -> String {
        let RaftSettings { bind_addr, partner_addrs, data_dir, .. } = &self.raft;
        let bind_addr = bind_addr.as_ref().unwrap_or(&self.address);
        // Bind first: an unreachable node must not take part.
        let listener = match Listener::bind(bind_addr, Arc::clone(&self.security), self.clock.clone()).await {
            Ok(listener) => listener,
            Err(error) => return format!("{bind_addr}: {error}"),
        };
        let transport: Arc<dyn Transport> = Arc::new(Wire::new(Arc::clone(&self.security), self.clock.clone()));
        let pace = &self.raft.pace;
        let options = NodeOptions {
            heartbeat: pace.heartbeat,
            election: (pace.min_timeout, pace.max_timeout),
            slack: pace.slack,
            vote_after: self.vote_after.clone(),
            spares: self.spares.clone(),
            ..NodeOptions::new(self.address.clone(), partner_addrs.clone(), data_dir.clone())
        };
        match Node::open(options, self.clock.clone(), transport).await {
            Ok(node) => {
                self.stand.send_replace(Stand::Open(Arc::clone(&node)));
                tokio::select! {
                    () = listener.serve(node.local()) => {}
                    never = export_quorum(&node) => match never {},
                }
                "the listener has stopped".to_owned()
            }
            Err(error) => error.to_string(),
        }
    }

    async fn close(&self) {
        let stand = self.stand.send_replace(Stand::Closed("the node is closed".to_owned()));
        if let Stand::Open(node) = stand {
            node.close().await;
        }
    }
}
