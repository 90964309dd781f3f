//! Reads GET /state from whichever of the given members responds.

use crate::ctl::CtlError;
use crate::dcs::DcsError;
use crate::net::{HttpClient, HttpRequest};
use crate::reports::state::ClusterState;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::Method;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a member that is down or has no DCS delays a command.
const STAGGER: Duration = Duration::from_millis(300);

pub(super) struct Members {
    urls: Vec<String>,
    /// It has no password.
    http: HttpClient,
    /// The index of the member that responded last.
    preferred: AtomicUsize,
}

impl Members {
    pub(super) fn new(urls: Vec<String>, http: HttpClient) -> Self {
        Self { urls, http, preferred: AtomicUsize::new(0) }
    }

    async fn ask(&self, origin: &str, timeout: Duration) -> Result<ClusterState, String> {
        let request = HttpRequest { method: Method::GET, url: &format!("{origin}/state"), body: None, timeout };
        let response = self.http.send(request).await.map_err(|error| {
            let hint = if origin.starts_with("http:") { " (if it uses TLS, give --ca-file)" } else { "" };
            format!("{error}{}", if matches!(error, crate::net::HttpError::Exchange { .. }) { hint } else { "" })
        })?;
        serde_json::from_slice(&response.body).map_err(|error| match response.json() {
            // An agent that does not know the path responds as to a health check.
            Some(body) if body.get("patroni").is_some() => {
                format!("{origin} runs Python Patroni or an agent before 0.8, which cannot serve --url")
            }
            _ if response.status == 200 => format!("{origin} has sent no state that this patronictl can read: {error}"),
            _ => format!("{origin}: {}", crate::cluster::operation::abridged(&response.text())),
        })
    }

    /// The first state. All members are asked, because a list with members of two clusters would lead to either.
    pub(super) async fn identify(&self, time_limit: Duration) -> Result<ClusterState, CtlError> {
        let ask = async |(index, url): (usize, &String)| self.ask(url, time_limit).await.map(|state| (index, state));
        let mut responses: FuturesUnordered<_> = self.urls.iter().enumerate().map(ask).collect();
        let mut errors = Vec::new();
        let (index, first) = loop {
            match responses.next().await {
                Some(Ok(first)) => break first,
                Some(Err(error)) => errors.push(error),
                None => return Err(CtlError::StoreSilent(no_state(&errors))),
            }
        };
        self.preferred.store(index, Ordering::Relaxed);
        let mut strangers =
            std::pin::pin!(responses.filter_map(async |it| it.ok().filter(|(_, it)| !it.is_of_same_cluster(&first))));
        if let Ok(Some((other, state))) = timeout(STAGGER, strangers.next()).await {
            let ([one, other], scope) = ([index, other].map(|at| &self.urls[at]), &first.scope);
            return Err(CtlError::message(format!(
                "{one} (in {scope}) and {other} (in {}) belong to different clusters; name the members of only one",
                state.scope
            )));
        }
        Ok(first.clone())
    }

    pub(super) async fn read(&self, scope: &str, time_limit: Duration) -> Result<ClusterState, DcsError> {
        let all =
            self.urls.iter().enumerate().cycle().skip(self.preferred.load(Ordering::Relaxed)).take(self.urls.len());
        let ask = async |(turn, (index, url)): (u32, (usize, &String))| {
            sleep(STAGGER * turn).await;
            let state = self.ask(url, time_limit).await?;
            if state.scope.trim_matches('/') != scope.trim_matches('/') {
                return Err(format!("{url} is a member of {}, not of {scope}", state.scope));
            }
            self.preferred.store(index, Ordering::Relaxed);
            Ok(state)
        };
        let (mut responses, mut errors) = (FuturesUnordered::new(), Vec::new());
        for turn in (0..).zip(all) {
            responses.push(ask(turn));
        }
        while let Some(response) = responses.next().await {
            match response {
                Ok(state) => return Ok(state),
                Err(error) => errors.push(error),
            }
        }
        Err(DcsError::Unreachable(no_state(&errors)))
    }
}

fn no_state(errors: &[String]) -> String {
    format!("no member has sent the state of the cluster:\n  {}", errors.join("\n  "))
}
