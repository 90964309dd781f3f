//! Concurrent requests to the REST API of other members: status polls, failsafe calls and the record of a switch.

pub mod http;

use super::messages::{Execute, Executed};
use crate::clock::Clock;
use crate::cluster::{FailsafeAnswer, Operation, PeerStatus};
use crate::ha::{Command, Outcome};
use crate::types::Lsn;
use actix::{Actor, Context, Handler, Message};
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
            PeerStatus::parse(name, &body, clock.wall()).unwrap_or_else(|| PeerStatus::unreachable(name))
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
    let mut reads: FuturesUnordered<_> = api_urls.iter().map(|url| read(endpoint(url, "operation"))).collect();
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
    let url = endpoint(url, "failsafe");
    let late = || Err(format!("no response within {} s", time_limit.as_secs_f32()));
    let attempt = || tokio::time::timeout(time_limit, transport.post(&url, body, time_limit));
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

/// The URL of `path` on the host of a member's `api_url`.
pub(super) fn endpoint(api_url: &str, path: &str) -> String {
    let host = api_url.find("://").map_or(0, |at| at + 3);
    let end = api_url.get(host..).and_then(|rest| rest.find('/')).map_or(api_url.len(), |at| host + at);
    format!("{}/{path}", api_url.get(..end).unwrap_or(api_url))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Timeline, Wall};

    fn read(body: &str) -> Option<PeerStatus> {
        PeerStatus::parse("b", body.as_bytes(), Wall::UNIX_EPOCH)
    }

    /// Responds late or never, and records the requests.
    struct Slow(std::sync::Mutex<Vec<String>>);

    #[async_trait]
    impl PeerTransport for Slow {
        async fn get(&self, url: &str, _: Duration) -> Result<Vec<u8>, String> {
            self.0.lock().unwrap().push(url.to_owned());
            match url {
                "dead" => Err("connection refused".to_owned()),
                "mute" => std::future::pending().await,
                _ => {
                    tokio::time::sleep(Duration::from_millis(1900)).await;
                    Ok(br#"{"role":"replica","xlog":{"received_location":7}}"#.to_vec())
                }
            }
        }

        async fn post(&self, url: &str, _: &Value, _: Duration) -> Result<PeerResponse, String> {
            Err(format!("unexpected POST {url}"))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn members_are_polled_concurrently_and_late_ones_are_unreachable() {
        let transport = Slow(std::sync::Mutex::default());
        let clock = Clock::tokio(Wall::UNIX_EPOCH);
        let urls = ["mute", "dead", "1", "2", "3", "4", "5", "6", "7"];
        let members: Vec<(String, String)> = urls.iter().map(|url| (format!("m{url}"), (*url).to_owned())).collect();
        let started = clock.mono();
        let responses = poll(&transport, &clock, &members).await;
        assert_eq!(clock.mono().since(started), POLL_TIMEOUT, "two seconds for all of them, however many");
        let reached: Vec<(&str, bool)> = responses.iter().map(|a| (a.name.as_str(), a.reachable)).collect();
        assert_eq!(reached[..3], [("mmute", false), ("mdead", false), ("m1", true)]);
        assert!(responses[2..].iter().all(|a| a.reachable && a.position == Lsn(7)));
        let mut asked = transport.0.into_inner().unwrap();
        asked.sort_unstable();
        assert_eq!(asked, ["1", "2", "3", "4", "5", "6", "7", "dead", "mute"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_leader_is_asked_and_not_waited_for() {
        let clock = Clock::tokio(Wall::UNIX_EPOCH);
        let member = |url: &str| (format!("m{url}"), url.to_owned());
        for (others, lost, took, reached) in [
            (vec!["dead"], "mute", 100, vec![false, false]),
            (vec!["1"], "mute", 2000, vec![true, false]),
            (vec!["1", "dead"], "2", 1900, vec![true, false, true]),
            (vec![], "dead", 0, vec![false]),
            (vec!["mute"], "dead", 2000, vec![false, false]),
        ] {
            let transport = Slow(std::sync::Mutex::default());
            let others: Vec<_> = others.into_iter().map(member).collect();
            let started = clock.mono();
            let responses = poll_with_short_wait(&transport, &clock, &others, &member(lost)).await;
            assert_eq!(clock.mono().since(started), Duration::from_millis(took), "{others:?} {lost}");
            assert_eq!(responses.iter().map(|a| a.reachable).collect::<Vec<_>>(), reached);
            assert_eq!(responses.last().unwrap().name, format!("m{lost}"));
        }
    }

    #[test]
    fn a_standby_is_as_far_as_it_has_received_or_replayed() {
        let body = r#"{"role":"replica","timeline":3,"tags":{"nofailover":true},
                       "xlog":{"received_location":70,"replayed_location":80,"paused":false}}"#;
        let peer = read(body).unwrap();
        assert!(peer.reachable);
        assert_eq!((peer.in_recovery, peer.position, peer.timeline), (Some(true), Lsn(80), Some(Timeline(3))));
        assert_eq!(peer.tags.0.get("nofailover"), Some(&Value::Bool(true)));
    }

    #[test]
    fn a_primary_is_known_by_its_location_or_its_role() {
        for body in [
            r#"{"role":"replica","xlog":{"location":5}}"#,
            r#"{"role":"master","xlog":{}}"#,
            r#"{"role":"primary","wal":{"received_location":9}}"#,
        ] {
            let peer = read(body).unwrap();
            assert_eq!((peer.in_recovery, peer.position), (Some(false), Lsn(0)), "{body}");
        }
    }

    #[test]
    fn an_endpoint_replaces_the_path_of_the_api_url() {
        for url in ["http://10.0.0.1:8008/patroni", "http://10.0.0.1:8008", "http://10.0.0.1:8008/a/b"] {
            assert_eq!(endpoint(url, "failsafe"), "http://10.0.0.1:8008/failsafe");
        }
        assert_eq!(endpoint("https://[::1]:8008/patroni", "failsafe"), "https://[::1]:8008/failsafe");
        assert_eq!(endpoint("nonsense", "x"), "nonsense/x");
    }

    /// A member that responds according to its URL, after the given number of failures.
    struct Scripted(std::sync::Mutex<u32>);

    #[async_trait]
    impl PeerTransport for Scripted {
        async fn get(&self, _: &str, _: Duration) -> Result<Vec<u8>, String> {
            Err("no GET".to_owned())
        }

        async fn post(&self, url: &str, body: &Value, _: Duration) -> Result<PeerResponse, String> {
            assert_eq!(body["name"], "a");
            let left = {
                let mut left = self.0.lock().unwrap();
                *left = left.saturating_sub(1);
                *left
            };
            let response =
                |status, body: &str| Ok(PeerResponse { status, lsn: Some("70".to_owned()), body: body.to_owned() });
            match url {
                "http://yes/failsafe" => response(200, "Accepted"),
                "http://no/failsafe" => response(500, "Running as a leader"),
                "http://odd/failsafe" => response(200, "accepted"),
                "http://slow/failsafe" => std::future::pending().await,
                _ if left > 0 => Err("broken".to_owned()),
                _ => response(200, "Accepted"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_of_calls_takes_two_tries_and_no_longer_than_its_timeout() {
        let call = |url: &'static str, failures| async move {
            let members = [("b".to_owned(), format!("http://{url}/patroni"))];
            let body = serde_json::json!({"name": "a"});
            call_all(&Scripted(std::sync::Mutex::new(failures)), &body, &members, Duration::from_secs(4))
                .await
                .remove(0)
        };
        let yes = call("yes", 0).await;
        assert_eq!((yes.accepted, yes.position), (true, Some(Lsn(70))));
        assert!(!call("no", 0).await.accepted && !call("odd", 0).await.accepted);
        assert!(call("no", 0).await.refused && !call("flaky", 3).await.refused);
        assert!(call("flaky", 2).await.accepted && !call("flaky", 3).await.accepted);
        let clock = Clock::tokio(Wall::UNIX_EPOCH);
        let began = clock.mono();
        assert!(!call("slow", 0).await.accepted);
        assert_eq!(clock.mono().since(began), Duration::from_secs(4));
        let began = clock.mono();
        assert!(!call("flaky", 3).await.accepted);
        assert_eq!(clock.mono().since(began), Duration::from_secs(1), "the second try waits a little");
    }

    #[tokio::test(start_paused = true)]
    async fn a_try_has_two_seconds_however_much_time_there_is() {
        for (time_limit, each) in [(4_200, 2_000), (60_000, 2_000), (2_000, 1_000)] {
            let clock = Clock::tokio(Wall::UNIX_EPOCH);
            let members = [("b".to_owned(), "http://slow/patroni".to_owned())];
            let body = serde_json::json!({"name": "a"});
            let transport = Scripted(std::sync::Mutex::default());
            let began = clock.mono();
            let responses = call_all(&transport, &body, &members, Duration::from_millis(time_limit)).await;
            assert!(!responses[0].accepted);
            assert_eq!(clock.mono().since(began), Duration::from_millis(2 * each), "{time_limit}");
        }
    }

    #[test]
    fn a_response_without_positions_is_no_response() {
        for body in ["", "[]", "<html>"] {
            assert_eq!(read(body), None, "{body}");
        }
        for body in ["{}", r#"{"role":"replica","wal":{}}"#, r#"{"role":"replica","xlog":7}"#] {
            let peer = read(body).unwrap();
            assert_eq!((peer.reachable, peer.answered, peer.highest_timeline()), (false, true, None), "{body}");
        }
        let newer = r#"{"role":"replica","wal":{"replayed_location":4},"watchdog_failed":true}"#;
        assert!(read(newer).unwrap().watchdog_failed && !read(newer).unwrap().disk_full);
        assert!(read(r#"{"role":"replica","wal":{"replayed_location":4},"disk_full":true}"#).unwrap().disk_full);
    }

    #[test]
    fn a_member_reports_its_newest_known_timeline() {
        let down = read(r#"{"state":"starting","newest_timeline":4,"tags":{"nofailover":true}}"#).unwrap();
        assert_eq!((down.reachable, down.answered, down.highest_timeline()), (false, true, Some(Timeline(4))));
        assert!(down.tags.nofailover() && down.in_recovery.is_none());
        let up = |timeline: &str, newest: &str| {
            let body =
                format!(r#"{{"xlog":{{"received_location":1}},"timeline":{timeline},"newest_timeline":{newest}}}"#);
            let peer = read(&body).unwrap();
            assert!(peer.reachable);
            peer.highest_timeline().map(|t| t.0)
        };
        assert_eq!((up("3", "4"), up("4", "3"), up("0", "3"), up("null", "0")), (Some(4), Some(4), Some(3), Some(0)));
        assert_eq!((up("0", "null"), up("null", "\"x\""), up("3", "-1")), (None, None, Some(3)));
    }
}
