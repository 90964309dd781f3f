//! View builders for table tests. `driver` supplies the outcomes of commands.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "only tests use this")]

mod driver;
#[cfg(test)]
pub mod nodes;

pub use driver::*;

use super::memory::{BootstrapMemory, CallbackMemory};
use super::{
    Job, JobEnd, JobId, JobPhase, JobReport, JobResult, Me, Memory, PendingRequest, Request, RequestId, ServerReport,
    StoreFailure, View, WatchdogReport,
};
use crate::cluster::*;
use crate::config::{DynamicConfig, StandbyCluster};
use crate::ha::memory::{Origin, Takeover};
use crate::reports::PromoteSignal;
use crate::types::{Lsn, Mono, PgVersion, SystemId, Timeline, Wall};
use indexmap::IndexMap;
use std::sync::Arc;
use std::time::Duration;

pub const SYSTEM_ID: SystemId = SystemId(7_000_000_000_000_000_001);

pub fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// A healthy standby `a` (timeline 1, position 1000) in a cluster without members. Tests modify it.
pub fn view() -> View {
    let me = Me {
        name: "a".to_owned(),
        conn_url: "postgres://10.0.0.1:5432/postgres".to_owned(),
        api_url: "http://10.0.0.1:8008/patroni".to_owned(),
        proxy_url: None,
        tags: MemberTags::default(),
        may_bootstrap: true,
        no_initdb_for: None,
        dynamic_config: Arc::new([("ttl".to_owned(), 30.into())].into_iter().collect()),
        replica_method_without_leader: false,
        lacks_basebackup: false,
        is_delayed: false,
        delay: Duration::ZERO,
        has_pre_promote: false,
        has_restore_command: false,
        store: "etcd3".to_owned(),
        citus_group: None,
        site: None,
        raft_address: None,
        reserves_timelines: None,
        records_unfenced: None,
        ends_container: false,
        removal_command: String::new(),
    };
    let view = View {
        cycle: 7,
        now: Mono(secs(100_000)),
        wall: "2026-05-01T12:00:00Z".parse::<Wall>().unwrap(),
        me,
        global: DynamicConfig::default(),
        cluster: Ok(Arc::new(Cluster {
            initialize: Some(SYSTEM_ID.to_string()),
            config: Some(ClusterConfig {
                revision: Revision(1),
                data: Arc::new([("ttl".to_owned(), 30.into())].into_iter().collect()),
            }),
            history: Some(Arc::default()),
            status: Status { optime: Some(Lsn(1000)), ..Status::default() },
            ..Cluster::default()
        })),
        server: server(),
        status: None,
        watchdog: WatchdogReport::default(),
        requests: Vec::new(),
        stopping: false,
        caller: None,
        host: None,
        memory: memory(),
        done: Vec::new(),
    };
    view.replica(1000).member("a", 1000)
}

/// The result of a cycle with this view.
pub fn finish(view: &View) -> super::CycleResult {
    run(view, &world()).finish
}

/// An agent that has been running for a while.
fn memory() -> Memory {
    let mut memory = Memory::default();
    memory.callbacks.join();
    memory.candidacy.await_members(Mono(secs(99_000)));
    memory
}

fn server() -> ServerReport {
    ServerReport {
        state: PgState::Running,
        state_since: Mono(secs(99_900)),
        role: Role::Replica,
        facts: ServerFacts {
            at: Mono(secs(100_000)),
            data_dir: DataDir::Present(Some(PgVersion(150_000))),
            postmaster: Some(Postmaster { pid: 100, start_ticks: 1 }),
            control: Some(ControlData {
                system_id: Some(SYSTEM_ID),
                state: ControlState::InArchiveRecovery,
                checkpoint_lsn: Lsn(900),
                redo_lsn: Lsn(900),
                timeline: Timeline(1),
                min_recovery_lsn: Lsn(1000),
                min_recovery_timeline: Timeline(1),
                checksums: true,
                wal_log_hints: false,
                lines: vec![("Database cluster state".to_owned(), "in archive recovery".to_owned())].into(),
            }),
            recovery_files: true,
            backup_label: false,
            disk_full: false,
            disk_stalled: false,
            newest_timeline: Some(Timeline(1)),
            start_failure: None,
            recovery_target: None,
            fetched_bytes: None,
            fetch_pid: None,
            upgrade_files: None,
            unfinished: None,
        },
        readiness: Readiness::Accepting,
        probed_at: None,
        task_activity: String::new(),
        version: Some(PgVersion(150_018)),
        pending_restart: PendingRestart::default(),
        job: None,
        ended: Vec::new(),
        promote_signal: None,
        pg_rewind_works: Some(true),
        no_clients: false,
        last_stop: None,
        recovered_until: None,
        shutdown_checkpoint: None,
        connection_wait: std::time::Duration::ZERO,
        status_error: None,
    }
}

