//! A node of the embedded store. It is suspended when its disk fails, and resumes when the disk recovers.

use super::core::Core;
use super::options::NodeOptions;
use super::protocol::{Envelope, Failure, Response};
use super::quorum::Quorum;
use super::storage::{Storage, node_file};
use super::work::work;
use super::{Service, Transport};
use crate::clock::Clock;
use async_trait::async_trait;
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The interval between attempts to reopen the file.
const REOPEN: Duration = Duration::from_secs(10);

/// Why a node did not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// Another process (or node) has the file open.
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The file is damaged, or cannot be read or written.
    #[error("{}: {reason}", .path.display())]
    Storage { path: PathBuf, reason: String },
}

type Open = Box<dyn Fn() -> Result<Storage, redb::Error> + Send + Sync>;

/// If it is dropped without [`Node::close`], it stops a little later.
pub struct Node {
    host: Arc<Host>,
    runtime: Handle,
    tasks: Mutex<JoinSet<()>>,
}

struct Host {
    options: NodeOptions,
    clock: Clock,
    transport: Arc<dyn Transport>,
    path: PathBuf,
    open: Open,
    /// `Err` is the reason why the node is suspended.
    core: Mutex<Result<Arc<Core>, String>>,
    /// The last storage opened, so that it can be closed even if the core did not start.
    storage: Mutex<Option<Storage>>,
}

impl Node {
    /// Opens or creates the node's file and starts the node on the current runtime. Disk I/O blocks that runtime, so it
    /// should have its own thread.
    ///
    /// # Errors
    /// The file cannot be opened. It is left unchanged.
    pub async fn open(
        options: NodeOptions,
        clock: Clock,
        transport: Arc<dyn Transport>,
    ) -> Result<Arc<Self>, NodeError> {
        let path = node_file(&options.data_dir, &options.address);
        let folder = options.data_dir.clone();
        let file = path.clone();
        let open = Box::new(move || {
            std::fs::create_dir_all(&folder)?;
            Storage::open(&file)
        });
        Self::start(options, clock, transport, path, open).await
    }

    /// Like [`Node::open`], with a custom storage. `open` is called again after each failure.
    ///
    /// # Errors
    /// The storage cannot be opened.
    pub async fn open_on(
        options: NodeOptions,
        clock: Clock,
        transport: Arc<dyn Transport>,
        open: impl Fn() -> Result<Storage, redb::Error> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, NodeError> {
        let path = PathBuf::from(&options.address);
        Self::start(options, clock, transport, path, Box::new(open)).await
    }

    async fn start(
        options: NodeOptions,
        clock: Clock,
        transport: Arc<dyn Transport>,
        path: PathBuf,
        open: Open,
    ) -> Result<Arc<Self>, NodeError> {
        let core = Mutex::new(Err("it is starting".to_owned()));
        let host = Arc::new(Host { options, clock, transport, path, open, core, storage: Mutex::default() });
        let first = host.begin().await?;
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&host).keep_going(first));
        Ok(Arc::new(Self { host, runtime: Handle::current(), tasks: Mutex::new(tasks) }))
    }

    /// The node for callers on its own runtime that set their own deadline. It saves a task and a timer per request.
    pub(super) fn local(&self) -> Arc<dyn Service> {
        self.host.clone()
    }

    /// Requests the status of all nodes, with this timeout for each. `None` while this node is stopped or belongs to no
    /// store.
    pub async fn quorum(&self, timeout: Duration) -> Option<Quorum> {
        let core = self.host.core.lock().clone().ok()?;
        let own = core.status();
        let mut statuses = join_all(own.members.iter().map(async |member| match member.node == own.node {
            true => Ok(own.clone()),
            false => core.status_of(&member.address, timeout).await.ok_or_else(|| "no response".to_owned()),
        }))
        .await;
        let core = &core;
        let ask = |address: String| async move {
            if address == core.options.address { Some(core.status()) } else { core.status_of(&address, timeout).await }
        };
        super::quorum::note_stalls(statuses.iter_mut().collect(), ask).await;
        Some(Quorum::of(own.members.iter().zip(&statuses))).filter(|quorum| quorum.voters > 0)
    }

    /// Stops the node. Its file can be reopened immediately.
    pub async fn close(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        let core = std::mem::replace(&mut *self.host.core.lock(), Err("it is closed".to_owned()));
        if let Ok(core) = core {
            core.close().await;
        }
        let storage = self.host.storage.lock().take();
        if let Some(Err(error)) = storage.map(|storage| storage.close()) {
            tracing::warn!("The Raft file was not closed cleanly: {error}");
        }
    }
}

impl Host {
    async fn begin(&self) -> Result<Arc<Core>, NodeError> {
        let failed = |reason| NodeError::Storage { path: self.path.clone(), reason };
        let storage = (self.open)().map_err(|error| match error {
            redb::Error::DatabaseAlreadyOpen => NodeError::InUse(self.path.clone()),
            error => failed(error.to_string()),
        })?;
        *self.storage.lock() = Some(storage.clone());
        let (options, clock) = (self.options.clone(), self.clock.clone());
        let core = Core::start(options, clock, Arc::clone(&self.transport), storage.clone()).await;
        let core = core.map(Arc::new).map_err(|reason| {
            // The error is already being reported, and the file will be reopened later.
            drop(storage.close());
            failed(reason)
        })?;
        *self.core.lock() = Ok(Arc::clone(&core));
        Ok(core)
    }

    async fn keep_going(self: Arc<Self>, mut core: Arc<Core>) {
        loop {
            let reason = work(&core).await;
            tracing::error!("The Raft node on {} is suspended: {reason}", self.path.display());
            *self.core.lock() = Err(reason);
            core.close().await;
            core = loop {
                sleep(REOPEN).await;
                match self.begin().await {
                    Ok(core) => break core,
                    Err(error) => *self.core.lock() = Err(error.to_string()),
                }
            };
            tracing::info!("The Raft node on {} has resumed", self.path.display());
        }
    }
}

#[async_trait]
impl Service for Host {
    async fn serve(&self, envelope: Envelope) -> Response {
        let core = self.core.lock().clone();
        match core {
            Ok(core) => core.respond(envelope).await,
            Err(reason) => Response::Failed(Failure::NotDone(format!("the Raft node is suspended: {reason}"))),
        }
    }
}

#[async_trait]
impl Service for Node {
    async fn serve(&self, envelope: Envelope) -> Response {
        let time_limit = envelope.time_limit();
        let host = Arc::clone(&self.host);
        // Dropping this future aborts the task.
        let mut task = JoinSet::new();
        task.spawn_on(async move { host.serve(envelope).await }, &self.runtime);
        match timeout(time_limit, task.join_next()).await {
            Ok(Some(Ok(response))) => response,
            Ok(_) => Response::Failed(Failure::Unknown("the Raft node has stopped".to_owned())),
            Err(_) => Response::Failed(Failure::Unknown("the Raft node timed out".to_owned())),
        }
    }
}
