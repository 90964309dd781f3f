//! A node of the store in this process. When its disk fails it stands still, and goes on as soon as the disk does.

use super::core::Core;
use super::options::NodeOptions;
use super::protocol::{Answer, Failure, Item, Question};
use super::storage::Storage;
use super::work::work;
use super::{Service, Transport};
use crate::clock::Clock;
use crate::dcs::locked;
use async_trait::async_trait;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Time between two tries to open a file that failed.
const REOPEN: Duration = Duration::from_secs(10);

/// Why a node did not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// Another process (or node) has the file open.
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The file is damaged, or cannot be read or written.
    #[error("{}: {reason}", .path.display())]
    Storage {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
}

type Open = Box<dyn Fn() -> Result<Storage, redb::Error> + Send + Sync>;

/// A node of the store. Dropped without [`Node::close`] it ends too, but a little later.
pub struct Node {
    host: Arc<Host>,
    runtime: Handle,
    /// What keeps it going.
    tasks: Mutex<JoinSet<()>>,
}

struct Host {
    options: NodeOptions,
    clock: Clock,
    transport: Arc<dyn Transport>,
    path: PathBuf,
    open: Open,
    /// `Err`: why it stands still.
    core: Mutex<Result<Arc<Core>, String>>,
    /// What was opened last, so that it can be closed also when the rest did not come to be.
    storage: Mutex<Option<Storage>>,
}

impl Node {
    /// Opens the node's file, or makes it, and starts to work. All of it runs on the present runtime; the disk is waited for
    /// there, so that should be a thread of its own.
    ///
    /// # Errors
    /// When the file cannot be opened. It is left as it is.
    pub async fn open(
        options: NodeOptions,
        clock: Clock,
        transport: Arc<dyn Transport>,
    ) -> Result<Arc<Self>, NodeError> {
        let path = options.data_dir.join(format!("{}.redb", options.address));
        let folder = options.data_dir.clone();
        let file = path.clone();
        let open = Box::new(move || {
            std::fs::create_dir_all(&folder)?;
            Storage::open(&file)
        });
        Self::start(options, clock, transport, path, open).await
    }

    /// The same with a storage of another kind than a file, which is opened again whenever it has failed.
    ///
    /// # Errors
    /// When it cannot be opened.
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

    /// The node for callers on its own runtime that set their own deadline. It saves a task and a timer for each question.
    pub(super) fn local(&self) -> Arc<dyn Service> {
        self.host.clone()
    }

    /// Ends all that the node does. Its file may be opened again right after.
    pub async fn close(&self) {
        let mut tasks = std::mem::take(&mut *locked(&self.tasks));
        tasks.shutdown().await;
        let core = std::mem::replace(&mut *locked(&self.host.core), Err("it is closed".to_owned()));
        if let Ok(core) = core {
            core.close().await;
        }
        let storage = locked(&self.host.storage).take();
        if let Some(Err(error)) = storage.map(|storage| storage.close()) {
            tracing::warn!("The store's file was not closed well: {error}");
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
        *locked(&self.storage) = Some(storage.clone());
        let (options, clock) = (self.options.clone(), self.clock.clone());
        let core = Core::start(options, clock, Arc::clone(&self.transport), storage.clone()).await;
        let core = core.map(Arc::new).map_err(|reason| {
            // It is opened again later, and what is wrong with it has been said.
            drop(storage.close());
            failed(reason)
        })?;
        *locked(&self.core) = Ok(Arc::clone(&core));
        Ok(core)
    }

    async fn keep_going(self: Arc<Self>, mut core: Arc<Core>) {
        loop {
            let reason = work(&core).await;
            tracing::error!("The store's node on {} stands still: {reason}", self.path.display());
            *locked(&self.core) = Err(reason);
            core.close().await;
            core = loop {
                sleep(REOPEN).await;
                match self.begin().await {
                    Ok(core) => break core,
                    Err(error) => *locked(&self.core) = Err(error.to_string()),
                }
            };
            tracing::info!("The store's node on {} works again", self.path.display());
        }
    }
}

#[async_trait]
impl Service for Host {
    async fn serve(&self, question: Question) -> Answer {
        let core = locked(&self.core).clone();
        match core {
            Ok(core) => core.answer(question).await,
            Err(reason) => Answer::Failed(Failure::NotDone(format!("the store's node stands still: {reason}"))),
        }
    }
}

#[async_trait]
impl Service for Node {
    async fn serve(&self, question: Question) -> Answer {
        let budget = question.budget();
        let host = Arc::clone(&self.host);
        // Ends with this future if that is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(async move { host.serve(question).await }, &self.runtime);
        match timeout(budget, task.join_next()).await {
            Ok(Some(Ok(answer))) => answer,
            Ok(_) => Answer::Failed(Failure::Unknown("the store's node has ended".to_owned())),
            Err(_) => Answer::Failed(Failure::Unknown("the store's node does not answer in time".to_owned())),
        }
    }

    fn local_items(&self, prefix: &str) -> Option<(u64, Vec<Item>)> {
        let core = locked(&self.host.core).clone().ok().filter(|core| core.touch.is_held())?;
        Some(core.replica.look(|state| (state.revision(), state.items(prefix))))
    }
}
