//! The watch on all keys of the cluster: it wakes the agent and keeps the cache up to date.

use super::cache::Item;
use super::caller::Caller;
use super::endpoint::Access;
use super::error::Failure;
use super::write::{item, version};
use crate::clock::Clock;
use crate::dcs::etcd_watch::{Context, OPEN_TIMEOUT, PROBE_AFTER, PROBE_TIMEOUT, Source, Turn};
use crate::dcs::wake::Change;
use async_trait::async_trait;
use etcd_client::{Event, EventType, GetOptions, WatchOptions, WatchResponse, WatchStream};
use std::sync::Arc;
use tokio::time::timeout;

pub(super) struct Stream {
    /// The number of the connection that carries it.
    connection: u64,
    messages: WatchStream,
    /// Signals that the watch must be reopened with new credentials or certificates.
    access: tokio::sync::watch::Receiver<Arc<Access>>,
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

    fn unwatched(&self, is_replaced: bool) {
        if is_replaced { self.cache().reset() } else { self.cache().set_watched(false) }
    }

    async fn open(&self, endpoint: &str, prefix: &str, start: Option<u64>) -> Result<Stream, String> {
        let mut options = WatchOptions::new().with_prefix();
        if let Some(start) = start {
            options = options.with_start_revision(i64::try_from(start).unwrap_or(i64::MAX));
        }
        let access = self.accesses().subscribe();
        let connection = self.connection(endpoint).number;
        let client = self.client(endpoint, OPEN_TIMEOUT).await.map_err(|failure| failure.text().to_owned())?;
        let mut client = client.watch_client().max_decoding_message_size(super::channel::MAX_RESPONSE);
        let messages = client.watch(prefix, Some(options)).await.map_err(|e| Failure::of(&e).text().to_owned())?;
        self.note_response(endpoint);
        // Without a start revision, it is unknown from which point the watch reports changes.
        self.cache().set_watched(start.is_some());
        Ok(Stream { connection, messages, access })
    }

    async fn turn(&self, stream: &mut Stream, context: Context<'_>) -> Turn {
        let endpoint = context.endpoint;
        let rung = self.rung();
        let connection = self.connection(endpoint);
        if connection.number != stream.connection {
            tracing::debug!("watch: requests to {endpoint} fail");
            return Turn::Reopen { wakes: false };
        }
        tokio::select! {
            message = stream.messages.message() => match message {
                Ok(Some(message)) => take(self, &message, context),
                Ok(None) => Turn::Broken,
                Err(error) => {
                    tracing::debug!("watch: {error}");
                    Turn::Broken
                }
            },
            // The sender belongs to this caller, so it cannot have been dropped.
            _ = stream.access.changed() => Turn::Reopen { wakes: false },
            // The state of the connection may have changed.
            () = rung => Turn::Open { wakes: false },
            () = context.alarm.until(connection.last_response + PROBE_AFTER) => {
                if is_alive(self, endpoint, context.prefix).await { Turn::Open { wakes: false } } else { Turn::Broken }
            }
        }
    }
}

/// Probes the server. Any response counts, even an error.
async fn is_alive(caller: &Caller, endpoint: &str, prefix: &str) -> bool {
    let asking = async {
        let mut client = caller.client(endpoint, PROBE_TIMEOUT).await?;
        let options = GetOptions::new().with_serializable().with_count_only();
        client.get(prefix, Some(options)).await.map_err(|e| Failure::of(&e))
    };
    let failure = match timeout(PROBE_TIMEOUT, asking).await {
        Ok(Ok(_)) => None,
        Ok(Err(failure)) => Some(failure),
        Err(_) => Some(Failure::Lost("timed out".to_owned())),
    };
    if let Some(failure @ (Failure::NotDone(_) | Failure::Lost(_))) = failure {
        tracing::debug!("watch: {endpoint} does not respond: {}", failure.text());
        return false;
    }
    caller.note_response(endpoint);
    true
}

/// Records the events of a message.
fn take(caller: &Caller, message: &WatchResponse, context: Context<'_>) -> Turn {
    if message.canceled() {
        tracing::debug!("watch canceled: {}", message.cancel_reason());
        // The next read covers the compacted revisions.
        context.progress.next = context.progress.next.max(version(message.compact_revision()).0);
        return Turn::Broken;
    }
    caller.note_response(context.endpoint);
    let events: Vec<_> = message.events().iter().filter_map(change_of).collect();
    context.progress.received(events.iter().map(|(_, item)| item.revision).max());
    let wakes = {
        let seen = context.seen.lock();
        events.iter().any(|(change, item)| seen.is_new(item.revision) && (context.should_wake)(&item.key, *change))
    };
    caller.cache().apply(events);
    Turn::Open { wakes }
}

fn change_of(event: &Event) -> Option<(Change, Item)> {
    let kv = event.kv()?;
    let change = match event.event_type() {
        EventType::Delete => Change::Deleted,
        EventType::Put if kv.create_revision() == kv.mod_revision() => Change::Created,
        EventType::Put => Change::Modified,
    };
    Some((change, item(kv)))
}
