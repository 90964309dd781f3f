//! Gets the list of ZooKeeper servers from Exhibitor, which supervises them.

use crate::clock::Clock;
use crate::net::{HttpClient, HttpOptions, HttpRequest};
use crate::types::Mono;
use hyper::Method;
use parking_lot::Mutex;
use serde::Deserialize;
use std::time::Duration;

const PATH: &str = "/exhibitor/v1/cluster/list";
const TIMEOUT: Duration = Duration::from_secs(3);
/// The retry interval after a failed request.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExhibitorSettings {
    /// Hosts without port.
    pub hosts: Vec<String>,
    pub port: u16,
    pub interval: Duration,
}

#[derive(Deserialize)]
struct List {
    servers: Vec<String>,
    port: u16,
}

#[derive(Default)]
struct State {
    /// The last reported servers, as `host:port`.
    servers: Vec<String>,
    /// Their hosts, which run Exhibitor as well.
    hosts: Vec<String>,
    next: Option<Mono>,
}

pub(super) struct Exhibitor {
    settings: ExhibitorSettings,
    client: HttpClient,
    clock: Clock,
    state: Mutex<State>,
}

impl Exhibitor {
    pub fn new(settings: ExhibitorSettings, clock: Clock) -> Self {
        Self { settings, client: HttpClient::new(HttpOptions::default()), clock, state: Mutex::default() }
    }

    pub fn is_due(&self) -> bool {
        let now = self.clock.mono();
        self.state.lock().next.is_none_or(|next| now >= next)
    }

    /// Returns the servers if a poll is due and the list has changed.
    pub async fn servers(&self, time_limit: Duration) -> Option<Vec<String>> {
        let now = self.clock.mono();
        let hosts = {
            let mut state = self.state.lock();
            if state.next.is_some_and(|next| now < next) {
                return None;
            }
            state.next = Some(now + ASK_AGAIN_AFTER);
            let mut hosts = state.hosts.clone();
            hosts.extend(self.settings.hosts.iter().filter(|host| !state.hosts.contains(host)).cloned());
            hosts
        };
        let list = self.ask(&hosts, time_limit).await?;
        let mut named: Vec<String> =
            list.servers.iter().map(|host| format!("{}:{}", bracketed(host), list.port)).collect();
        named.sort();
        let mut state = self.state.lock();
        state.next = Some(now + self.settings.interval);
        if named == state.servers || named.is_empty() {
            return None;
        }
        let (before, after) = (state.servers.join(","), named.join(","));
        tracing::info!("ZooKeeper connection string has changed: {before} => {after}");
        state.hosts = list.servers;
        state.servers.clone_from(&named);
        Some(named)
    }

    async fn ask(&self, hosts: &[String], time_limit: Duration) -> Option<List> {
        let started = self.clock.mono();
        for host in hosts {
            let timeout = time_limit.saturating_sub(self.clock.mono().since(started)).min(TIMEOUT);
            if timeout.is_zero() {
                break;
            }
            let url = format!("http://{}:{}{PATH}", bracketed(host), self.settings.port);
            let response = self.client.send(HttpRequest { method: Method::GET, url: &url, body: None, timeout }).await;
            match response.map(|response| serde_json::from_slice(&response.body)) {
                Ok(Ok(list)) => return Some(list),
                Ok(Err(error)) => tracing::debug!("Request to {host} failed: {error}"),
                Err(error) => tracing::debug!("Request to {host} failed: {error}"),
            }
        }
        tracing::info!("waiting on exhibitor");
        None
    }
}

fn bracketed(host: &str) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.to_owned() }
}
