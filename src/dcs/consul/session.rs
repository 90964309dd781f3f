//! A member's session. The keys bound to it are deleted when it ends.

use super::caller::Caller;
use super::request::Request;
use crate::dcs::failover::Retries;
use crate::dcs::{DcsError, countdown};
use crate::types::Mono;
use hyper::StatusCode;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;
use tokio::time::timeout;

/// Consul expires a session after this many TTLs without a renewal.
const GRACE: u32 = 2;
/// How long a key cannot be locked after its session has ended. 0 would mean the default of 15 s.
const LOCK_DELAY: &str = "0.001s";
/// Consul's default `session_ttl_min`.
const DEFAULT_MINIMUM: Duration = Duration::from_secs(10);

/// A session that was just created or renewed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Session {
    pub id: String,
    /// The sequence number among this process's sessions.
    pub number: u64,
    /// How long it lasts after a renewal.
    pub lasts: Duration,
    /// The configured `ttl` when it was created.
    wanted: Duration,
    renewed: Mono,
}

pub(super) struct Sessions {
    name: String,
    /// The node for the session. `None` if it depends on health checks of the Consul agent's node.
    node: Option<String>,
    /// Health checks whose failure ends the session.
    checks: Vec<String>,
    wanted: Mutex<Duration>,
    /// The minimum TTL that the servers have reported.
    minimum: Mutex<Duration>,
    present: Mutex<Option<Session>>,
    /// Serializes creation and renewal, and counts the sessions.
    turn: tokio::sync::Mutex<u64>,
}

#[derive(Deserialize)]
struct Created {
    #[serde(rename = "ID")]
    id: String,
}

