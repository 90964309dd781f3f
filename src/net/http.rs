//! HTTP/1.1 requests through hyper-util's client, with an overall timeout and a limit on the response size.

use super::connect::full_text;
use super::tls::ClientTls;
use super::{HttpProxy, Names};
use base64::Engine;
use connector::Connector;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT,
};
use hyper::http::uri::InvalidUri;
use hyper::{Method, Request, Response, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use openssl::ssl::SslContext;
use parking_lot::Mutex;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

#[path = "http_connector.rs"]
mod connector;
#[path = "http_lines.rs"]
mod lines;
pub use lines::HttpLines;

const BODY_LIMIT: usize = 8 * 1024 * 1024;
/// Long enough for the requests of an election. An older connection may have been lost silently.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The `User-Agent`.
const AGENT: &str = "Patroni/5.0.0";

/// Why a request failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum HttpError {
    #[error("'{url}' is not an address: {reason}")]
    Url { url: String, reason: String },
    /// The request was certainly not sent.
    #[error("cannot connect to {host}: {error}")]
    Connect {
        /// host:port
        host: String,
        error: Arc<std::io::Error>,
    },
    /// The TLS handshake failed. The request was certainly not sent.
    #[error("TLS with {host}: {error}")]
    Handshake {
        /// host:port
        host: String,
        error: String,
    },
    /// Our own TLS files are invalid.
    #[error("{0}")]
    Tls(String),
    /// The connection broke or the response is not HTTP. The request may have been applied.
    #[error("no response from {host}: {error}")]
    Exchange {
        /// host:port
        host: String,
        error: String,
    },
    /// No complete response arrived in time. The request may have been applied.
    #[error("no response from {host} within {} s", .timeout.as_secs_f64())]
    Timeout {
        /// host:port
        host: String,
        timeout: Duration,
    },
    #[error("the response from {0} is too large")]
    TooLarge(String),
}

/// The settings that all requests of a client share.
#[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct HttpOptions {
    pub tls: ClientTls,
    /// User and password, sent with every request.
    pub basic_auth: Option<(String, String)>,
}

#[derive(Clone, Debug)]
pub struct HttpRequest<'a> {
    pub method: Method,
    /// `http://host:port/path?query` or `https://...`; IPv6 addresses in brackets.
    pub url: &'a str,
    /// Sent as `application/json`.
    pub body: Option<&'a Value>,
    /// Covers the name lookup, connection, handshake and response.
    pub timeout: Duration,
}

/// A response with any status code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: u16,
    /// The names are in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl HttpResponse {
    #[must_use]
    pub fn json(&self) -> Option<Value> {
        serde_json::from_slice(&self.body).ok()
    }

    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// `name` must be in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }
}

/// The TLS context is built on the first HTTPS request, and is kept until one of its files changes.
pub struct HttpClient {
    tls: ClientTls,
    built: Mutex<Option<Built>>,
    authorization: Option<HeaderValue>,
    connector: Connector,
    keeps_connections: bool,
}

/// What depends on the TLS files, with their modification times.
#[derive(Clone)]
struct Built {
    files: Vec<Option<SystemTime>>,
    /// Opens a connection for each request.
    fresh: Connections,
    /// Keeps one idle connection for each server.
    kept: Connections,
}

type Connections = Client<Connector, Full<Bytes>>;

fn connections(connector: Connector, idle: usize) -> Connections {
    Client::builder(TokioExecutor::new()).pool_max_idle_per_host(idle).pool_idle_timeout(IDLE_TIMEOUT).build(connector)
}

