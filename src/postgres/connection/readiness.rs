//! Checks whether the server accepts connections without logging in, like pg_isready.

use super::conninfo::Conninfo;
use super::local;
use super::sql_error::{SqlError, Stage};
use super::tls::{Attempt, Tls};
use super::wire::{Endpoint, Wire, endpoints, server_error};
use crate::cluster::Readiness;
use crate::postgres::instance::Instance;
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tracing::debug;

/// pg_isready's default.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The time for a TCP handshake with another member, and for its first response.
const REMOTE_STEP: Duration = Duration::from_millis(700);
/// SQLSTATE cannot_connect_now: starting up, shutting down, in recovery without hot standby.
const CANNOT_CONNECT_NOW: &str = "57P03";

/// Probes the local server.
pub async fn readiness(instance: &Instance) -> Readiness {
    let conn = local::conninfo(instance);
    match tokio::time::timeout(TIMEOUT, probe(&conn)).await {
        Ok(Ok(readiness)) => readiness,
        Ok(Err(error)) => {
            debug!("readiness: {error}");
            Readiness::NoResponse
        }
        Err(_) => Readiness::NoResponse,
    }
}

/// The server decides whether it accepts connections before authentication, so the startup packet is enough and TLS is
/// not needed.
async fn probe(conn: &Conninfo) -> Result<Readiness, SqlError> {
    let mut last = SqlError::new(Stage::Connect, "no host");
    let tls = Tls::of(&Conninfo::new(), true)?;
    for place in endpoints(conn)? {
        let asked = async {
            let mut wire = Wire::open(&place, Attempt::Plain, &tls).await?;
            let get = |name: &str, default| conn.get(name).map_or(default, String::as_str);
            let parameters = [("user", get("user", "postgres")), ("database", get("dbname", "postgres"))];
            wire.send(|out| frontend::startup_message(parameters, out)).await?;
            wire.receive().await
        };
        match asked.await {
            Ok(Message::ErrorResponse(body)) if server_error(Stage::Connect, &body).is(CANNOT_CONNECT_NOW) => {
                return Ok(Readiness::Rejecting);
            }
            // A password request, or an error about the role or pg_hba.conf, shows that the server accepts connections.
            Ok(_) => return Ok(Readiness::Accepting),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Returns when the postmaster has accepted a connection, or on a local error. The connection sends nothing, so it needs
/// no login and no free connection slot.
pub async fn await_new_connection(connection: &local::LocalConnection) {
    // Older servers log each connection that sends nothing.
    let is_quiet = connection.connected_version().is_some_and(|version| version.at_least(120_000));
    let places = endpoints(&local::conninfo(connection.instance())).unwrap_or_default();
    let Some(place) = places.into_iter().next().filter(|_| is_quiet) else { return };
    let attempt = async || match &place {
        Endpoint::Socket(dir, port) => {
            await_close(tokio::net::UnixStream::connect(dir.join(format!(".s.PGSQL.{port}"))).await?).await
        }
        Endpoint::Tcp { address, port, .. } => await_close(crate::net::connect((address.as_str(), *port)).await?).await,
    };
    // These errors mean that the queue of waiting connections is full.
    while attempt().await.is_err_and(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns when another server has responded to a new connection in any way, or if its port cannot be reached.
pub async fn await_response_of(conn: &Conninfo) {
    let Some(Endpoint::Tcp { address, port, .. }) = endpoints(conn).unwrap_or_default().into_iter().next() else {
        return;
    };
    let connection = tokio::time::timeout(REMOTE_STEP, crate::net::connect((address.as_str(), port))).await;
    let Ok(Ok(stream)) = connection else { return };
    // A proxy in between may ignore a half-closed connection. A startup packet comes second, because it can be logged.
    let by_startup = async {
        tokio::time::sleep(REMOTE_STEP).await;
        probe(conn).await
    };
    tokio::select! {
        _ = await_close(stream) => {}
        _ = by_startup => {}
    }
}

async fn await_close(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
    stream.shutdown().await?;
    stream.read(&mut [0]).await.map(drop)
}
