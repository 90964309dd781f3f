//! One API request, and whether its response shows that it was applied.

use super::access::Access;
use crate::dcs::DcsError;
use crate::net::full_text;
use crate::types::Mono;
use hyper::Method;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, RETRY_AFTER};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;

pub(super) const UNAVAILABLE: &str = "Kubernetes API is not responding properly: ";
/// The cap on `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub method: Method,
    /// Includes the query string.
    pub path: String,
    pub body: Option<Value>,
}

impl Request {
    pub(super) fn get(path: String) -> Self {
        Self { method: Method::GET, path, body: None }
    }

    pub(super) fn patch(path: String, body: Value) -> Self {
        Self { method: Method::PATCH, path, body: Some(body) }
    }

    pub(super) fn post(path: String, body: Value) -> Self {
        Self { method: Method::POST, path, body: Some(body) }
    }

    pub(super) fn message(&self, access: &Access) -> Result<hyper::Request<kube::client::Body>, String> {
        let content = if self.method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let body = self.body.as_ref().map(Value::to_string).unwrap_or_default();
        let message = hyper::Request::builder().method(&self.method).uri(&self.path).header(CONTENT_TYPE, content);
        let message = message.body(body.into_bytes().into());
        let mut message = message.map_err(|error| format!("{}: {error}", self.path))?;
        message.headers_mut().extend(access.token().map(|token| (AUTHORIZATION, token)));
        Ok(message)
    }
}

/// A conclusive response: success, not found or conflict.
#[derive(Debug)]
pub(super) struct Response {
    pub code: u16,
    pub body: Bytes,
    /// The time before the successful attempt was sent.
    pub sent: Mono,
    /// Another attempt of this call got no response and may have been applied.
    pub perhaps_done_before: bool,
}

impl Response {
    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, DcsError> {
        serde_json::from_slice(&self.body).map_err(|error| DcsError::Unknown(format!("Kubernetes API: {error}")))
    }
}

/// Why one attempt failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// Certainly not applied. Another attempt may succeed.
    #[error("{0}")]
    NotDone(String),
    /// Possibly applied.
    #[error("{0}")]
    Lost(String),
    /// Certainly not applied. Retrying does not help.
    #[error("{0}")]
    Refused(String),
}

/// Whether this status code means that the server or its gateway is unavailable, so that another server may succeed.
pub(super) fn is_server_trouble(code: u16) -> bool {
    matches!(code, 408 | 429 | 500..)
}

/// The API sends `Retry-After` in seconds, never as a date.
pub(super) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds).min(MAX_RETRY_AFTER))
}

pub(super) fn of_error(error: &kube::Error) -> Failure {
    let text = full_text(error);
    let is_unsent = match error {
        kube::Error::Service(cause) => {
            cause.downcast_ref::<hyper_util::client::legacy::Error>().is_some_and(|error| error.is_connect())
        }
        kube::Error::Auth(_) => true,
        _ => false,
    };
    if is_unsent { Failure::NotDone(text) } else { Failure::Lost(text) }
}

/// Formats an error response.
pub(super) fn refusal(code: u16, body: &[u8]) -> String {
    let status: Value = serde_json::from_slice(body).unwrap_or_default();
    let message = status.get("message").and_then(Value::as_str).map(str::to_owned);
    let message = message.unwrap_or_else(|| String::from_utf8_lossy(body).trim().chars().take(200).collect());
    let standard = hyper::StatusCode::from_u16(code).ok().and_then(|status| status.canonical_reason());
    format!("{code}: {}", standard.filter(|_| message.is_empty()).unwrap_or(&message))
}
