//! Waits until a new member is in service, and shows its progress.

use super::say;
use crate::clock::Clock;
use crate::cluster::{Cluster, Member, PgState, Role};
use crate::config::{CtlConfig, Store};
use crate::dcs::raft::protocol::StoreMember;
use crate::dcs::raft::{Nodes, RaftSettings};
use crate::dcs::{self, Dcs};
use crate::diagnosis::units;
use crate::ha::membership::{lagging, orders};
use crate::ha::operation::is_in_service;
use crate::net::{ClientTls, HttpClient, HttpOptions, HttpRequest};
use crate::reports::audit::{ConfigChange, Report};
use crate::reports::{Checkup, Progress, ServerCheckup, Work};
use crate::types::Lsn;
use anyhow::{Context as _, Error, Result, anyhow, bail};
use serde_json::{Map, Value};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub const TIME_LIMIT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(200);
const PEER_POLL: Duration = Duration::from_secs(1);
/// The wait ends when nothing has changed for this long.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
/// A copy begins with a checkpoint or a listing of the archive, which report no progress.
const PREPARATION_TIMEOUT: Duration = Duration::from_hours(3);
/// A standby that is closer to the primary should stream. It could follow the archive for ever.
const REPLAY_BACKLOG: u64 = 64 << 20;
const COPY: &str = "the copy of the data";
/// The interval between lines about the same copy.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// A member's GET /doctor.
pub async fn checkup(http: &HttpClient, address: &str, port: u16) -> Option<ServerCheckup> {
    let url = format!("https://{}/doctor", crate::types::address::join(address, port));
    let request = HttpRequest { method: hyper::Method::GET, url: &url, body: None, timeout: TIME_LIMIT * 2 };
    serde_json::from_slice::<Checkup>(&http.send(request).await.ok()?.body).ok().map(|it| it.server)
}

