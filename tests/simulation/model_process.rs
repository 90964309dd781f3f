//! The start and the promotion of a model server.

use super::model_postgres::{FIRST_LSN, ModelPostgres};
use super::parts::Part;
use super::server::Process;
use patroni::cluster::{ControlState, Postmaster};
use patroni::postgres::PgError;
use patroni::types::{Lsn, Timeline};
use std::time::Duration;

impl ModelPostgres {
    pub(super) async fn start_process(&self) -> Result<Postmaster, PgError> {
        self.disk().await;
        if self.is_broken(Part::Start) {
            return Err(PgError::Program("could not create shared memory segment".to_owned()));
        }
        let now = self.world.now();
        let mut inner = self.world.lock();
        let pid = inner.next_pid();
        let (start, recovery) = (inner.span(100, 1500), inner.span(300, 5000));
        // The next step of the world must still find it starting.
        let is_held = [Part::Recovery, Part::WalDisk].iter().any(|it| inner.nodes[self.node].server.is_broken(*it));
        let start = if is_held { start + super::run::STEP } else { start };
        let replay = if inner.rng.u32(0..3) == 0 { inner.span(100, 8000) } else { Duration::ZERO };
        let left = if replay.is_zero() { 0 } else { inner.rng.u64(0..300) * 1024 };
        let replay = replay + crate::operations::DELAY * u32::from(inner.is_reporting(self.node));
        let name = inner.name(self.node);
        // The consent of all members in failsafe mode is the same right as the lease.
        let leased = inner.may_lead(self.node, now) || inner.is_promised(self.node, now);
        let paused = inner.must_leave_servers_alone(now);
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
        server.has_pid_file = true;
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
            has_promotion_record: false,
            promoted: None,
            promote_to: None,
            stopping: None,
            in_flight: 0,
            commits_end: (!standby).then_some(if crashed { data.end.lsn } else { data.checkpoint }),
            loaded_at: now,
            sessions: std::sync::Arc::default(),
            outside_client: None,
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
        if !standby {
            inner.judge_new_primary(self.node, now);
        }
        if paused {
            inner.violate(now, format!("{name} started postgres in a paused cluster"));
        }
        drop(inner);
        self.world.changed.notify_waiters();
        Ok(postmaster)
    }

    pub(super) async fn signal_promotion(&self, timeline: Option<Timeline>) -> Result<(), PgError> {
        self.server(|s| s.process.iter_mut().for_each(|process| process.has_promotion_record = true));
        self.connect().await?;
        {
            let now = self.world.now();
            let mut inner = self.world.lock();
            let name = inner.name(self.node);
            let takes = inner.span(100, 1500);
            if !inner.may_lead(self.node, now) {
                inner.violate(now, format!("{name} promotes without the leader key"));
            }
            inner.log(now, format!("{name} promotes"));
            inner.judge_new_primary(self.node, now);
            let Some(process) = inner.process(self.node).filter(|p| p.in_recovery) else {
                return Err(PgError::Program("server is not in standby mode".to_owned()));
            };
            process.promote_at = Some(process.replayed_at.max(now) + takes);
            process.promote_to = timeline;
        }
        if self.is_broken(Part::PgCtl) {
            self.take(1_000, 10_000).await;
            return Err(PgError::TimedOut("pg_ctl did not exit".to_owned()));
        }
        Ok(())
    }
}
