//! Reports and ends the WAL senders that delay a fast stop. PostgreSQL waits for each of them until `wal_sender_timeout`.

use super::JobContext;
use crate::actors::supervisor::server::bounded;
use crate::cluster::{Postmaster, WAL_PAGE, slot_name};
use crate::ha::{ReplicationClient, WritesEnded, permanent_slots};
use crate::postgres::process::activity::unchanged_for;
use crate::postgres::{SenderProgress, WalSender};
use crate::types::Mono;
use std::time::Duration;
use tracing::warn;

const POLL: Duration = Duration::from_millis(250);
/// Each look scans all processes, so a long stop is checked less often.
const SLOW_POLL: Duration = Duration::from_secs(1);
const LONG_STOP: Duration = Duration::from_secs(5);
/// Listing the senders must not delay the stop for longer.
const SENDERS_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for the client of a logical slot that survives the stop, plus one second per MiB of backlog.
const SENDER_GRACE: Duration = Duration::from_secs(5);
const MAX_SENDER_GRACE: Duration = Duration::from_secs(240);
/// How long the client of any other logical slot may make no progress.
const LOGICAL_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The senders at the first clean stop of this postmaster, which accepts no connection after that. `None`: the server
/// did not respond.
pub(super) async fn list(context: &JobContext, postmaster: Postmaster) -> Option<Vec<WalSender>> {
    let earlier = context.server.clean_stop.borrow().clone();
    if let Some((_, senders)) = earlier.filter(|(stopped, _)| *stopped == postmaster) {
        return senders;
    }
    let senders = bounded(SENDERS_TIMEOUT, "the query", context.control().wal_senders()).await;
    let senders = senders
        .inspect_err(|error| warn!("Could not list the replication clients, which can delay the shutdown: {error}"))
        .ok();
    context.server.clean_stop.replace(Some((postmaster, senders.clone())));
    senders
}

/// Whether the next primary has this logical slot, so that its client can get the rest there.
fn is_permanent(context: &JobContext, slot: &str) -> bool {
    let global = &context.server.settings().global;
    let is_copied = global.use_slots && context.server.version().is_some_and(|version| version.at_least(110_000));
    // An upgrade, a restore and a switch between clusters leave the slot's WAL behind.
    is_copied && !context.needs_archiver && global.slots.get(slot).and_then(permanent_slots::kind).is_some()
}

/// Changes while a sender decodes WAL or its client takes data, but not with keepalives. At the end of WAL a sender
/// rereads the last page in a loop, so no more I/O counts than decoding its slot can need, with spill files and catalogs.
fn logical_progress(first: SenderProgress, now: SenderProgress, retained: u64) -> u64 {
    let needed = retained.saturating_mul(4).saturating_add(64 << 20) / WAL_PAGE;
    let pages = now.pages.saturating_sub(first.pages).min(needed);
    (pages << 16).wrapping_add(now.unsent / WAL_PAGE)
}

async fn logical_stalls(context: &JobContext, postmaster: Postmaster, sender: &WalSender) {
    let look = async || {
        context.control().sender_progress(postmaster).await.into_iter().find(|it| it.process == sender.process)
    };
    let first = look().await;
    // A session that has not exited can still commit.
    while !context.control().no_clients(postmaster).await {
        tokio::time::sleep(POLL).await;
    }
    let progress = async || Some(logical_progress(first?, look().await?, sender.retained));
    unchanged_for(LOGICAL_STALL_TIMEOUT, progress).await;
}

