//! The proxy's side of the control socket, and the lifecycle of its process.

use super::channel::{self, AGENT, Exit, Notice, Order, REQUEST, Reader, SLOTS, SUCCESSOR, Writer};
use super::requests;
use super::telemetry::{LogQueue, Meters};
use crate::clients::metrics::{LIMIT, LISTENING, SERVERS};
use crate::clients::proxy::{self, Listeners, Shared};
use crate::clients::router::Router;
use crate::clients::view::Input;
use crate::clock::Clock;
use crate::sys::shortage;
use crate::sys::vip;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::cell::{Cell, OnceCell};
use std::ffi::CStr;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use tracing_subscriber::layer::SubscriberExt;

pub const PROXY_COMMAND: &str = crate::config::settings::Proxy::COMMAND;
/// It does not contain "patroni", so that `pkill patroni` does not match it.
pub const TITLE: &CStr = c"pg-proxy";
pub const STATUS_EVERY: Duration = Duration::from_secs(1);
/// The time for the agent's first view.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for a caller's first byte, and for the transfer of the listeners.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A proxy that has had no session for this long does not wait for the return of an agent that has exited.
const UNUSED_AFTER: Duration = Duration::from_secs(3);
/// `patroni vip` checks the proxy every second.
const VIP_TIMEOUT: Duration = Duration::from_secs(3);
const QUEUED_LINES: usize = 200;
/// Each name lookup takes a thread and a descriptor.
const BLOCKING_THREADS: usize = 8;

type LogLines = mpsc::Receiver<(tracing::Level, String)>;

struct Process {
    clock: Clock,
    meters: Meters,
    inputs: OnceCell<watch::Sender<Input>>,
    shared: OnceCell<Rc<Shared>>,
    /// Notified by the first input.
    informed: Notify,
    /// The last agent has exited on purpose.
    has_agent_left: Cell<bool>,
    is_listening: Cell<bool>,
    is_retired: Cell<bool>,
    /// `patroni vip` has been notified of the drain.
    is_drain_known: watch::Sender<bool>,
}

/// Runs as a proxy. `name` is that of the member's control sockets.
///
/// # Errors
/// It was not started by an agent, or has failed.
pub fn run_proxy(name: &str) -> io::Result<()> {
    rustix::thread::set_name(TITLE)?;
    shortage::reserve_memory();
    let ((queue, lines), meters) = (mpsc::channel(QUEUED_LINES), Meters::default());
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(LogQueue(queue)))
        .map_err(io::Error::other)?;
    std::panic::set_hook(Box::new(|panic| tracing::error!("proxy: {panic}")));
    metrics::set_global_recorder(meters.clone()).map_err(|error| io::Error::other(error.to_string()))?;
    raise_descriptor_limit();
    let process = Rc::new(Process {
        clock: Clock::system(),
        meters,
        inputs: OnceCell::new(),
        shared: OnceCell::new(),
        informed: Notify::new(),
        has_agent_left: Cell::new(false),
        is_listening: Cell::new(false),
        is_retired: Cell::new(false),
        is_drain_known: watch::Sender::default(),
    });
    let runtime = runtime()?;
    let name = name.to_owned();
    // A task of its own, so that client traffic does not poll it.
    let result =
        tokio::task::LocalSet::new().block_on(&runtime, async { spawn_local(process.run(name, lines)).await? });
    runtime.shutdown_background();
    result
}

pub fn runtime() -> io::Result<tokio::runtime::Runtime> {
    shortage::runtime(tokio::runtime::Builder::new_current_thread().max_blocking_threads(BLOCKING_THREADS))
}

pub fn raise_descriptor_limit() {
    let files = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }) {
        tracing::debug!("proxy: the limit of open files cannot be raised: {error}");
    }
}

impl Process {
    async fn run(self: Rc<Self>, name: String, lines: LogLines) -> io::Result<()> {
        let (slot, control) = channel::bind(&name)?;
        let ((agent, agents), (successor, successors)) = (mpsc::channel(1), mpsc::channel(1));
        tokio::select! {
            () = self.accept(control, agent, successor) => Ok(()),
            () = self.attend(agents, lines) => Ok(()),
            result = self.serve(&name, slot, successors) => result,
        }
    }

    async fn accept(
        &self,
        control: UnixListener,
        agent: mpsc::Sender<UnixStream>,
        successor: mpsc::Sender<UnixStream>,
    ) {
        loop {
            let Ok((mut stream, _)) = control.accept().await else {
                sleep(STATUS_EVERY).await;
                continue;
            };
            if !channel::is_same_user(&stream) {
                continue;
            }
            match timeout(CALL_TIMEOUT, stream.read_u8()).await {
                Ok(Ok(AGENT)) => drop(agent.try_send(stream)),
                Ok(Ok(REQUEST)) => {
                    if let Some(shared) = self.shared.get() {
                        spawn_local(requests::respond(Rc::clone(shared), stream, self.is_drain_known.clone()));
                    }
                }
                Ok(Ok(SUCCESSOR)) if self.is_listening.get() => drop(successor.try_send(stream)),
                _ => {}
            }
        }
    }

    /// Follows one agent after the other, until one ends the proxy.
    async fn attend(&self, mut agents: mpsc::Receiver<UnixStream>, mut lines: LogLines) {
        while let Some(stream) = agents.recv().await {
            self.has_agent_left.set(false);
            let (reader, writer) = channel::split(stream);
            let exit = tokio::select! {
                exit = self.obey(reader) => exit,
                // After a failed write, the agent's last orders are still to be read.
                Ok(()) = self.report(writer, &mut lines) => None,
            };
            let Some(inputs) = self.inputs.get().filter(|_| exit != Some(Exit::Final)) else { return };
            inputs.send_modify(|input| input.orphaned_at = input.orphaned_at.or(Some(self.clock.mono())));
            self.has_agent_left.set(exit.is_some());
        }
    }

