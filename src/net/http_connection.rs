//! An HTTP/1.1 connection without a task of its own, and the idle ones of a client.

use crate::clock::Clock;
use crate::types::Mono;
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use openssl::ssl::SslContext;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// Long enough for the requests of an election. An older connection may have been lost silently.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Connection {
    pub sender: SendRequest<Full<Bytes>>,
    /// Must be polled during a request.
    pub driver: BoxFuture<'static, Infallible>,
}

impl Connection {
    pub async fn over(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> hyper::Result<Self> {
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        let driver = Box::pin(async move {
            if let Err(error) = connection.await {
                tracing::debug!("HTTP connection: {error}");
            }
            // The response may not have been read yet.
            std::future::pending().await
        });
        Ok(Self { sender, driver })
    }
}

/// At most one connection for each `host:port`, with its TLS context and its last use.
pub(super) struct Kept {
    clock: Clock,
    idle: Mutex<HashMap<String, (Connection, SslContext, Mono)>>,
}

impl Kept {
    pub fn new(clock: Clock) -> Self {
        Self { clock, idle: Mutex::default() }
    }

    /// A connection from before a change of the certificates is not used again.
    pub fn take(&self, address: &str, current: &SslContext) -> Option<Connection> {
        let (mut idle, now) = (self.idle.lock().unwrap_or_else(PoisonError::into_inner), self.clock.mono());
        idle.retain(|_, (_, context, used)| std::ptr::eq(&**context, &**current) && now.since(*used) < IDLE_TIMEOUT);
        idle.remove(address).map(|(connection, ..)| connection)
    }

    pub fn put(&self, address: &str, context: SslContext, connection: Connection) {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.insert(address.to_owned(), (connection, context, self.clock.mono()));
    }
}