/// Waits until the member at `peer` runs PostgreSQL and knows a leader. The peer is not verified yet, so it gets no token.
pub async fn until_joinable(http: &HttpClient, peer: &str, seconds: u32) -> Result<()> {
    let mut last = "no response".to_owned();
    let poll = async {
        while let Err(reason) = check_peer(http, peer).await.map_err(|error| format!("{error:#}")) {
            if reason != last {
                say(format!("Waiting for {peer}: {reason:#}"));
                last = reason;
            }
            tokio::time::sleep(PEER_POLL).await;
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(seconds.into()), poll).await;
    result.map_err(|_| anyhow!("{peer} is not ready after {seconds} s: {last}; check its agent and the firewall"))
}

async fn check_peer(http: &HttpClient, peer: &str) -> Result<()> {
    let get = async |path: &str| {
        let url = format!("https://{peer}/{path}");
        http.send(HttpRequest { method: hyper::Method::GET, url: &url, body: None, timeout: TIME_LIMIT })
            .await
            .map_err(Error::from)
    };
    if get("health").await?.status != 200 {
        bail!("PostgreSQL is not running");
    }
    let cluster = get("cluster").await?.json().unwrap_or_default();
    let mut members = cluster["members"].as_array().into_iter().flatten();
    let has_leader = members.any(|member| member["role"] == "leader" || member["role"] == "standby_leader");
    has_leader.then_some(()).context("the cluster has no leader")
}

pub struct Observer {
    pub dcs: Arc<dyn Dcs>,
    store: Store,
    pub http: HttpClient,
    /// It has the cluster's login.
    reporter: HttpClient,
    name: Option<String>,
    clock: Clock,
}

enum Status {
    Ready(Arc<Cluster>),
    Waiting(String),
    /// A copy has begun, and has no bytes yet.
    Preparing,
    /// The line is rounded, so only the bytes show progress.
    Working {
        bytes: u64,
        line: String,
    },
}

/// Decides what is progress.
#[derive(Default)]
struct Steps {
    seen: Vec<String>,
    bytes: Option<u64>,
}

impl Steps {
    fn is_progress(&mut self, status: &Status) -> bool {
        match status {
            // An agent that keeps restarting repeats its states.
            Status::Waiting(what) if self.seen.contains(what) => false,
            Status::Waiting(what) => {
                self.seen.push(what.clone());
                true
            }
            Status::Working { bytes, .. } => self.bytes.replace(*bytes) != Some(*bytes),
            Status::Preparing => self.is_progress(&Status::Waiting(COPY.to_owned())),
            Status::Ready(_) => false,
        }
    }
}

impl Observer {
    pub fn new(config: &Path) -> Result<Self> {
        let config = CtlConfig::load(Some(config), [], None, dcs::STORES)?;
        let (store, scope, clock) = (config.store?, config.scope.unwrap_or_default(), Clock::system());
        let dcs = dcs::connect_for_ctl(&store, &config.namespace, &scope, None, clock.clone())?;
        let reporter = HttpClient::new(crate::net::member_http::command_options(&config.ctl));
        let name = config.tree.get("name").map(crate::config::python::text);
        let tls = ClientTls { ca_file: config.ctl.cacert, ..ClientTls::default() };
        let http = HttpClient::new(HttpOptions { tls, basic_auth: None }).keeping_connections();
        Ok(Self { dcs, store, http, reporter, name, clock })
    }

    /// Replaces the configuration that `cluster` has, and enters that into the audit record under this command.
    pub async fn write_config(&self, command: &str, cluster: &Cluster, data: &Map<String, Value>) -> Result<()> {
        let config = cluster.config.as_ref().ok_or_else(|| anyhow!("the config key is missing"))?;
        self.dcs.write_config(data, Some(config.revision), TIME_LIMIT).await?;
        let report = Report::of_config(command, ConfigChange::between(&config.data, data));
        crate::api::audit::report(&self.reporter, cluster, self.name.as_deref(), report).await;
        Ok(())
    }

    /// Returns the cluster once this member is in service and the others have accepted it.
    pub async fn until_ready(&self, name: &str, log: &str) -> Result<Arc<Cluster>> {
        let now = self.clock.mono();
        let (mut steps, mut shown, mut progress_at, mut shown_at) = (Steps::default(), String::new(), now, now);
        loop {
            let status = self.status(name).await.map_err(|reason| anyhow!("{reason:#}; see {log}"))?;
            let now = self.clock.mono();
            let is_progress = steps.is_progress(&status);
            if is_progress {
                progress_at = now;
            }
            let limit = if matches!(status, Status::Preparing) { PREPARATION_TIMEOUT } else { STALL_TIMEOUT };
            match status {
                Status::Ready(cluster) => return Ok(cluster),
                Status::Waiting(what) if is_progress => say(format!("Waiting for {what}")),
                Status::Preparing if is_progress => say(format!("Waiting for {COPY}")),
                Status::Working { line, .. } if line != shown && now.since(shown_at) >= PROGRESS_EVERY => {
                    say(format!("  {line}"));
                    (shown, shown_at) = (line, now);
                }
                _ if now.since(progress_at) >= limit => {
                    let minutes = limit.as_secs() / 60;
                    bail!("no progress for {minutes} minutes; see {log}, and run this command again");
                }
                _ => {}
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn status(&self, name: &str) -> Result<Status> {
        let waiting = |what: &str| Ok(Status::Waiting(what.to_owned()));
        let Ok(cluster) = self.dcs.load_now(Duration::from_secs(1)).await else { return waiting("the agent") };
        let entry = cluster.enrolled().and_then(|membership| Some((membership, membership.members.get(name)?)));
        match cluster.member(name) {
            Some(member) if !is_in_service(&cluster, member) => return self.server_status(&cluster, member).await,
            Some(member) if cluster.leader_name() == Some(&member.name) && member.data.role == Some(Role::Replica) => {
                return waiting("the promotion");
            }
            None if !entry.is_some_and(|(_, entry)| entry.is_witness()) => return waiting("the agent"),
            _ => {}
        }
        let Some((membership, entry)) = entry else { return waiting("PostgreSQL to start") };
        if let Some(address) = entry.raft_address() {
            let nodes = Nodes::new(&RaftSettings::of(&self.store), &self.clock)?;
            let found = nodes.list(Duration::from_secs(1)).await.into_iter().find(|node| node.address == address);
            let has_place = |member: StoreMember| member.voter || entry.is_reporting();
            if !found.is_some_and(|node| node.status.is_ok() && node.member.is_some_and(has_place)) {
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
        self.http
            .send(HttpRequest { method: hyper::Method::GET, url, body: None, timeout: TIME_LIMIT })
            .await
            .ok()?
            .json()
    }

    async fn server_status(&self, cluster: &Cluster, member: &Member) -> Result<Status> {
        if let Some(state @ (PgState::InitdbFailed | PgState::StartFailed)) = member.data.state {
            bail!("PostgreSQL: {state}");
        }
        let url = member.data.api_url.as_deref().unwrap_or_default();
        Ok(work(&self.member_status(url).await.unwrap_or_default(), member.data.state, cluster.last_lsn()))
    }
}

/// What a member that is not in service is doing, according to its GET /patroni.
fn work(status: &serde_json::Value, state: Option<PgState>, primary: Lsn) -> Status {
    let progress = serde_json::from_value::<Progress>(status["progress"].clone()).ok();
    match (progress, status["xlog"]["replayed_location"].as_u64()) {
        (Some(Progress { work: Work::BaseBackup, bytes: 0, .. }), _) => Status::Preparing,
        (Some(progress), _) => Status::Working { bytes: progress.bytes, line: units::progress(&progress) },
        (None, Some(bytes)) if primary.ahead_of(Lsn(bytes)) > REPLAY_BACKLOG => {
            Status::Working { bytes, line: format!("{} of WAL to replay", units::bytes(primary.ahead_of(Lsn(bytes)))) }
        }
        _ if state == Some(PgState::CreatingReplica) => Status::Waiting(COPY.to_owned()),
        _ => Status::Waiting("PostgreSQL to start".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_byte_of_a_copy_or_of_a_long_replay_is_progress() {
        const TB: u64 = 1 << 40;
        let copy = |bytes: u64| json!({"progress": {"work": "base backup", "bytes": bytes, "total_bytes": 2 * TB}});
        let replay = |lsn: u64| json!({"xlog": {"replayed_location": lsn}});
        let mut steps = Steps::default();
        for (status, expected) in [
            (copy(0), true),
            (copy(0), false),
            (copy(TB), true),
            (copy(TB + 1), true),
            (copy(TB + 1), false),
            (json!({}), true),
            (replay(1), true),
            (replay(2), true),
            (replay(2), false),
            (replay(TB - 1), false),
        ] {
            assert_eq!(steps.is_progress(&work(&status, None, Lsn(TB))), expected, "{status}");
        }
    }
}
