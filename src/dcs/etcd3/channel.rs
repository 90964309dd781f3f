//! The connection to one etcd server: TCP without delay, TLS by OpenSSL.

use super::error::Failure;
use super::http2;
use crate::net::Names;
use crate::net::pool::tcp_connector;
use crate::net::tls::LoadedTls;
use etcd_client::Channel;
use hyper_openssl::client::legacy::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use openssl::ssl::{SslConnector, SslMethod};
use std::time::Duration;

/// gRPC is spoken over HTTP/2 only (RFC 7301 names it so, behind its length).
const ALPN_HTTP_2: &[u8] = b"\x02h2";

/// A channel that connects with its first request.
///
/// # Errors
/// The address or the certificates cannot be used.
pub(super) fn open(
    url: &str,
    tls: Option<&LoadedTls>,
    names: Names,
    connect_timeout: Duration,
) -> Result<Channel, Failure> {
    let origin: hyper::Uri = url.parse().map_err(|error| Failure::Refused(format!("{url}: {error}")))?;
    let tcp = tcp_connector(names, connect_timeout);
    Ok(match tls.filter(|_| url.starts_with("https://")) {
        None => http2::channel(tcp, origin, connect_timeout),
        Some(tls) => http2::channel(with_tls(tcp, tls)?, origin, connect_timeout),
    })
}

fn with_tls(tcp: HttpConnector<Names>, tls: &LoadedTls) -> Result<HttpsConnector<HttpConnector<Names>>, Failure> {
    let refused = |text: String| Failure::Refused(text);
    let mut builder = SslConnector::builder(SslMethod::tls_client()).map_err(|e| refused(e.to_string()))?;
    builder.set_alpn_protos(ALPN_HTTP_2).map_err(|e| refused(e.to_string()))?;
    tls.apply(&mut builder).map_err(|e| refused(e.to_string()))?;
    HttpsConnector::with_connector(tcp, builder).map_err(|e| refused(e.to_string()))
}
