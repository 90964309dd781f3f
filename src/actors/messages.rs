//! Messages shared by several actors. No handler awaits another actor: a request carries a ticket, and the reply is a
//! separate message with the same ticket.

use crate::api::Freshness;
pub use crate::api::Verdict;
use crate::cluster::{Cluster, NodeStatus};
use crate::config::Settings;
use crate::dcs::DcsError;
use crate::dcs::StoreEvent;
use crate::ha::{Command, Outcome, Request, Response, ServerReport};
use crate::reports::FailsafeCall;
use crate::types::Mono;
use actix::{Message, Recipient};
use std::sync::Arc;
use std::time::Duration;

/// Identifies a request within a cycle. Replies to an earlier cycle are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    pub cycle: u64,
    pub index: usize,
}

/// Executes a command of a cycle. Sent to the actor that owns the affected resource.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct Execute {
    pub ticket: Ticket,
    pub command: Command,
    /// The time within which the outcome must be sent.
    pub time_limit: Duration,
    pub reply: Recipient<Executed>,
}

/// The reply to [`Execute`].
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct Executed {
    pub ticket: Ticket,
    pub outcome: Outcome,
}

/// Asks the DCS session to read the cluster, at the start of a cycle.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct LoadCluster {
    pub ticket: Ticket,
    /// The time within which the reply must be sent.
    pub time_limit: Duration,
    pub reply: Recipient<ClusterLoaded>,
}

/// The reply to [`LoadCluster`].
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct ClusterLoaded {
    pub ticket: Ticket,
    pub result: Result<Arc<Cluster>, DcsError>,
}

/// Asks the supervisor for a server report, at the start of a cycle. Each ended job is reported only once.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct Observe {
    pub ticket: Ticket,
    pub reply: Recipient<Observed>,
}

/// The reply to [`Observe`].
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct Observed {
    pub ticket: Ticket,
    pub report: ServerReport,
}

/// Asks the monitor for the server's status. Concurrent requests share one query.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct QueryStatus {
    pub ticket: Ticket,
    pub reply: Recipient<StatusResponse>,
}

/// The reply to [`QueryStatus`].
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct StatusResponse {
    pub ticket: Ticket,
    /// `None`: the server does not respond.
    pub status: Option<NodeStatus>,
}

/// The server's state, role or process has changed. The supervisor sends this to the coordinator so that the REST API
/// does not report `running` for a server that has just exited. It omits the ended jobs.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct ServerMoved(pub Box<ServerReport>);

/// An event that should start a cycle now. Wake-ups coalesce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Message)]
#[rtype(result = "()")]
pub enum Wake {
    /// The DCS has changed.
    Store,
    /// The connection to the DCS was lost.
    StoreLost,
    /// The postmaster has exited.
    PostmasterExit,
    /// A job has ended or entered another phase.
    Job,
    /// A synchronous standby has stopped confirming WAL.
    StandbyStalled,
    /// A request has arrived or the configuration was reloaded.
    Request,
}

/// A request from the REST API to the coordinator.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Ask {
    pub request: Request,
    pub response: tokio::sync::oneshot::Sender<Response>,
}

/// A failsafe call from a primary without DCS access, forwarded by the REST API to the coordinator.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct HearPrimary {
    pub call: FailsafeCall,
    pub response: tokio::sync::oneshot::Sender<Verdict>,
}

/// Asks the monitor for the server's status, for the REST API.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AskStatus {
    pub freshness: Freshness,
    /// After this time the last known status is returned, if `freshness` accepts it.
    pub time_limit: Duration,
    /// `None`: the server does not respond.
    pub response: tokio::sync::oneshot::Sender<Option<TimedStatus>>,
}

/// The result of a status query and its time.
#[derive(Clone, Debug)]
pub struct TimedStatus {
    pub status: Arc<NodeStatus>,
    pub at: Mono,
    /// A server that stops or crashes ends its sessions before its postmaster exits.
    pub session_end: crate::postgres::SessionEnd,
}

impl TimedStatus {
    /// Whether the status can be reused without a new query.
    #[must_use]
    pub fn is_fresh(&self, now: Mono, freshness: Freshness) -> bool {
        matches!(freshness, Freshness::Recent(max_age) if now.since(self.at) <= max_age) && !self.session_end.has_come()
    }
}

/// Sent by the monitor to the supervisor after each status query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub enum StatusOutcome {
    Answered,
    /// The server has sent an error for the statement.
    Rejected,
    NoResponse,
}

/// The local configuration was reread, whether or not it has changed. Files that it refers to, such as certificates,
/// may have changed.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct LocalReread;

/// Tells the coordinator the `api_url` that is actually served. After a reload it differs from the settings for as long
/// as they cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub struct ApiServed(pub String);

/// Tells the supervisor that the server's new role has different PostgreSQL settings.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct RoleSettingsChanged;

/// The server has to keep another amount of WAL for the archive.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct WalRetentionChanged;

/// The new effective settings, sent to every actor that uses them.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct SettingsChanged(pub Arc<Settings>);

/// Logs in to these servers of another cluster, by host and port.
#[derive(Debug, Message)]
#[rtype(result = "Vec<crate::reports::ServerProbe>")]
pub struct ProbeServers(pub Vec<(String, u16)>);

/// An entry for the DCS's event log.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct Report(pub StoreEvent);

/// Tells the coordinator where to send each [`Report`].
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct ReportTo(pub Recipient<Report>);

/// The membership actor's report. It starts a cycle.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct HostReported(pub Box<crate::reports::host::HostReport>);

/// Completes when the recipient uses the settings that it was last sent, and the files that they name.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<(), String>")]
pub struct ConfirmReload;
