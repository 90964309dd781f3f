//! hyper-util's client with persistent connections that the kernel probes, for a DCS, which gets requests in every cycle.

use super::names::Names;
use super::tls::{LoadedTls, TlsError, Verify};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Request, Response};
use hyper_openssl::client::legacy::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use openssl::ssl::{SslConnector, SslMethod};
use openssl::x509::verify::X509CheckFlags;
use std::time::Duration;

/// TCP keepalive probes an idle connection, and `TCP_USER_TIMEOUT` closes one that is not acknowledged. An isolated
/// primary must notice quickly. The kernel does this without waking the agent. It does not show whether the server
/// process works.
const PROBE_AFTER: Duration = Duration::from_secs(1);
const CLOSE_AFTER: Duration = Duration::from_secs(2);
/// Long enough for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoResponse {
    /// There was no connection, so the request was not applied.
    NotSent(String),
    /// The request may have been applied.
    Lost(String),
}

/// Connections to any number of servers.
pub struct HttpPool {
    client: Connections,
    authorization: Option<HeaderValue>,
}

enum Connections {
    Plain(Client<HttpConnector<Names>, Full<Bytes>>),
    /// Also handles plain HTTP.
    Tls(Client<HttpsConnector<HttpConnector<Names>>, Full<Bytes>>),
}

impl HttpPool {
    /// Creates the client without connecting.
    ///
    /// # Errors
    /// The certificates are invalid.
    pub fn new(names: Names, tls: Option<&LoadedTls>, login: Option<(&str, &str)>) -> Result<Self, TlsError> {
        let tcp = tcp_connector(names, CONNECT_TIMEOUT);
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_max_idle_per_host(2);
        let client = match tls {
            None => Connections::Plain(builder.build(tcp)),
            Some(tls) => Connections::Tls(builder.build(tls_connector(tcp, tls, None)?)),
        };
        let authorization = login.and_then(|(user, password)| super::http::basic_auth(user, password));
        Ok(Self { client, authorization })
    }

    /// Sends a request and returns the response without reading its body.
    ///
    /// # Errors
    /// There is no response. An HTTP error status is not an error.
    pub async fn send(&self, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>, NoResponse> {
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        let response = match &self.client {
            Connections::Plain(client) => client.request(request).await,
            Connections::Tls(client) => client.request(request).await,
        };
        response.map_err(|error| {
            let text = super::full_text(&error);
            if error.is_connect() { NoResponse::NotSent(text) } else { NoResponse::Lost(text) }
        })
    }
}

/// Adds TLS to a connector. `protocols` is the ALPN list.
///
/// # Errors
/// The certificates are invalid.
pub fn tls_connector(
    tcp: HttpConnector<Names>,
    tls: &LoadedTls,
    protocols: Option<&[u8]>,
) -> Result<HttpsConnector<HttpConnector<Names>>, TlsError> {
    let mut context = SslConnector::builder(SslMethod::tls_client())?;
    protocols.map(|protocols| context.set_alpn_protos(protocols)).transpose()?;
    tls.apply(&mut context)?;
    let (mut connector, verify) = (HttpsConnector::with_connector(tcp, context)?, tls.verify());
    connector.set_callback(move |session, uri| {
        session.set_verify_hostname(verify == Verify::Full);
        if verify != Verify::AlternativeNames {
            return Ok(());
        }
        // An empty name would turn the check off, and the connector refuses such a URI.
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        super::tls_client::require_name(session, host, X509CheckFlags::NEVER_CHECK_SUBJECT)
    });
    Ok(connector)
}

/// A TCP connector with `TCP_NODELAY` and keepalive.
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
