//! The connection to one etcd server: TCP with `TCP_NODELAY`, and TLS through OpenSSL.

use super::error::Failure;
use crate::net::Names;
use crate::net::pool::{tcp_connector, tls_connector};
use crate::net::tls::LoadedTls;
use etcd_client::Channel;
use std::time::Duration;
use tonic::transport::Endpoint;

/// As in etcd's own client. The keys of many Citus groups exceed tonic's default of 4 MiB.
pub(super) const MAX_RESPONSE: usize = i32::MAX as usize;

/// gRPC requires HTTP/2. This is its length-prefixed ALPN name (RFC 7301).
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
    let endpoint =
        Endpoint::from_shared(url.to_owned()).map_err(|error| Failure::Refused(format!("{url}: {error}")))?;
    let endpoint = endpoint.connect_timeout(connect_timeout);
    let tcp = tcp_connector(names, connect_timeout);
    Ok(Channel::Tonic(match tls.filter(|_| url.starts_with("https://")) {
        None => endpoint.connect_with_connector_lazy(tcp),
        Some(tls) => {
            let connector = tls_connector(tcp, tls, Some(ALPN_HTTP_2)).map_err(|e| Failure::Refused(e.to_string()))?;
            endpoint.connect_with_connector_lazy(connector)
        }
    }))
}

#[cfg(test)]
#[path = "channel_tests.rs"]
mod tests;
