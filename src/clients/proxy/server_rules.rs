//! Gets the pg_hba rules of a server from its agent. They can differ from those of the proxy's own member.

use super::rule_cache::Source;
use super::shared::Shared;
use crate::clients::routes::Server;
use crate::config::hba::{Coverage, LoadedRules, Policy, Unlisted};
use crate::net::{HttpError, HttpRequest};
use crate::types::Mono;
use crate::types::address::UrlParts;
use futures_util::future::join_all;
use std::io;
use std::time::Duration;
use tokio::time::sleep;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Clients do not wait again for an agent that hangs or has no rules to give, until [`refresh`] gets a response.
const RETRY: Duration = Duration::from_secs(5);
/// The rules are also requested without a client, because the agent may be down when the next one comes.
const REFRESH: Duration = Duration::from_mins(1);
const RECENT: Duration = Duration::from_secs(1);

/// Which rules a decision needs.
#[derive(Clone, Copy)]
pub enum Need {
    /// Those of the last second. The proxy sees the login, so it notices one without a password by itself.
    Recent,
    /// All that a backend can have inherited whose connection was opened at this time.
    Since(Mono),
}

/// The policies that must all admit a client of this server. They are this member's, and those of the last
/// response of the server's agent. The error makes the client wait.
pub async fn policies(shared: &Shared, server: &Server, need: Need) -> io::Result<Vec<Policy>> {
    let (source, now) = (shared.server_rules.source(server), shared.clock.mono());
    let is_wanted = || {
        let known = source.known.borrow();
        let is_outdated = |at: Mono| match need {
            Need::Recent => at + RECENT <= now,
            Need::Since(_) => at <= now,
        };
        !known.is_failing && known.asked_at.is_none_or(is_outdated)
    };
    if is_wanted() {
        let _alone = source.requesting.lock().await;
        if is_wanted()
            && let Err(error) = request(shared, server, &source).await
        {
            tracing::warn!("proxy: changes to the pg_hba rules of {} are not seen: GET /pg_hba: {error}", server.name);
            source.known.borrow_mut().is_failing = true;
        }
    }
    let (known, routes) = (source.known.borrow(), shared.routes.borrow());
    let unknown = || io::Error::other("the pg_hba rules are not known; see patronictl doctor");
    if known.rules.coverage == Coverage::Incomplete {
        return Err(unknown());
    }
    let own = routes.settings.policies.as_ref().ok_or_else(unknown)?;
    let own = if routes.leader_name() == Some(&server.name) { &own.leader } else { &own.replica };
    let age = if let Need::Since(opened_at) = need { known.received_at.since(opened_at) } else { Duration::ZERO };
    let unlisted = if own.is_strict() { Unlisted::Strict } else { routes.settings.proxy.unlisted_clients };
    let reported = known.rules.policies(age).map(|it| it.clone().with(unlisted));
    Ok(std::iter::once(own.clone()).chain(reported.filter(|it| it != own)).collect())
}

async fn request(shared: &Shared, server: &Server, source: &Source) -> Result<(), String> {
    let Some(api) = server.api_url.as_deref().and_then(UrlParts::of) else { return Ok(()) };
    let (url, asked_at) = (format!("{}://{}/pg_hba", api.scheme, api.address), shared.clock.mono());
    let request = HttpRequest { method: hyper::Method::GET, url: &url, body: None, timeout: REQUEST_TIMEOUT };
    let result = shared.server_rules.http(&shared.settings().http).send(request).await;
    let mut known = source.known.borrow_mut();
    known.asked_at = Some(asked_at);
    let response = match result {
        Ok(response) if !matches!(response.status, 200 | 503) => {
            return Err(format!("status {}", response.status));
        }
        Ok(response) => response,
        // The agent is restarting, and a further attempt costs no time.
        Err(HttpError::Connect { error, .. }) if error.kind() == io::ErrorKind::ConnectionRefused => return Ok(()),
        Err(HttpError::Exchange { .. }) => return Ok(()),
        Err(error) => return Err(error.to_string()),
    };
    // Python Patroni responds as to a health check.
    let Ok(rules) = serde_json::from_slice(&response.body) else {
        known.rules = LoadedRules::default();
        return Err("that agent does not report them".to_owned());
    };
    known.rules.update(rules);
    known.received_at = shared.clock.mono();
    Ok(())
}

/// Requests the rules of all servers regularly, and after a change of the routes. Never returns.
pub async fn refresh(shared: &Shared) {
    let mut routes = shared.routes.clone();
    loop {
        let now = routes.borrow_and_update().clone();
        let mut servers = now.members;
        servers.extend(now.leader.filter(|leader| !servers.contains(leader)));
        let requests = servers.iter().map(|server| async {
            let source = shared.server_rules.source(server);
            let _alone = source.requesting.lock().await;
            if request(shared, server, &source).await.is_ok() {
                source.known.borrow_mut().is_failing = false;
            }
        });
        join_all(requests).await;
        let due = shared.clock.mono() + REFRESH;
        let is_failing = |it: &Server| {
            let source = shared.server_rules.source(it);
            let known = source.known.borrow();
            known.is_failing || known.rules.refuses_logins
        };
        loop {
            sleep(RETRY).await;
            if shared.clock.mono() >= due || routes.has_changed().unwrap_or(false) || servers.iter().any(is_failing) {
                break;
            }
        }
    }
}
