//! The REST API: routes, JSON views, authentication, TLS and metrics. It reads snapshots and calls a [`Gateway`], and
//! never accesses PostgreSQL or the DCS directly.

mod access;
mod allowlist;
pub mod audit;
mod bulletin;
pub mod call;
mod connections;
pub mod facts;
mod freshness;
pub mod health;
mod lenient;
mod listen;
pub mod logins;
pub mod metrics;
pub mod own_metrics;
mod reply;
mod routes;
pub mod server;
pub mod snapshot;
pub mod status;
mod stream;
mod tls;
pub mod ui;
mod uploads;
mod watch;

pub use facts::{Facts, ForElection};
pub use freshness::Freshness;
pub use listen::{bind_all, same_port};
pub use reply::Reply;
pub use routes::{ROUTES, bodies, rights};
pub use server::ServerHandle;
pub use snapshot::Snapshot;

use crate::cluster::backup::{ArchiveMark, BackupState, Catalog};
use crate::cluster::membership::Membership;
use crate::cluster::{Cluster, Groups, NodeStatus, Operation, PeerStatus, Revision};
use crate::config::hba::LoadedRules;
use crate::dcs::{DcsError, FailoverRequest};
use crate::diagnosis::doctor::DcsReport;
use crate::diagnosis::incident::Note;
use crate::ha::explanation::Explanation;
use crate::ha::{Request, Response};
use crate::net::HttpResponse;
use crate::reports::sessions::{Listing, SessionInfo};
use crate::reports::{Checkup, FailsafeCall, Progress, ServerProbe, WorkerEvent};
use crate::types::Lsn;
use async_trait::async_trait;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;
use ui::history::{Event, History, Latest};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ParcelKind {
    /// The catalog archive.
    Upgrade,
    /// The WAL of the prepared timeline.
    Restore,
}

/// The handlers' interface to the agent. Implemented with actor addresses, and by a fake in tests.
#[async_trait]
pub trait Gateway: Send + Sync {
    /// The newest snapshot. Never blocks.
    fn snapshot(&self) -> Arc<Snapshot>;

    /// The snapshots as they are published.
    fn snapshots(&self) -> tokio::sync::watch::Receiver<Arc<Snapshot>>;

    fn clock(&self) -> &crate::clock::Clock;

    /// The server's status. Concurrent requests share one query. `None` if the server does not respond.
    async fn live_status(&self, freshness: Freshness, time_limit: Duration) -> Option<Arc<NodeStatus>>;

    /// Reads the DCS, bypassing any cache.
    async fn load_cluster(&self) -> Result<Arc<Cluster>, DcsError>;

    /// Sends a request to the coordinator and waits for the response.
    async fn request(&self, request: Request) -> Response;

    /// Polls members for their status, within 2 s in total.
    async fn poll_peers(&self, members: Vec<(String, String)>) -> Vec<PeerStatus>;

    /// What the last cycle decided and why. `None` if no cycle has completed or the coordinator times out.
    async fn explain(&self) -> Option<Explanation>;

    /// Checks the machine, the server and the DCS (`patronictl doctor`). Returns within 8 s.
    async fn checkup(&self) -> Checkup;

    /// Progress of a running copy, rewind or startup recovery. Never blocks.
    fn progress(&self) -> Option<Progress>;

    /// Handles the failsafe call of a primary without DCS access.
    async fn hear_primary(&self, call: FailsafeCall) -> Verdict;

    /// Handles a primary change announced by the leader of a Citus worker group. Before a demotion, returns only when
    /// the coordinator's clients are blocked.
    async fn hear_worker(&self, event: WorkerEvent);

    /// The named leader is about to stop. Returns when this member's pools are paused and idle, or the reason why they
    /// are not.
    async fn pause_pools(&self, leader: String) -> Result<(), String>;

    /// The pg_hba rules that the server may have loaded. `None` if the agent does not respond.
    async fn loaded_rules(&self) -> Option<LoadedRules>;

    /// Tries a new login on a standby. Whether the server is full or broken.
    async fn refuses_logins(&self) -> bool;

    /// The sessions of the session port. `None` if the proxy does not respond.
    async fn sessions(&self, listing: Listing) -> Option<Vec<SessionInfo>>;

