//! Requests to the session ports of all of a member's proxies. Each takes a connection of its own.

use super::channel::{self, REQUEST, SLOTS};
use crate::clients::proxy::Shared;
use crate::clients::sessions::protocol::startup::CancelKey;
use crate::reports::sessions::SessionInfo;
use crate::types::Mono;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::rc::Rc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(5);
/// The virtual IP address is not renewed meanwhile.
const DRAINING_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
pub enum SessionRequest {
    /// Answered when the sessions are held for the handover of this time.
    Held(Mono),
    List,
    Check,
    Cancel(CancelKey),
    /// Answered only by a proxy that is draining.
    Draining,
}

/// The sessions in the responses. `None` if a proxy takes longer than `limit`.
pub async fn ask(name: &str, request: SessionRequest, limit: Duration) -> Option<Vec<SessionInfo>> {
    Some(responses(name, request, limit).await?.concat())
}

pub async fn is_draining(name: &str) -> bool {
    responses(name, SessionRequest::Draining, DRAINING_TIMEOUT).await.is_some_and(|responses| !responses.is_empty())
}

async fn responses(name: &str, request: SessionRequest, limit: Duration) -> Option<Vec<Vec<SessionInfo>>> {
    let one = async |slot| {
        let (mut reader, mut writer) = channel::split(channel::connect(name, slot, REQUEST).await?);
        writer.send(&request).await.ok()?;
        reader.next::<Vec<SessionInfo>>().await
    };
    Some(timeout(limit, join_all((0..SLOTS).map(one))).await.ok()?.into_iter().flatten().collect())
}

/// Only the newest proxy has the listeners, so it gets the cancel requests for the sessions of all.
pub async fn forward_cancel(name: String, key: CancelKey) {
    ask(&name, SessionRequest::Cancel(key), TIMEOUT).await;
}

pub async fn respond(shared: Rc<Shared>, stream: UnixStream, is_drain_known: watch::Sender<bool>) {
    let ((mut reader, mut writer), port) = (channel::split(stream), &shared.session_port);
    let Ok(Some(request)) = timeout(TIMEOUT, reader.next()).await else { return };
    let concerns_drain = matches!(request, SessionRequest::Draining);
    if concerns_drain && !*shared.is_draining.borrow() {
        return;
    }
    let work = async {
        match request {
            SessionRequest::List => return port.list(),
            SessionRequest::Check => return port.check(&*shared).await,
            SessionRequest::Held(since) => port.held(since).await,
            SessionRequest::Cancel(key) => drop(port.cancel(&*shared, key).await),
            SessionRequest::Draining => {}
        }
        Vec::new()
    };
    tokio::select! {
        sessions = work => drop(timeout(TIMEOUT, writer.send(&sessions)).await),
        // The caller's time is over.
        _ = reader.next::<SessionRequest>() => return,
    }
    if concerns_drain {
        is_drain_known.send_replace(true);
    }
}
