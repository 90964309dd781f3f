//! The stop of a model server. As in PostgreSQL, a fast stop waits for the WAL senders, writes the shutdown checkpoint,
//! and then waits for the archiver and for the standbys.

use super::model_postgres::{CHECKPOINT_RECORD, ModelPostgres};
use super::replication::SENDER_TIMEOUT;
use super::run::STEP;
use super::server::{OutsideClient, Server, Stopping};
use super::wal::Position;
use super::world::Inner;
use async_trait::async_trait;
use patroni::cluster::{ControlState, Postmaster, StopMode};
use patroni::postgres::{PgError, PostgresControl, ShutdownPoint, StopControl};
use patroni::reports::{SenderProcess, SenderProgress, WalSender};
use patroni::types::{Lsn, Mono, Timeline};
use std::time::Duration;
use tokio::time::sleep;

/// The sender of the client that is no member. That of a member has the number of its node as its PID.
const OUTSIDE_SENDER: SenderProcess = SenderProcess { pid: 99, start_ticks: 0 };

/// What has happened in the stops of primaries.
#[derive(Default)]
pub struct StopRecord {
    /// The end of the commits at each signal, including those that no standby has confirmed. After a restart, commits
    /// count only once a standby has connected again, because PostgreSQL does not wait for that.
    pub commits: Vec<Position>,
    /// The postmasters that have completed a fast stop.
    pub completed: Vec<Postmaster>,
    /// The clients outside the cluster that have received all WAL.
    pub served_clients: u32,
}

fn member_sender(node: usize) -> SenderProcess {
    SenderProcess { pid: i32::try_from(node).unwrap(), start_ticks: 0 }
}

impl Server {
    fn stopping(&mut self) -> Option<&mut Stopping> {
        self.process.as_mut()?.stopping.as_mut()
    }

    fn outside_client(&mut self) -> Option<&mut OutsideClient> {
        self.process.as_mut()?.outside_client.as_mut()
    }
}

#[async_trait(?Send)]
impl StopControl for ModelPostgres {
    async fn exited(&self, postmaster: Postmaster) {
        self.until(|world| world.nodes[self.node].server.process.as_ref().is_none_or(|p| p.postmaster != postmaster))
            .await;
    }

    async fn before_stop(&self) {}

    async fn signal_stop(&self, postmaster: Postmaster, mode: StopMode) -> Result<(), PgError> {
        self.world.lock().begin_stop(self.node, postmaster, mode, self.world.now())
    }

    async fn kill_all(&self, postmaster: Postmaster, _: Duration) -> Result<(), PgError> {
        sleep(Duration::from_millis(20)).await;
        let now = self.world.now();
        let mut inner = self.world.lock();
        if inner.process(self.node).is_some_and(|p| p.postmaster == postmaster) {
            inner.end_process(self.node, now, "SIGKILL");
        }
        drop(inner);
        self.world.changed.notify_waiters();
        Ok(())
    }

    async fn no_clients(&self, _: Postmaster) -> bool {
        self.server(|s| s.process.as_ref().is_none_or(|p| p.stopping.is_some()))
    }

    async fn may_have_commits_after(&self, timeline: Timeline, lsn: Lsn) -> Result<bool, PgError> {
        self.wal_reaches(timeline, Lsn(lsn.0 + 1)).await
    }

    async fn is_checkpointer_blocked(&self, _: Postmaster) -> bool {
        self.server(|s| s.checkpointer_hangs())
    }

    async fn wal_senders(&self) -> Result<Vec<WalSender>, PgError> {
        let mut inner = self.world.lock();
        let sender = |process, application_name, logical_backlog| WalSender {
            process,
            application_name,
            slot: String::new(),
            logical_backlog,
            retained: 0,
            timeout: Some(SENDER_TIMEOUT),
        };
        let outside = inner.nodes[self.node].server.outside_client();
        let outside = outside.map(|it| sender(OUTSIDE_SENDER, "outside".to_owned(), it.is_logical.then_some(0)));
        let members = (0..inner.nodes.len()).filter(|node| *node != self.node);
        Ok(members.map(|node| sender(member_sender(node), inner.name(node), None)).chain(outside).collect())
    }