/// Disconnects the logical replication clients that lose nothing by it, or have stalled. `hands_over`: a primary stops
/// in order, and its clients may not find it again. After a restart, its service can be stopped next. Never returns.
pub(super) async fn end_logical(context: &JobContext, postmaster: Postmaster, senders: &[WalSender], hands_over: bool) {
    let began = context.server.clock.mono();
    let end = async |sender: &WalSender| {
        let Some(backlog) = sender.logical_backlog else { return };
        if !hands_over || is_permanent(context, &sender.slot) {
            tokio::time::sleep((SENDER_GRACE + Duration::from_secs(backlog >> 20)).min(MAX_SENDER_GRACE)).await;
        } else {
            logical_stalls(context, postmaster, sender).await;
        }
        if context.control().end_sender(sender.process) {
            let (slot, seconds) = (&sender.slot, context.server.clock.mono().since(began).as_secs());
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

/// Disconnects the members that have stopped receiving, as far as the rules allow it. Never returns.
///
/// The shutdown checkpoint waits for a sender whose socket is full, and the exit waits for every sender. Before that
/// checkpoint, a sender with nothing left to send is only idle.
pub(super) async fn end_stalled(context: &JobContext, postmaster: Postmaster, senders: &[WalSender]) {
    let mut awaited: Vec<(SenderProgress, Mono)> = Vec::new();
    let (mut ended, began) = (Vec::new(), context.server.clock.mono());
    loop {
        let is_long = context.server.clock.mono().since(began) >= LONG_STOP;
        tokio::time::sleep(if is_long && ended.is_empty() { SLOW_POLL } else { POLL }).await;
        let (now, is_shut_down) = (context.server.clock.mono(), context.server.has_shutdown_checkpoint());
        let mut progress = context.control().sender_progress(postmaster).await;
        progress.retain(|sender| is_shut_down || sender.unsent > 0);
        let since = |sender| awaited.iter().find(|(before, _)| *before == sender).map_or(now, |(_, since)| *since);
        awaited = progress.into_iter().map(|sender| (sender, since(sender))).collect();
        let timeouts = context.server.sender_timeouts.take();
        for sender in senders.iter().filter(|sender| sender.logical_backlog.is_none()) {
            let (process, name) = (sender.process, &sender.application_name);
            let Some((_, since)) = awaited.iter().find(|(it, _)| it.process == process) else { continue };
            let Some(timeout) = timeouts.get(&sender.slot).or(timeouts.get(&slot_name(name))) else { continue };
            if now.since(*since) >= *timeout && !ended.contains(&process) {
                let (pid, seconds) = (process.pid, now.since(*since).as_secs());
                warn!("Terminating WAL sender {pid}: standby {name} has delayed the shutdown for {seconds} s");
                ended.push(process);
            }
        }
        // A sender blocks on its error message until it is signalled again.
        ended.retain(|process| context.control().end_sender(*process));
    }
}

/// Reports the clients that the shutdown checkpoint can be waiting for, once the server can never commit again. Never
/// returns.
pub(super) async fn report_awaited(context: &JobContext, postmaster: Postmaster, senders: &[WalSender]) {
    let control = context.control();
    let (mut written, mut busy, mut is_proven) = (None, Vec::new(), false);
    // The rules need this only after `ttl`.
    tokio::time::sleep(context.server.settings().global.ttl.saturating_sub(LONG_STOP)).await;
    loop {
        tokio::time::sleep(SLOW_POLL).await;
        let progress = control.sender_progress(postmaster).await;
        let is_busy = |sender: &&WalSender| {
            let is_logical = sender.logical_backlog.is_some();
            progress.iter().any(|it| it.process == sender.process && (is_logical || it.unsent > 0))
        };
        let busy_before = std::mem::replace(&mut busy, senders.iter().filter(is_busy).collect());
        let written_before = std::mem::replace(&mut written, control.checkpointer_writes(postmaster).await);
        // A checkpointer that writes is finishing an earlier checkpoint. One look can find a keepalive in the socket.
        let is_waiting = written == written_before;
        let awaited = busy.iter().filter(|sender| is_waiting && busy_before.contains(sender));
        let awaited: Vec<_> = awaited.map(|sender| client(sender)).collect();
        is_proven = is_proven || !awaited.is_empty() && control.writes_have_ended(postmaster, senders).await;
        if is_proven {
            context.server.note_writes_ended(WritesEnded { postmaster, awaited });
        }
    }
}

fn client(sender: &WalSender) -> ReplicationClient {
    let (application_name, slot) = (sender.application_name.clone(), sender.slot.clone());
    ReplicationClient { application_name, slot, is_logical: sender.logical_backlog.is_some() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::SenderProcess;

    #[test]
    fn rereading_the_last_page_and_keepalives_are_no_progress() {
        let at = |pages, unsent| SenderProgress { process: SenderProcess { pid: 1, start_ticks: 0 }, pages, unsent };
        let progress = |pages, unsent| logical_progress(at(1_000_000, 0), at(pages, unsent), 1 << 30);
        assert_ne!(progress(1_100_000, 0), progress(1_100_001, 0));
        assert_ne!(progress(2_000_000, 90_000), progress(2_000_000, 50_000));
        assert_eq!(progress(2_000_000, 0), progress(3_000_000, 23));
    }
}
