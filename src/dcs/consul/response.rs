//! Responses of Consul's HTTP API.

use crate::dcs::DcsError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::body::Bytes;
use serde::Deserialize;

/// Why one attempt failed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// Certainly not applied. A later attempt may succeed.
    NotDone(String),
    /// Like `NotDone`, and Consul asks the client to back off.
    Busy(String),
    /// Possibly applied.
    Lost(String),
    /// Certainly not applied. Retrying does not help.
    Refused(String),
}

impl Failure {
    pub(super) fn text(self) -> String {
        match self {
            Self::NotDone(text) | Self::Busy(text) | Self::Lost(text) | Self::Refused(text) => text,
        }
    }
}

/// Errors that mean the request was not applied.
const NOT_DONE: [&str; 6] = [
    "No cluster leader",
    "No known Consul servers",
    "failed to get conn",
    "node is not the leader",
    "rate limit exceeded",
    // A server that has just started has not registered its own agent yet.
    "Missing node registration",
];
/// Permanent errors.
const REFUSED: [&str; 5] =
    ["Permission denied", "ACL not found", "Invalid Session TTL", "Missing check", "is in critical state"];

/// Accepts the conclusive responses (success, not found, failed condition) and classifies the others.
pub(super) fn judge(status: StatusCode, body: &[u8]) -> Result<(), Failure> {
    if status.is_success() || matches!(status, StatusCode::NOT_FOUND | StatusCode::CONFLICT) {
        return Ok(());
    }
    let body: String = String::from_utf8_lossy(body).trim().chars().take(300).collect();
    let text = format!("{} {body}", status.as_u16());
    let contains_any = |phrases: &[&str]| phrases.iter().any(|phrase| body.contains(phrase));
    Err(if status == StatusCode::TOO_MANY_REQUESTS {
        Failure::Busy(text)
    } else if contains_any(&NOT_DONE) {
        Failure::NotDone(text)
    } else if status.is_client_error() || contains_any(&REFUSED) {
        Failure::Refused(text)
    } else {
        Failure::Lost(text)
    })
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Node {
    /// Has no leading slash.
    pub key: String,
    /// Base64.
    value: Option<String>,
    /// The session that holds the key.
    pub session: Option<String>,
    /// Consul's index at the last write.
    pub modify_index: u64,
}

impl Node {
    pub(super) fn value(&self) -> Vec<u8> {
        self.value.as_ref().and_then(|value| STANDARD.decode(value).ok()).unwrap_or_default()
    }

    pub(super) fn is_bound_to(&self, session: &str) -> bool {
        self.session.as_deref() == Some(session)
    }
}

/// Parses the response to a read. "Not found" yields no keys.
pub(super) fn nodes(status: StatusCode, body: &Bytes) -> Result<Vec<Node>, DcsError> {
    if status == StatusCode::NOT_FOUND {
        return Ok(Vec::new());
    }
    serde_json::from_slice(body).map_err(|error| not_understood(&error))
}

/// Why a transaction was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// A condition failed, or the key is bound to another session.
    Condition,
    /// The session that held the key has just ended.
    LockDelay,
    /// The session to which the key was to be bound does not exist.
    NoSession,
}

/// Consul's messages for a failed condition.
const CONDITIONS: [&str; 4] = ["index is stale", "lock is already held", "doesn't exist", "current modify index"];

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Transaction {
    #[serde(default)]
    results: Option<Vec<Outcome>>,
    #[serde(default)]
    errors: Option<Vec<Problem>>,
}

#[derive(Deserialize)]
struct Outcome {
    #[serde(rename = "KV")]
    node: Option<Node>,
}

#[derive(Deserialize)]
struct Problem {
    #[serde(rename = "What")]
    what: String,
}

/// The version of the transaction's last key (0 if Consul returns none), or why it was rolled back.
pub(super) fn outcome(body: &Bytes) -> Result<Result<u64, Refusal>, DcsError> {
    let transaction: Transaction = serde_json::from_slice(body).map_err(|error| not_understood(&error))?;
    let Some(problem) = transaction.errors.unwrap_or_default().into_iter().next() else {
        let last = transaction.results.unwrap_or_default().pop();
        return Ok(Ok(last.and_then(|outcome| outcome.node).map_or(0, |node| node.modify_index)));
    };
    let contains_any = |phrase: &str| problem.what.contains(phrase);
    if contains_any("lock delay") {
        Ok(Err(Refusal::LockDelay))
    } else if contains_any("invalid session") {
        Ok(Err(Refusal::NoSession))
    } else if CONDITIONS.iter().any(|phrase| contains_any(phrase)) {
        Ok(Err(Refusal::Condition))
    } else {
        Err(DcsError::Refused(format!("Consul: {}", problem.what)))
    }
}

/// The response is not from Consul, so the outcome is unknown.
fn not_understood(error: &serde_json::Error) -> DcsError {
    DcsError::Unknown(format!("cannot parse Consul's response: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_show_whether_a_request_was_applied() {
        let judged = |status, body: &str| judge(StatusCode::from_u16(status).unwrap(), body.as_bytes());
        assert_eq!((judged(200, "true"), judged(404, ""), judged(409, "{}")), (Ok(()), Ok(()), Ok(())));
        assert!(matches!(judged(429, "slowly"), Err(Failure::Busy(_))));
        assert!(matches!(judged(403, "ACL not found"), Err(Failure::Refused(_))));
        for (body, expected) in [
            ("No cluster leader", Failure::NotDone("500 No cluster leader".to_owned())),
            (
                "rpc error making call: Permission denied",
                Failure::Refused("500 rpc error making call: Permission denied".to_owned()),
            ),
            ("rpc error making call: EOF", Failure::Lost("500 rpc error making call: EOF".to_owned())),
            (
                "leadership lost while committing log",
                Failure::Lost("500 leadership lost while committing log".to_owned()),
            ),
        ] {
            assert_eq!(judged(500, body), Err(expected));
        }
    }

    #[test]
    fn transactions_return_the_version_or_the_reason() {
        let read = |text: &str| outcome(&Bytes::from(text.to_owned()));
        let done = r#"{"Results":[{"KV":{"Key":"a","Value":null,"ModifyIndex":5}},{"KV":{"Key":"a","ModifyIndex":6}}],"Errors":null}"#;
        assert_eq!(read(done), Ok(Ok(6)));
        assert_eq!(read(r#"{"Results":[],"Errors":null}"#), Ok(Ok(0)));
        let refused = |what: &str| read(&format!(r#"{{"Results":null,"Errors":[{{"OpIndex":0,"What":"{what}"}}]}}"#));
        assert_eq!(refused("failed to set key, index is stale"), Ok(Err(Refusal::Condition)));
        assert_eq!(refused("failed to lock key, lock is already held"), Ok(Err(Refusal::Condition)));
        assert_eq!(refused("key doesn't exist"), Ok(Err(Refusal::Condition)));
        assert_eq!(refused("failed to lock key due to lock delay"), Ok(Err(Refusal::LockDelay)));
        assert_eq!(refused("invalid session"), Ok(Err(Refusal::NoSession)));
        assert!(matches!(refused("Permission denied"), Err(DcsError::Refused(_))));
        assert!(matches!(read("<html>"), Err(DcsError::Unknown(_))));
    }
}
