//! Ends the WAL senders that delay a fast stop. PostgreSQL waits for each of them until `wal_sender_timeout`.

use super::JobContext;
use crate::actors::supervisor::server::bounded;
use crate::cluster::Postmaster;
use crate::postgres::{LogicalSender, SenderProgress};
use crate::types::Mono;
use std::time::Duration;
use tracing::warn;

const POLL: Duration = Duration::from_millis(250);
/// Listing the logical replication clients must not delay the stop for longer.
const SENDERS_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for a logical replication client to confirm its position, plus one second per MiB of backlog.
const SENDER_GRACE: Duration = Duration::from_secs(5);
const MAX_SENDER_GRACE: Duration = Duration::from_secs(240);
/// How long the connection of a standby may make no progress while the shutdown waits for it.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// `None`: the server does not respond.
pub(super) async fn logical(context: &JobContext) -> Option<Vec<LogicalSender>> {
    match bounded(SENDERS_TIMEOUT, "the query", context.control().logical_senders()).await {
        Ok(senders) => Some(senders),
        Err(error) => {
            warn!("Could not list the logical replication clients, which can delay the shutdown: {error}");
            None
        }
    }
}

/// Disconnects each logical replication client after its grace period. Never returns.
pub(super) async fn end_logical(context: &JobContext, senders: &[LogicalSender]) {
    let end = async |sender: &LogicalSender| {
        let grace = (SENDER_GRACE + Duration::from_secs(sender.backlog >> 20)).min(MAX_SENDER_GRACE);
        tokio::time::sleep(grace).await;
        if context.control().end_sender(sender.process) {
            let (slot, seconds) = (&sender.slot, grace.as_secs());
            warn!("Disconnected the client of logical slot {slot}: it has delayed the shutdown for {seconds} s");
        }
        // If the client does not read, the sender blocks on its error message until it is signalled again.
        loop {
            tokio::time::sleep(POLL).await;
            if !context.control().end_sender(sender.process) {
                return;
            }
        }
    };
    futures_util::future::join_all(senders.iter().map(end)).await;
    std::future::pending().await
}

/// Disconnects the standbys that have stopped receiving. Never returns.
///
/// The shutdown checkpoint waits for a sender whose socket is full, and the exit waits for every sender. Before that
/// checkpoint, a sender with nothing left to send is only idle.
pub(super) async fn end_stalled(context: &JobContext, postmaster: Postmaster, logical: &[LogicalSender]) {
    let mut awaited: Vec<(SenderProgress, Mono)> = Vec::new();
    let mut ended = Vec::new();
    loop {
        tokio::time::sleep(POLL).await;
        let (now, is_shut_down) = (context.server.clock.mono(), context.server.has_shutdown_checkpoint());
        let mut senders = context.control().sender_progress(postmaster);
        senders.retain(|sender| is_shut_down || sender.unsent > 0);
        senders.retain(|sender| logical.iter().all(|other| other.process != sender.process));
        let since = |sender| awaited.iter().find(|(before, _)| *before == sender).map_or(now, |(_, since)| *since);
        awaited = senders.into_iter().map(|sender| (sender, since(sender))).collect();
        for (SenderProgress { process, .. }, since) in &awaited {
            if now.since(*since) >= STALL_TIMEOUT && !ended.contains(process) {
                let (pid, seconds) = (process.pid, STALL_TIMEOUT.as_secs());
                warn!("Terminating WAL sender {pid}: its standby has delayed the shutdown for {seconds} s");
                ended.push(*process);
            }
        }
        // A sender blocks on its error message until it is signalled again.
        ended.retain(|process| context.control().end_sender(*process));
    }
}
