//! An HTTP/1.1 client that keeps its connections, for servers that are asked in every cycle.

use super::names::Names;
use super::tls::{LoadedTls, TlsError};
use base64::Engine;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Request, Response};
use hyper_openssl::client::legacy::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use openssl::ssl::{SslConnector, SslMethod};
use std::time::Duration;

/// The system probes a silent connection, and closes one whose other end has not confirmed anything for so long: a primary that is
/// cut off has to know it soon. It costs the agent nothing. Whether the server behind it works is the caller's to find out.
const PROBE_AFTER: Duration = Duration::from_secs(1);
const CLOSE_AFTER: Duration = Duration::from_secs(2);
/// Long enough for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// How a request ended without an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// There was no connection, so nothing was done.
    NotSent(String),
    /// The server may have carried it out.
    Lost(String),
}

/// Connections to any number of servers.
pub struct HttpPool {
    client: Connections,
    authorization: Option<HeaderValue>,
}

enum Connections {
    Plain(Client<HttpConnector<Names>, Full<Bytes>>),
    /// Also for servers without TLS.
    Tls(Client<HttpsConnector<HttpConnector<Names>>, Full<Bytes>>),
}

impl HttpPool {
    /// Nothing is connected yet.
    ///
    /// # Errors
    /// The certificates cannot be used.
    pub fn new(names: Names, tls: Option<&LoadedTls>, login: Option<(&str, &str)>) -> Result<Self, TlsError> {
        let tcp = tcp_connector(names, CONNECT_TIMEOUT);
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_max_idle_per_host(2);
        let client = match tls {
            None => Connections::Plain(builder.build(tcp)),
            Some(tls) => {
                let mut context = SslConnector::builder(SslMethod::tls_client())?;
                tls.apply(&mut context)?;
                Connections::Tls(builder.build(HttpsConnector::with_connector(tcp, context)?))
            }
        };
        let authorization = login.and_then(|(user, password)| {
            let encoded = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
            let mut value = HeaderValue::from_str(&format!("Basic {encoded}")).ok()?;
            value.set_sensitive(true);
            Some(value)
        });
        Ok(Self { client, authorization })
    }

    /// Sends a request and returns the head of the answer with a body that is still to be read.
    ///
    /// # Errors
    /// There is no answer. A status code is no error.
    pub async fn send(&self, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>, NoAnswer> {
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        let answer = match &self.client {
            Connections::Plain(client) => client.request(request).await,
            Connections::Tls(client) => client.request(request).await,
        };
        answer.map_err(|error| {
            let text = super::http::full_text(&error);
            if error.is_connect() { NoAnswer::NotSent(text) } else { NoAnswer::Lost(text) }
        })
    }
}

/// Connects by TCP without delay, and closes connections whose other end is gone.
pub fn tcp_connector(names: Names, connect_timeout: Duration) -> HttpConnector<Names> {
    let mut tcp = HttpConnector::new_with_resolver(names);
    tcp.enforce_http(false);
    tcp.set_keepalive(Some(PROBE_AFTER));
    tcp.set_keepalive_interval(Some(PROBE_AFTER));
    tcp.set_tcp_user_timeout(Some(CLOSE_AFTER));
    // With Nagle's algorithm a small write that follows another waits 40 ms for the server's delayed ACK.
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(connect_timeout));
    tcp
}
