//! Concurrent requests to the REST API of other members: status polls, failsafe calls and the record of a switch.

pub mod http;

use super::messages::{Execute, Executed};
use crate::clock::Clock;
use crate::cluster::{MemberId, Operation, PeerStatus};
use crate::ha::{Command, Outcome};
use crate::reports::{FailsafeAnswer, MemberProbe};
use crate::types::Lsn;
use crate::types::address::api_endpoint;
use actix::{Actor, Context, Handler, Message, ResponseFuture};
use async_trait::async_trait;
use futures_util::future::{Either, join_all, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde_json::Value;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// A member that does not respond within this time counts as unreachable.
pub const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// How much longer than the others a member with an expired lease is waited for. This is enough if it is alive.
const EXTRA_WAIT: Duration = Duration::from_millis(100);
/// The response of a REST server whose agent has timed out. It is not a decision of that member.
pub(super) const AGENT_TIMED_OUT: &str = "the agent did not answer in time";

/// The transport to other members: HTTP with the `ctl` certificates, or a simulation.
#[async_trait]
pub trait PeerTransport: Send + Sync {
    /// Returns the response body, whatever the status code.
    async fn get(&self, url: &str, time_limit: Duration) -> Result<Vec<u8>, String>;

    /// Returns the response, whatever the status code.
    async fn post(&self, url: &str, body: &Value, time_limit: Duration) -> Result<PeerResponse, String>;

    /// Like [`Self::post`], for a request that only the member of this name may accept.
    async fn post_to(&self, _name: &str, url: &str, body: &Value, limit: Duration) -> Result<PeerResponse, String> {
        self.post(url, body, limit).await
    }

    /// The cluster whose members are meant. `None`: any.
    fn scope(&self) -> Option<&str> {
        None
    }

    /// Looks up the host of this URL in the background, so that a later request does not depend on DNS.
    fn resolve_ahead(&self, _url: &str) {}
}

/// A member's response to a POST.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerResponse {
    pub status: u16,
    /// The `lsn` header.
    pub lsn: Option<String>,
    pub body: String,
}

/// Polls members for the REST API.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AskPeers {
    /// Names and API URLs.
    pub members: Vec<(String, String)>,
    /// Receives the statuses in the order of `members`.
    pub response: oneshot::Sender<Vec<PeerStatus>>,
}

/// Asks members, by name and API URL, whether they would admit a failsafe call.
#[derive(Debug, Message)]
#[rtype(result = "Vec<MemberProbe>")]
pub struct RehearseFailsafe(pub Vec<(String, String)>);

/// Replaces the transport after its certificates or settings have changed.
#[derive(Clone, Message)]
#[rtype(result = "()")]
pub struct UseTransport(pub Arc<dyn PeerTransport>);

pub struct Peers {
    clock: Clock,
    transport: Arc<dyn PeerTransport>,
}

impl Peers {
    #[must_use]
    pub fn new(clock: Clock, transport: Arc<dyn PeerTransport>) -> Self {
        Self { clock, transport }
    }
}

impl Actor for Peers {
    type Context = Context<Self>;
}

impl Handler<Execute> for Peers {
    type Result = ();

    fn handle(&mut self, msg: Execute, _ctx: &mut Self::Context) {
        let (transport, clock) = (self.transport.clone(), self.clock.clone());
        actix::spawn(async move {
            let outcome = match &msg.command {
                Command::PollPeers(members) => {
                    Outcome::Peers(poll_within(transport.as_ref(), &clock, members, msg.time_limit).await)
                }
                Command::PollPeersAndLost { members, lost } => {
                    Outcome::Peers(poll_with_short_wait(transport.as_ref(), &clock, members, lost).await)
                }
                Command::CallFailsafe { call, ttl, members } => {
                    // Counted from before the first request, so that every member's promise outlasts this leadership.
                    let until = clock.mono() + *ttl;
                    let responses = call_all(transport.as_ref(), &call.to_json(), members, msg.time_limit).await;
                    Outcome::Failsafe { until, answers: responses }
                }
                Command::ResolvePeers(urls) => {
                    urls.iter().for_each(|url| transport.resolve_ahead(url));
                    Outcome::Ok
                }
                command @ (Command::WakePeer(api_url) | Command::AnnounceLeader(api_url)) => {
                    // A member that refuses it acts in its next cycle.
                    let url =
                        api_endpoint(api_url, if matches!(command, Command::WakePeer(_)) { "wake" } else { "wakeup" });
                    actix::spawn(async move { drop(transport.post(&url, &Value::Null, POLL_TIMEOUT).await) });
                    Outcome::Ok
                }
                Command::ReadOperation { id, api_urls } => read_operation(transport.as_ref(), id, api_urls).await,
                other => Outcome::Failed(format!("not a command for peers: {other:?}")),
            };
            msg.reply.do_send(Executed { ticket: msg.ticket, outcome });
        });
    }
}

