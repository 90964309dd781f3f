//! Collects the facts of a stopping server. Each kind has its own loop, so that a disk that hangs delays neither the
//! other observations nor the decision.

use super::{JobContext, STEP_TIMEOUT};
use crate::cluster::{ControlState, Postmaster, StopMode, slot_name};
use crate::ha::JobPhase;
use crate::ha::shutdown::{ArchiverFacts, StopFacts};
use crate::postgres::ShutdownPoint;
use crate::reports::{SenderProgress, WalSender};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The first pause between two checks of the clients. Later ones grow to [`POLL`].
const FIRST_POLL: Duration = Duration::from_millis(20);
pub(super) const POLL: Duration = Duration::from_millis(250);
/// Each check of the senders scans all processes, so a long stop is checked less often.
const SLOW_POLL: Duration = Duration::from_secs(1);
const LONG_STOP: Duration = Duration::from_secs(5);
const LOGICAL_POLL: Duration = Duration::from_secs(3);

pub(super) struct StopMonitor<'a> {
    pub context: &'a JobContext,
    pub postmaster: Postmaster,
    /// The senders that were found before the signal.
    pub senders: &'a [WalSender],
    pub facts: &'a watch::Sender<StopFacts>,
}

/// Measures how long a value has been the same. `None` counts as progress.
struct Stall<T>(Option<T>, Duration);

impl<T: PartialEq> Stall<T> {
    const NEW: Self = Self(None, Duration::ZERO);

    /// Long limits pass the length of their sleep as `interval`, so that a suspension of the host does not count.
    fn note(&mut self, value: Option<T>, interval: Duration) -> Duration {
        self.1 = if value.is_some() && value == self.0 { self.1 + interval } else { Duration::ZERO };
        self.0 = value;
        self.1
    }
}

