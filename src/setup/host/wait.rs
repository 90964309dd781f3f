//! Waits until a new member is in service, and shows its progress.

use super::{say, text};
use crate::clock::Clock;
use crate::cluster::{Checkup, Cluster, HostCheckup, Member, PgState, Progress, Role};
use crate::config::{CtlConfig, Store};
use crate::dcs::raft::{Nodes, RaftSettings};
use crate::dcs::{self, Dcs};
use crate::ha::membership::{lagging, orders};
use crate::ha::operation::is_in_service;
use crate::net::{ClientTls, HttpClient, HttpOptions, HttpRequest};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub const BUDGET: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(200);
const PEER_POLL: Duration = Duration::from_secs(1);
/// The wait ends when nothing has changed for this long.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
/// The interval between lines about the same copy.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// The host's part of a member's GET /doctor; `None` if it reports none.
pub async fn host_checkup(http: &HttpClient, address: &str, port: u16) -> Option<HostCheckup> {
    let url = format!("https://{}/doctor", crate::types::address::join(address, port));
    let request = HttpRequest { method: hyper::Method::GET, url: &url, body: None, timeout: BUDGET * 2 };
    serde_json::from_slice::<Checkup>(&http.send(request).await.ok()?.body).ok()?.server.host
}

/// Waits until the member at `peer` runs PostgreSQL and knows a leader. The peer is not verified yet, so it gets no token.
pub async fn until_joinable(http: &HttpClient, peer: &str, seconds: u32) -> Result<(), String> {
    let mut last = "no response".to_owned();
    let poll = async {
        while let Err(reason) = check_peer(http, peer).await {
            if reason != last {
                say(format!("Waiting for {peer}: {reason}"));
                last = reason;
            }
            tokio::time::sleep(PEER_POLL).await;
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(seconds.into()), poll).await;
    result.map_err(|_| format!("{peer} is not ready after {seconds} s: {last}; check its agent and the firewall"))
}

async fn check_peer(http: &HttpClient, peer: &str) -> Result<(), String> {
    let get = async |path: &str| {
        let url = format!("https://{peer}/{path}");
        http.send(HttpRequest { method: hyper::Method::GET, url: &url, body: None, timeout: BUDGET })
            .await
            .map_err(text)
    };
    if get("health").await?.status != 200 {
        return Err("PostgreSQL is not running".to_owned());
    }
    let cluster = get("cluster").await?.json().unwrap_or_default();
    let mut members = cluster["members"].as_array().into_iter().flatten();
    let has_leader = members.any(|member| member["role"] == "leader" || member["role"] == "standby_leader");
    has_leader.then_some(()).ok_or_else(|| "the cluster has no leader".to_owned())
}

pub struct Observer {
    pub dcs: Arc<dyn Dcs>,
    store: Store,
    pub http: HttpClient,
    clock: Clock,
}

enum Status {
    Ready(Arc<Cluster>),
    Waiting(String),
    Copying(String),
}

impl Observer {
    pub fn new(config: &Path) -> Result<Self, String> {
        let config = CtlConfig::load(Some(config), [], None, dcs::STORES).map_err(text)?;
        let (store, scope, clock) = (config.store.map_err(text)?, config.scope.unwrap_or_default(), Clock::system());
        let dcs = dcs::connect_for_ctl(&store, &config.namespace, &scope, None, clock.clone()).map_err(text)?;
        let tls = ClientTls { ca_file: config.ctl.cacert, ..ClientTls::default() };
        Ok(Self { dcs, store, http: HttpClient::new(HttpOptions { tls, basic_auth: None }), clock })
    }

    /// Returns the cluster once this member is in service and the others have accepted it.
    pub async fn until_ready(&self, name: &str, log: &str) -> Result<Arc<Cluster>, String> {
        let now = self.clock.mono();
        let (mut seen, mut copied, mut progress_at, mut shown_at) = (Vec::new(), String::new(), now, now);
        loop {
            let status = self.status(name).await.map_err(|reason| format!("{reason}; see {log}"))?;
            let now = self.clock.mono();
            match status {
                Status::Ready(cluster) => return Ok(cluster),
                // An agent that keeps restarting repeats its states, which is no progress.
                Status::Waiting(what) if !seen.contains(&what) => {
                    say(format!("Waiting for {what}"));
                    seen.push(what);
                    progress_at = now;
                }
                Status::Copying(line) if line != copied => {
                    if now.since(shown_at) >= PROGRESS_EVERY {
                        say(&line);
                        shown_at = now;
                    }
                    (copied, progress_at) = (line, now);
                }
                _ if now.since(progress_at) >= STALL_TIMEOUT => {
                    return Err(format!("no progress for 5 minutes; see {log}, and run this command again"));
                }
                _ => {}
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn status(&self, name: &str) -> Result<Status, String> {
        let waiting = |what: &str| Ok(Status::Waiting(what.to_owned()));
        let Ok(cluster) = self.dcs.load_now(Duration::from_secs(1)).await else { return waiting("the agent") };
        let entry = cluster.enrolled().and_then(|membership| Some((membership, membership.members.get(name)?)));
        match cluster.member(name) {
            Some(member) if !is_in_service(&cluster, member) => return self.server_status(member).await,
            Some(member) if cluster.leader_name() == Some(&member.name) && member.data.role == Some(Role::Replica) => {
                return waiting("the promotion");
            }
            None if !entry.is_some_and(|(_, entry)| entry.is_witness()) => return waiting("the agent"),
            _ => {}
        }
        let Some((membership, entry)) = entry else { return waiting("PostgreSQL to start") };
        if let Some(address) = entry.raft_address() {
            let nodes = Nodes::new(&RaftSettings::of(&self.store), &self.clock).map_err(text)?;
            let found = nodes.list(Duration::from_secs(1)).await.into_iter().find(|node| node.address == address);
            if !found.is_some_and(|node| node.status.is_ok() && node.member.is_some_and(|member| member.voter)) {
                return waiting("this host's vote in the embedded store");
            }
        }
        let is_settled = entry.applied == membership.version && lagging(&cluster, membership).is_empty();
        match is_settled && orders(membership, self.clock.wall()).is_empty() {
            true => Ok(Status::Ready(Arc::clone(&cluster))),
            false => waiting("the members to load their certificates"),
        }
    }

    /// The number of voters of the embedded store; `None` with another DCS, or if no node responds.
    pub async fn voters(&self) -> Option<usize> {
        if self.store.name() != "raft" {
            return None;
        }
        let nodes = Nodes::new(&RaftSettings::of(&self.store), &self.clock).ok()?;
        Some(nodes.quorum(Duration::from_secs(1)).await?.voters)
    }

    /// The response to GET /patroni.
    pub async fn member_status(&self, url: &str) -> Option<serde_json::Value> {
        self.http.send(HttpRequest { method: hyper::Method::GET, url, body: None, timeout: BUDGET }).await.ok()?.json()
    }

    async fn server_status(&self, member: &Member) -> Result<Status, String> {
        if let Some(state @ (PgState::InitdbFailed | PgState::StartFailed)) = member.data.state {
            return Err(format!("PostgreSQL: {state}"));
        }
        let url = member.data.api_url.as_deref().unwrap_or_default();
        let status = self.member_status(url).await;
        let progress = status.and_then(|status| serde_json::from_value(status.get("progress")?.clone()).ok());
        Ok(match (progress, member.data.state) {
            (Some(progress), _) => Status::Copying(describe(&progress)),
            (None, Some(PgState::CreatingReplica)) => Status::Waiting("the copy of the data".to_owned()),
            _ => Status::Waiting("PostgreSQL to start".to_owned()),
        })
    }
}

fn describe(progress: &Progress) -> String {
    format!("  {}", crate::diagnosis::units::progress(progress))
}
