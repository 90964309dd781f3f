//! The requests of `patroni connect` to the REST API.

use super::args::ConnectArguments;
use super::identity::Answer;
use super::knowledge::{Heard, Polled};
use crate::clients::knowledge::{is_fed, serves_reads};
use crate::clients::report::Report;
use crate::clock::Clock;
use crate::cluster::{PgState, Role};
use crate::net::http::HttpLines;
use crate::net::{HttpClient, HttpError, HttpRequest, HttpResponse, Names};
use crate::reports::bulletin::{Bulletin, CONTENT_TYPE, Listed};
use crate::types::Mono;
use crate::types::address::UrlParts;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the response of a member that is polled is valid.
const POLLED_VALID: Duration = Duration::from_secs(5);
/// Whatever a member says, its bulletin expires after this time.
const LONGEST_VALID: Duration = Duration::from_secs(60);
/// A name is looked up for each connection, because a member that restarts may get another address.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);

pub struct Api {
    clock: Clock,
    http: HttpClient,
    uses_tls: bool,
    max_lag: Option<u64>,
}

/// The rest of a stream of bulletins.
pub struct Watch {
    lines: HttpLines,
    clock: Clock,
    until: Mono,
}

impl Watch {
    pub async fn next(&mut self) -> Result<Heard, String> {
        let valid = Duration::from_secs(self.until.since(self.clock.mono()).as_secs());
        let line = self.lines.next(valid + RESPONSE_TIMEOUT).await.map_err(|error| match error {
            HttpError::Exchange { host, .. } => format!("{host} has closed the connection"),
            other => other.to_string(),
        });
        let bulletin: Bulletin = serde_json::from_str(&line?).map_err(|it| it.to_string())?;
        self.until = self.clock.mono() + Duration::from_millis(bulletin.valid_ms).min(LONGEST_VALID);
        Ok(Heard { bulletin, polled: None, until: self.until })
    }
}

impl Api {
    pub fn new(arguments: &ConnectArguments, clock: Clock) -> Self {
        let http = HttpClient::new(arguments.http_options())
            .with_names(Names::system(clock.clone()).only_as_fallback(LOOKUP_TIMEOUT));
        Self { clock, http, uses_tls: arguments.uses_tls(), max_lag: arguments.max_lag }
    }

    fn url(&self, api_url: &str, path: &str) -> Result<String, String> {
        match UrlParts::of(api_url) {
            Some(api) if api.scheme == "https" || !self.uses_tls => {
                Ok(format!("{}://{}/{path}", api.scheme, api.address))
            }
            _ => Err(format!("its REST API at {api_url} does not use TLS")),
        }
    }

    /// Adds the probable remedy.
    fn explain(&self, error: &HttpError) -> String {
        match (error, self.uses_tls) {
            (HttpError::Exchange { .. }, false) => format!("{error}. If the REST API uses TLS, pass --ca-file"),
            (HttpError::Exchange { .. }, true) => {
                format!("{error}. If the REST API requires a client certificate, pass --cert-file")
            }
            (HttpError::Handshake { .. }, _) => {
                format!("{error}. Check that the REST API uses TLS, and that --ca-file is the CA of its certificate")
            }
            _ => error.to_string(),
        }
    }

    /// A member's state, and the stream of its changes. Python Patroni has none, and responds as to a health check.
    pub async fn listen(&self, api_url: &str) -> Result<(Heard, Option<Watch>), String> {
        let lag = self.max_lag.map(|bytes| format!("&lag={bytes}")).unwrap_or_default();
        let (url, asked_at) = (self.url(api_url, &format!("leader?watch=true{lag}"))?, self.clock.mono());
        let mut lines = self.http.lines(&url, RESPONSE_TIMEOUT).await.map_err(|error| self.explain(&error))?;
        if lines.content_type == CONTENT_TYPE {
            let mut watch = Watch { lines, clock: self.clock.clone(), until: self.clock.mono() };
            let first =
                watch.next().await.map_err(|error| format!("{error}. Its agent may not have reached the DCS yet"))?;
            return Ok((first, Some(watch)));
        }
        let body = lines.next(RESPONSE_TIMEOUT).await.ok().and_then(|line| serde_json::from_str(&line).ok());
        let heard = body.and_then(|body| polled(lines.status, &body, asked_at + POLLED_VALID));
        let mut heard =
            heard.ok_or_else(|| format!("{url} is not the REST API of Patroni 4 (status {})", lines.status))?;
        if let Some(limit) = self.max_lag.filter(|_| heard.bulletin.serves_reads) {
            let response = self.get(api_url, &format!("replica?lag={limit}")).await;
            heard.bulletin.lag = Some(if response.is_ok_and(|it| it.status == 200) { limit } else { u64::MAX });
        }
        Ok((heard, None))
    }

