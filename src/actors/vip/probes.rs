//! Checks of the local proxy and of the primary.

use crate::actors::peers::PeerTransport;
use crate::cluster::{Cluster, Member, host_and_port};
use crate::types::address::bare;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(1);

/// The kernel also accepts connections for a frozen proxy, so this waits until the proxy closes one.
pub async fn proxy_serves((host, port): &(String, u16)) -> bool {
    let host = match host.as_str() {
        "" | "*" | "0.0.0.0" => "127.0.0.1",
        "::" => "::1",
        host => host,
    };
    let probe = async {
        let mut stream = TcpStream::connect((host, *port)).await?;
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };
    matches!(timeout(TIMEOUT, probe).await, Ok(Ok(_)))
}

/// Whether packets to this member's server are lost. A server that is stopped refuses the connection instead.
pub async fn is_unreachable(member: &Member) -> bool {
    let Some((Some(host), port)) = member.data.conn_url.as_deref().map(host_and_port) else { return false };
    match timeout(TIMEOUT * 2, TcpStream::connect((bare(&host), port.unwrap_or(5432)))).await {
        Ok(result) => result.is_err_and(|error| error.kind() != ErrorKind::ConnectionRefused),
        Err(_) => true,
    }
}

/// Whether a member reports that its server is a primary or a standby leader.
pub async fn primary_responds(cluster: &Cluster, transport: &dyn PeerTransport) -> bool {
    let ask = async |url: &str| {
        let status: serde_json::Value = serde_json::from_slice(&transport.get(url, TIMEOUT).await.ok()?).ok()?;
        Some(matches!(status.get("role")?.as_str()?, "primary" | "master" | "standby_leader"))
    };
    let urls = cluster.members.iter().filter_map(|member| member.data.api_url.as_deref());
    urls.map(ask).collect::<FuturesUnordered<_>>().any(async |leads| leads == Some(true)).await
}