    fn end_sender(&self, sender: SenderProcess) -> bool {
        let mut inner = self.world.lock();
        if sender == OUTSIDE_SENDER {
            return inner.process(self.node).and_then(|it| it.outside_client.take()).is_some();
        }
        let standby = usize::try_from(sender.pid).unwrap();
        let was_running = inner.stalled_senders(self.node, self.world.now()).contains(&standby);
        if was_running {
            inner.nodes[standby].sender = None;
            inner.process(standby).into_iter().for_each(|process| process.streaming = false);
        }
        was_running
    }

    async fn sender_progress(&self, _: Postmaster) -> Vec<SenderProgress> {
        let mut inner = self.world.lock();
        let outside = inner.nodes[self.node].server.outside_client();
        let outside =
            outside.map(|it| SenderProgress { process: OUTSIDE_SENDER, pages: it.pages, unsent: 1, is_blocked: true });
        let is_blocked = inner.heavy_writes;
        let members = inner.stalled_senders(self.node, self.world.now()).into_iter();
        let progress = |process| SenderProgress { process, pages: 0, unsent: is_blocked.into(), is_blocked };
        members.map(member_sender).map(progress).chain(outside).collect()
    }

    async fn checkpointer_writes(&self, _: Postmaster) -> Option<u64> {
        self.server(|s| Some(s.stopping()?.written))
    }

    async fn shipping_io(&self, _: Postmaster) -> Option<u64> {
        self.server(|s| Some(s.stopping()?.archived))
    }

    fn has_built_in_archiver(&self) -> bool {
        self.server(|s| s.delays.has_built_in_archiver)
    }

    async fn archive_backlog(&self) -> Option<usize> {
        self.disk().await;
        // One file takes two seconds.
        self.server(|s| usize::try_from(s.stopping()?.exit_left.as_millis().div_ceil(2000)).ok())
    }

    async fn before_abort(&self, _: Postmaster) {
        self.log("escalates its stop".to_owned());
    }

    async fn shutdown_point(&self) -> Option<ShutdownPoint> {
        self.disk().await;
        self.server(|s| {
            let data = s.data.as_ref().filter(|d| d.control == ControlState::ShutDown)?;
            Some(ShutdownPoint { checkpoint: data.checkpoint, release: data.checkpoint })
        })
    }
}

impl Inner {
    fn begin_stop(&mut self, node: usize, postmaster: Postmaster, mode: StopMode, now: Mono) -> Result<(), PgError> {
        let Some(process) = self.process(node).filter(|p| p.postmaster == postmaster) else {
            return Err(PgError::Program("no such process".to_owned()));
        };
        let earlier = process.stopping;
        let is_primary = !process.in_recovery;
        // A server that has become ready since the last step has updated its control file.
        let has_started = is_primary && earlier.is_none() && now >= process.ready_at;
        if let Some(data) = self.nodes[node].server.data.as_mut().filter(|_| has_started) {
            (data.control, data.fresh) = (ControlState::InProduction, false);
        }
        let name = self.name(node);
        self.log(now, format!("{name} postgres is stopped {mode:?}"));
        if self.must_leave_servers_alone(now) {
            self.violate(now, format!("{name} stopped postgres in a paused cluster"));
        }
        if earlier.is_some_and(|it| it.mode == StopMode::Immediate || mode == StopMode::Fast) {
            return Ok(());
        }
        let server = &self.nodes[node].server;
        let delays = server.delays;
        let is_connected = |other: &usize| self.nodes[*other].server.process.as_ref().is_some_and(|it| it.streaming);
        let has_standby =
            (0..self.members()).filter(is_connected).any(|other| self.streams_from(other, now) == Some(node));
        if server.writable(now) && (self.stops.commits.is_empty() || has_standby) {
            self.stops.commits.extend(server.end());
        }
        let checkpoint_left = self.span(100, 3000) + delays.checkpoint;
        let mut exit_left = if self.rng.u32(0..10) == 0 { self.span(1000, 20_000) } else { self.span(10, 300) };
        if mode == StopMode::Immediate {
            exit_left = self.span(50, 500);
        } else if is_primary {
            exit_left += delays.archiver + std::mem::take(&mut self.operations.archive_backlog);
        }
        let shut = earlier.is_some_and(|it| it.shut);
        let stopping = Stopping { mode, checkpoint_left, exit_left, shut, written: 0, archived: 0 };
        self.process(node).unwrap().stopping = Some(stopping);
        Ok(())
    }

