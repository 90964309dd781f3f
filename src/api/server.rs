//! The REST server: sockets, thread, start and stop.

use super::allowlist::Allowlist;
use super::connections::Connections;
use super::routes::App;
use super::tls::Tls;
use super::ui::collect::Collector;
use super::{ApiError, Gateway, listen, tls};
use crate::config::Settings;
use crate::config::settings::RestApi;
use crate::sys::shortage;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Grace period for open requests when the server stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for the last responses to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    No,
    AfterRequests,
    AtOnce,
}

/// A running server. Dropping the handle stops it without waiting for open requests.
pub struct ServerHandle {
    stop: watch::Sender<Stop>,
    ended: watch::Receiver<()>,
    addresses: Vec<SocketAddr>,
    restapi: RestApi,
    fingerprint: Option<[u8; 32]>,
    tls: watch::Sender<Tls>,
    thread: std::thread::JoinHandle<()>,
}

/// Opens the sockets of `restapi.listen` and serves them on a separate thread, so that the API still responds when the
/// agent's main thread hangs. Returns when the sockets are listening.
///
/// Passwords, the allowlist and headers are read from the newest snapshot for each request. The listen address and TLS
/// settings change only through [`ServerHandle::adopt`].
///
/// # Errors
/// A setting is unusable.
pub fn start(settings: &Settings, gateway: Arc<dyn Gateway>) -> Result<ServerHandle, ApiError> {
    let restapi = settings.restapi.clone();
    check_tokens(&restapi);
    let fingerprint = tls::fingerprint(&restapi);
    let acceptor = tls::acceptor(&restapi)?;
    let listeners = listen::open(&restapi.listen, restapi.request_queue_size)?;
    let failed = |e: std::io::Error| ApiError::Server(e.to_string());
    let addresses = listeners.iter().map(TcpListener::local_addr).collect::<Result<Vec<_>, _>>().map_err(failed)?;
    let allowlist = Allowlist::new(gateway.clock().clone());
    let (tls, tls_in_force) = watch::channel(Tls { acceptor, generation: 0 });
    let app = App {
        tls: tls_in_force.clone(),
        ui: Collector::new(Arc::clone(&gateway)),
        gateway,
        allowlist,
        rendered: Default::default(),
        join_attempts: Default::default(),
        uploads: Default::default(),
    };
    let runtime =
        shortage::runtime(tokio::runtime::Builder::new_current_thread().max_blocking_threads(2)).map_err(failed)?;
    let (stop, stopping) = watch::channel(Stop::No);
    let (end, ended) = watch::channel(());
    let thread = std::thread::Builder::new()
        .name("restapi".to_owned())
        .spawn(move || {
            // A primary in failsafe mode depends on its responses.
            crate::sys::raise_priority();
            let connections = Connections::new(app, tls_in_force);
            let served = tokio::task::LocalSet::new().block_on(&runtime, serve(listeners, connections, stopping, end));
            if let Err(error) = served {
                tracing::error!("REST API stopped: {error}");
            }
            // A hung name lookup must not delay the shutdown.
            runtime.shutdown_background();
        })
        .map_err(failed)?;
    tracing::info!("REST API listens on {addresses:?}");
    Ok(ServerHandle { stop, ended, addresses, restapi, fingerprint, tls, thread })
}

fn check_tokens(restapi: &RestApi) {
    let tokens = &restapi.server_tokens;
    if !["original", "productonly", "minimal"].contains(&tokens.to_ascii_lowercase().as_str()) {
        tracing::warn!("restapi.server_tokens '{tokens}' is not original, productonly or minimal: using original");
    }
}

/// Serves until it is asked to stop, and then drops `end`. The connections end with the enclosing `LocalSet`.
async fn serve(
    listeners: Vec<TcpListener>,
    connections: Rc<Connections>,
    mut stopping: watch::Receiver<Stop>,
    end: watch::Sender<()>,
) -> std::io::Result<()> {
    let mut accepting = Vec::new();
    for listener in listeners {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        accepting.push(tokio::task::spawn_local(Rc::clone(&connections).accept(listener)));
    }
    // A dropped sender also means stop.
    let how = stopping.wait_for(|stop| *stop != Stop::No).await.map_or(Stop::AtOnce, |stop| *stop);
    for task in accepting {
        task.abort();
        // Closes the socket before any other wait.
        let _ = task.await;
    }
    if how == Stop::AfterRequests && tokio::time::timeout(STOP_TIMEOUT, connections.idle()).await.is_ok() {
        tokio::time::sleep(FLUSH_TIMEOUT).await;
    }
    let watchers = connections.close();
    // Lets the other connections end.
    tokio::task::yield_now().await;
    drop(end);
    if how == Stop::AfterRequests {
        watchers.await;
    }
    Ok(())
}

impl ServerHandle {
    /// The listen addresses, with the actual port if 0 was configured.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Applies these settings. Changed TLS settings or files apply to new connections, and open connections are closed
    /// after their next response. Returns `false` if `restapi.listen` has changed, which requires a new server.
    ///
    /// # Errors
    /// A TLS setting is unusable. The previous settings remain in effect.
    pub fn adopt(&mut self, settings: &Settings) -> Result<bool, ApiError> {
        let (old, new) = (&self.restapi, &settings.restapi);
        if old.listen != new.listen {
            return Ok(false);
        }
        let same = old.certfile == new.certfile
            && old.keyfile == new.keyfile
            && old.keyfile_password == new.keyfile_password
            && old.cafile == new.cafile
            && old.ciphers == new.ciphers
            && old.verify_client == new.verify_client;
        let fingerprint = tls::fingerprint(new);
        if !same || self.fingerprint != fingerprint {
            let acceptor = tls::acceptor(new)?;
            self.tls.send_modify(|tls| *tls = Tls { acceptor, generation: tls.generation + 1 });
            self.fingerprint = fingerprint;
            tracing::info!("REST API has loaded new certificates or TLS settings");
        }
        if old.server_tokens != new.server_tokens {
            check_tokens(new);
        }
        self.restapi = new.clone();
        Ok(true)
    }

    /// Completes when the server has stopped, for any reason.
    pub fn ended(&self) -> impl Future<Output = ()> + use<> {
        Self::end(self.ended.clone())
    }

    async fn end(mut ended: watch::Receiver<()>) {
        // Nothing is ever sent; this waits until the sender is dropped.
        while ended.changed().await.is_ok() {}
    }

    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.thread.is_finished()
    }

    /// Closes the sockets, gives open requests two seconds, and returns when the server has stopped, at most one second
    /// later.
    pub async fn stop(self) {
        let time_limit = STOP_TIMEOUT + Duration::from_secs(1);
        self.stop.send_replace(Stop::AfterRequests);
        if tokio::time::timeout(time_limit, Self::end(self.ended.clone())).await.is_err() {
            tracing::warn!("REST API did not stop within {} s", time_limit.as_secs());
        }
    }
}

impl Drop for ServerHandle {
    fn drop(&mut self) {
        self.stop.send_if_modified(|stop| std::mem::replace(stop, Stop::AtOnce) == Stop::No);
    }
}