/// The value of the header `Authorization`.
pub(super) fn basic_auth(user: &str, password: &str) -> Option<HeaderValue> {
    let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
    let mut value = HeaderValue::from_str(&format!("Basic {encoded}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

struct Target {
    uri: Uri,
    https: bool,
    /// Without brackets.
    host: String,
    port: u16,
    /// host:port, for messages.
    shown: String,
}

impl HttpClient {
    /// Reads no files yet.
    #[must_use]
    pub fn new(options: HttpOptions) -> Self {
        let authorization = options.basic_auth.and_then(|(user, password)| basic_auth(&user, &password));
        Self {
            tls: options.tls,
            built: Mutex::default(),
            authorization,
            connector: Connector::default(),
            keeps_connections: false,
        }
    }

    /// Resolves host names through this cache.
    #[must_use]
    pub fn with_names(self, names: Names) -> Self {
        Self { connector: Connector { names: Some(names), ..self.connector }, ..self }
    }

    /// Sends all requests through this proxy.
    #[must_use]
    pub fn with_proxy(self, proxy: HttpProxy) -> Self {
        Self { connector: Connector { proxy: Some(proxy), ..self.connector }, ..self }
    }

    /// Reuses TLS connections for GET requests, which can be repeated if the server has closed one.
    #[must_use]
    pub fn keeping_connections(self) -> Self {
        Self { keeps_connections: true, ..self }
    }

    /// Fills the cache with the addresses for this URL, in the background.
    pub fn resolve_ahead(&self, url: &str) {
        if let (Some(names), Ok(target)) = (&self.connector.names, Target::parse(url)) {
            tokio::spawn(names.clone().resolve(target.host));
        }
    }

    /// A client that verifies chains and host names with this context, and sends no credentials.
    #[must_use]
    pub fn with_connector(context: SslContext) -> Self {
        let client = Self::new(HttpOptions::default());
        *client.built.lock() = Some(client.build(Vec::new(), Ok(context)));
        client
    }

    /// Sends a request and reads the entire response. Dropping the future closes the connection.
    ///
    /// # Errors
    /// See [`HttpError`]. An HTTP error status is not an error.
    pub async fn send(&self, request: HttpRequest<'_>) -> Result<HttpResponse, HttpError> {
        self.send_with(request, hyper::HeaderMap::new()).await
    }

    /// Like [`Self::send`]. These headers replace the client's own.
    ///
    /// # Errors
    /// See [`HttpError`].
    pub async fn send_with(
        &self,
        request: HttpRequest<'_>,
        headers: hyper::HeaderMap,
    ) -> Result<HttpResponse, HttpError> {
        let target = Target::parse(request.url)?;
        let mut message = self.message(&target, &request)?;
        message.headers_mut().extend(headers);
        self.deliver(target, message, request.timeout).await
    }

    /// Like [`Self::send`], with further headers. Their names must be in lower case.
    ///
    /// # Errors
    /// See [`HttpError`].
    pub async fn send_adding(
        &self,
        request: HttpRequest<'_>,
        headers: Vec<(&'static str, String)>,
    ) -> Result<HttpResponse, HttpError> {
        let valid = |(name, value): (_, String)| Some((HeaderName::from_static(name), value.try_into().ok()?));
        self.send_with(request, headers.into_iter().filter_map(valid).collect()).await
    }

    /// Like [`Self::send`], with the caller's headers and body. The URI must be absolute.
    ///
    /// # Errors
    /// See [`HttpError`]. An HTTP error status is not an error.
    pub async fn send_as_it_is(
        &self,
        mut message: Request<Full<Bytes>>,
        timeout: Duration,
    ) -> Result<HttpResponse, HttpError> {
        let url = message.uri().to_string();
        let target = Target::parse(&url)?;
        let bad = |reason: String| HttpError::Url { url: url.clone(), reason };
        let host = HeaderValue::from_str(target.authority()).map_err(|error| bad(error.to_string()))?;
        let headers = message.headers_mut();
        headers.entry(HOST).or_insert(host);
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT));
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        self.deliver(target, message, timeout).await
    }

    async fn deliver(
        &self,
        target: Target,
        message: Request<Full<Bytes>>,
        timeout: Duration,
    ) -> Result<HttpResponse, HttpError> {
        match tokio::time::timeout(timeout, self.exchange(&target, message)).await {
            Ok(result) => result,
            Err(_) => Err(HttpError::Timeout { host: target.shown, timeout }),
        }
    }

    async fn exchange(&self, target: &Target, mut message: Request<Full<Bytes>>) -> Result<HttpResponse, HttpError> {
        if !(self.keeps_connections && target.https && message.method() == Method::GET) {
            return read(self.request(target, message).await?, target).await;
        }
        message.headers_mut().remove(CONNECTION);
        let kept = self.built().kept;
        let attempt = async |message| read(kept.request(message).await.map_err(|it| target.failed(&it))?, target).await;
        match attempt(message.clone()).await {
            // The server may have closed the idle connection.
            Err(HttpError::Exchange { .. }) => attempt(message).await,
            other => other,
        }
    }

    /// Sends the message on a new connection, and waits for the head of the response.
    async fn request(
        &self,
        target: &Target,
        mut message: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, HttpError> {
        if let Some(HttpProxy(proxy)) = self.connector.proxy.as_ref().filter(|_| !target.https) {
            message.headers_mut().extend(proxy.basic_auth().map(|login| (PROXY_AUTHORIZATION, login.clone())));
        }
        let fresh = if target.https { self.built().fresh } else { connections(self.connector.clone(), 0) };
        fresh.request(message).await.map_err(|error| target.failed(&error))
    }

    fn message(&self, target: &Target, request: &HttpRequest<'_>) -> Result<Request<Full<Bytes>>, HttpError> {
        let mut message = Request::builder()
            .method(request.method.clone())
            .uri(&target.uri)
            .header(HOST, target.authority())
            .header(USER_AGENT, AGENT)
            .header(CONNECTION, "close");
        if let Some(value) = &self.authorization {
            message = message.header(AUTHORIZATION, value);
        }
        if request.body.is_some() {
            message = message.header(CONTENT_TYPE, "application/json");
        }
        let body = request.body.map(|value| Bytes::from(value.to_string())).unwrap_or_default();
        message.body(Full::new(body)).map_err(|e| HttpError::Url { url: request.url.to_owned(), reason: e.to_string() })
    }

    /// Renewed certificates take effect with the next connection, without a reload.
    fn built(&self) -> Built {
        let files = self.tls.files().map(|file| file.metadata().and_then(|m| m.modified()).ok()).collect();
        let mut built = self.built.lock();
        built.take_if(|built| built.files != files);
        built.get_or_insert_with(|| self.build(files, self.tls.connector().map_err(|e| e.to_string()))).clone()
    }

    fn build(&self, files: Vec<Option<SystemTime>>, context: Result<SslContext, String>) -> Built {
        let connector = Connector { tls: Some((context, self.tls.verify)), ..self.connector.clone() };
        Built { files, fresh: connections(connector.clone(), 0), kept: connections(connector, 1) }
    }
}

impl Target {
    fn parse(url: &str) -> Result<Self, HttpError> {
        let bad = |reason: &str| HttpError::Url { url: url.to_owned(), reason: reason.to_owned() };
        let uri: Uri = url.parse().map_err(|e: InvalidUri| bad(&e.to_string()))?;
        let https = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err(bad("it must start with http:// or https://")),
        };
        let host = uri.host().filter(|h| !h.is_empty()).ok_or_else(|| bad("it has no host"))?;
        let after_host = uri.authority().and_then(|a| a.as_str().rsplit_once(host)).map_or("", |(_, rest)| rest);
        let port = match uri.port_u16() {
            Some(port) => port,
            None if after_host.is_empty() => {
                if https {
                    443
                } else {
                    80
                }
            }
            None => return Err(bad("its port is not a number")),
        };
        let shown = format!("{host}:{port}");
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Ok(Self { uri, https, host, port, shown })
    }

    /// Only an error of the connector shows that the request was not sent.
    fn failed(&self, error: &hyper_util::client::legacy::Error) -> HttpError {
        let cause = std::error::Error::source(error).unwrap_or(error);
        let unsent = cause.downcast_ref::<HttpError>().cloned();
        unsent.unwrap_or_else(|| HttpError::Exchange { host: self.shown.clone(), error: full_text(cause) })
    }

    /// The host and port as written, without user info.
    fn authority(&self) -> &str {
        self.uri.authority().map_or("", |a| a.as_str().rsplit('@').next().unwrap_or_default())
    }
}

async fn read(response: Response<Incoming>, target: &Target) -> Result<HttpResponse, HttpError> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, BODY_LIMIT).collect().await.map_err(|error| {
        if error.is::<LengthLimitError>() {
            HttpError::TooLarge(target.shown.clone())
        } else {
            HttpError::Exchange { host: target.shown.clone(), error: full_text(error.as_ref()) }
        }
    })?;
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let headers = head.headers.iter().map(|(name, value)| (name.as_str().to_owned(), text(value))).collect();
    Ok(HttpResponse { status: head.status.as_u16(), headers, body: body.to_bytes().to_vec() })
}

#[cfg(test)]
#[path = "http_tests.rs"]
mod tests;
