//! Runs the tasks of [`crate::ha::membership`] for an agent or a witness.

use crate::actors::dcs_session::StoreWrite;
use crate::clock::Clock;
use crate::cluster::membership::{Membership, Ports};
use crate::cluster::{Cluster, Operation};
use crate::config::{Settings, Store};
use crate::dcs::raft::{Nodes, RaftSettings};
use crate::dcs::{DcsError, FailoverRequest};
use crate::ha::membership::{self as rules, Me, Task};
use crate::membership::{MembershipError, Stage, State};
use crate::postgres::provision::members;
use crate::types::Mono;
use crate::types::address::split_host_port;
use async_trait::async_trait;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The interval between reads during an operation.
const POLL: Duration = Duration::from_millis(250);
const BETWEEN_TASKS: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_secs(2);
/// The interval between reads of the operator's certificate.
const REREAD: Duration = Duration::from_secs(60);
const DISK_TIMEOUT: Duration = Duration::from_secs(30);
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
const VOTE_TIMEOUT: Duration = Duration::from_secs(20);

#[async_trait(?Send)]
pub(super) trait Host {
    /// Waits for a view that may be new. It may be older than the last result of [`Host::load`].
    async fn next_view(&mut self) -> Arc<Cluster>;
    async fn load(&self) -> Result<Arc<Cluster>, DcsError>;
    async fn write(&self, write: StoreWrite) -> Result<(), DcsError>;
    fn store(&self) -> Store;
    /// `None` on a witness.
    fn settings(&self) -> Option<Arc<Settings>>;
    fn has_lease(&self) -> bool;
    /// Returns when the files of this version are in effect.
    async fn reload(&mut self, version: u64) -> Result<(), String>;
    fn stop(&self);
}

pub(super) struct Keeper<H> {
    host: H,
    dir: PathBuf,
    clock: Clock,
    me: Me,
    /// When `me` was last read from the files.
    read_at: Option<Mono>,
    /// The operation's step, and since when it has been seen.
    step: Option<(String, Mono)>,
    /// Members whose WAL senders are terminated after the next successful reload.
    removed: Vec<String>,
    /// An error is logged once.
    last_error: String,
}

impl<H: Host> Keeper<H> {
    pub fn new(host: H, dir: PathBuf, clock: Clock) -> Self {
        Self {
            host,
            dir,
            clock,
            me: Me::default(),
            read_at: None,
            step: None,
            removed: Vec::new(),
            last_error: String::new(),
        }
    }

    /// Returns only after this member was removed.
    pub async fn run(mut self) {
        loop {
            let view = self.host.next_view().await;
            let is_stale = |at: Mono| self.me.own_certificate.is_some() && self.clock.mono().since(at) >= REREAD;
            if self.read_at.is_none_or(is_stale)
                && let Err(error) = self.read_files().await
            {
                self.report(error);
                continue;
            }
            if (self.next_task(&view).is_some() || rules::operation(&view).is_some()) && self.work().await {
                return self.host.stop();
            }
        }
    }

    /// Runs tasks on fresh reads until none is left and no operation is running. Returns whether this member has left.
    async fn work(&mut self) -> bool {
        loop {
            // The DCS client logs its errors.
            let cluster = self.host.load().await.ok();
            let Some((task, cluster)) = cluster.and_then(|cluster| Some((self.next_task(&cluster)?, cluster))) else {
                if self.step.is_none() {
                    return false;
                }
                sleep(POLL).await;
                continue;
            };
            let leaves = task == Task::Leave;
            match self.perform(task, &cluster).await {
                Ok(()) if leaves => return true,
                Ok(()) => sleep(BETWEEN_TASKS).await,
                Err(error) => {
                    self.report(error);
                    sleep(RETRY).await;
                }
            }
        }
    }

    fn report(&mut self, error: String) {
        if error != self.last_error {
            tracing::error!("Membership: {error}");
            self.last_error = error;
        }
    }

    fn next_task(&mut self, cluster: &Cluster) -> Option<Task> {
        let now = self.clock.mono();
        let step = rules::operation(cluster).map(|operation| format!("{} {}", operation.id, operation.progress()));
        let known = self.step.take().filter(|(known, _)| Some(known) == step.as_ref());
        self.step = known.or(step.map(|step| (step, now)));
        self.me.waited = self.step.as_ref().map_or(Duration::ZERO, |(_, since)| now.since(*since));
        self.me.leads = self.host.has_lease() && cluster.leader_name().is_some_and(|name| *name == *self.me.name);
        self.me.ports = self.host.settings().map(|settings| ports(&settings));
        self.me.now = self.clock.wall();
        rules::next_task(cluster, &self.me)
    }

