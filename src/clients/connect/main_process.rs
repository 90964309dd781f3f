//! The process that the service manager knows. It keeps the ports open while workers come and go.

use super::args::ConnectArguments;
use super::worker::{RETIRE, SERVING};
use crate::clients::process::{runtime, send_sockets};
use crate::clients::proxy::{BACKLOG, DRAIN_TIMEOUT, Endpoint};
use crate::clock::Clock;
use crate::logging;
use crate::sys::{hangup, notify};
use anyhow::{Context, ensure};
use futures_util::future::join_all;
use std::net::TcpListener;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Between the exit of a worker and the start of the next. Clients wait in the backlog meanwhile.
const RESTART_PAUSE: Duration = Duration::from_millis(200);

struct Worker {
    process: Child,
    control: UnixStream,
}

struct Main {
    /// The path stays the same when a package replaces the file.
    program: PathBuf,
    ports: [(Option<Endpoint>, Vec<TcpListener>); 3],
    /// The last one accepts the clients.
    workers: Vec<Worker>,
}

pub fn run(arguments: &ConnectArguments) -> anyhow::Result<()> {
    arguments.check()?;
    logging::init(Clock::system())?;
    let mut ports: [(Option<Endpoint>, Vec<TcpListener>); 3] = Default::default();
    for ((port, address), option) in ports.iter_mut().zip(arguments.ports()).zip(["--listen", "--listen", "--http"]) {
        let Some((host, number)) = address else { continue };
        let failed =
            || format!("port {number} of {host} cannot be opened; stop its user, or choose another with {option}");
        let sockets = crate::api::bind_all(&host, number, BACKLOG).with_context(failed)?;
        *port = (Some(Endpoint::new((host, number))), sockets);
    }
    tracing::info!("Listening on {} for the primary, and on the next port for the standbys", arguments.listen);
    if !arguments.uses_tls() {
        tracing::warn!(
            "The REST API is asked without TLS, so anybody on the network can send the clients to another server. \
             Turn on TLS for the REST API, and pass --ca-file"
        );
    }
    if let Err(error) = notify::connect() {
        tracing::warn!("the service manager cannot be notified: {error}");
    }
    let main = Main { program: std::env::current_exe()?, ports, workers: Vec::new() };
    runtime()?.block_on(main.run())
}

impl Main {
    async fn run(mut self) -> anyhow::Result<()> {
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let result = tokio::select! {
            result = self.supervise() => result,
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
        };
        notify::stopping();
        drop(self.ports);
        // The end of its socket makes a worker finish its sessions.
        let mut processes: Vec<Child> = self.workers.into_iter().map(|worker| worker.process).collect();
        drop(timeout(DRAIN_TIMEOUT * 2, join_all(processes.iter_mut().map(Child::wait))).await);
        result
    }

    async fn supervise(&mut self) -> anyhow::Result<()> {
        let (mut reload, mut exits) = (signal(SignalKind::hangup())?, signal(SignalKind::child())?);
        hangup::release()?;
        self.start().await?;
        loop {
            notify::ready();
            let current = self.workers.last_mut().context("there is no worker")?;
            tokio::select! {
                _ = reload.recv() => {
                    notify::reloading(Clock::monotonic_micros());
                    if let Err(error) = self.start().await {
                        tracing::error!("The reload has failed, and the present process goes on: {error:#}");
                    }
                }
                _ = current.control.read_u8() => {
                    sleep(RESTART_PAUSE).await;
                    tracing::error!("The worker process has ended with its sessions, and is started again");
                    while let Err(error) = self.start().await {
                        tracing::error!("The worker process cannot be started, and is tried again: {error:#}");
                        sleep(RESTART_PAUSE * 10).await;
                    }
                }
                _ = exits.recv() => {}
            }
            let current = self.workers.pop();
            self.workers.retain_mut(|worker| matches!(worker.process.try_wait(), Ok(None)));
            self.workers.extend(current);
        }
    }

    /// Starts a worker, and retires the present one when the new one accepts clients.
    async fn start(&mut self) -> anyhow::Result<()> {
        let (control, theirs) = std::os::unix::net::UnixStream::pair()?;
        control.set_nonblocking(true)?;
        let process = Command::new(&self.program)
            .args(["connect", "--worker"])
            .args(std::env::args_os().skip(2))
            .stdin(OwnedFd::from(theirs))
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("{} cannot be run", self.program.display()))?;
        let mut control = UnixStream::from_std(control)?;
        let ports = self
            .ports
            .each_ref()
            .map(|(address, sockets)| (address.as_ref(), sockets.iter().map(AsFd::as_fd).collect()));
        let started = async { send_sockets(&control, ports).await.and(control.read_u8().await) };
        let response = timeout(START_TIMEOUT, started).await;
        ensure!(
            matches!(response, Ok(Ok(SERVING))),
            "{} did not start; see the messages above",
            self.program.display()
        );
        if let Some(former) = self.workers.last_mut() {
            // It may have exited.
            drop(former.control.write_u8(RETIRE).await);
        }
        self.workers.push(Worker { process, control });
        Ok(())
    }
}
