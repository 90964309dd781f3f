//! A small HTTP/1.1 client, with an overall timeout and a limit on the response size.

use super::connect::full_text;
use super::http_connection::{Connection, Kept};
use super::tls::{ClientTls, Verify};
use super::{HttpProxy, Names};
use crate::clock::Clock;
use base64::Engine;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT,
};
use hyper::http::uri::InvalidUri;
use hyper::{Method, Request, Response, Uri};
use openssl::ssl::SslContext;
use rustix::net::sockopt;
use serde_json::Value;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

#[path = "http_lines.rs"]
mod lines;
pub use lines::HttpLines;

const BODY_LIMIT: usize = 8 * 1024 * 1024;

/// The `User-Agent`.
const AGENT: &str = "Patroni/4.1.6";

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("'{url}' is not an address: {reason}")]
    Url { url: String, reason: String },
    /// The request was certainly not sent.
    #[error("cannot connect to {host}: {error}")]
    Connect {
        /// host:port
        host: String,
        error: std::io::Error,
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
    connector: Mutex<Option<Built>>,
    authorization: Option<HeaderValue>,
    names: Option<Names>,
    kept: Option<Kept>,
    proxy: Option<HttpProxy>,
}

/// A TLS context and the modification times of its files.
struct Built {
    files: Vec<Option<SystemTime>>,
    connector: Result<SslContext, String>,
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
        let authorization = options.basic_auth.and_then(|(user, password)| {
            let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
            let mut value = HeaderValue::from_str(&format!("Basic {encoded}")).ok()?;
            value.set_sensitive(true);
            Some(value)
        });
        Self { tls: options.tls, connector: Mutex::new(None), authorization, names: None, kept: None, proxy: None }
    }

    /// Resolves host names through this cache.
    #[must_use]
    pub fn with_names(self, names: Names) -> Self {
        Self { names: Some(names), ..self }
    }

    /// Sends all requests through this proxy.
    #[must_use]
    pub fn with_proxy(self, proxy: HttpProxy) -> Self {
        Self { proxy: Some(proxy), ..self }
    }

    /// Reuses TLS connections for GET requests, which can be repeated if the server has closed one.
    #[must_use]
    pub fn keeping_connections(self, clock: Clock) -> Self {
        Self { kept: Some(Kept::new(clock)), ..self }
    }

    /// Fills the cache with the addresses for this URL, in the background.
    pub fn resolve_ahead(&self, url: &str) {
        if let (Some(names), Ok(target)) = (&self.names, Target::parse(url)) {
            tokio::spawn(names.clone().resolve(target.host));
        }
    }

    /// A client that verifies chains and host names with this context, and sends no credentials.
    #[must_use]
    pub fn with_connector(connector: SslContext) -> Self {
        let built = Built { files: Vec::new(), connector: Ok(connector) };
        Self {
            tls: ClientTls::default(),
            connector: Mutex::new(Some(built)),
            authorization: None,
            names: None,
            kept: None,
            proxy: None,
        }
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
        *message.uri_mut() = target.path().parse().map_err(|error: InvalidUri| bad(error.to_string()))?;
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
        if let Some(HttpProxy(proxy)) = &self.proxy
            && !target.https
        {
            *message.uri_mut() = target.uri.clone();
            message.headers_mut().extend(proxy.basic_auth().map(|login| (PROXY_AUTHORIZATION, login.clone())));
        }
        let Some(kept) = self.kept.as_ref().filter(|_| target.https && message.method() == Method::GET) else {
            return talk(&mut self.open(target).await?, message, target).await;
        };
        message.headers_mut().remove(CONNECTION);
        let context = self.connector().map_err(HttpError::Tls)?;
        if let Some(mut connection) = kept.take(&target.shown, &context)
            && let Ok(response) = talk(&mut connection, message.clone(), target).await
        {
            kept.put(&target.shown, context, connection);
            return Ok(response);
        }
        let mut connection = self.open(target).await?;
        talk(&mut connection, message, target).await.inspect(|_| kept.put(&target.shown, context, connection))
    }

    async fn open(&self, target: &Target) -> Result<Connection, HttpError> {
        let connect = |error| HttpError::Connect { host: target.shown.clone(), error };
        let tcp = self.connect(target).await.map_err(connect)?;
        tcp.set_nodelay(true).map_err(connect)?;
        keep_alive(&tcp).map_err(connect)?;
        let opened = match target.https {
            true => Connection::over(self.handshake(target, tcp).await?).await,
            false => Connection::over(tcp).await,
        };
        opened.map_err(|error| target.broken(&error))
    }

    async fn connect(&self, target: &Target) -> std::io::Result<TcpStream> {
        if let Some(proxy) = &self.proxy {
            return proxy.connect(&target.uri).await;
        }
        let Some(names) = self.names.clone().filter(|_| target.host.parse::<std::net::IpAddr>().is_err()) else {
            return super::connect::connect((target.host.as_str(), target.port)).await;
        };
        let mut addresses = names.resolve(target.host.clone()).await?;
        addresses.iter_mut().for_each(|address| address.set_port(target.port));
        super::connect::connect(addresses.as_slice()).await
    }

    fn message(&self, target: &Target, request: &HttpRequest<'_>) -> Result<Request<Full<Bytes>>, HttpError> {
        let mut message = Request::builder()
            .method(request.method.clone())
            .uri(target.path())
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
    fn connector(&self) -> Result<SslContext, String> {
        let files = self.tls.files().map(|file| file.metadata().and_then(|m| m.modified()).ok()).collect();
        let mut built = self.connector.lock().unwrap_or_else(PoisonError::into_inner);
        match &*built {
            Some(built) if built.files == files => built.connector.clone(),
            _ => {
                let connector = self.tls.connector().map_err(|e| e.to_string());
                *built = Some(Built { files, connector: connector.clone() });
                connector
            }
        }
    }

    async fn handshake(&self, target: &Target, tcp: TcpStream) -> Result<SslStream<TcpStream>, HttpError> {
        let connector = self.connector().map_err(HttpError::Tls)?;
        let failed = |error: String| HttpError::Handshake { host: target.shown.clone(), error };
        let ssl = super::tls_client::session(&connector, &target.host, self.tls.verify == Verify::Full);
        let ssl = ssl.map_err(|e| failed(e.to_string()))?;
        let mut stream = SslStream::new(ssl, tcp).map_err(|e| failed(e.to_string()))?;
        match Pin::new(&mut stream).connect().await {
            Ok(()) => Ok(stream),
            Err(error) => {
                let reason = stream.ssl().verify_result();
                let untrusted = reason != openssl::x509::X509VerifyResult::OK && self.tls.verify != Verify::None;
                Err(failed(if untrusted { reason.to_string() } else { error.to_string() }))
            }
        }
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

    fn broken(&self, error: &hyper::Error) -> HttpError {
        HttpError::Exchange { host: self.shown.clone(), error: full_text(error) }
    }

    /// Path and query.
    fn path(&self) -> &str {
        self.uri.path_and_query().map_or("/", |path| path.as_str())
    }

    /// The host and port as written, without user info.
    fn authority(&self) -> &str {
        self.uri.authority().map_or("", |a| a.as_str().rsplit('@').next().unwrap_or_default())
    }
}

/// Some requests, such as a switchover, have a long timeout. They end about 30 s after the server's host is lost.
fn keep_alive(tcp: &TcpStream) -> std::io::Result<()> {
    sockopt::set_socket_keepalive(tcp, true)?;
    sockopt::set_tcp_keepidle(tcp, Duration::from_secs(10))?;
    sockopt::set_tcp_keepintvl(tcp, Duration::from_secs(5))?;
    Ok(sockopt::set_tcp_keepcnt(tcp, 4)?)
}

/// Sends the message and reads the response. The connection is driven in this task, so nothing outlives the request.
async fn talk(
    connection: &mut Connection,
    message: Request<Full<Bytes>>,
    target: &Target,
) -> Result<HttpResponse, HttpError> {
    let Connection { sender, driver } = connection;
    let exchange = async {
        sender.ready().await.map_err(|error| target.broken(&error))?;
        read(sender.send_request(message).await.map_err(|error| target.broken(&error))?, target).await
    };
    tokio::select! {
        biased;
        result = exchange => result,
        never = driver => match never {},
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