    /// Advances a stop by one step. Returns whether the process has ended.
    pub(super) fn move_stop(&mut self, node: usize, now: Mono) -> bool {
        let has_stalled_sender = !self.stalled_senders(node, now).is_empty();
        let delays = self.nodes[node].server.delays;
        let stopping = self.nodes[node].server.stopping().unwrap();
        let is_fast = stopping.mode == StopMode::Fast;
        if is_fast && !stopping.shut {
            let is_socket_full = has_stalled_sender && self.heavy_writes;
            if self.serve_outside_client(node) && !is_socket_full {
                self.write_checkpoint(node, now);
            }
            return false;
        }
        if is_fast && delays.archiver_hangs {
            return false;
        }
        stopping.archived += u64::from(!stopping.exit_left.is_zero());
        stopping.exit_left = stopping.exit_left.saturating_sub(STEP);
        if !stopping.exit_left.is_zero() || is_fast && has_stalled_sender {
            return false;
        }
        let shut = stopping.shut;
        let process = self.process(node).unwrap();
        let postmaster = process.postmaster;
        if shut && !process.in_recovery {
            self.send_last_wal(node, now);
            self.stops.completed.extend(is_fast.then_some(postmaster));
        }
        // The WAL sender exits when this standby closes the connection, unless the link is already silent.
        if !(0..self.nodes.len()).any(|upstream| self.stalled_senders(upstream, now).contains(&node)) {
            self.nodes[node].sender = None;
        }
        self.nodes[node].server.has_pid_file = false;
        self.end_process(node, now, if is_fast { "stopped" } else { "stopped at once" })
    }

    /// Returns whether no client outside the cluster prevents the shutdown checkpoint.
    fn serve_outside_client(&mut self, node: usize) -> bool {
        let process = self.nodes[node].server.process.as_mut().unwrap();
        let Some(client) = &mut process.outside_client else { return true };
        client.waited += STEP;
        client.pages += u64::from(client.reads_for.is_some());
        let is_served = client.reads_for.is_some_and(|time| client.waited >= time);
        // A subscriber that applies nothing still responds to keepalives.
        let is_timed_out = client.reads_for.is_none() && !client.is_logical && client.waited >= SENDER_TIMEOUT;
        if is_served || is_timed_out {
            process.outside_client = None;
        }
        self.stops.served_clients += u32::from(is_served);
        false
    }

    fn write_checkpoint(&mut self, node: usize, now: Mono) {
        let server = &mut self.nodes[node].server;
        if let Some(data) = server.data.as_mut().filter(|data| data.control == ControlState::InProduction) {
            data.control = ControlState::ShuttingDown;
        }
        if server.checkpointer_hangs() {
            return;
        }
        let stopping = server.stopping().unwrap();
        stopping.written += 1;
        stopping.checkpoint_left = stopping.checkpoint_left.saturating_sub(STEP);
        if stopping.checkpoint_left.is_zero() {
            self.shut_down(node, now);
        }
    }

    /// Writes the shutdown checkpoint and delivers it to all streaming standbys.
    fn shut_down(&mut self, node: usize, now: Mono) {
        let timeline = self.nodes[node].server.data.as_ref().map(|d| self.wal.timeline(d.end.branch));
        let server = &mut self.nodes[node].server;
        let (Some(process), Some(data), Some(timeline)) = (&mut server.process, &mut server.data, timeline) else {
            return;
        };
        if let Some(stopping) = &mut process.stopping {
            stopping.shut = true;
        }
        if process.in_recovery {
            data.control = ControlState::ShutDownInRecovery;
            return;
        }
        data.control = ControlState::ShutDown;
        data.checkpoint = data.end.lsn;
        data.checkpoint_timeline = timeline;
        data.end.lsn = Lsn(data.end.lsn.0 + CHECKPOINT_RECORD);
        let end = data.end;
        self.send_last_wal(node, now);
        if self.switchover_from == Some(node) && !self.faults {
            self.must_have = Some(end);
        } else if self.switchover_from == Some(node) && self.is_primary_healthy {
            self.must_have = Some(Position { lsn: Lsn(end.lsn.0 - CHECKPOINT_RECORD), ..end });
        }
        let name = self.name(node);
        self.log(now, format!("{name} shut down at {}", end.lsn));
    }
}
