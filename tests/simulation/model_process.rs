//! Start and stop of a model server.

use super::model_postgres::{FIRST_LSN, ModelPostgres};
use super::server::{Process, Stopping};
use patroni::cluster::{ControlState, Postmaster, StopMode};
use patroni::postgres::PgError;
use patroni::types::Lsn;
use std::time::Duration;

impl ModelPostgres {
    pub(super) async fn start_process(&self) -> Result<Postmaster, PgError> {
        self.disk().await;
        let now = self.world.now();
        let mut inner = self.world.lock();
        let pid = inner.next_pid();
        let (start, recovery) = (inner.span(100, 1500), inner.span(300, 5000));
        let replay = if inner.rng.u32(0..3) == 0 { inner.span(100, 8000) } else { Duration::ZERO };
        let left = if replay.is_zero() { 0 } else { inner.rng.u64(0..300) * 1024 };
        let name = inner.name(self.node);
        // The consent of all members in failsafe mode is the same right as the lease.
        let leased = inner.may_lead(self.node, now) || inner.is_promised(self.node, now);
        let paused = inner.paused_since.is_some_and(|since| now.since(since) > Duration::from_secs(40));
        let server = &mut inner.nodes[self.node].server;
        if server.process.is_some() {
            return Err(PgError::Program("lock file \"postmaster.pid\" already exists".to_owned()));
        }
        let Some(data) = &mut server.data else { return Err(PgError::File("no data directory".to_owned())) };
        let standby = data.standby_signal;
        let crashed = matches!(data.control, ControlState::InProduction | ControlState::ShuttingDown);
        let was_standby = matches!(data.control, ControlState::InArchiveRecovery | ControlState::ShutDownInRecovery);
        let fresh = data.fresh;
        // All WAL on disk is replayed. A standby accepts connections before it has finished.
        data.replayed = if standby { Lsn((data.end.lsn.0 - left).max(FIRST_LSN.0)) } else { data.end.lsn };
        if standby {
            data.control = ControlState::InArchiveRecovery;
        } else if crashed {
            data.control = ControlState::InCrashRecovery;
        }
        let postmaster = Postmaster { pid, start_ticks: u64::try_from(now.0.as_millis()).unwrap() };
        server.process = Some(Process {
            postmaster,
            started: now,
            ready_at: now + start + if crashed { recovery } else { Duration::ZERO },
            replayed_at: now + start + replay,
            waits_at: now,
            seen_waiting_at: now,
            in_recovery: standby,
            upstream: data.upstream.clone(),
            streaming: false,
            connect_at: now,
            unusable: None,
            promote_at: None,
            promoted: None,
            promote_to: None,
            stopping: None,
            in_flight: 0,
        });
        if standby && was_standby {
            // Recovery begins at the last restartpoint.
            let restartpoint = data.checkpoint;
            inner.recover_from_archive(self.node, restartpoint, now);
        }
        let how = if standby { "standby" } else { "primary" };
        let end = inner.nodes[self.node].server.end().map(|end| inner.wal.show(end)).unwrap_or_default();
        inner.log(now, format!("{name} postgres started as {how} at {end}"));
        if !standby && was_standby {
            inner.violate(now, format!("{name} started a standby's data as a primary, on the same timeline"));
        }
        if !standby && !fresh && !leased {
            inner.violate(now, format!("{name} started as primary without the leader key"));
        }
        if paused {
            inner.violate(now, format!("{name} started postgres in a paused cluster"));
        }
        drop(inner);
        self.world.changed.notify_waiters();
        Ok(postmaster)
    }

    pub(super) fn stop_process(&self, postmaster: Postmaster, mode: StopMode) -> Result<(), PgError> {
        let now = self.world.now();
        let mut inner = self.world.lock();
        let name = inner.name(self.node);
        let work = inner.span(100, 3000);
        let archiving = if inner.rng.u32(0..10) == 0 { inner.span(1000, 20_000) } else { inner.span(10, 300) };
        let is_primary = inner.process(self.node).is_some_and(|p| !p.in_recovery);
        let archiving =
            archiving + if is_primary { std::mem::take(&mut inner.operations.archive_backlog) } else { Duration::ZERO };
        let at_once = inner.span(50, 500);
        let paused = inner.paused_since.is_some_and(|since| now.since(since) > Duration::from_secs(40));
        let Some(process) = inner.process(self.node).filter(|p| p.postmaster == postmaster) else {
            return Err(PgError::Program("no such process".to_owned()));
        };
        let (shut_at, exit_at) = match mode {
            StopMode::Fast => (now + work, now + work + archiving),
            StopMode::Immediate => (now + at_once, now + at_once),
        };
        let earlier = process.stopping.filter(|s| s.mode == StopMode::Immediate || mode == StopMode::Fast);
        let shut = process.stopping.is_some_and(|s| s.shut);
        process.stopping = Some(earlier.unwrap_or(Stopping { mode, shut_at, exit_at, shut }));
        let primary = !process.in_recovery;
        if primary
            && !shut
            && let Some(data) = &mut inner.nodes[self.node].server.data
            && data.control == ControlState::InProduction
            && mode == StopMode::Fast
        {
            data.control = ControlState::ShuttingDown;
        }
        inner.log(now, format!("{name} postgres is stopped {mode:?}"));
        if paused {
            inner.violate(now, format!("{name} stopped postgres in a paused cluster"));
        }
        Ok(())
    }
}