impl Handler<AskPeers> for Peers {
    type Result = ();

    fn handle(&mut self, msg: AskPeers, _ctx: &mut Self::Context) {
        let (transport, clock) = (self.transport.clone(), self.clock.clone());
        actix::spawn(async move {
            let responses = poll(transport.as_ref(), &clock, &msg.members).await;
            if msg.response.send(responses).is_err() {
                tracing::debug!("the request for the members' statuses was abandoned");
            }
        });
    }
}

impl Handler<RehearseFailsafe> for Peers {
    type Result = ResponseFuture<Vec<MemberProbe>>;

    fn handle(&mut self, msg: RehearseFailsafe, _ctx: &mut Self::Context) -> Self::Result {
        let (transport, clock) = (self.transport.clone(), self.clock.clone());
        Box::pin(async move {
            join_all(msg.0.iter().map(|(name, url)| rehearse(transport.as_ref(), &clock, name, url))).await
        })
    }
}

impl Handler<UseTransport> for Peers {
    type Result = ();

    fn handle(&mut self, msg: UseTransport, _ctx: &mut Self::Context) {
        self.transport = msg.0;
    }
}

async fn poll(transport: &dyn PeerTransport, clock: &Clock, members: &[(String, String)]) -> Vec<PeerStatus> {
    join_all(members.iter().map(|(name, url)| ask(transport, clock, name, url))).await
}

/// With a timeout below [`POLL_TIMEOUT`], one unresponsive member must not cost the responses of the others.
async fn poll_within(
    transport: &dyn PeerTransport,
    clock: &Clock,
    members: &[(String, String)],
    time_limit: Duration,
) -> Vec<PeerStatus> {
    let asked = members.iter().map(async |(name, url)| {
        let response = tokio::time::timeout(time_limit, ask(transport, clock, name, url)).await;
        response.unwrap_or_else(|_| PeerStatus::unreachable(name))
    });
    join_all(asked).await
}

/// Polls all members, but waits for `lost` only [`EXTRA_WAIT`] longer than for the others.
async fn poll_with_short_wait(
    transport: &dyn PeerTransport,
    clock: &Clock,
    members: &[(String, String)],
    lost: &(String, String),
) -> Vec<PeerStatus> {
    let (name, url) = lost;
    let (others, last) = (pin!(poll(transport, clock, members)), pin!(ask(transport, clock, name, url)));
    let (mut responses, status) = match select(others, last).await {
        Either::Left((responses, last)) => {
            let status = tokio::time::timeout(EXTRA_WAIT, last).await;
            let gone = |_| {
                tracing::info!(target: "patroni.ha", "Not waiting for {name}, whose lease has expired");
                PeerStatus::unreachable(name)
            };
            (responses, status.unwrap_or_else(gone))
        }
        Either::Right((status, others)) => (others.await, status),
    };
    responses.push(status);
    responses
}

async fn ask(transport: &dyn PeerTransport, clock: &Clock, name: &str, url: &str) -> PeerStatus {
    let late = || Err(format!("no response within {} s", POLL_TIMEOUT.as_secs()));
    let response =
        tokio::time::timeout(POLL_TIMEOUT, transport.get(url, POLL_TIMEOUT)).await.unwrap_or_else(|_| late());
    match response {
        Ok(body) => {
            tracing::info!(target: "patroni.ha", "Got response from {name} {url}: {}", String::from_utf8_lossy(&body).trim_end());
            let responder = MemberId::of_status(&serde_json::from_slice(&body).unwrap_or_default());
            if responder.contradicts(&MemberId::new(name, transport.scope())) {
                tracing::warn!(target: "patroni.ha", "The address of {name} now belongs to {responder}: {url}");
            }
            let status = PeerStatus::parse_in(transport.scope(), name, &body, clock.wall());
            status.unwrap_or_else(|| PeerStatus::unreachable(name))
        }
        Err(error) => {
            tracing::warn!(target: "patroni.ha", "Request failed to {name}: GET {url} ({error})");
            PeerStatus::unreachable(name)
        }
    }
}