/// A member as another agent publishes it.
pub fn member(name: &str, lsn: u64) -> Member {
    Member {
        name: name.into(),
        revision: Revision(1),
        own_session: false,
        data: MemberData {
            conn_url: Some(format!("postgres://{name}:5432/postgres")),
            api_url: Some(format!("http://{name}:8008/patroni")),
            state: Some(PgState::Running),
            role: Some(Role::Replica),
            version: Some("4.1.6".to_owned()),
            xlog_location: Some(Lsn(lsn)),
            timeline: Some(Timeline(1)),
            ..MemberData::default()
        },
    }
}

pub fn tags(json: serde_json::Value) -> MemberTags {
    MemberTags(json.as_object().cloned().unwrap())
}

/// Modifiers for test cases.
impl View {
    pub fn change(mut self, f: impl FnOnce(&mut View)) -> Self {
        f(&mut self);
        self
    }

    pub fn cluster_with(mut self, f: impl FnOnce(&mut Cluster)) -> Self {
        let mut cluster = self.cluster.as_ref().map(|c| (**c).clone()).unwrap_or_default();
        f(&mut cluster);
        self.cluster = Ok(Arc::new(cluster));
        self
    }

    pub fn member(self, name: &str, lsn: u64) -> Self {
        self.member_with(name, |m| m.data.xlog_location = Some(Lsn(lsn)))
    }

    pub fn member_with(self, name: &str, f: impl FnOnce(&mut Member)) -> Self {
        self.cluster_with(|c| {
            let mut new = member(name, 1000);
            if let Some(at) = c.members.iter().position(|m| m.name == name) {
                new = c.members.remove(at);
            }
            f(&mut new);
            c.members.push(new);
            c.members.sort_by(|x, y| x.name.cmp(&y.name));
        })
    }

    /// Makes this member the leader. Any member other than the local one is added as a primary.
    pub fn leader(self, name: &str) -> Self {
        let me = self.me.name.clone();
        let view = self.member_with(name, |m| m.data.role = Some(Role::Primary));
        let view = view.cluster_with(|c| {
            c.leader = Some(Leader { name: name.into(), own_session: name == me, revision: Revision(5) });
        });
        if name == me { view.lease(20) } else { view }
    }

    /// The local lease lasts this many more seconds.
    pub fn lease(self, seconds: u64) -> Self {
        self.change(|v| v.memory.lease_until = Some(v.now + secs(seconds)))
    }

    pub fn primary(mut self) -> Self {
        self.server.role = Role::Primary;
        self.server.facts.recovery_files = false;
        if let Some(control) = &mut self.server.facts.control {
            control.state = ControlState::InProduction;
        }
        self.memory.rewind.checkpointed();
        self.status = Some(NodeStatus {
            timeline: Timeline(1),
            control_timeline: Some(Timeline(1)),
            write_lsn: Lsn(1000),
            postmaster_start_time: Some("then".to_owned()),
            ..NodeStatus::default()
        });
        self
    }

    pub fn replica(mut self, lsn: u64) -> Self {
        self.server.role = Role::Replica;
        self.status = Some(NodeStatus {
            in_recovery: true,
            replay_lsn: Some(Lsn(lsn)),
            receive_lsn: Some(Lsn(lsn)),
            receiver: Some(WalReceiver {
                status: "streaming".to_owned(),
                timeline: Timeline(1),
                ..WalReceiver::default()
            }),
            postmaster_start_time: Some("then".to_owned()),
            ..NodeStatus::default()
        });
        self
    }

    /// The standby has been told to end recovery.
    pub fn signalled(mut self) -> Self {
        self.server.role = Role::Promoted;
        self.server.promote_signal = Some(PromoteSignal::Pending);
        self
    }

    /// No postmaster, and this state in the control file.
    pub fn down(mut self, state: ControlState) -> Self {
        self.server.facts.postmaster = None;
        self.server.state = PgState::Crashed;
        self.server.readiness = Readiness::NoResponse;
        self.status = None;
        if let Some(control) = &mut self.server.facts.control {
            control.state = state;
        }
        self
    }

    /// The postmaster has been starting for this many seconds.
    pub fn starting(mut self, since: u64) -> Self {
        self.server.state = PgState::Starting;
        self.server.state_since = self.now - secs(since);
        self.server.readiness = Readiness::Rejecting;
        self.status = None;
        self
    }

