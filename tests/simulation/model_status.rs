//! The status that a model server reports.

use super::model_postgres::{ModelPostgres, refused};
use super::world::Inner;
use patroni::cluster::{History, HistoryLine, NodeStatus, ProcessStarts, ReplicationConnection, WalFlush, WalReceiver};
use patroni::postgres::PgError;
use patroni::types::{Lsn, Mono, Timeline, Wall};
use std::time::Duration;
use tokio::time::sleep;

impl Inner {
    /// The result of the status query. `None`: the server does not accept connections.
    pub fn status(&self, node: usize, now: Mono) -> Option<NodeStatus> {
        let server = Some(&self.nodes[node].server).filter(|server| server.ready(now) && !server.status_hangs())?;
        let (data, process) = (server.data.as_ref()?, server.process.as_ref()?);
        let timeline = self.wal.timeline(data.end.branch);
        let replays = process.in_recovery && now < process.replayed_at;
        let receiver = process.upstream.as_ref().filter(|_| process.streaming).map(|u| WalReceiver {
            status: "streaming".to_owned(),
            timeline,
            slot_name: u.slot.clone(),
            conninfo: Some(format!("host={}", u.name)),
            latest_end_lsn: server.received(),
        });
        Some(NodeStatus {
            in_recovery: process.in_recovery,
            timeline: if process.in_recovery { Timeline(0) } else { timeline },
            write_lsn: if process.in_recovery { Lsn(0) } else { data.end.lsn },
            replay_lsn: process.in_recovery.then_some(data.replayed),
            receive_lsn: server.received().filter(|_| process.in_recovery && !replays),
            wal_flush: if server.delays.wal_disk_stalls { WalFlush::Awaited } else { WalFlush::Done },
            replay_paused: false,
            awaits_delay: replays && self.is_reporting(node),
            control_timeline: Some(data.checkpoint_timeline),
            receiver,
            restore_command: None,
            replication: self.replication(node, now),
            replayed_timestamp: None,
            postmaster_start_time: Some(format!("{}", process.postmaster.start_ticks)),
            synchronous_standby_names: data.sync_names.clone(),
            synchronous_commit: "on".to_owned(),
            waits_for_nobody_yet: !data.sync_names.is_empty() && now < process.seen_waiting_at,
            replays_own_wal: replays,
            timeline_start: self.wal.start(data.end.branch),
            switch_points: self.wal.history(data.end.branch).into_iter().rev().take(8).rev().collect(),
            complete_lsn: Some(data.end.lsn).filter(|end| data.replayed == *end && server.received() > Some(*end)),
            promoted_at: self.wal.history(data.end.branch).last().map(|line| line.1).filter(|_| !process.in_recovery),
            logical_slots: if process.in_recovery { Vec::new() } else { self.logical_slots(node) },
            ..NodeStatus::default()
        })
    }

    /// `pg_stat_replication`.
    fn replication(&self, node: usize, now: Mono) -> Vec<ReplicationConnection> {
        let connections = self.connections(node, now);
        let slot = |member: usize| self.nodes[member].server.process.as_ref()?.upstream.as_ref()?.slot.clone();
        let rows = connections.iter().zip(self.sync_states(node, &connections, now));
        rows.map(|(connection, sync_state)| ReplicationConnection {
            usename: Some("replicator".to_owned()),
            application_name: self.name(connection.name),
            client_addr: None,
            state: "streaming".to_owned(),
            sync_state: sync_state.to_owned(),
            sync_priority: i32::from(sync_state != "async"),
            write_lsn: Some(connection.flushed),
            flush_lsn: Some(connection.flushed),
            replay_lsn: Some(connection.replayed),
            pid: i32::try_from(connection.member.unwrap_or(self.nodes.len())).unwrap(),
            slot_name: connection.member.and_then(slot),
        })
        .collect()
    }
}

impl ModelPostgres {
    pub(super) async fn query_status(&self) -> Result<NodeStatus, PgError> {
        self.connect().await?;
        if self.server(|s| s.status_hangs()) {
            sleep(Duration::from_millis(2500)).await;
            return Err(PgError::TimedOut("no response from the server".to_owned()));
        }
        if self.server(|s| s.delays.is_catalog_locked) {
            sleep(Duration::from_secs(2)).await;
            return Err(PgError::Sql("canceling statement due to statement timeout".to_owned()));
        }
        let (now, wall, inner) = (self.world.now(), self.world.clock.wall(), self.world.lock());
        let is_new =
            inner.nodes[self.node].server.process.as_ref().is_some_and(|it| now.since(it.started).as_secs() < 3);
        if inner.bootstrap_fails && is_new {
            return Err(refused());
        }
        let primary = inner.nodes[self.node].server.process.as_ref().filter(|process| !process.in_recovery);
        let process_starts = primary.map(|process| ProcessStarts {
            // The model has no backend crashes, so any constant will do.
            checkpointer: Wall::UNIX_EPOCH,
            wal_writer: Some(wall - now.since(process.promoted.unwrap_or(process.ready_at))),
        });
        Ok(NodeStatus { process_starts, ..inner.status(self.node, now).ok_or_else(refused)? })
    }

    /// The history file of a later timeline comes from the server's configured upstream.
    pub(super) async fn history_file(&self, timeline: Timeline) -> Result<History, PgError> {
        self.disk().await;
        let inner = self.world.lock();
        let server = &inner.nodes[self.node].server;
        let mut end = Some(server.end().ok_or_else(refused)?);
        if end.is_some_and(|end| timeline > inner.wal.timeline(end.branch)) {
            let source = server.process.as_ref().and_then(|p| inner.upstream(self.node, &p.upstream.as_ref()?.name));
            let source = source.filter(|s| inner.linked(self.node, *s)).map(|s| &inner.nodes[s].server);
            end = source.filter(|s| s.ready(self.world.now())).and_then(|s| s.end());
        }
        let Some(branch) = end.and_then(|end| inner.wal.ancestor(end.branch, timeline)) else {
            return Ok(History::default());
        };
        let mut lines: Vec<HistoryLine> = (inner.wal.history(branch).into_iter())
            .map(|(timeline, lsn)| {
                let reason = "no recovery target specified".to_owned();
                HistoryLine { timeline, lsn, reason, timestamp: None, new_leader: None }
            })
            .collect();
        if let Some(last) = lines.last_mut() {
            last.timestamp = Some(self.world.clock.wall().to_string());
            last.new_leader = Some(inner.name(self.node));
        }
        Ok(History { lines })
    }
}