    /// Runs `work` with the current state on a thread that may block.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(State, &Path) -> Result<T, MembershipError> + Send + 'static,
    ) -> Result<T, String> {
        // After a timeout the earlier call may still be writing.
        static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());
        let dir = self.dir.clone();
        let working = tokio::task::spawn_blocking(move || match TURN.try_lock() {
            Err(std::sync::TryLockError::WouldBlock) => Err(MembershipError::File("the disk still hangs".to_owned())),
            _turn => work(State::require(&dir)?, &dir),
        });
        match tokio::time::timeout(DISK_TIMEOUT, working).await {
            Ok(Ok(result)) => result.map_err(|error| error.to_string()),
            _ => Err(format!("access to {} timed out; check its disk", self.dir.display())),
        }
    }

    async fn read_files(&mut self) -> Result<(), String> {
        let read = self.on_disk(|state, _| {
            let next_key = state.next_public_key()?;
            let installed = state.entry()?.certificate.clone();
            let own_certificate = state.own_certificate()?.or(state.own_files.as_ref().map(|_| installed.clone()));
            let (name, cluster_id) = (state.name, state.membership.id);
            Ok(Me { name, cluster_id, key: installed.key, next_key, own_certificate, ..Me::default() })
        });
        self.me = Me { applied: self.me.applied, ..read.await? };
        self.read_at = Some(self.clock.mono());
        Ok(())
    }

    async fn perform(&mut self, task: Task, cluster: &Cluster) -> Result<(), String> {
        let (current, now) = (cluster.membership.as_deref().cloned().unwrap_or_default(), self.me.now);
        let next = match task {
            Task::Apply => return self.apply(current).await,
            Task::Leave => {
                self.on_disk(|state, dir| State { stage: Stage::Removed, ..state }.save(dir)).await?;
                tracing::warn!("This member was removed from the cluster: stopping");
                return Ok(());
            }
            Task::Record(operation) => return self.record(*operation).await,
            Task::Switchover => {
                let request = FailoverRequest { leader: Some(self.me.name.clone()), ..FailoverRequest::default() };
                self.write(StoreWrite::Failover(request, cluster.failover.as_ref().map(|key| key.revision))).await?;
                // A request that no member can fulfil is cleared at once.
                sleep(RETRY).await;
                return Ok(());
            }
            Task::RemoveVote(address, next) => return self.remove_vote(&address, *next).await,
            Task::Write(next) => *next,
            Task::Restore => {
                let copy = self.on_disk(|state, _| Ok(state.membership)).await?;
                Membership { revision: current.revision, ..copy }
            }
            Task::BeginRotation(what) => {
                self.on_disk(move |state, _| state.begin_rotation(&current, what, now)).await?
            }
            Task::Issue(orders) => {
                let names: Vec<&str> = orders.iter().map(|order| order.member.as_str()).collect();
                tracing::info!("Issuing certificates for {}", names.join(", "));
                let issue = move |state: State, _: &Path| {
                    let mut next = current.next_version();
                    orders.iter().try_for_each(|order| state.issue(&mut next, &order.member, order.is_next, now))?;
                    Ok(next)
                };
                self.on_disk(issue).await?
            }
            Task::SetPassword(next) => {
                // The settings have the new password from the phase `switch` on.
                if let Some(settings) = self.host.settings() {
                    let set = members::set_superuser_password(&settings.postgresql).await;
                    set.map_err(|error| format!("cannot set the superuser's password: {error}"))?;
                }
                *next
            }
        };
        self.write(StoreWrite::Membership(Box::new(next))).await
    }

    async fn apply(&mut self, membership: Membership) -> Result<(), String> {
        let (version, now) = (membership.version, self.me.now);
        let follow = self.on_disk(move |state, dir| {
            state.follow(&membership, now)?.save(dir)?;
            let names = state.membership.members.into_keys();
            Ok(names.filter(|name| !membership.members.contains_key(name)).collect::<Vec<_>>())
        });
        let removed = follow.await?;
        self.removed.extend(removed);
        self.host.reload(version).await?;
        // The server of a member whose agent is dead may still stream, and its slot could not be dropped.
        for name in &std::mem::take(&mut self.removed) {
            if let Some(settings) = self.host.settings()
                && let Err(error) = members::end_replication(&settings.postgresql, name).await
            {
                tracing::warn!("The replication connections of {name} were not terminated: {error}");
            }
        }
        self.read_files().await?;
        self.me.applied = version;
        self.last_error.clear();
        Ok(())
    }

    async fn remove_vote(&self, address: &str, next: Operation) -> Result<(), String> {
        let nodes = Nodes::new(&RaftSettings::of(&self.host.store()), &self.clock).map_err(|e| e.to_string())?;
        // This is retried until the step's timeout, because an election in the store looks the same.
        nodes.check_removal(address, NODE_TIMEOUT).await?;
        nodes.remove(address, VOTE_TIMEOUT).await.map_err(|error| format!("cannot remove {address}: {error}"))?;
        self.record(next).await
    }

    async fn record(&self, operation: Operation) -> Result<(), String> {
        tracing::info!("Operation {}", operation.summary());
        self.write(StoreWrite::Operation(Box::new(operation))).await
    }

    /// After a conflict the next task is derived from a new read.
    async fn write(&self, write: StoreWrite) -> Result<(), String> {
        match self.host.write(write).await {
            Ok(()) | Err(DcsError::Conflict(_)) => Ok(()),
            Err(error) => Err(format!("a write to the DCS failed: {error}")),
        }
    }
}

fn ports(settings: &Settings) -> Ports {
    let port = |address: &str| split_host_port(address, 0).map(|(_, port)| port);
    let (primary, replica) = (&settings.proxy.primary_listen, &settings.proxy.replica_listen);
    Ports {
        postgres: port(&settings.postgresql.connect_address).or(Some(settings.postgresql.port)),
        api: port(&settings.restapi.connect_address),
        raft: None,
        proxy_primary: primary.as_ref().map(|(_, port)| *port),
        proxy_replica: replica.as_ref().map(|(_, port)| *port),
    }
}
