//! The server's files and processes through the traits of `patroni::postgres`, with a real PostgreSQL.

mod standbys;
mod starts;
mod timelines;

use crate::postgres_sql::node::{self, as_postgres, settings};
use patroni::clock::Clock;
use patroni::cluster::{ControlState, DataDir, Postmaster, Readiness, StopMode, Upstream};
use patroni::config::Settings;
use patroni::postgres::connection::local;
use patroni::postgres::connection::options::SessionOptions;
use patroni::postgres::connection::session::Session;
use patroni::postgres::connection::sql_error::SqlError;
use patroni::postgres::provision::users;
use patroni::postgres::{DataControl, PgError, PostgresControl, Server, ServerAccess, StartAs, StopControl};
use patroni::sys;
use patroni::types::{Lsn, Timeline};
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A member with its own directory. Dropping it kills all processes in that directory.
struct Member {
    dir: tempfile::TempDir,
    settings: Settings,
    server: Server,
}

impl Drop for Member {
    fn drop(&mut self) {
        let data = self.dir.path().join("data");
        for process in sys::server_processes(&data, "postgres", None) {
            let _gone_meanwhile = kill_process(Pid::from_raw(process.pid).unwrap(), Signal::KILL);
        }
    }
}

impl Member {
    fn new(name: &str, change: impl FnOnce(&mut Settings)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = crate::common::ports::free_ports(1)[0];
        let mut settings = settings(name, &dir.path().join("data"), port);
        let parameters = &mut settings.postgresql.parameters;
        parameters.insert("unix_socket_directories".to_owned(), dir.path().join("run").display().to_string());
        parameters.insert("fsync".to_owned(), "off".to_owned());
        settings.postgresql.pg_hba = Some(node::HBA.lines().map(str::to_owned).collect());
        change(&mut settings);
        let server = Server::new(Arc::new(settings.clone()), Clock::system());
        Self { dir, settings, server }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn reconfigure(&mut self, change: impl FnOnce(&mut Settings)) {
        change(&mut self.settings);
        self.server.configure(Arc::new(self.settings.clone()));
    }

    async fn start(&self, start: &StartAs) -> Postmaster {
        self.server.write_config(start).await.unwrap();
        let postmaster = self.server.launch(start).await.unwrap();
        self.ready().await;
        postmaster
    }

    async fn ready(&self) {
        for _ in 0..600 {
            if self.server.readiness().await == Readiness::Accepting {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("the server does not accept connections");
    }

    async fn stop(&self, postmaster: Postmaster, mode: StopMode) {
        self.server.signal_stop(postmaster, mode).await.unwrap();
        tokio::time::timeout(TIMEOUT, self.server.exited(postmaster)).await.unwrap();
    }

    /// Runs a statement in a separate session.
    async fn sql(&self, text: &str) -> String {
        let session = self.session().await;
        let rows = session.query_within(text, TIMEOUT).await.unwrap();
        rows.first().and_then(|row| row.text(0)).unwrap_or_default().to_owned()
    }

    async fn session(&self) -> Session {
        let patient = SessionOptions { connect_timeout: TIMEOUT, ..SessionOptions::unlimited() };
        local::open(&self.server.instance, &patient).await.unwrap()
    }

    fn upstream(&self) -> Upstream {
        let conn = [("host", "127.0.0.1".to_owned()), ("port", self.settings.postgresql.port.to_string())];
        Upstream {
            name: self.settings.name.clone(),
            conn: conn.map(|(k, v)| (k.to_owned(), v)).into_iter().collect(),
            slot: None,
            recovery: indexmap::IndexMap::new(),
            is_member: true,
        }
    }
}

/// A member whose server runs as primary, with the replication user.
async fn primary(change: impl FnOnce(&mut Settings)) -> (Member, Postmaster) {
    let member = Member::new("node1", change);
    let (_owner, cancel) = watch::channel(false);
    member.server.initdb(cancel).await.unwrap();
    let postmaster = member.start(&StartAs::Primary).await;
    users::create_others(&member.server.instance).await.unwrap();
    (member, postmaster)
}

/// A copy of `primary` that follows it.
async fn standby(primary: &Member, change: impl FnOnce(&mut Settings)) -> (Member, Postmaster, StartAs) {
    let member = Member::new("node2", change);
    let (_owner, cancel) = watch::channel(false);
    member.server.create_replica(Some(&primary.upstream()), false, cancel).await.unwrap();
    let start = StartAs::Standby { upstream: Some(Box::new(primary.upstream())) };
    let postmaster = member.start(&start).await;
    (member, postmaster, start)
}

async fn eventually<T: std::fmt::Debug>(what: &str, mut ask: impl AsyncFnMut() -> T, wanted: impl Fn(&T) -> bool) -> T {
    let mut last = None;
    for _ in 0..600 {
        let response = ask().await;
        if wanted(&response) {
            return response;
        }
        last = Some(response);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("{what}: {last:?}");
}

fn server_processes(data: &Path) -> Vec<i32> {
    sys::server_processes(data, "postgres", None).iter().map(|p| p.pid).collect()
}

/// The value of a parameter on the running server.
async fn show(server: &Server, name: &str) -> Result<String, SqlError> {
    let rows = server.connection.query(&format!("SELECT pg_catalog.current_setting('{name}')")).await?;
    Ok(rows.first().and_then(|row| row.text(0)).unwrap_or_default().to_owned())
}

#[apply(system_test)]
fn a_server_runs_and_is_adopted() {
    as_postgres(async {
        let (member, postmaster) = primary(|s| {
            s.postgresql.parameters.insert("archive_mode".to_owned(), "on".to_owned());
            s.postgresql.parameters.insert("archive_command".to_owned(), "true".to_owned());
        })
        .await;
        let me = i32::try_from(std::process::id()).unwrap();
        assert_ne!(sys::stat(postmaster.pid).unwrap().ppid, me, "it is no child of ours");
        let facts = member.server.look().await;
        assert_eq!(facts.postmaster, Some(postmaster));
        assert!(matches!(facts.data_dir, DataDir::Present(Some(_))) && !facts.recovery_files && !facts.backup_label);
        assert_eq!(facts.newest_timeline, Some(Timeline(1)));
        let control = facts.control.unwrap();
        assert_eq!((control.state, control.timeline), (ControlState::InProduction, Timeline(1)));
        assert!(control.wal_log_hints && control.system_id.is_some());
        assert_eq!(member.server.shutdown_point().await, None);

        // Another agent finds the same server by its pid file, and starts no second one.
        let again = Server::new(Arc::new(member.settings.clone()), Clock::system());
        assert_eq!(again.look().await.postmaster, Some(postmaster));
        assert_eq!(again.launch(&StartAs::Primary).await, Ok(postmaster));
        assert!(matches!(again.remove_data().await, Err(PgError::Program(_))));

        member.sql("SELECT pg_catalog.pg_switch_wal()").await;
        let _client = member.session().await;
        assert!(!member.server.no_clients(postmaster).await);
        member.stop(postmaster, StopMode::Fast).await;
        let facts = member.server.look().await;
        assert_eq!(facts.postmaster, None);
        assert_eq!(facts.control.unwrap().state, ControlState::ShutDown);
        let point = member.server.shutdown_point().await.unwrap();
        assert!(point.release < point.checkpoint, "WAL is switched before the last checkpoint: {point:?}");
        let end = member.server.record_end(Timeline(1), point.checkpoint).await.unwrap();
        assert!(end > point.checkpoint);
        for (lsn, expected) in [(end.0, true), (end.0 + 8, false), (end.0 + 9000, false), (end.0 + (1 << 30), false)] {
            assert_eq!(member.server.wal_reaches(Timeline(1), Lsn(lsn)).await, Ok(expected), "{lsn:X}");
        }
        let after_switch = Lsn(end.0 - end.0 % (16 << 20));
        assert_eq!(member.server.wal_reaches(Timeline(1), after_switch).await, Ok(true));
        let segment = member.settings.postgresql.data_dir.join(format!("pg_wal/00000001{:016X}", end.0 >> 24));
        let mut bytes = std::fs::read(&segment).unwrap();
        bytes[usize::try_from(point.checkpoint.0 - after_switch.0).unwrap() + 30] ^= 1;
        std::fs::write(segment, bytes).unwrap();
        assert_eq!(member.server.wal_reaches(Timeline(1), end).await, Ok(false), "a wrong checksum");
        member.server.remove_data().await.unwrap();
        let facts = member.server.look().await;
        assert_eq!((facts.data_dir, facts.newest_timeline), (DataDir::Empty, Some(Timeline(0))));
    });
}

#[apply(system_test)]
fn with_archiving_wal_ends_before_the_switch_to_the_shutdown_checkpoint() {
    as_postgres(async {
        let (member, postmaster) = primary(|s| {
            for (name, value) in [("archive_mode", "on"), ("archive_command", "true")] {
                s.postgresql.parameters.insert(name.to_owned(), value.to_owned());
            }
        })
        .await;
        member.sql("CREATE TABLE public.t AS SELECT 1").await;
        let written: Lsn = member.sql("SELECT pg_catalog.pg_current_wal_flush_lsn()").await.parse().unwrap();
        member.stop(postmaster, StopMode::Fast).await;
        let point = member.server.shutdown_point().await.unwrap();
        let segment = |lsn: Lsn| lsn.0 >> 24;
        assert_eq!(segment(point.checkpoint), segment(written) + 1, "{point:?}");
        assert!(point.release >= written && segment(point.release) == segment(written), "{point:?} after {written}");
    });
}

#[apply(system_test)]
#[also_on(Postgres18)]
fn changed_settings_reach_the_server() {
    as_postgres(async {
        // The server chooses these sizes, if its version has the parameters.
        let automatic = [("wal_buffers", "-1"), ("transaction_buffers", "0"), ("io_max_concurrency", "-1")];
        let automatic = automatic.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let (mut member, postmaster) = primary(|s| s.postgresql.parameters.extend(automatic)).await;
        assert_eq!(member.server.rewrite_config().await, Ok(false));
        assert!(member.server.pending_restart().await.unwrap().is_empty());
        member.reconfigure(|s| {
            let parameters = &mut s.postgresql.parameters;
            for (name, value) in [
                ("work_mem", "7MB"),
                ("shared_buffers", "64MB"),
                ("max_connections", "120"),
                ("no_such_parameter", "1"),
                ("my.parameter", "it's"),
            ] {
                parameters.insert(name.to_owned(), value.to_owned());
            }
        });
        assert_eq!(member.server.rewrite_config().await, Ok(true));
        member.server.reload().await.unwrap();
        let shown = async || show(&member.server, "work_mem").await.unwrap_or_default();
        eventually("work_mem", shown, |v| v == "7MB").await;
        assert_eq!(show(&member.server, "my.parameter").await.unwrap(), "it's");
        let pending = async || member.server.pending_restart().await.unwrap_or_default();
        let pending = eventually("pending", pending, |p| p.len() == 2).await;
        let value = |name: &str| pending.get(name).map(|v| (v.old_value.as_str(), v.new_value.as_str()));
        assert_eq!(value("shared_buffers"), Some(("128MB", "64MB")));
        assert_eq!(value("max_connections"), Some(("100", "120")));
        assert_eq!(member.server.rewrite_config().await, Ok(false));

        // A change made outside the agent is detected too.
        member.sql("ALTER SYSTEM SET max_files_per_process = 900").await;
        member.server.reload().await.unwrap();
        let pending = async || member.server.pending_restart().await.unwrap_or_default();
        let pending = eventually("pending", pending, |p| p.len() == 3).await;
        assert_eq!(pending.get("max_files_per_process").unwrap().new_value, "900");
        member.stop(postmaster, StopMode::Fast).await;
        member.start(&StartAs::Primary).await;
        assert!(member.server.pending_restart().await.unwrap().is_empty());
    });
}

#[apply(system_test)]
fn impossible_settings_do_not_keep_a_server_from_starting() {
    as_postgres(async {
        let (mut member, postmaster) = primary(|s| {
            for (name, value) in [
                ("work_mem", "1"),
                ("deadlock_timeout", "0"),
                ("random_page_cost", "-5"),
                ("jit", "perhaps"),
                ("client_min_messages", "loud"),
                ("wal_buffers", "-1"),
                ("no_such_parameter", "1"),
                ("log_min_error_statement", "Debug"),
                // A string from 19 on.
                ("log_min_messages", "loud"),
                // Valid, although neither `--describe-config` nor pg_settings has it.
                ("default_with_oids", "off"),
                ("block_size", "8192"),
            ] {
                s.postgresql.parameters.insert(name.to_owned(), value.to_owned());
            }
        })
        .await;
        for (name, value) in [
            ("work_mem", "64kB"),
            ("deadlock_timeout", "1ms"),
            ("random_page_cost", "0"),
            ("client_min_messages", "notice"),
            ("log_min_error_statement", "debug2"),
        ] {
            assert_eq!(show(&member.server, name).await.unwrap(), value, "{name}");
        }
        assert!(member.server.pending_restart().await.unwrap().is_empty());
        assert_eq!(member.server.rewrite_config().await, Ok(false));
        let written = std::fs::read_to_string(member.data().join("postgresql.conf")).unwrap();
        assert!(written.contains("default_with_oids") && !written.contains("block_size"), "{written}");
        // A command-line value that is clamped to the running value is not a change.
        member.reconfigure(|s| {
            s.postgresql.parameters.insert("max_worker_processes".to_owned(), "99999999".to_owned());
        });
        let pending = member.server.pending_restart().await.unwrap();
        assert_eq!(pending.get("max_worker_processes").map(|v| v.new_value.as_str()), Some("262143"));
        member.stop(postmaster, StopMode::Fast).await;
    });
}

#[apply(system_test)]
fn a_standby_follows_and_is_promoted() {
    as_postgres(async {
        let (first, _) = primary(|s| {
            s.postgresql.parameters.insert("max_connections".to_owned(), "150".to_owned());
        })
        .await;
        let (second, postmaster, start) = standby(&first, |_| {}).await;
        let upstream = first.upstream();
        let streaming = async || {
            let status = second.server.status().await.unwrap_or_default();
            status.receiver.is_some_and(|r| r.status == "streaming")
        };
        eventually("streaming", streaming, |s| *s).await;
        assert!(second.server.look().await.recovery_files);

        // The primary's limits stay in effect and are reported as a pending restart.
        assert_eq!(show(&second.server, "max_connections").await.unwrap(), "150");
        let pending = second.server.pending_restart().await.unwrap();
        assert_eq!(pending.get("max_connections").map(|v| v.new_value.as_str()), Some("100"));

        // First nothing changes; then a new slot name needs a reload.
        assert_eq!(second.server.check_recovery(Some(&upstream)).await, Ok((false, false)));
        first.sql("SELECT pg_catalog.pg_create_physical_replication_slot('node2')").await;
        let slotted = Upstream { slot: Some("node2".to_owned()), ..upstream.clone() };
        assert_eq!(second.server.check_recovery(Some(&slotted)).await, Ok((true, false)));
        let with_slot = StartAs::Standby { upstream: Some(Box::new(slotted.clone())) };
        second.server.write_config(&with_slot).await.unwrap();
        second.server.reload().await.unwrap();
        let slot = async || {
            let status = second.server.status().await.unwrap_or_default();
            status.receiver.and_then(|r| r.slot_name)
        };
        eventually("slot", slot, |s| s.as_deref() == Some("node2")).await;
        assert_eq!(second.server.check_recovery(Some(&slotted)).await, Ok((false, false)));

        // A new agent takes it over: one reload, and no restart.
        let again = Server::new(Arc::new(second.settings.clone()), Clock::system());
        again.status().await.unwrap();
        assert_eq!(again.check_recovery(Some(&slotted)).await, Ok((true, false)));
        again.write_config(&with_slot).await.unwrap();
        assert_eq!(again.check_recovery(Some(&slotted)).await, Ok((false, false)));
        tokio::time::sleep(Duration::from_millis(2100)).await;
        again.status().await.unwrap();
        assert_eq!(again.check_recovery(Some(&slotted)).await, Ok((false, false)), "by the server's own word");

        // pgBackRest leaves this file. With `standby.signal` present, PostgreSQL ignores it and does not remove it.
        let left = second.data().join("recovery.signal");
        std::fs::write(&left, "").unwrap();
        second.server.promote(None).await.unwrap();
        let primary = async || second.server.status().await.is_ok_and(|s| !s.in_recovery);
        eventually("promotion", primary, |p| *p).await;
        assert!(left.exists());
        second.server.rewrite_config().await.unwrap();
        assert!(!second.server.look().await.recovery_files);
        let control = async || second.server.look().await.control.unwrap().state;
        eventually("in production", control, |s| *s == ControlState::InProduction).await;
        let history = second.server.history(Timeline(2)).await.unwrap();
        assert_eq!(history.lines.len(), 1);
        assert_eq!(history.lines[0].new_leader.as_deref(), Some("node2"));
        // A restart in the previous role now keeps it a primary.
        second.stop(postmaster, StopMode::Fast).await;
        second.start(&StartAs::Primary).await;
        assert!(!second.server.status().await.unwrap().in_recovery);
        assert_ne!(start, StartAs::Primary);
    });
}

#[apply(system_test)]
fn backends_of_a_killed_postmaster_are_killed_too() {
    as_postgres(async {
        let (member, postmaster) = primary(|_| {}).await;
        let session = member.session().await;
        let backend: i32 = session.query("SELECT pg_catalog.pg_backend_pid()").await.unwrap()[0].parse(0).unwrap();
        assert!(!member.server.no_clients(postmaster).await);
        // A frozen backend does not notice that its postmaster has died.
        kill_process(Pid::from_raw(backend).unwrap(), Signal::STOP).unwrap();
        kill_process(Pid::from_raw(postmaster.pid).unwrap(), Signal::KILL).unwrap();
        tokio::time::timeout(TIMEOUT, member.server.exited(postmaster)).await.unwrap();
        // It could still commit, so the server counts as stopped only after the backend has exited.
        assert!(server_processes(&member.data()).is_empty());
        assert_eq!(member.server.look().await.postmaster, None);
        drop(session);

        // The server starts despite the stale PID file, and `kill_all` also kills a live postmaster.
        let postmaster = member.start(&StartAs::Primary).await;
        member.server.kill_all(postmaster, TIMEOUT).await.unwrap();
        assert!(server_processes(&member.data()).is_empty());
        let aside = member.server.move_data_aside().await.unwrap();
        assert_eq!(aside, member.dir.path().join("data.failed"));
    });
}

#[apply(system_test)]
fn a_promotion_is_known_from_the_disk_although_the_server_died_at_once() {
    as_postgres(async {
        let (first, _) = primary(|_| ()).await;
        let (second, postmaster, _) = standby(&first, |_| ()).await;
        assert_eq!(second.server.look().await.newest_timeline, Some(Timeline(1)));
        second.server.promote(None).await.unwrap();
        let primary = async || second.server.status().await.is_ok_and(|s| !s.in_recovery);
        eventually("promotion", primary, |p| *p).await;
        kill_process(Pid::from_raw(postmaster.pid).unwrap(), Signal::KILL).unwrap();
        tokio::time::timeout(TIMEOUT, second.server.exited(postmaster)).await.unwrap();
        assert_eq!(second.server.look().await.newest_timeline, Some(Timeline(2)));
        assert_eq!(first.server.look().await.newest_timeline, Some(Timeline(1)), "it has received nothing");
    });
}
