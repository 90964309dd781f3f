//! The watch on all keys of the cluster. It only wakes the agent, which then reads the keys.

use super::caller::{Caller, index};
use super::request::Request;
use super::response::{Event, Refusal, code};
use crate::clock::Clock;
use crate::dcs::etcd_watch::{Context, PROBE_AFTER, PROBE_TIMEOUT, Source, Turn};
use crate::dcs::key_value::ShouldWake;
use crate::dcs::wake::Change;
use async_trait::async_trait;
use http_body_util::BodyExt;
use hyper::body::Incoming;

/// The maximum size of one event.
const LINE_LIMIT: usize = 8 * 1024 * 1024;

pub(super) struct Stream {
    /// etcd's index when the stream was opened.
    since: u64,
    body: Incoming,
    /// The incomplete next line.
    rest: Vec<u8>,
}

#[async_trait]
impl Source for Caller {
    type Stream = Stream;

    fn clock(&self) -> &Clock {
        self.clock()
    }

    fn endpoint(&self) -> String {
        self.rotation().current().map(str::to_owned).unwrap_or_default()
    }

    fn abandon(&self, endpoint: &str, error: Option<&str>) {
        if let Some(error) = error {
            tracing::debug!("watch at {endpoint}: {error}");
        }
        self.leave(endpoint);
    }

    async fn open(&self, endpoint: &str, prefix: &str, start: Option<u64>) -> Result<Stream, String> {
        let response = self.watch(endpoint, &Request::watch(prefix.to_owned(), start)).await?;
        Ok(Stream { since: index(response.headers()), body: response.into_body(), rest: Vec::new() })
    }

    async fn turn(&self, stream: &mut Stream, context: Context<'_>) -> Turn {
        let endpoint = context.endpoint;
        let left = self.left.notified();
        if self.rotation().current() != Some(endpoint) {
            tracing::debug!("watch: requests to {endpoint} fail");
            return Turn::Reopen { wakes: false };
        }
        tokio::select! {
            frame = stream.body.frame() => {
                let data = frame.and_then(|frame| frame.ok()?.into_data().ok());
                let Some(data) = data.filter(|data| stream.rest.len() + data.len() < LINE_LIMIT) else {
                    return Turn::Broken;
                };
                self.note_watch_event();
                stream.rest.extend_from_slice(&data);
                return take(stream, context);
            }
            () = left => {}
            () = context.alarm.until(self.last_response() + PROBE_AFTER) => {
                let is_idle = self.clock().mono() >= self.last_response() + PROBE_AFTER;
                if is_idle && self.text(endpoint, "/version", PROBE_TIMEOUT).await.is_none() {
                    tracing::debug!("watch: {endpoint} does not respond");
                    return Turn::Broken;
                }
            }
        }
        Turn::Open { wakes: false }
    }
}

/// Consumes the complete lines.
fn take(stream: &mut Stream, context: Context<'_>) -> Turn {
    let Some(end) = stream.rest.iter().rposition(|byte| *byte == b'\n') else { return Turn::Open { wakes: false } };
    let lines: Vec<u8> = stream.rest.drain(..=end).collect();
    let seen = context.seen.lock();
    let (mut wakes, mut has_ended) = (false, false);
    for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        if let Ok(event) = serde_json::from_slice::<Event>(line) {
            context.progress.received(Some(event.node.modified));
            wakes |= seen.is_new(event.node.modified) && matters(&event, context.should_wake);
            // When etcd serves an event from its history, it sends nothing further on that stream.
            has_ended |= event.node.modified <= stream.since;
            continue;
        }
        // An error ends the stream.
        if serde_json::from_slice::<Refusal>(line).is_ok_and(|refusal| refusal.code == code::INDEX_CLEARED) {
            // The events are no longer in etcd's history. The next read covers them.
            context.progress.next = 0;
            return Turn::Reopen { wakes: true };
        }
    }
    if has_ended { Turn::Reopen { wakes } } else { Turn::Open { wakes } }
}

fn matters(event: &Event, should_wake: ShouldWake<'_>) -> bool {
    let change = match event.action.as_str() {
        "delete" | "expire" | "compareAndDelete" => Change::Deleted,
        // Python Patroni rewrites the leader key with the same value in every cycle.
        _ if event.before.as_ref().is_some_and(|before| before.value == event.node.value) => return false,
        _ if event.before.is_some() => Change::Modified,
        _ => Change::Created,
    };
    // A deleted directory means that the entire cluster was removed.
    event.node.dir && change == Change::Deleted || should_wake(&event.node.key, change)
}