async fn read_operation(transport: &dyn PeerTransport, id: &str, api_urls: &[String]) -> Outcome {
    let read = async |url: String| {
        let body = transport.get(&url, POLL_TIMEOUT).await.map_err(|error| format!("GET {url}: {error}"))?;
        let mut body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let record = body.get_mut("operation").and_then(|it| serde_json::from_value::<Operation>(it.take()).ok());
        record.filter(|record| record.id == id).ok_or(format!("{url} does not show the operation"))
    };
    let mut reads: FuturesUnordered<_> = api_urls.iter().map(|url| read(api_endpoint(url, "operation"))).collect();
    let mut error = String::new();
    while let Some(result) = reads.next().await {
        match result {
            Ok(record) => return Outcome::Operation(Box::new(record)),
            Err(text) => error = text,
        }
    }
    Outcome::Unreachable(error)
}

/// Calls all members concurrently, with two attempts each within the timeout.
async fn call_all(
    transport: &dyn PeerTransport,
    body: &Value,
    members: &[(String, String)],
    time_limit: Duration,
) -> Vec<FailsafeAnswer> {
    let each = POLL_TIMEOUT.min(time_limit / 2);
    join_all(members.iter().map(|(name, url)| call(transport, body, name, url, each))).await
}

async fn call(
    transport: &dyn PeerTransport,
    body: &Value,
    name: &str,
    url: &str,
    time_limit: Duration,
) -> FailsafeAnswer {
    let url = api_endpoint(url, "failsafe");
    let late = || Err(format!("no response within {} s", time_limit.as_secs_f32()));
    let attempt = || tokio::time::timeout(time_limit, transport.post_to(name, &url, body, time_limit));
    // A member that refuses connections may only be restarting, so the second attempt is delayed.
    let pause = tokio::time::sleep(time_limit / 2);
    let mut response = attempt().await.unwrap_or_else(|_| late());
    if response.as_ref().map_or(true, |response| response.body == AGENT_TIMED_OUT) {
        pause.await;
        response = attempt().await.unwrap_or_else(|_| late());
    }
    let refused = response.as_ref().is_ok_and(|response| response.status == 500 && response.body != AGENT_TIMED_OUT);
    let (accepted, position) = match response {
        Ok(PeerResponse { status, lsn, body }) => {
            tracing::info!(target: "patroni.ha", "Got response from {name} {url}: {body}");
            (status == 200 && body == "Accepted", lsn.and_then(|text| text.trim().parse().ok()).map(Lsn))
        }
        Err(error) => {
            tracing::warn!(target: "patroni.ha", "Request failed to {name}: POST {url} ({error})");
            (false, None)
        }
    };
    FailsafeAnswer { name: name.to_owned(), accepted, refused, position: position.filter(|lsn| lsn.0 > 0) }
}

/// The first request includes the connection and its handshake, so it is repeated for the round trip.
async fn rehearse(transport: &dyn PeerTransport, clock: &Clock, name: &str, url: &str) -> MemberProbe {
    let url = format!("{}?{}=true", api_endpoint(url, "failsafe"), MemberProbe::REHEARSAL);
    let mut probe = MemberProbe { name: name.to_owned(), ..MemberProbe::default() };
    for _ in 0..3 {
        let started = clock.mono();
        let response = transport.post_to(name, &url, &serde_json::json!({}), POLL_TIMEOUT).await;
        probe.note_round_trip(response.is_ok().then(|| clock.mono().since(started)));
        probe.failsafe_error = match response {
            Ok(PeerResponse { status: 200, body, .. }) if body == MemberProbe::ADMITTED => continue,
            Ok(PeerResponse { status, .. }) => Some(format!("status code {status}")),
            Err(error) => Some(error),
        };
        break;
    }
    probe
}

#[cfg(test)]
mod tests;