    async fn obey(&self, mut reader: Reader) -> Option<Exit> {
        let mut settings = self.inputs.get().map(|inputs| Arc::clone(&inputs.borrow().settings));
        loop {
            match reader.next().await? {
                Order::Settings(new) => settings = Some(new),
                Order::View(view) => {
                    let Some(settings) = settings.clone() else { continue };
                    let input = Input { settings, view, orphaned_at: None };
                    self.inputs.get_or_init(|| watch::Sender::new(input.clone())).send_replace(input);
                    self.informed.notify_one();
                }
                Order::Exit(Exit::MayReturn) => return Some(Exit::MayReturn),
                Order::Exit(Exit::Final) => {
                    self.drain().await;
                    return Some(Exit::Final);
                }
            }
        }
    }

    /// Lets the sessions finish their work. The agent waits for this, but sends no further views.
    async fn drain(&self) {
        let (Some(inputs), Some(shared)) = (self.inputs.get(), self.shared.get()) else { return };
        inputs.send_modify(|input| input.orphaned_at = input.orphaned_at.or(Some(self.clock.mono())));
        shared.is_draining.send_replace(true);
        drop(timeout(proxy::DRAIN_TIMEOUT, self.emptied(shared)).await);
    }

    /// Resolves when the last client has left. `patroni vip` must also have seen a drain, however short: otherwise it
    /// takes the exit for a crash, and keeps the address for the next proxy.
    async fn emptied(&self, shared: &Shared) {
        shared.emptied().await;
        let has_address = shared.settings().vip.address.is_some_and(|it| vip::is_local(it) && vip::is_claimed(it));
        if has_address && *shared.is_draining.borrow() {
            drop(timeout(VIP_TIMEOUT, self.is_drain_known.subscribe().wait_for(|is_known| *is_known)).await);
        }
    }

    async fn report(&self, mut writer: Writer, lines: &mut LogLines) -> io::Result<()> {
        let build = channel::build();
        loop {
            let (is_retired, mut samples) = (self.is_retired.get(), self.meters.take_samples());
            samples.retain(|sample| !is_retired || ![LIMIT, LISTENING, SERVERS].contains(&sample.name.as_str()));
            writer.send(&Notice::Status { build: build.clone(), is_retired, samples }).await?;
            if let Ok(Some((level, text))) = timeout(STATUS_EVERY, lines.recv()).await {
                writer.send(&Notice::Log { level: level.to_string(), text }).await?;
            }
        }
    }

    async fn serve(&self, name: &str, slot: usize, mut successors: mpsc::Receiver<UnixStream>) -> io::Result<()> {
        timeout(START_TIMEOUT, self.informed.notified()).await?;
        let inputs = self.inputs.get().ok_or(io::ErrorKind::NotConnected)?;
        let recheck = Arc::new(Notify::new());
        let (router, routes) = Router::new(self.clock.clone(), inputs.subscribe());
        let router = spawn_local(router.run(Arc::clone(&recheck)));
        let shared = Rc::new(Shared::new(self.clock.clone(), routes, recheck));
        self.shared.get_or_init(|| Rc::clone(&shared));
        let own = name.to_owned();
        shared.forward_cancel.get_or_init(|| Box::new(move |key| Box::pin(requests::forward_cancel(own.clone(), key))));
        let work = async {
            let mut ports = inherit(name, slot).await;
            self.is_listening.set(true);
            let successor = tokio::select! {
                () = proxy::serve(&shared, &mut ports) => return,
                () = shared.draining() => None,
                Some(successor) = successors.recv() => Some(successor),
            };
            self.is_listening.set(false);
            if let Some(successor) = successor {
                self.is_retired.set(true);
                if !matches!(timeout(CALL_TIMEOUT, channel::send_listeners(&successor, &ports)).await, Ok(Ok(()))) {
                    tracing::warn!("proxy: the listeners could not be passed on, so the next process opens them again");
                }
                tracing::info!("proxy: process {} is replaced, and exits with its last session", std::process::id());
            }
            drop(ports);
            self.emptied(&shared).await;
        };
        tokio::select! {
            // Sessions must not outlive the router that would cut them.
            ended = router => ended?,
            () = proxy::steer_sessions(&shared) => {}
            () = work => {}
            () = self.abandoned(inputs.subscribe(), &shared) => {}
        }
        Ok(())
    }

    /// Resolves when there is no reason to wait for an agent any longer.
    async fn abandoned(&self, mut inputs: watch::Receiver<Input>, shared: &Shared) {
        while let Ok(input) = inputs.wait_for(|input| input.orphaned_at.is_some()).await.map(|input| input.clone()) {
            let is_late =
                input.orphaned_at.is_some_and(|at| self.clock.mono().since(at) >= input.settings.proxy.agent_timeout);
            let is_unused = self.has_agent_left.get() && shared.is_unused_for(UNUSED_AFTER);
            if (is_late || is_unused) && !*shared.is_draining.borrow() {
                return;
            }
            sleep(STATUS_EVERY / 4).await;
        }
    }
}

/// The listeners of the previous proxy, if there is one.
async fn inherit(name: &str, own: usize) -> [Listeners; 3] {
    for slot in (0..SLOTS).filter(|slot| *slot != own) {
        if let Some(stream) = channel::connect(name, slot, SUCCESSOR).await
            && let Ok(Ok(ports)) = timeout(CALL_TIMEOUT, channel::receive_listeners(&stream)).await
        {
            return ports;
        }
    }
    Default::default()
}