    /// Logs in to servers of another cluster, by host and port. `None` if the agent does not respond.
    async fn probe_servers(&self, servers: Vec<(String, u16)>) -> Option<Vec<ServerProbe>>;

    /// Asks members, by name and API URL, whether they would admit a failsafe call. `None` if the agent does not respond.
    async fn rehearse_failsafe(&self, members: Vec<(String, String)>) -> Option<Vec<crate::reports::MemberProbe>>;

    /// Writes the `failover` key.
    async fn write_failover(&self, request: FailoverRequest, expect: Option<Revision>) -> Result<(), DcsError>;

    /// Writes the `failsafe` key.
    async fn write_failsafe(&self, members: indexmap::IndexMap<String, String>) -> Result<(), DcsError>;

    /// Writes the `timeline` key by compare-and-swap.
    async fn write_timeline(&self, state: crate::cluster::TimelineState) -> Result<(), DcsError>;

    /// Writes the `config` key.
    async fn write_config(&self, data: Map<String, Value>, expect: Option<Revision>) -> Result<(), DcsError>;

    /// Writes the `operation` key by compare-and-swap.
    async fn write_operation(&self, operation: Operation) -> Result<(), DcsError>;

    /// Writes the `membership` key by compare-and-swap.
    async fn write_membership(&self, membership: Membership) -> Result<(), DcsError>;

    /// Writes the `backup` key by compare-and-swap.
    async fn write_backup(&self, backup: BackupState) -> Result<(), DcsError>;

    /// Lists what a backup repository can restore on the cluster's history. `None` names the first.
    async fn read_catalog(&self, cluster: Arc<Cluster>, repository: Option<String>) -> Result<Catalog, String>;

    /// Deletes a kept backup.
    async fn release_backup(&self, name: String, repository: Option<String>) -> Result<(), String>;

    /// Writes a WAL record on this primary, and waits a moment for the standbys.
    async fn test_standbys(&self) -> Result<crate::reports::Receipts, String>;

    /// Commits a marker on this primary, and waits until it is archived.
    async fn mark_archive(&self) -> Result<ArchiveMark, String>;

    /// The piece of a parcel that starts at `offset`.
    async fn read_parcel(&self, kind: ParcelKind, offset: u64) -> Result<Vec<u8>, String>;

    /// Schedules a reload of the local configuration (POST /reload, SIGHUP).
    fn reload(&self);

    /// This member's events and samples of the last day. Never blocks.
    fn history(&self) -> History;

    /// The findings of the last cycle. Never blocks.
    fn latest(&self) -> Latest;

    /// Adds an event to the history.
    fn record(&self, event: Event);

    /// The notes from which incidents are put together. Never blocks.
    fn notes(&self) -> Vec<Note>;

    /// Adds notes. This member's own are passed on to the others.
    fn add_notes(&self, notes: Vec<Note>, are_own: bool);

    /// The audit record. Never blocks.
    fn audit(&self) -> &audit::AuditLog;

    /// This member's copy of the named logins. Never blocks.
    fn logins(&self) -> &logins::KnownLogins;

    /// Reads all groups of a Citus cluster. `None` without Citus or if the DCS does not respond.
    async fn load_groups(&self) -> Option<Groups>;

    /// Checks the DCS as `patronictl doctor` does. `None` if it was not checked.
    async fn check_dcs(&self) -> Option<DcsReport>;

    /// Sends a request to another member.
    async fn ask_member(&self, request: MemberRequest) -> Result<HttpResponse, String>;
}

/// A request to another member's REST API.
#[derive(Clone, Default)]
pub struct MemberRequest {
    pub method: &'static str,
    pub url: String,
    /// Additional headers.
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
    /// Timeout of the entire exchange.
    pub timeout: Duration,
}

/// A member's response to a failsafe call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The caller may remain the leader. Holds the WAL position that this member has received or replayed.
    Accepted(Option<Lsn>),
    /// The caller must demote itself, for this reason.
    Refused(String),
}

/// Why the server cannot be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// `restapi.listen` cannot be parsed, resolved or bound.
    #[error("{0}")]
    Listen(String),
    /// Certificate, key, CA or ciphers cannot be used.
    #[error("{0}")]
    Tls(String),
    /// The server itself failed.
    #[error("REST API: {0}")]
    Server(String),
}

#[cfg(test)]
#[path = "../../tests/system/api/fixture.rs"]
pub(crate) mod fixture;
