//! What the session port needs from the proxy around it.

use super::protocol::startup::CancelKey;
use crate::config::hba::{Login, Transport};
use crate::net::IdleConnections;
use crate::postgres::connection::conninfo::Conninfo;
use crate::reports::sessions::Obstacle;
use crate::types::Mono;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// The TLS parameters of this member's server.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ciphers: Option<String>,
    pub needs_tls_1_3: bool,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    pub member: String,
    pub hold_timeout: Duration,
    pub wait_timeout: Duration,
    /// The names of custom settings by database.
    pub listed_settings: BTreeMap<String, Vec<String>>,
    pub certificate: Option<Certificate>,
    /// The keywords by which the certificates of servers are verified.
    pub verification: Conninfo,
    /// For this member's server.
    pub superuser: Conninfo,
    /// For a primary that refuses the superuser.
    pub role_reader: Option<Conninfo>,
    pub moves_listeners: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub name: String,
    pub host: String,
    pub port: u16,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Route {
    pub options: Arc<Options>,
    /// Sessions may stay on this server.
    pub leader: Option<Target>,
    /// It takes new connections.
    pub is_ready: bool,
    /// Since when its stop is announced.
    pub hold: Option<Mono>,
    /// An operation keeps clients waiting beyond `wait_timeout`.
    pub extends_wait: bool,
    /// The next primary has an earlier state of the data.
    pub is_restoring: bool,
    /// The proxy stops, so each session ends after its transaction.
    pub is_draining: bool,
}

impl Route {
    pub(super) fn primary(&self) -> Option<&Target> {
        self.leader.as_ref().filter(|_| self.is_ready && self.hold.is_none())
    }

    pub(super) fn keeps(&self, server: &Target) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.name == server.name)
    }
}

/// Why a client is not admitted.
#[derive(Debug)]
pub struct Denial {
    /// For metrics.
    pub label: &'static str,
    pub code: &'static str,
    pub text: String,
    /// Only for the log, because the client is not authenticated.
    pub detail: String,
}

impl Denial {
    pub fn new(label: &'static str, code: &'static str, text: impl ToString, detail: impl ToString) -> Self {
        Self { label, code, text: text.to_string(), detail: detail.to_string() }
    }
}

pub enum Event<'a> {
    Refused(&'a Denial),
    Moved,
    Closed(&'a Obstacle),
}

#[expect(async_fn_in_trait, reason = "the proxy has one thread")]
pub trait Host {
    fn now(&self) -> Mono;

    /// The connections that give way when the proxy is full.
    fn idle(&self) -> &IdleConnections;

    /// Reserves a place within the limit of connections.
    fn reserve(&self) -> Option<impl Sized>;

    /// Counts a client as waiting for a server, and has the routes checked.
    fn waiting(&self) -> impl Sized;

    async fn dial(&self, server: &Target) -> io::Result<TcpStream>;

    /// Whether pg_hba admits this client with a password. After an error it is asked again.
    async fn judge(
        &self,
        client: IpAddr,
        transport: Transport,
        login: Login<'_>,
        server: &Target,
    ) -> io::Result<Result<(), Denial>>;

    /// Passes on a cancel request for a session that an earlier process of the proxy may have.
    async fn cancel_elsewhere(&self, key: CancelKey);

    fn report(&self, client: SocketAddr, event: Event<'_>);
}
