//! Passes bytes in both directions. Nothing is read before the previous chunk is written, so memory use is constant.

use super::peer::Peer;
use super::protocol::tracker::Tracker;
use std::mem::take;
use std::task::{Context, Poll};

pub enum Stop {
    Boundary,
    ClientGone,
    ServerGone,
}

/// Relays until a side ends, or until a boundary for which `seeks` is true.
pub fn poll(
    context: &mut Context<'_>,
    (client, server): (&mut Peer, &mut Peer),
    tracker: &mut Tracker,
    seeks: impl Fn(&Tracker) -> bool,
) -> Poll<Stop> {
    loop {
        // A server that takes no more input may still have an error to report.
        let server_has_capacity = matches!(server.poll_flush(context), Poll::Ready(Ok(())));
        let client_has_capacity = match client.poll_flush(context) {
            Poll::Ready(Err(_)) => return Poll::Ready(Stop::ClientGone),
            flushed => flushed.is_ready(),
        };
        let is_seeking = seeks(tracker);
        if is_seeking && tracker.is_at_boundary() {
            return Poll::Ready(Stop::Boundary);
        }
        let mut has_passed = false;
        if server_has_capacity && !(is_seeking && tracker.awaits_ready()) {
            match pass(context, client, server) {
                Poll::Ready(true) if tracker.sent(&server.outbox).is_ok() => has_passed = true,
                Poll::Ready(_) => return Poll::Ready(Stop::ClientGone),
                Poll::Pending => {}
            }
        }
        if client_has_capacity {
            match pass(context, server, client) {
                Poll::Ready(true) if tracker.received(&client.outbox).is_ok() => has_passed = true,
                Poll::Ready(_) => return Poll::Ready(Stop::ServerGone),
                Poll::Pending => {}
            }
        }
        if !has_passed {
            return Poll::Pending;
        }
    }
}

/// Moves a chunk to the empty outbox of `to`. False if `from` has ended.
fn pass(context: &mut Context<'_>, from: &mut Peer, to: &mut Peer) -> Poll<bool> {
    if from.inbox.is_empty() && std::task::ready!(from.poll_fill(context)).is_err() {
        return Poll::Ready(false);
    }
    to.outbox = take(&mut from.inbox);
    Poll::Ready(true)
}
