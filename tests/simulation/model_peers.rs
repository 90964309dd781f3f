//! The members' REST API as other members reach it: GET on the `api_url` and POST /failsafe, over links that may be cut or slow.

use super::world::{Inner, World};
use async_trait::async_trait;
use patroni::actors::messages::HearPrimary;
use patroni::actors::peers::{PeerResponse, PeerTransport};
use patroni::api::status::status;
use patroni::api::{Facts, ForElection, Verdict};
use patroni::reports::FailsafeCall;
use patroni::types::Mono;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The client through which one node's agent queries the others.
pub struct ModelPeers {
    pub world: Arc<World>,
    pub node: usize,
}

/// The address of a member's API.
pub fn api_address(node: usize) -> String {
    format!("10.0.0.{}:8008", node + 1)
}

fn node_of(url: &str) -> Option<usize> {
    let last = url.strip_prefix("http://10.0.0.")?.split(':').next()?;
    last.parse::<usize>().ok()?.checked_sub(1)
}

#[async_trait]
impl PeerTransport for ModelPeers {
    async fn get(&self, url: &str, time_limit: Duration) -> Result<Vec<u8>, String> {
        let other = node_of(url).ok_or_else(|| format!("no such host: {url}"))?;
        let (silent, delay) = {
            let mut world = self.world.lock();
            let most = if world.slow_peers { 3000 } else { 5 };
            let lost = world.slow_peers && world.rng.u32(0..4) == 0;
            (lost || !world.linked(self.node, other) || world.nodes[other].stalled, world.span(1, most))
        };
        sleep(delay.min(time_limit)).await;
        if silent || delay >= time_limit {
            sleep(time_limit.saturating_sub(delay)).await;
            return Err("timed out".to_owned());
        }
        let frozen = {
            let world = self.world.lock();
            if !world.nodes[other].agent {
                return Err("connection refused".to_owned());
            }
            world.nodes[other].server.frozen
        };
        if frozen {
            // The API queries its server until the timeout and then responds from memory.
            sleep(Duration::from_millis(1500)).await;
        }
        if url.ends_with("/operation") {
            let facts = facts(&self.world.lock(), other, self.world.now());
            let cluster = facts.and_then(|facts| facts.cluster).ok_or("the DCS is unreachable")?;
            return Ok(serde_json::json!({"operation": cluster.operation}).to_string().into_bytes());
        }
        status_with_probe(&self.world, other, url.ends_with("?check=disk"))
    }

    async fn post(&self, url: &str, body: &Value, time_limit: Duration) -> Result<PeerResponse, String> {
        // The leader acts in its next cycle, as Python Patroni does.
        if url.ends_with("/wake") || url.ends_with("/wakeup") {
            return Ok(PeerResponse { status: 501, lsn: None, body: String::new() });
        }
        let other = node_of(url).ok_or_else(|| format!("no such host: {url}"))?;
        let exchange = async {
            self.way(other).await;
            let verdict = deliver(&self.world, self.node, other, body).await;
            self.way(other).await;
            verdict
        };
        timeout(time_limit, exchange).await.unwrap_or_else(|_| Err("timed out".to_owned()))
    }
}

impl ModelPeers {
    /// One direction of a message, which may never arrive.
    async fn way(&self, other: usize) {
        let (silent, delay) = {
            let mut world = self.world.lock();
            let most = if world.slow_peers { 1500 } else { 5 };
            let lost = world.slow_peers && world.rng.u32(0..8) == 0;
            (lost, world.span(1, most))
        };
        sleep(delay).await;
        if silent || !self.world.lock().linked(self.node, other) {
            std::future::pending::<()>().await;
        }
    }
}

/// Delivers `POST /failsafe` to a member.
async fn deliver(world: &World, caller: usize, node: usize, body: &Value) -> Result<PeerResponse, String> {
    let refused = || "connection refused".to_owned();
    let hear = {
        let inner = world.lock();
        let it = &inner.nodes[node];
        let hear = it.word.hear.clone().filter(|_| it.agent).ok_or_else(refused)?;
        let on = it.snapshot.as_ref().is_some_and(|s| s.borrow().settings.global.failsafe_mode);
        on.then_some(hear)
    };
    let reply = |status, lsn, body| Ok(PeerResponse { status, lsn, body });
    let Some(hear) = hear else { return reply(502, None, String::new()) };
    let call = FailsafeCall::parse(body.as_object().unwrap()).unwrap();
    let ttl = call.ttl.unwrap();
    let (response, verdict) = tokio::sync::oneshot::channel();
    let forgets = world.lock().failsafe.forgets;
    let verdict = if forgets {
        Verdict::Accepted(None)
    } else {
        hear.do_send(HearPrimary { call, response });
        verdict.await.map_err(|_| refused())?
    };
    let now = world.now();
    match verdict {
        Verdict::Accepted(lsn) => {
            let mut inner = world.lock();
            inner.nodes[node].word.promise = Some((caller, now + ttl));
            let (name, to) = (inner.name(node), inner.name(caller));
            inner.log(now, format!("{name} leaves {to} in the lead"));
            reply(200, lsn.map(|lsn| lsn.0.to_string()), "Accepted".to_owned())
        }
        Verdict::Refused(text) => reply(500, None, text),
    }
}

/// What the member's REST API sees at this moment. `None`: its agent does not run.
pub fn facts(inner: &Inner, node: usize, now: Mono) -> Option<Facts> {
    let it = &inner.nodes[node];
    let snapshot = it.snapshot.as_ref().filter(|_| it.agent && !it.stalled)?.borrow().clone();
    Some(Facts::new(snapshot, inner.status(node, now).map(Arc::new), now))
}

/// The body of GET /patroni.
pub fn status_response(world: &World, node: usize) -> Result<Vec<u8>, String> {
    status_with_probe(world, node, false)
}

fn status_with_probe(world: &World, node: usize, checks_disk: bool) -> Result<Vec<u8>, String> {
    let facts = facts(&world.lock(), node, world.now()).ok_or("connection refused")?;
    let facts = Facts { for_election: Some(ForElection { ballot: facts.snapshot.ballot }), ..facts };
    let (mut status, now) = (status(&facts), world.now());
    let server = &mut world.lock().nodes[node].server;
    if checks_disk && server.is_standby(now) {
        status.disk_write_age = Some(server.probe_disk(now).map(|age| age.as_secs_f64()));
    }
    status.disk_stalled = server.has_stalled_probe(now).then_some(true);
    Ok(serde_json::to_vec(&status).unwrap())
}
