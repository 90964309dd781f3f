//! The proxy: a port that leads to the primary, one that spreads over the replicas, and the session port.

mod admission;
mod balance;
mod listeners;
mod protocol;
mod rule_cache;
mod server_rules;
mod session;
mod session_port;
mod shared;
#[cfg(test)]
mod tests;

pub use listeners::{BACKLOG, Endpoint, Listeners};
pub use session_port::steer_sessions;
pub use shared::Shared;

use super::metrics::{LIMIT, LISTENING, SERVERS};
use balance::{Port, SPARE_CLIENTS};
use futures_util::future::{join, join_all};
use listeners::BIND_RETRY;
use rustix::process::{Resource, getrlimit};
use shared::OnDrop;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;

/// How long the proxy of a stopping member waits for its sessions.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves the ports that the settings name, as long as there are routes. Must be called within a `LocalSet`.
/// Dropping the future ends no session.
pub async fn serve(shared: &Rc<Shared>, [primary, replica, session]: &mut [Listeners; 3]) {
    let ports = [(Port::Primary, primary), (Port::Replica, replica), (Port::Session, session)];
    let listening = join_all(ports.map(|(port, listeners)| listen(shared, port, listeners)));
    tokio::select! {
        _ = join(follow_routes(shared), listening) => {}
        () = server_rules::refresh(shared), if !shared.is_standalone => {}
    }
}

/// Keeps the limit and the gauges current.
async fn follow_routes(shared: &Shared) {
    let mut routes = shared.routes.clone();
    let mut last = None;
    loop {
        let now = routes.borrow_and_update().clone();
        if now.settings.proxy.is_on() {
            let wanted = now.settings.proxy.max_connections;
            let files = getrlimit(Resource::Nofile).current.and_then(|n| usize::try_from(n).ok()).unwrap_or(usize::MAX);
            let limit = balance::session_limit(wanted, files);
            if last.replace((wanted, limit)) != Some((wanted, limit)) && limit < wanted {
                let needed = balance::descriptors_for(wanted);
                tracing::warn!(
                    "proxy: only {limit} of {wanted} connections are allowed: raise `ulimit -Hn` to {needed}"
                );
            }
            shared.limit.set(limit);
            shared.capacity.notify_waiters();
            shared.resolve_anew();
            metrics::gauge!(LIMIT).set(limit as f64);
            for port in [Port::Primary, Port::Replica] {
                metrics::gauge!(SERVERS, "port" => port.name()).set(port.servers(&now).count() as f64);
            }
        }
        if routes.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps a port open at its configured address.
async fn listen(shared: &Rc<Shared>, port: Port, listeners: &mut Listeners) {
    let (mut routes, mut reported) = (shared.routes.clone(), None);
    loop {
        let wanted = Endpoint::of(port, &routes.borrow());
        if wanted != listeners.address {
            let address = wanted.as_ref().map_or_else(|| "closed".to_owned(), Endpoint::to_string);
            match listeners.move_to(wanted.clone()).await {
                Ok(()) => tracing::info!("proxy: the {} port is {address}", port.name()),
                Err(_) if reported == wanted => {}
                Err(error) => {
                    tracing::error!("proxy.{}_listen: {address} cannot be opened, retrying: {error}", port.name())
                }
            }
        }
        if wanted.is_some() || reported.is_some() {
            metrics::gauge!(LISTENING, "port" => port.name())
                .set(u8::from(wanted.is_some() && wanted == listeners.address));
        }
        reported.clone_from(&wanted);
        let accepting = join_all(listeners.sockets.iter().map(|socket| accept(shared, port, socket)));
        tokio::select! {
            changed = routes.wait_for(|now| Endpoint::of(port, now) != wanted) => {
                if changed.is_err() {
                    return;
                }
            }
            _ = accepting, if !listeners.sockets.is_empty() => {}
            () = sleep(BIND_RETRY), if wanted != listeners.address => {}
        }
    }
}

/// Accepts clients forever. At the limit, a connection that has sent nothing is closed. If there is none, clients wait
/// in the backlog, where they use no descriptor.
async fn accept(shared: &Rc<Shared>, port: Port, socket: &TcpListener) {
    loop {
        match socket.accept().await {
            Ok((client, address)) => {
                let capacity = async {
                    while shared.clients.get() >= shared.limit.get() + SPARE_CLIENTS {
                        shared.capacity.notified().await;
                    }
                };
                shared.idle.evict_until(capacity).await;
                shared.clients.update(|count| count + 1);
                let shared = Rc::clone(shared);
                tokio::task::spawn_local(async move {
                    let _counted = OnDrop(|| {
                        shared.clients.update(|count| count - 1);
                        shared.capacity.notify_waiters();
                    });
                    // A client outside the allowlist gets the refusal of the other ports.
                    if port == Port::Session && shared.is_in_allowlist(address.ip()) {
                        Box::pin(session_port::serve(&shared, client, address)).await;
                    } else {
                        session::serve(&shared, port, client, address).await;
                    }
                });
            }
            Err(error) => {
                shared.warn(&format!("a client could not be accepted: {error}"));
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