    pub fn empty(self) -> Self {
        self.down(ControlState::ShutDown).change(|v| {
            v.server.facts.data_dir = DataDir::Empty;
            v.server.facts.control = None;
            v.server.state = PgState::Stopped;
            v.server.role = Role::Uninitialized;
            v.memory.callbacks = CallbackMemory::default();
        })
    }

    /// It cannot stream from a standby that is ahead.
    pub fn cannot_catch_up(self) -> Self {
        self.tagged(serde_json::json!({"nostream": true}))
    }

    /// It holds the lock and has passed the election under it.
    pub fn cleared_for_promotion(self) -> Self {
        let mut takeover = Takeover::new(self.now, Origin::Found, None, Vec::new());
        takeover.skip_election();
        self.change(|v| v.memory.takeover.begin(takeover))
    }

    /// The cluster is from `patroni init`, with the servers `a`, `b` and `c`.
    pub fn enrolled(self) -> Self {
        use membership::{Enrolled, Membership, Ports};
        let ports = Ports { postgres: Some(5432), ..Ports::default() };
        let host = |name: &str| (name.to_owned(), Enrolled { address: name.to_owned(), ports, ..Enrolled::default() });
        let members = ["a", "b", "c"].map(host).into();
        self.strict_failover().cluster_with(|c| {
            c.membership = Some(Arc::new(Membership { id: "x".into(), members, ..Membership::default() }))
        })
    }

    pub fn strict_failover(self) -> Self {
        self.change(|v| v.global.strict_failover = Some(true))
    }

    pub fn without_dcs(mut self) -> Self {
        self.cluster = Err(StoreFailure { reason: "no answer".to_owned(), is_revoked: false });
        self
    }

    pub fn paused(mut self) -> Self {
        self.global.pause = true;
        self.memory.pause.observe(true, true);
        self
    }

    /// The cluster follows a remote server, with a slot there and its archive.
    pub fn standby_cluster(mut self) -> Self {
        let text = |text: &str| Some(text.to_owned());
        self.global.standby_cluster = Some(StandbyCluster {
            host: text("far,farther"),
            port: text("5433"),
            primary_slot_name: text("Pm-1"),
            restore_command: text("fetch %f %p"),
            archive_cleanup_command: text("clean %r"),
            recovery_min_apply_delay: text("5min"),
            ..StandbyCluster::default()
        });
        self
    }

    pub fn tagged(mut self, json: serde_json::Value) -> Self {
        self.me.tags = tags(json);
        self
    }

    pub fn failover(self, leader: Option<&str>, candidate: Option<&str>) -> Self {
        self.cluster_with(|c| {
            c.failover = Some(Failover {
                revision: Revision(3),
                leader: leader.map(str::to_owned),
                candidate: candidate.map(str::to_owned),
                ..Failover::default()
            });
        })
    }

    pub fn job(mut self, job: Job, phase: JobPhase) -> Self {
        let since = self.now - secs(5);
        if phase == JobPhase::Promoting {
            self.server.promote_signal = Some(PromoteSignal::Pending);
        }
        self.server.job = Some(JobReport { id: JobId(40), job, phase, since, cancelled: false });
        self
    }

    pub fn ended(mut self, job: Job, result: JobResult) -> Self {
        self.server.ended.push(JobEnd { id: JobId(40), job, result, at: self.now });
        self
    }

    pub fn request(mut self, request: Request) -> Self {
        self.requests.push(PendingRequest { id: RequestId(9), request, at: self.now });
        self
    }

    pub fn history(self, lines: &[(u32, u64)]) -> Self {
        self.cluster_with(|c| {
            let line = |(timeline, lsn): &(u32, u64)| HistoryLine {
                timeline: Timeline(*timeline),
                lsn: Lsn(*lsn),
                reason: "no recovery target specified".to_owned(),
                timestamp: Some("2026-05-01T00:00:00+00:00".to_owned()),
                new_leader: Some("b".to_owned()),
            };
            c.history = Some(History { lines: lines.iter().map(line).collect() }.into());
        })
    }
}

pub fn restart_request() -> Request {
    Request::Restart {
        schedule: None,
        schedule_text: None,
        filter: crate::ha::request::RestartFilter::default(),
        timeout: None,
        body: serde_json::Map::new(),
    }
}

/// Host, port and database of `member`'s test URL.
pub fn conn(name: &str) -> IndexMap<String, String> {
    let pair = |(k, v): (&str, &str)| (k.to_owned(), v.to_owned());
    [("host", name), ("port", "5432"), ("dbname", "postgres")].map(pair).into_iter().collect()
}

pub fn completed_bootstrap() -> BootstrapMemory {
    let mut bootstrap = BootstrapMemory::default();
    bootstrap.begin();
    bootstrap.complete();
    bootstrap
}
