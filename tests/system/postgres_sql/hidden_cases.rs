//! State that a server does not report directly: whether commits wait for the displayed standby list, whether a standby
//! has more WAL than it reports, and which promotion began its timeline.

use super::node::{Node, append, as_postgres};
use super::{eventually, sql, standby_of, status_of};
use crate::common::installed::pg_bin;
use patroni::cluster::Readiness;
use patroni::postgres::connection::local;
use patroni::postgres::connection::options::SessionOptions;
use patroni::postgres::provision::users;
use patroni::types::{Lsn, Timeline};
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

fn psql(node: &Node, text: &str) -> Child {
    let mut command = Command::new(pg_bin().join("psql"));
    command.args(["-X", "-U", "postgres", "-d", "postgres", "-c", text]);
    command.args(["-h", node.dir.path().to_str().unwrap(), "-p", &node.port.to_string()]);
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

/// Freezes the checkpointer in the middle of a checkpoint.
async fn busy_checkpointer(node: &Node) -> Pid {
    let server = &node.server;
    let pid = sql(server, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'").await;
    let pid = Pid::from_raw(pid.parse().unwrap()).unwrap();
    let stat = format!("/proc/{}/stat", pid.as_raw_nonzero());
    let sleeps = || std::fs::read_to_string(&stat).unwrap().contains(") S ");
    sql(server, "CREATE TABLE public.t AS SELECT n FROM generate_series(1, 300000) n").await;
    for _ in 0..200 {
        sql(server, "UPDATE public.t SET n = n + 1").await;
        let mut checkpoint = psql(node, "CHECKPOINT");
        while sleeps() && checkpoint.try_wait().unwrap().is_none() {
            std::hint::spin_loop();
        }
        kill_process(pid, Signal::STOP).unwrap();
        let idle = "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        // It may have been frozen while holding a lock that every backend needs.
        let brief = SessionOptions { connect_timeout: Duration::from_secs(5), ..SessionOptions::unlimited() };
        let write = async {
            let session = local::open(&server.instance, &brief).await?;
            session.query_within("INSERT INTO public.t VALUES (0)", Duration::from_secs(5)).await
        };
        if write.await.is_ok()
            && !["CheckpointerMain", "CheckpointWriteDelay"].contains(&sql(server, idle).await.as_str())
        {
            return pid;
        }
        kill_process(pid, Signal::CONT).unwrap();
        checkpoint.wait().unwrap();
    }
    panic!("no checkpoint was met");
}

#[apply(system_test)]
fn a_list_counts_when_commits_wait() {
    as_postgres(async {
        let node = Node::primary("primary").await;
        let server = &node.server;
        let seen = async || status_of(server).await;
        assert!(!seen().await.waits_for_nobody_yet);
        let checkpointer = busy_checkpointer(&node).await;
        // Earlier versions would then hide the wait events that this test needs.
        if server.instance.major_version().unwrap().at_least(140_000) {
            sql(server, "ALTER SYSTEM SET track_activities = off").await;
        }
        sql(server, "ALTER SYSTEM SET synchronous_standby_names = 'nobody'").await;
        sql(server, "SELECT pg_reload_conf()").await;
        eventually("the list", seen, |s| s.synchronous_standby_names == "nobody").await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert!(seen().await.waits_for_nobody_yet);
        // Confirm it: this commit returns without waiting.
        sql(server, "INSERT INTO public.t VALUES (0)").await;
        kill_process(checkpointer, Signal::CONT).unwrap();
        eventually("the list in force", seen, |s| !s.waits_for_nobody_yet).await;
        let mut client = psql(&node, "INSERT INTO public.t VALUES (0)");
        let waiting = async || sql(server, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await;
        eventually("a commit that waits", waiting, |count| count == "1").await;
        client.kill().unwrap();
        client.wait().unwrap();
    });
}

#[apply(system_test)]
fn a_list_counts_in_the_pauses_of_a_checkpoint() {
    as_postgres(async {
        let node = Node::primary("primary").await;
        let server = &node.server;
        sql(server, "CREATE TABLE public.t AS SELECT n FROM generate_series(1, 300000) n").await;
        sql(server, "CHECKPOINT").await;
        sql(server, "UPDATE public.t SET n = n + 1").await;
        let start = if server.instance.major_version().unwrap().at_least(150_000) {
            "pg_backup_start"
        } else {
            "pg_start_backup"
        };
        // A backup triggers a spread checkpoint, unlike the CHECKPOINT statement.
        let mut backup = psql(&node, &format!("SELECT {start}('x', false)"));
        let writes = async || {
            let counted = "SELECT state || coalesce(wait_event, '') FROM pg_stat_activity WHERE query LIKE 'SELECT pg_%_%(''x''%'";
            sql(server, counted).await
        };
        eventually("the checkpoint", writes, |state| state.starts_with("active")).await;
        sql(server, "ALTER SYSTEM SET synchronous_standby_names = 'nobody'").await;
        sql(server, "SELECT pg_reload_conf()").await;
        eventually("the list", async || status_of(server).await, |s| s.synchronous_standby_names == "nobody").await;
        eventually("the list in force", async || status_of(server).await, |s| !s.waits_for_nobody_yet).await;
        assert!(backup.try_wait().unwrap().is_none(), "the checkpoint has ended before");
        backup.kill().unwrap();
        backup.wait().unwrap();
    });
}

#[apply(system_test)]
fn a_standby_flags_wal_beyond_its_reported_position() {
    as_postgres(async {
        let mut primary = Node::primary("primary").await;
        users::create_others(&primary.server.instance).await.unwrap();
        let mut standby = standby_of(&primary).await;
        let conf = standby.data().join("postgresql.conf");
        let seen = async |node: &Node| status_of(&node.server).await;
        eventually("the first of the stream", async || seen(&standby).await, |s| s.receive_lsn.is_some()).await;
        assert!(!seen(&standby).await.replays_own_wal);
        append(&conf, "recovery_min_apply_delay = '1h'\n");
        sql(&standby.server, "SELECT pg_reload_conf()").await;
        let delay = async || sql(&standby.server, "SHOW recovery_min_apply_delay").await;
        eventually("the delay", delay, |delay| delay == "1h").await;
        sql(&primary.server, "CREATE TABLE public.t AS SELECT 1").await;
        let target: Lsn = sql(&primary.server, "SELECT pg_current_wal_flush_lsn()").await.parse().unwrap();
        eventually("the log", async || seen(&standby).await, |s| s.receive_lsn >= Some(target)).await;
        standby.stop(Signal::INT);
        primary.stop(Signal::INT);

        standby.start(&[]);
        standby.wait(Readiness::Accepting).await;
        let status = seen(&standby).await;
        assert!(status.replays_own_wal && status.position() < target, "{status:?}");
        append(&conf, "recovery_min_apply_delay = 0\n");
        sql(&standby.server, "SELECT pg_reload_conf()").await;
        let status = eventually("the end", async || seen(&standby).await, |s| !s.replays_own_wal).await;
        assert!(status.position() >= target, "{status:?}");
    });
}

#[apply(system_test)]
fn two_promotions_at_the_same_position_are_distinguished() {
    as_postgres(async {
        let mut primary = Node::primary("primary").await;
        users::create_others(&primary.server.instance).await.unwrap();
        let (mut one, other) = (standby_of(&primary).await, standby_of(&primary).await);
        let mut follower = standby_of(&one).await;
        let start = async |node: &Node| status_of(&node.server).await.timeline_start;
        for node in [&one, &follower] {
            assert_eq!(start(node).await, None, "the first timeline");
        }
        for node in [&one, &other] {
            eventually("the stream", async || status_of(&node.server).await, |s| s.receive_lsn.is_some()).await;
        }
        primary.stop(Signal::INT);
        for node in [&one, &other] {
            assert_eq!(sql(&node.server, "SELECT pg_promote()").await, "t");
        }
        let history = |node: &Node| std::fs::read_to_string(node.data().join("pg_wal/00000002.history")).unwrap();
        assert_eq!(history(&one), history(&other));
        let (first, second) = (start(&one).await.unwrap(), start(&other).await.unwrap());
        assert_eq!((first.timeline, second.timeline), (Timeline(2), Timeline(2)));
        assert_ne!(first.crc, second.crc);

        eventually("the new timeline", async || start(&follower).await, |start| *start == Some(first)).await;
        follower.stop(Signal::QUIT);
        one.stop(Signal::QUIT);
        follower.start(&[]);
        follower.wait(Readiness::Accepting).await;
        assert_eq!(start(&follower).await, Some(first), "without a stream");
    });
}
