//! The agent's side: keeps one proxy of its own binary running, and informs all proxies.

use super::channel::{self, AGENT, Exit, Notice, Order, Reader, SLOTS, Writer};
use super::run::{PROXY_COMMAND, STATUS_EVERY, TITLE};
use super::telemetry::{self, Share};
use crate::clients::view::Input;
use crate::sys::detach::{hold, spawn_detached};
use crate::sys::{self, Process};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// A proxy is killed after this many missing statuses. They are counted, because this process can be suspended too.
const MOST_MISSED: usize = 15;
const START_TIMEOUT: Duration = Duration::from_secs(15);
const START_POLL: Duration = Duration::from_millis(10);
/// The pauses after a start that has succeeded, and after one that has failed.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Connected,
    /// It runs this binary and has the listeners.
    Current,
    Outdated,
}

#[derive(Clone)]
struct Supervisor {
    name: String,
    inputs: watch::Receiver<Input>,
    exit: watch::Receiver<Option<Exit>>,
    /// By slot.
    proxies: watch::Sender<BTreeMap<usize, State>>,
}

/// Runs until `exit` is set. Its receivers are dropped when all proxies know. Must be called within a `LocalSet`.
pub async fn supervise(name: String, inputs: watch::Receiver<Input>, mut exit: watch::Receiver<Option<Exit>>) {
    let supervisor = Supervisor { name, inputs, exit: exit.clone(), proxies: watch::Sender::default() };
    supervisor.connect().await;
    tokio::select! {
        biased;
        _ = exit.wait_for(Option::is_some) => {}
        () = supervisor.keep_running() => {}
    }
    // A proxy may just have been started.
    supervisor.connect().await;
}

impl Supervisor {
    async fn keep_running(&self) {
        let (mut inputs, mut proxies) = (self.inputs.clone(), self.proxies.subscribe());
        let needs_start = |proxies: &BTreeMap<usize, State>| proxies.values().all(|state| *state == State::Outdated);
        loop {
            drop(proxies.wait_for(needs_start).await);
            if inputs.wait_for(|now| now.settings.proxy.is_on() && now.view.read_at.is_some()).await.is_err() {
                return;
            }
            if self.connect().await {
                sleep(RESTART_PAUSE).await;
                continue;
            }
            let started = self.start().await.inspect_err(|error| tracing::error!("could not start the proxy: {error}"));
            sleep(if started.is_ok() { RESTART_PAUSE } else { FAILURE_PAUSE }).await;
        }
    }

    async fn start(&self) -> io::Result<()> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0(OsStr::from_bytes(TITLE.to_bytes())).args([PROXY_COMMAND, &self.name]);
        let process = hold(spawn_detached(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))?)?;
        let connected = async {
            while !self.connect().await {
                if !process.as_ref().is_some_and(Process::is_alive) {
                    return Err(io::Error::other(format!(
                        "it has exited; at most {SLOTS} processes named pg-proxy can run"
                    )));
                }
                sleep(START_POLL).await;
            }
            Ok(())
        };
        timeout(START_TIMEOUT, connected).await?
    }

    /// Connects to the proxies that are not known yet, and returns whether there was one.
    async fn connect(&self) -> bool {
        let mut has_found = false;
        for slot in (0..SLOTS).filter(|slot| !self.proxies.borrow().contains_key(slot)) {
            if let Some(stream) = channel::connect(&self.name, slot, AGENT).await {
                self.set(slot, State::Connected);
                tokio::task::spawn_local(self.clone().attend(slot, stream));
                has_found = true;
            }
        }
        has_found
    }

    fn set(&self, slot: usize, state: State) {
        self.proxies.send_if_modified(|proxies| proxies.insert(slot, state) != Some(state));
    }

    /// Runs until the proxy closes the connection.
    async fn attend(self, slot: usize, stream: UnixStream) {
        let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
        let process = pid.and_then(sys::stat).and_then(|stat| hold(stat).ok().flatten());
        let (reader, mut writer) = channel::split(stream);
        let inform = async {
            // The reader notices a broken connection.
            drop(self.inform(&mut writer).await);
            std::future::pending().await
        };
        tokio::select! {
            () = self.listen(slot, reader, process) => {}
            () = inform => {}
        }
        if self.proxies.borrow().get(&slot) == Some(&State::Current) && self.due_exit().is_none() {
            tracing::error!("The proxy has exited with its sessions, and is started again");
        }
        self.proxies.send_modify(|proxies| _ = proxies.remove(&slot));
    }

    fn due_exit(&self) -> Option<Exit> {
        if self.inputs.borrow().settings.proxy.is_on() { *self.exit.borrow() } else { Some(Exit::Final) }
    }

    async fn inform(&self, writer: &mut Writer) -> io::Result<()> {
        let (mut inputs, mut exit, mut sent) = (self.inputs.clone(), self.exit.clone(), None);
        loop {
            let Input { settings, view, .. } = inputs.borrow_and_update().clone();
            if view.read_at.is_some() {
                if sent.replace(Arc::clone(&settings)).is_none_or(|sent| !Arc::ptr_eq(&sent, &settings)) {
                    writer.send(&Order::Settings(settings)).await?;
                }
                writer.send(&Order::View(view)).await?;
            }
            if let Some(exit) = self.due_exit() {
                return writer.send(&Order::Exit(exit)).await;
            }
            let changed = tokio::select! {
                changed = inputs.changed() => changed,
                changed = exit.changed() => changed,
            };
            changed.map_err(io::Error::other)?;
        }
    }

    async fn listen(&self, slot: usize, mut reader: Reader, process: Option<Process>) {
        let (own, mut share, mut missed) = (channel::build(), Share::default(), 0);
        while missed < MOST_MISSED {
            match timeout(STATUS_EVERY + STATUS_EVERY / 10, reader.next()).await {
                Ok(Some(Notice::Status { build, is_retired, samples })) => {
                    missed = 0;
                    share.record(samples);
                    self.set(slot, if build == own && !is_retired { State::Current } else { State::Outdated });
                }
                Ok(Some(Notice::Log { level, text })) => telemetry::log(&level, &text),
                Ok(None) => return,
                Err(_) => missed += 1,
            }
        }
        match process.map(|process| process.signal(Signal::KILL)) {
            Some(Ok(_)) => tracing::error!("The proxy did not respond, and was killed"),
            _ => tracing::error!("The proxy does not respond: kill the process pg-proxy"),
        }
    }
}