impl StopMonitor<'_> {
    /// `is_clean`: a running server has got a fast stop.
    pub async fn run(&self, is_clean: bool) -> Infallible {
        tokio::join!(
            biased;
            self.clients_and_checkpoint(is_clean),
            self.logical_senders(),
            self.physical_senders(),
            self.other_clients(),
            self.progress(),
            self.archiver(),
            self.crash_recovery(),
        );
        std::future::pending().await
    }

    async fn sender_progress(&self) -> Vec<SenderProgress> {
        self.context.control().sender_progress(self.postmaster).await
    }

    /// Reports to the rules when the clients have left, and when the control file says "shut down".
    async fn clients_and_checkpoint(&self, is_clean: bool) {
        let server = &self.context.server;
        let mut pause = FIRST_POLL;
        let mut awaits_checkpoint = is_clean;
        let mut has_clients = true;
        loop {
            sleep(pause).await;
            // This is not checked again, because each login that is refused looks like a client for a moment.
            if has_clients && server.control.no_clients(self.postmaster).await {
                has_clients = false;
                server.note_no_clients();
            }
            if awaits_checkpoint && let Some(point) = shutdown_point(self.context).await {
                awaits_checkpoint = false;
                server.note_shutdown_checkpoint(point.checkpoint);
                server.set_phase(JobPhase::ShutDown { checkpoint: point.checkpoint, release: point.release });
            }
            // No status query succeeds during a stop, so nothing else would notice a hung postmaster.
            if awaits_checkpoint && pause == POLL {
                server.probe_connections();
            }
            pause = (pause * 3 / 2).min(POLL);
        }
    }

    async fn logical_senders(&self) {
        if !self.facts.borrow().is_planned || self.senders.iter().all(|it| it.logical_backlog.is_none()) {
            return;
        }
        let first = self.sender_progress().await;
        // A session that has not exited can still commit.
        while !self.context.control().no_clients(self.postmaster).await {
            sleep(POLL).await;
        }
        let mut stalls = BTreeMap::new();
        while self.facts.borrow().senders.iter().any(|it| it.sender.logical_backlog.is_some()) {
            sleep(LOGICAL_POLL).await;
            let now = self.sender_progress().await;
            self.facts.send_modify(|facts| {
                for it in facts.senders.iter_mut().filter(|it| it.sender.logical_backlog.is_some()) {
                    let both = progress_of(&it.sender, &now).zip(progress_of(&it.sender, &first));
                    let decoded = both.map(|(now, first)| now.decoded_since(first, it.sender.retained));
                    it.stalled = stalls.entry(it.sender.process.pid).or_insert(Stall::NEW).note(decoded, LOGICAL_POLL);
                }
            });
        }
    }

    /// The shutdown checkpoint waits for a sender whose socket is full, and the exit waits for every sender. Before
    /// that checkpoint, a sender with nothing left to send is only idle.
    async fn physical_senders(&self) {
        let server = &self.context.server;
        let began = server.clock.mono();
        let mut checked_at = began;
        let mut stalls = BTreeMap::new();
        while self.facts.borrow().is_planned {
            sleep(if server.clock.mono().since(began) < LONG_STOP { POLL } else { SLOW_POLL }).await;
            let now = server.clock.mono();
            let interval = now.since(std::mem::replace(&mut checked_at, now));
            let is_shut_down = server.has_shutdown_checkpoint();
            let all = self.sender_progress().await;
            let timeouts = server.sender_timeouts.take();
            self.facts.send_modify(|facts| {
                for it in facts.senders.iter_mut().filter(|it| it.sender.logical_backlog.is_none()) {
                    let (stall, drained) = stalls.entry(it.sender.process.pid).or_insert((Stall::NEW, Stall::NEW));
                    let progress = progress_of(&it.sender, &all);
                    it.stalled = stall.note(progress.filter(|now| is_shut_down || now.unsent > 0), interval);
                    let pages = progress.filter(|now| is_shut_down && now.is_drained()).map(|now| now.pages);
                    it.unconfirmed = drained.note(pages, interval);
                    it.is_blocked = progress.is_some_and(|now| now.is_blocked);
                    let by_name = timeouts.get(&slot_name(&it.sender.application_name));
                    it.spare_timeout = timeouts.get(&it.sender.slot).or(by_name).copied();
                }
            });
        }
    }

    /// The clients that are no members.
    async fn other_clients(&self) {
        let (server, control) = (&self.context.server, self.context.control());
        let mut written = None;
        while self.facts.borrow().service_timeout.is_some() {
            sleep(SLOW_POLL).await;
            let mut is_busy = false;
            if !server.has_shutdown_checkpoint() {
                let before = std::mem::replace(&mut written, control.checkpointer_writes(self.postmaster).await);
                is_busy = written != before || control.is_checkpointer_blocked(self.postmaster).await;
            }
            let members = server.member_slots.take();
            self.facts.send_modify(|facts| {
                (facts.is_checkpointer_busy, facts.is_shut_down) = (is_busy, server.has_shutdown_checkpoint());
                for it in &mut facts.senders {
                    it.is_dispensable = members.as_ref().is_some_and(|slots| !is_member(&it.sender, slots));
                }
            });
        }
    }

    async fn progress(&self) {
        let control = self.context.control();
        let interval = self.facts.borrow().stall_timeout() / 10;
        let mut stall = Stall::NEW;
        loop {
            sleep(interval).await;
            let progress = if shutdown_point(self.context).await.is_some() {
                control.shipping_io(self.postmaster).await
            } else {
                // A logical sender that was not listed has no timeout of its own.
                let now = self.sender_progress().await;
                let sent: u64 = self.senders.iter().filter_map(|it| progress_of(it, &now)).map(|it| it.pages).sum();
                control.checkpointer_writes(self.postmaster).await.map(|written| written.wrapping_add(sent))
            };
            self.facts.send_modify(|facts| facts.stalled = stall.note(progress, interval));
        }
    }

    async fn archiver(&self) {
        let server = &self.context.server;
        if self.facts.borrow().mode != StopMode::Fast || !server.control.has_built_in_archiver() {
            return;
        }
        let mut checked_at = server.clock.mono();
        let mut waiting = Stall::NEW;
        let mut stall = Stall::NEW;
        loop {
            sleep(POLL).await;
            let is_needed = self.context.needs_archiver || server.settings().global.standby_cluster.is_some();
            self.facts.send_modify(|facts| facts.archiver.is_needed = is_needed);
            if is_needed || shutdown_point(self.context).await.is_none() {
                continue;
            }
            let backlog = server.control.archive_backlog().await;
            let now = server.clock.mono();
            let interval = now.since(std::mem::replace(&mut checked_at, now));
            let archiver = ArchiverFacts {
                is_needed,
                backlog: backlog.unwrap_or(0),
                waited: waiting.note(Some(()), interval),
                stalled: stall.note(backlog, interval),
                senders_are_gone: false,
            };
            self.facts.send_modify(|facts| facts.archiver = archiver);
            if self.facts.borrow().is_archiver_overdue() && self.sender_progress().await.is_empty() {
                return self.facts.send_modify(|facts| facts.archiver.senders_are_gone = true);
            }
        }
    }

    async fn crash_recovery(&self) {
        let control = self.context.control();
        while self.facts.borrow().mode == StopMode::Fast {
            sleep(SLOW_POLL).await;
            let server = control.look().await;
            let state = server.control.map(|control| control.state);
            if server.recovery_files || state == Some(ControlState::ShutDown) {
                return;
            }
            // The control file changes only after the startup process has synced the data directory.
            if state == Some(ControlState::InCrashRecovery) || control.startup_io(self.postmaster).await.is_some() {
                return self.facts.send_modify(|facts| facts.in_crash_recovery = true);
            }
        }
    }
}

fn progress_of(sender: &WalSender, all: &[SenderProgress]) -> Option<SenderProgress> {
    all.iter().copied().find(|it| it.process == sender.process)
}

fn is_member(sender: &WalSender, slots: &BTreeSet<String>) -> bool {
    let has_its_name = slots.contains(&sender.slot) || slots.contains(&slot_name(&sender.application_name));
    has_its_name && sender.logical_backlog.is_none()
}

pub(super) async fn shutdown_point(context: &JobContext) -> Option<ShutdownPoint> {
    timeout(STEP_TIMEOUT, context.control().shutdown_point()).await.ok().flatten()
}
