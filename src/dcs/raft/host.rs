//! The thread in which this process's node lives: opened once, shared by all clients in the process, closed in order at
//! its end. A client may be built anew while the node goes on.

use super::listener::Listener;
use super::protocol::{Answer, Failure, Item, Question};
use super::security::Security;
use super::settings::RaftSettings;
use super::wire::Wire;
use super::{Node, NodeOptions, Service, Transport};
use crate::clock::Clock;
use crate::dcs::{ConnectError, locked};
use crate::sys::BLOCKING_KEPT;
use async_trait::async_trait;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Between two tries to open a node: a disk may be full, an address or a file still be held by an agent that ends.
const AGAIN: Duration = Duration::from_secs(5);
/// Threads for name look-ups, which may block.
const BLOCKING_THREADS: usize = 2;

/// The nodes of this process: one, except in tests.
static HOSTS: Mutex<Vec<Arc<Host>>> = Mutex::new(Vec::new());

/// How it stands with the node.
#[derive(Clone)]
enum Stand {
    Opening,
    Open(Arc<Node>),
    /// Why it cannot be opened.
    Closed(String),
}

/// A node in a thread of its own.
pub struct Host {
    address: String,
    security: Arc<Security>,
    clock: Clock,
    stand: watch::Receiver<Stand>,
    stop: watch::Sender<bool>,
    ended: Mutex<Receiver<()>>,
}

/// What the thread works with.
struct Work {
    address: String,
    raft: RaftSettings,
    security: Arc<Security>,
    clock: Clock,
    stand: watch::Sender<Stand>,
    stop: watch::Receiver<bool>,
    /// Dropped at the end.
    _ended: Sender<()>,
}

/// This process's node at this address, started if need be. That it cannot be opened is told by the log and by its answers,
/// and tried again: the partners can keep the store meanwhile.
///
/// # Errors
/// Certificates cannot be used, or the system gives no thread.
pub(super) fn host(raft: &RaftSettings, address: &str, clock: &Clock) -> Result<Arc<Host>, ConnectError> {
    let mut hosts = locked(&HOSTS);
    if let Some(host) = hosts.iter().find(|host| host.address == address) {
        return Ok(Arc::clone(host));
    }
    let host = Arc::new(Host::start(raft, address, clock)?);
    hosts.push(Arc::clone(&host));
    Ok(host)
}

/// Closes all nodes of this process, with no more than this patience for each.
pub(in crate::dcs) fn end_all(patience: Duration) {
    let hosts = std::mem::take(&mut *locked(&HOSTS));
    for host in hosts {
        host.end(patience);
    }
}

impl Host {
    /// Starts the thread.
    ///
    /// # Errors
    /// Certificates cannot be used, or the system gives no thread.
    pub fn start(raft: &RaftSettings, address: &str, clock: &Clock) -> Result<Self, ConnectError> {
        let security = Security::new(raft).map_err(|error| ConnectError::Invalid(format!("raft: {error}")))?;
        let security = Arc::new(security);
        let (sender, stand) = watch::channel(Stand::Opening);
        let (stop, stopped) = watch::channel(false);
        let (ending, ended) = channel();
        let work = Work {
            address: address.to_owned(),
            raft: raft.clone(),
            security: Arc::clone(&security),
            clock: clock.clone(),
            stand: sender,
            stop: stopped,
            _ended: ending,
        };
        let thread = std::thread::Builder::new().name("raft".to_owned()).spawn(move || work.run());
        thread.map_err(|error| ConnectError::Invalid(format!("raft: no thread: {error}")))?;
        let (address, clock, ended) = (address.to_owned(), clock.clone(), Mutex::new(ended));
        Ok(Self { address, security, clock, stand, stop, ended })
    }

    /// What connections to the partners need.
    #[must_use]
    pub fn security(&self) -> Arc<Security> {
        Arc::clone(&self.security)
    }

    /// Closes the node and waits until its thread has ended, no longer than this.
    pub fn end(&self, patience: Duration) {
        self.stop.send_replace(true);
        let ended = locked(&self.ended);
        // Nothing is ever sent: the end shows by the sender's.
        if ended.recv_timeout(patience) == Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            tracing::warn!("The store's node did not close in time; it will check its file at the next start");
        }
    }
}

#[async_trait]
impl Service for Host {
    async fn serve(&self, mut question: Question) -> Answer {
        let begun = self.clock.mono();
        let mut stand = self.stand.clone();
        let stand = stand.wait_for(|stand| !matches!(stand, Stand::Opening)).await.map(|stand| stand.clone());
        let waited = u64::try_from(self.clock.mono().since(begun).as_millis()).unwrap_or(u64::MAX);
        question.budget_ms = question.budget_ms.saturating_sub(waited);
        match stand {
            Ok(Stand::Open(node)) => node.serve(question).await,
            Ok(Stand::Closed(reason)) => Answer::Failed(Failure::NotDone(reason)),
            Ok(Stand::Opening) | Err(_) => Answer::Failed(Failure::NotDone("the node is closed".to_owned())),
        }
    }

    fn local_items(&self, prefix: &str) -> Option<(u64, Vec<Item>)> {
        let Stand::Open(node) = self.stand.borrow().clone() else { return None };
        node.local_items(prefix)
    }
}

impl Work {
    fn run(self) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().max_blocking_threads(BLOCKING_THREADS).thread_keep_alive(BLOCKING_KEPT);
        match builder.build() {
            Ok(runtime) => {
                runtime.block_on(self.live());
                // A name look-up that hangs is not waited for.
                runtime.shutdown_background();
            }
            Err(error) => {
                let reason = format!("the store's node has no runtime: {error}");
                tracing::error!("{reason}");
                self.stand.send_replace(Stand::Closed(reason));
            }
        }
    }

    async fn live(&self) {
        let mut stop = self.stop.clone();
        let mut told = String::new();
        loop {
            let reason = tokio::select! {
                reason = self.keep() => reason,
                _ = stop.wait_for(|stop| *stop) => return self.close().await,
            };
            if reason != told {
                tracing::error!("The store's node {} cannot be opened, which is tried again: {reason}", self.address);
                told.clone_from(&reason);
            }
            self.stand.send_replace(Stand::Closed(reason));
            tokio::select! {
                () = sleep(AGAIN) => {}
                _ = stop.wait_for(|stop| *stop) => return,
            }
        }
    }

    /// Opens the node and lets others in for as long as it lives; returns why it does not.
    async fn keep(&self) -> String {
        let RaftSettings { bind_addr, partner_addrs, data_dir, .. } = &self.raft;
        let bind_addr = bind_addr.as_ref().unwrap_or(&self.address);
        // Before the node: one that nobody can reach must not take part.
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
            ..NodeOptions::new(self.address.clone(), partner_addrs.clone(), data_dir.clone())
        };
        match Node::open(options, self.clock.clone(), transport).await {
            Ok(node) => {
                self.stand.send_replace(Stand::Open(Arc::clone(&node)));
                listener.serve(node.local()).await;
                "nobody listens any more".to_owned()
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