impl Sessions {
    pub(super) fn new(scope: &str, member: &str, checks: Vec<String>, ttl: Duration) -> Self {
        Self {
            name: format!("{scope}-{member}"),
            node: checks.is_empty().then(|| node_name(scope)),
            checks,
            wanted: Mutex::new(ttl),
            minimum: Mutex::default(),
            present: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn set_ttl(&self, ttl: Duration) {
        *self.wanted.lock() = ttl;
    }

    pub(super) fn present(&self) -> Option<Session> {
        self.present.lock().clone()
    }

    /// Forgets a session that Consul no longer has.
    pub(super) fn forget(&self, session: &Session) {
        self.present.lock().take_if(|present| present.id == session.id);
    }

    /// Renews the session, unless that was done within `fresh`, or creates one. A session's TTL cannot be changed, so
    /// after a change of `ttl` the old session is left to expire.
    pub(super) async fn keep(
        &self,
        caller: &Caller,
        fresh: Duration,
        time_limit: Duration,
    ) -> Result<Session, DcsError> {
        let left = countdown(&caller.clock, time_limit);
        let waited = timeout(left(), self.turn.lock()).await;
        let mut count =
            waited.map_err(|_| DcsError::Unreachable("the renewal of the Consul session timed out".into()))?;
        let wanted = *self.wanted.lock();
        if let Some(session) = self.present().filter(|session| session.wanted == wanted) {
            if caller.clock.mono().since(session.renewed) < fresh {
                return Ok(session);
            }
            let response =
                caller.call(Retries::UntilTimeout, left(), &Request::session(&format!("renew/{}", session.id))).await?;
            if response.status != StatusCode::NOT_FOUND {
                let session = Session { renewed: response.sent, ..session };
                *self.present.lock() = Some(session.clone());
                return Ok(session);
            }
            tracing::warn!("Our session disappeared from Consul; creating a new one");
            self.forget(&session);
        }
        *count += 1;
        let session = self.begin(caller, wanted, *count, left()).await?;
        *self.present.lock() = Some(session.clone());
        Ok(session)
    }

    async fn begin(
        &self,
        caller: &Caller,
        wanted: Duration,
        number: u64,
        time_limit: Duration,
    ) -> Result<Session, DcsError> {
        let left = countdown(&caller.clock, time_limit);
        let mut ttl = (wanted / GRACE).max(*self.minimum.lock());
        let mut node = self.register_node(caller, left()).await?;
        loop {
            let mut session = json!({
                "Name": self.name,
                "Checks": self.checks,
                "LockDelay": LOCK_DELAY,
                "Behavior": "delete",
                "TTL": format!("{}s", ttl.as_secs_f64()),
            });
            if let (Some(node), Some(fields)) = (node, session.as_object_mut()) {
                fields.insert("Node".to_owned(), node.into());
            }
            let response =
                match caller.call(Retries::UntilTimeout, left(), &Request::session("create").body(&session)).await {
                    Err(DcsError::Refused(text)) if text.contains("Invalid Session TTL") => {
                        let minimum = minimum(&text).unwrap_or(DEFAULT_MINIMUM);
                        if minimum <= ttl {
                            return Err(DcsError::Refused(text));
                        }
                        tracing::warn!(
                            "Changing Session TTL from {} to {}: that is Consul's session_ttl_min, so the leader lock \
                         lasts {} s instead of the configured ttl",
                            ttl.as_secs_f64(),
                            minimum.as_secs_f64(),
                            (minimum * GRACE).as_secs_f64()
                        );
                        *self.minimum.lock() = minimum;
                        ttl = minimum;
                        continue;
                    }
                    Err(DcsError::Refused(text)) if let Some(name) = node.take() => {
                        warn_of_refusal(name, &text);
                        continue;
                    }
                    response => response?,
                };
            let created: Created = serde_json::from_slice(&response.body)
                .map_err(|error| DcsError::Unreachable(format!("cannot parse Consul's new session: {error}")))?;
            let (id, lasts, renewed) = (created.id, ttl * GRACE, response.sent);
            return Ok(Session { id, number, lasts, wanted, renewed });
        }
    }

    /// Registers a node without a Consul agent for the session. Consul ends a node's sessions when its agent leaves, or
    /// when it is an unreachable server that the others have removed. Both happen long before the lease would expire.
    async fn register_node(&self, caller: &Caller, time_limit: Duration) -> Result<Option<&str>, DcsError> {
        let Some(name) = self.node.as_deref() else { return Ok(None) };
        match caller.call(Retries::UntilTimeout, time_limit, &Request::node(name, caller.datacenter.as_deref())).await {
            Ok(_) => Ok(Some(name)),
            Err(DcsError::Refused(text)) => {
                warn_of_refusal(name, &text);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Destroys the session, which deletes the keys bound to it.
    pub(super) async fn end(&self, caller: &Caller, time_limit: Duration) -> Result<(), DcsError> {
        let Some(session) = self.present.lock().take() else { return Ok(()) };
        caller
            .call(Retries::OneRound, time_limit, &Request::session(&format!("destroy/{}", session.id)))
            .await
            .map(|_| ())
    }
}

fn warn_of_refusal(node: &str, refusal: &str) {
    tracing::warn!(
        "Consul refused a session on the node '{node}' ({refusal}). Using the Consul agent's node instead, so this member \
         loses the leader lock if that agent leaves or is removed as a failed server. Give the token `write` for \
         `node` and `session` of '{node}'; that takes effect with the next session"
    );
}

/// All members of a cluster share this node. The name must be valid in Consul's DNS.
fn node_name(scope: &str) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    format!("patroni-{}", scope.chars().map(letter).collect::<String>())
}

/// Extracts the lower bound from `Invalid Session TTL '1000000000', must be between [10s=24h0m0s]`.
fn minimum(refusal: &str) -> Option<Duration> {
    let (_, bounds) = refusal.split_once('[')?;
    bounds.split_once('=')?.0.parse::<jiff::SignedDuration>().ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_time_to_live_is_taken_from_the_refusal() {
        let text = |bounds: &str| format!("Consul: 500 Invalid Session TTL '5000000000', must be between [{bounds}]");
        assert_eq!(minimum(&text("10s=24h0m0s")), Some(Duration::from_secs(10)));
        assert_eq!(minimum(&text("1m30.5s=24h0m0s")), Some(Duration::from_millis(90_500)));
        assert_eq!(minimum(&text("500ms=24h0m0s")), Some(Duration::from_millis(500)));
        assert_eq!((minimum(&text("x=y")), minimum("Invalid Session TTL")), (None, None));
    }
}
