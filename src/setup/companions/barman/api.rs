//! Requests to pg-backup-api.

use super::super::log::Log;
use crate::config::python;
use crate::net::{ClientTls, HttpClient, HttpError, HttpOptions, HttpRequest, HttpResponse};
use anyhow::{Result, anyhow, bail};
use hyper::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::time::Duration;

/// Per request. The API only starts operations and does not wait for them.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How many characters of an unexpected response are logged.
const SHOWN: usize = 300;
/// The characters to escape in a path segment.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The API client with its retry policy.
pub struct Api<'a> {
    client: HttpClient,
    url: &'a str,
    wait: Duration,
    tries: u32,
    log: &'a Log,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    InProgress,
    Done,
    Failed,
}

/// Why an attempt failed.
enum Failure {
    /// No response. `again`: a retry is safe and may help.
    NoResponse { again: bool, reason: String },
    /// The response lacks a field.
    Odd { lacks: String, response: String },
}

impl<'a> Api<'a> {
    pub fn new(url: &'a str, tls: ClientTls, wait: Duration, tries: u32, log: &'a Log) -> Self {
        let client = HttpClient::new(HttpOptions { tls, basic_auth: None });
        Self { client, url, wait, tries, log }
    }

    /// Checks the API's status. The error is formatted like Patroni's exception.
    pub async fn check(&self) -> Result<()> {
        let not_ok = |reason: String| {
            let text = format!("pg-backup-api is currently not up and running at {}: {reason}", self.url);
            anyhow!("ApiNotOk({})", python::repr(&text.into()))
        };
        let ask = async || {
            let response = self.send(Method::GET, "status", None).await?;
            Ok(response.json().unwrap_or_else(|| excerpt(&response).into()))
        };
        match self.retry("_ensure_api_ok", ask).await {
            Ok(response) if response == "OK" => Ok(()),
            Ok(response) => Err(not_ok(python::text(&response))),
            Err(reason) => Err(not_ok(reason.to_string())),
        }
    }

    /// Starts an operation and returns its ID.
    pub async fn create(&self, server: &str, method: &str, body: &Value) -> Result<String> {
        let path = format!("servers/{}/operations", segment(server));
        let order = async || {
            let response = self.send(Method::POST, &path, Some(body)).await?;
            let id = response.json().and_then(|json| json.get("operation_id").filter(|id| python::truth(id)).cloned());
            id.map(|id| python::text(&id)).ok_or_else(|| odd("operation_id", &response))
        };
        let id = self.retry(method, order).await;
        id.map_err(|reason| anyhow!("RetriesExceeded({})", python::repr(&reason.to_string().into())))
    }

    pub async fn status(&self, server: &str, id: &str) -> Result<Status> {
        let path = format!("servers/{}/operations/{}", segment(server), segment(id));
        let look = async || {
            let response = self.send(Method::GET, &path, None).await?;
            let status = response.json().and_then(|json| json.get("status").cloned());
            match status.as_ref().map(python::text).as_deref() {
                Some("IN_PROGRESS") => Ok(Status::InProgress),
                Some("DONE") => Ok(Status::Done),
                Some("FAILED") => Ok(Status::Failed),
                other => Err(odd(other.unwrap_or("status"), &response)),
            }
        };
        self.retry("get_operation_status", look).await
    }

    async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Result<HttpResponse, Failure> {
        let url = join(self.url, path);
        let is_order = method != Method::GET;
        let request = HttpRequest { method: method.clone(), url: &url, body, timeout: TIMEOUT };
        self.client.send(request).await.map_err(|error| Failure::NoResponse {
            again: match error {
                HttpError::Url { .. } | HttpError::Tls(_) => false,
                HttpError::Connect { .. } | HttpError::Handshake { .. } => true,
                // The operation may have started, and must not start twice.
                HttpError::Exchange { .. } | HttpError::Timeout { .. } | HttpError::TooLarge(_) => !is_order,
            },
            reason: format!("Failed to perform a {method} request to {url}: {error}"),
        })
    }

    /// Retries until a response is usable or the attempts are exhausted. The error is a log message.
    async fn retry<T>(&self, method: &str, ask: impl AsyncFn() -> Result<T, Failure>) -> Result<T> {
        let method = format!("PgBackupApi.{method}");
        for number in 1..=self.tries {
            let shown = match ask().await {
                Ok(result) => return Ok(result),
                Err(Failure::NoResponse { again: false, reason }) => bail!(reason),
                Err(Failure::NoResponse { reason, .. }) => format!("RetriesExceeded({})", python::repr(&reason.into())),
                Err(Failure::Odd { lacks, response }) => {
                    if number == self.tries {
                        self.log.warning(format_args!("pg-backup-api responded with {response}"));
                    }
                    format!("KeyError({})", python::repr(&lacks.into()))
                }
            };
            let tries = self.tries;
            self.log.warning(format_args!("Attempt {number} of {tries} on method {method} failed with {shown}."));
            if number < tries {
                tokio::time::sleep(self.wait).await;
            }
        }
        bail!("Maximum number of retries exceeded for method {method}.")
    }
}

fn odd(lacks: &str, response: &HttpResponse) -> Failure {
    Failure::Odd { lacks: lacks.to_owned(), response: excerpt(response) }
}

/// The status and the start of a response, on one line.
fn excerpt(response: &HttpResponse) -> String {
    let text: String = response.text().chars().take(SHOWN).map(|c| if c.is_control() { ' ' } else { c }).collect();
    format!("{}: {}", response.status, text.trim())
}

fn segment(text: &str) -> String {
    utf8_percent_encode(text, SEGMENT).to_string()
}

/// Resolves `path` as a relative URL: it replaces the last segment of `base`.
fn join(base: &str, path: &str) -> String {
    // The client explains what is wrong with an invalid URL.
    url::Url::parse(base).and_then(|base| base.join(path)).map_or_else(|_| base.to_owned(), String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_replace_the_last_segment_of_the_url() {
        for (base, wanted) in [
            ("http://h:7480", "http://h:7480/status"),
            ("http://h:7480/", "http://h:7480/status"),
            ("https://h/api/", "https://h/api/status"),
            ("https://h/api/x", "https://h/api/status"),
        ] {
            assert_eq!(join(base, "status"), wanted);
        }
    }

    #[test]
    fn names_are_escaped_in_a_url() {
        assert_eq!(segment("main-1_a.b"), "main-1_a.b");
        assert_eq!(segment("a b/../c?d#e"), "a%20b%2F..%2Fc%3Fd%23e");
    }
}
