//! The primary of another cluster as a destination: the one that a standby cluster with `api_urls` follows. No DCS names
//! it, so its members are polled. Pure.

use crate::cluster::operation::RemoteServer;
use crate::types::{Mono, address};
use serde_json::Value;
use std::time::Duration;

/// A primary that has not responded for this long gets no new clients. It keeps its sessions.
const MAX_AGE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Remote {
    pub servers: Vec<RemoteServer>,
    leader: Option<Claim>,
}

struct Claim {
    name: String,
    /// When the request was sent.
    at: Mono,
    is_running: bool,
}

/// A name that no member has.
pub fn name(server: &RemoteServer) -> String {
    format!("remote {}", address::join(&server.host, server.port))
}

impl Remote {
    pub fn configure(&mut self, servers: Vec<RemoteServer>) {
        self.servers = servers;
        self.leader.take_if(|claim| self.servers.iter().all(|server| name(server) != claim.name));
    }

    /// Processes a response to GET /leader. An address may have been given to another cluster.
    pub fn hear(&mut self, name: &str, (code, body): (u16, &Value), system_id: Option<&str>, at: Mono) {
        let text = |key: &str| body.get(key).and_then(Value::as_str);
        let is_same = system_id.is_some() && text("database_system_identifier") == system_id;
        let is_primary = is_same && text("role") == Some("primary");
        if self.leader.as_ref().is_some_and(|claim| claim.at > at) {
            return;
        }
        if is_primary && code == 200 {
            let is_running = matches!(text("state"), Some("running" | "unknown"));
            self.leader = Some(Claim { name: name.to_owned(), at, is_running });
        } else if let Some(claim) = self.leader.as_mut().filter(|claim| claim.name == name && is_primary) {
            // A primary that is being demoted keeps its sessions until it stops.
            claim.is_running = false;
        } else {
            self.leader.take_if(|claim| claim.name == name);
        }
    }

    /// The leader, and when it last reported that it takes new connections, if that is recent.
    pub fn leader(&self, now: Mono) -> Option<(&RemoteServer, Option<Mono>)> {
        let claim = self.leader.as_ref()?;
        let server = self.servers.iter().find(|server| name(server) == claim.name)?;
        Some((server, Some(claim.at).filter(|at| claim.is_running && now.since(*at) < MAX_AGE)))
    }
}