    async fn get(&self, api_url: &str, path: &str) -> Result<HttpResponse, String> {
        let url = self.url(api_url, path)?;
        let request = HttpRequest { method: hyper::Method::GET, url: &url, body: None, timeout: RESPONSE_TIMEOUT };
        self.http.send(request).await.map_err(|error| self.explain(&error))
    }

    /// Makes the member read the DCS.
    pub async fn cluster(&self, api_url: &str, scope: &str) -> Result<Answer, String> {
        let response = self.get(api_url, "cluster").await?;
        let body =
            response.json().filter(|body| response.status == 200 && body.get("scope").is_none_or(|it| it == scope));
        body.and_then(|body| answer(&body))
            .ok_or_else(|| format!("GET /cluster failed with status {}", response.status))
    }

    /// The bulletins of those URLs that respond, with their members and their leader.
    pub async fn discover(&self, seeds: &[String], scope: Option<&str>) -> Result<Vec<Bulletin>, String> {
        let ask = async |seed: &String| {
            let mut bulletin = self.listen(seed).await?.0.bulletin;
            if let Some(scope) = scope.filter(|scope| *scope != bulletin.scope) {
                return Err(format!("{seed} belongs to the cluster {:?}, and not to {scope:?}", bulletin.scope));
            }
            if bulletin.members.is_empty() {
                Answer { leader: bulletin.leader, members: bulletin.members } =
                    self.cluster(seed, &bulletin.scope).await?;
            }
            if bulletin.members.is_empty() { Err(format!("{seed} knows no members yet")) } else { Ok(bulletin) }
        };
        let (found, errors): (Vec<_>, Vec<_>) =
            join_all(seeds.iter().map(ask)).await.into_iter().partition(Result::is_ok);
        if found.is_empty() {
            return Err(errors.into_iter().filter_map(Result::err).collect::<Vec<_>>().join("; "));
        }
        Ok(found.into_iter().flatten().collect())
    }
}

/// Translates the response to GET /leader.
fn polled(code: u16, body: &Value, until: Mono) -> Option<Heard> {
    let text = |path| body.pointer(path).and_then(Value::as_str).map(str::to_owned);
    let is_set = |key| body.get(key) == Some(&Value::Bool(true));
    let (scope, name) = (text("/patroni/scope")?, text("/patroni/name")?);
    let Report { leads, data, .. } = Report::parse(code, body, &scope, &name, until)?;
    let is_running = data.state == Some(PgState::Running);
    let bulletin = Bulletin {
        scope,
        name,
        leads,
        role: data.role,
        is_running,
        serves_reads: data.replay_lsn.is_some() && serves_reads(&data),
        position: data.replay_lsn.or(data.xlog_location),
        is_unfed: data.role == Some(Role::Replica) && !is_fed(&data),
        is_paused: is_set("pause"),
        is_locked: (!is_set("failsafe_mode_is_active")).then(|| !is_set("cluster_unlocked")),
        is_in_failsafe: is_set("failsafe_mode_is_active"),
        system_id: text("/database_system_identifier"),
        ..Bulletin::default()
    };
    let senders = body.get("replication").and_then(Value::as_array).into_iter().flatten();
    let followers = senders.filter_map(|row| Some(row.get("application_name")?.as_str()?.to_owned())).collect();
    let dcs_last_seen = body.get("dcs_last_seen").and_then(Value::as_u64);
    Some(Heard { bulletin, polled: Some(Polled { followers, dcs_last_seen }), until })
}

/// Translates the response to GET /cluster.
fn answer(body: &Value) -> Option<Answer> {
    let members = body.get("members")?.as_array()?;
    let leads = |member: &&Value| member.get("role").is_some_and(|role| role == "leader" || role == "standby_leader");
    let leader = members.iter().find(leads).and_then(|member| member.get("name")?.as_str()).map(str::to_owned);
    Some(Answer { leader, members: members.iter().filter_map(|member| Listed::deserialize(member).ok()).collect() })
}
