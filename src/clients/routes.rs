//! The servers that a proxy sends its clients to.

use super::remote;
use super::view::{ClientSettings, Handover};
use crate::cluster::operation::RemoteServer;
use crate::cluster::{Member, host_and_port};
use crate::reports::bulletin::Listed;
use std::sync::Arc;

/// A member as a destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub name: String,
    /// Host and port of PostgreSQL.
    pub address: Option<(String, u16)>,
    /// Host and port of its `postgresql.proxy_address`.
    pub proxy_address: Option<(String, u16)>,
    pub site: Option<String>,
    pub api_url: Option<String>,
}

impl Server {
    pub fn of(member: &Member) -> Self {
        let address = |url: &Option<String>| {
            let (host, port) = host_and_port(url.as_deref()?);
            host.filter(|host| is_plain(host)).zip(port)
        };
        let (name, site) = (member.name.as_str().to_owned(), member.data.site.clone());
        Self {
            name,
            site,
            api_url: member.data.api_url.clone(),
            address: address(&member.data.conn_url),
            proxy_address: address(&member.data.proxy_url),
        }
    }

    pub fn listed(member: &Listed) -> Self {
        let address = is_plain(&member.host).then(|| (member.host.clone(), member.port));
        Self {
            name: member.name.clone(),
            site: None,
            api_url: Some(member.api_url.clone()),
            proxy_address: None,
            address,
        }
    }

    pub fn remote(server: &RemoteServer) -> Self {
        let address = is_plain(&server.host).then(|| (server.host.clone(), server.port));
        Self {
            name: remote::name(server),
            site: None,
            api_url: Some(server.api_url.clone()),
            proxy_address: address.clone(),
            address,
        }
    }
}

/// A host comes from the DCS and goes into PgBouncer's configuration.
fn is_plain(host: &str) -> bool {
    host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:%".contains(c))
}

/// The servers that clients are routed to.
#[derive(Clone, PartialEq)]
pub struct Routes {
    pub settings: Arc<ClientSettings>,
    pub members: Vec<Server>,
    /// Sessions of the primary port stay on this member, also while it takes no new ones.
    pub leader: Option<Server>,
    /// The leader takes new connections.
    pub ready: bool,
    /// Replicas that qualify for new connections.
    pub replicas: Vec<Server>,
    /// Members whose server refuses new logins, if the routes' source tells.
    pub refusing: Vec<String>,
    /// Members whose data may be arbitrarily old. They also lose the sessions of the replica port.
    pub stale: Vec<String>,
    /// The handover in progress.
    pub handover: Option<Handover>,
    /// An operation has stopped the primary, and clients wait for the next one beyond their normal timeouts.
    pub is_held: bool,
    /// The next primary has an earlier state of the data.
    pub is_restoring: bool,
}

impl Routes {
    /// Before anything is known.
    pub fn empty(settings: Arc<ClientSettings>) -> Self {
        Self {
            settings,
            members: Vec::new(),
            leader: None,
            ready: false,
            replicas: Vec::new(),
            refusing: Vec::new(),
            stale: Vec::new(),
            handover: None,
            is_held: false,
            is_restoring: false,
        }
    }

    /// The leader, if it takes new connections.
    pub fn primary(&self) -> Option<&Server> {
        self.leader.as_ref().filter(|_| self.ready)
    }

    pub fn leader_name(&self) -> Option<&str> {
        self.leader.as_ref().map(|leader| leader.name.as_str())
    }
}
