//! The process that serves the clients. Its standard input is a socket to the main process, which can be of an earlier
//! version: it receives the listeners, sends [`SERVING`], and then waits for [`RETIRE`] or the end of the socket.

use super::args::ConnectArguments;
use super::follow::Follower;
use super::memory::{self, Memory};
use super::status;
use crate::clients::process::{raise_descriptor_limit, receive_listeners, runtime};
use crate::clients::proxy::{self, Listeners, Shared};
use crate::clients::routes::Routes;
use crate::clock::Clock;
use crate::logging;
use anyhow::Context;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use std::io::Write;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::{LocalSet, spawn_blocking, spawn_local};
use tokio::time::{sleep, timeout};

/// From the worker: it accepts clients.
pub const SERVING: u8 = b'S';
/// To the worker: another one accepts the clients, so it exits with its last session.
pub const RETIRE: u8 = b'R';
/// Until it knows the primary, but at most this long, a worker leaves new clients to its predecessor.
const FIRST_ROUTES: Duration = Duration::from_secs(4);
const SAVE_RETRY: Duration = Duration::from_secs(60);
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

pub fn run(arguments: &ConnectArguments) -> anyhow::Result<()> {
    crate::sys::shortage::reserve_memory();
    raise_descriptor_limit();
    let log = logging::init(Clock::system())?;
    log.catch_panics();
    log.start()?;
    let meters = arguments.http.map(|_| PrometheusBuilder::new().install_recorder()).transpose()?;
    crate::clients::metrics::describe();
    let (runtime, arguments) = (runtime()?, arguments.clone());
    // A task of its own, so that client traffic does not poll it.
    let result = LocalSet::new().block_on(&runtime, async { spawn_local(work(arguments, meters)).await? });
    // Do not wait for a hung name lookup.
    runtime.shutdown_background();
    log.shutdown(LOG_TIMEOUT).unwrap_or_default();
    result
}

async fn work(arguments: ConnectArguments, meters: Option<PrometheusHandle>) -> anyhow::Result<()> {
    let control = std::os::unix::net::UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    control.set_nonblocking(true)?;
    let control = UnixStream::from_std(control)?;
    let ports = receive_listeners(&control).await.context("the main process has passed no sockets")?;

    let file = memory::file(&arguments);
    let loaded = file.as_ref().map(|file| {
        let warn = |error: &std::io::Error| tracing::warn!("{} is ignored: {error}", file.display());
        Memory::load(file).inspect_err(warn).unwrap_or_default()
    });
    let (memory, remembered) = watch::channel(loaded.unwrap_or_default());
    let (publisher, routes) = watch::channel(Routes::empty(Arc::new(arguments.settings())));
    let shared = Rc::new(Shared::standalone(Clock::system(), routes));
    let follower = spawn_local(Follower::new(&arguments, Rc::clone(&shared), publisher, memory).run());
    spawn_local(remember(file, remembered.clone()));
    spawn_local(instruct(arguments, Rc::clone(&shared), remembered.clone()));
    tokio::select! {
        // Sessions must not outlive the task that would cut them.
        ended = follower => match ended? {},
        result = serve(&shared, ports, control, remembered, meters) => result,
    }
}

async fn serve(
    shared: &Rc<Shared>,
    mut ports: [Listeners; 3],
    mut control: UnixStream,
    memory: watch::Receiver<Memory>,
    meters: Option<PrometheusHandle>,
) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let (mut orders, mut notices) = control.split();
    let mut next_order = async || {
        tokio::select! {
            order = orders.read_u8() => order.ok(),
            _ = terminate.recv() => None,
            _ = interrupt.recv() => None,
        }
    };
    let status_socket = std::mem::take(&mut ports[2]).sockets.pop().zip(meters);
    let mut status = None;
    let accepting = async {
        drop(timeout(FIRST_ROUTES, shared.routes.clone().wait_for(|routes| routes.ready)).await);
        if let Some((socket, meters)) = status_socket {
            let server = status::server(socket.into_std()?, shared.routes.clone(), memory, meters)?;
            status = Some(server.handle());
            spawn_local(server);
        }
        notices.write_u8(SERVING).await?;
        proxy::serve(shared, &mut ports).await;
        std::io::Result::Ok(())
    };
    let order = tokio::select! {
        result = accepting => return Ok(result?),
        order = next_order() => order,
    };
    drop(ports);
    // A health check in progress is completed.
    drop(status.map(|server| server.stop(true)));
    if order == Some(RETIRE) {
        tracing::info!("Process {} is replaced, and exits with its last session", std::process::id());
        tokio::select! {
            () = shared.emptied() => return Ok(()),
            _ = next_order() => {}
        }
    }
    drop(control);
    shared.is_draining.send_replace(true);
    drop(timeout(proxy::DRAIN_TIMEOUT, shared.emptied()).await);
    Ok(())
}

/// Writes each change to the file. A slow disk does not delay any client.
async fn remember(file: Option<PathBuf>, mut memory: watch::Receiver<Memory>) {
    const EFFECT: &str = "After a restart, only the members of the command line are known. Pass --state-dir";
    let Some(file) = file else { return tracing::warn!("There is no home directory. {EFFECT}") };
    let mut has_warned = false;
    while memory.changed().await.is_ok() {
        let (now, path) = (memory.borrow_and_update().clone(), file.clone());
        if let Ok(Err(error)) = spawn_blocking(move || now.save(&path)).await {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!("{} cannot be written: {error}. {EFFECT}", file.display());
            }
            sleep(SAVE_RETRY).await;
            memory.mark_changed();
        }
    }
}

/// Prints the connection strings, which depend on the cluster's certificates.
async fn instruct(arguments: ConnectArguments, shared: Rc<Shared>, mut memory: watch::Receiver<Memory>) {
    drop(memory.wait_for(|memory| memory.scope.is_some()).await);
    drop(timeout(FIRST_ROUTES, shared.routes.clone().wait_for(|routes| routes.ready)).await);
    let text = arguments.connection_strings(&memory.borrow().certificates).join("\n");
    // Nobody may be reading.
    drop(spawn_blocking(move || writeln!(std::io::stdout(), "{text}")).await);
}
