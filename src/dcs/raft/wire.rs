//! The way to nodes elsewhere: questions and answers as JSON, each with its length before it, over TCP.
//!
//! A connection carries one question at a time and is kept for the next, so a watch that waits holds nobody up.

use super::protocol::{Answer, Question, Request};
use super::security::{Frames, Security, say};
use super::{Transport, TransportError};
use crate::clock::Clock;
use crate::dcs::locked;
use crate::net::Names;
use crate::types::Mono;
use crate::types::address::split_host_port;
use async_trait::async_trait;
use futures_util::{FutureExt, StreamExt};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A connection that was not used for so long is given up: well before the other side does so.
const IDLE: Duration = Duration::from_secs(30);
/// So many connections to one node are kept.
const KEPT: usize = 4;

/// A [`Question`] whose request is only lent.
#[derive(Serialize)]
struct Sent<'a> {
    budget_ms: u64,
    forwarded: bool,
    request: &'a Request,
}

struct Kept {
    frames: Frames,
    since: Mono,
}

/// Connections to other nodes. They belong to the runtime that asks: each has a [`Wire`] of its own.
pub struct Wire {
    security: Arc<Security>,
    names: Names,
    clock: Clock,
    kept: Mutex<BTreeMap<String, Vec<Kept>>>,
}

impl Wire {
    /// Nothing is connected yet.
    #[must_use]
    pub fn new(security: Arc<Security>, clock: Clock) -> Self {
        Self { security, names: Names::system(clock.clone()), clock, kept: Mutex::default() }
    }

    fn kept(&self) -> MutexGuard<'_, BTreeMap<String, Vec<Kept>>> {
        locked(&self.kept)
    }

    /// A connection that is there still.
    fn take(&self, address: &str) -> Option<Frames> {
        let now = self.clock.mono();
        loop {
            let mut kept = self.kept().get_mut(address)?.pop()?;
            // Nothing was asked, so whatever comes is the end.
            if now.since(kept.since) < IDLE && kept.frames.next().now_or_never().is_none() {
                return Some(kept.frames);
            }
        }
    }

    fn keep(&self, address: &str, frames: Frames) {
        let since = self.clock.mono();
        let mut kept = self.kept();
        for connections in kept.values_mut() {
            connections.retain(|one| since.since(one.since) < IDLE);
        }
        let connections = kept.entry(address.to_owned()).or_default();
        if connections.len() < KEPT {
            connections.push(Kept { frames, since });
        }
    }

    async fn connect(&self, address: &str) -> Result<Frames, String> {
        let (host, port) = split_host_port(address, 0).ok_or_else(|| "it is not host:port".to_owned())?;
        let found = match host.parse() {
            Ok(ip) => vec![SocketAddr::new(ip, port)],
            Err(_) => self.names.clone().resolve(host).await.map_err(|error| error.to_string())?,
        };
        let mut last = "it has no address".to_owned();
        for mut ip in found {
            ip.set_port(port);
            match TcpStream::connect(ip).await {
                Ok(tcp) => {
                    tcp.set_nodelay(true).map_err(|error| error.to_string())?;
                    return self.security.connect(tcp).await;
                }
                Err(error) => last = error.to_string(),
            }
        }
        self.names.doubt();
        Err(last)
    }
}

#[async_trait]
impl Transport for Wire {
    async fn ask(&self, address: &str, question: &Question) -> Result<Answer, TransportError> {
        let until = self.clock.mono() + question.budget();
        let left = || until.since(self.clock.mono());
        let not_sent = |reason: String| TransportError::NotSent(format!("{address}: {reason}"));
        let lost = |reason: String| TransportError::Lost(format!("{address}: {reason}"));
        let mut frames = match self.take(address) {
            Some(frames) => frames,
            // Less than the whole: then a node that is down is known to have heard nothing.
            None => match timeout(left().mul_f32(0.9), self.connect(address)).await {
                Ok(connected) => connected.map_err(not_sent)?,
                Err(_) => {
                    self.names.doubt();
                    return Err(not_sent("no connection in time".to_owned()));
                }
            },
        };
        let budget_ms = u64::try_from(left().as_millis()).unwrap_or(u64::MAX);
        let Question { forwarded, request, .. } = question;
        let sent = serde_json::to_vec(&Sent { budget_ms, forwarded: *forwarded, request });
        let sent = sent.map_err(|error| not_sent(error.to_string()))?;
        let talk = async {
            say(&mut frames, sent).await.map_err(|error| error.to_string())?;
            let answer = frames.next().await.ok_or_else(|| "it closed the connection".to_owned())?;
            serde_json::from_slice(&answer.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
        };
        let answer = timeout(left(), talk).await.map_err(|_| lost("no answer in time".to_owned()))?.map_err(lost)?;
        self.keep(address, frames);
        Ok(answer)
    }
}
