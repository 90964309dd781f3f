//! Replication slots on real servers: which are dropped, recreated or kept, and logical slots on a standby.

use super::node::{Node, append, as_postgres};
use super::{eventually, never, sql, sync_slots};
use crate::common::installed::pg_bin;
use patroni::cluster::{Readiness, SlotKind, SlotPlan, WantedSlot};
use patroni::postgres::connection::local;
use patroni::postgres::connection::options::SessionOptions;
use patroni::postgres::provision::users;
use patroni::postgres::slots::reconcile;
use patroni::postgres::{DataControl, Server, ServerAccess, SlotControl};
use patroni::types::Lsn;
use rustix::process::Signal;
use std::process::{Command, Stdio};
use std::time::Duration;

fn physical(name: &str) -> WantedSlot {
    WantedSlot { expected_active: Some(false), ..WantedSlot::physical(name, None) }
}

pub(super) fn logical(name: &str, plugin: &str, lsn: Option<Lsn>) -> WantedSlot {
    let kind = SlotKind::Logical { database: "postgres".to_owned(), plugin: plugin.to_owned() };
    WantedSlot { name: name.to_owned(), kind, lsn, expected_active: None }
}

fn on_primary(slots: Vec<WantedSlot>) -> SlotPlan {
    SlotPlan { slots, drop_unknown: true, primary: true, ..SlotPlan::default() }
}

pub(super) async fn primary(parameters: &str) -> Node {
    let mut node = Node::primary("primary").await;
    users::create_others(&node.server.instance).await.unwrap();
    node.stop(Signal::INT);
    append(&node.data().join("postgresql.conf"), parameters);
    node.start(&[]);
    node.wait(Readiness::Accepting).await;
    node
}

/// Name, type and plugin of all slots.
async fn all(server: &Server) -> String {
    let list = "SELECT string_agg(concat_ws(':', slot_name, slot_type, plugin), ' ' ORDER BY slot_name) \
        FROM pg_replication_slots";
    sql(server, list).await
}

#[apply(system_test)]
fn conflicting_slots_are_dropped_and_active_slots_stay() {
    as_postgres(async {
        let node = primary("wal_level = logical\n").await;
        let server = &node.server;
        let make = async |text: &str| {
            sql(server, text).await;
        };
        make("SELECT pg_create_logical_replication_slot('x', 'test_decoding')").await;
        make("SELECT pg_create_logical_replication_slot('y', 'pgoutput')").await;
        make("SELECT pg_create_physical_replication_slot('used')").await;
        make("SELECT pg_create_physical_replication_slot('idle')").await;
        let session = local::open(&server.instance, &SessionOptions::unlimited()).await.unwrap();
        session.query("SELECT pg_create_physical_replication_slot('mine', true, true)").await.unwrap();
        let target = node.dir.path().join("received");
        std::fs::create_dir(&target).unwrap();
        let mut receiver = Command::new(pg_bin().join("pg_receivewal"))
            .args(["--slot=used", "--no-password", "--host=127.0.0.1", "--username=replicator"])
            .arg(format!("--port={}", node.port))
            .arg(format!("--directory={}", target.display()))
            .env("PGPASSWORD", "rep-pass")
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let active = "SELECT active FROM pg_replication_slots WHERE slot_name = 'used'";
        eventually("a receiver", async || sql(server, active).await, |a| a == "t").await;

        // In maintenance mode, unknown slots are kept but slots with the wrong definition are dropped.
        let wanted = || vec![physical("x"), logical("y", "test_decoding", None)];
        sync_slots(server, &SlotPlan { drop_unknown: false, ..on_primary(wanted()) }).await;
        let kept = "idle:physical mine:physical used:physical x:physical y:logical:test_decoding";
        assert_eq!(all(server).await, kept);
        sync_slots(server, &on_primary(wanted())).await;
        assert_eq!(all(server).await, "mine:physical used:physical x:physical y:logical:test_decoding");
        // A slot that was active when first seen is left alone until the agent restarts.
        receiver.kill().unwrap();
        receiver.wait().unwrap();
        eventually("its end", async || sql(server, active).await, |a| a == "f").await;
        sync_slots(server, &on_primary(wanted())).await;
        assert_eq!(all(server).await, "mine:physical used:physical x:physical y:logical:test_decoding");
        drop(session);
        let restarted = Server::new(server.instance.settings(), patroni::clock::Clock::system());
        sync_slots(&restarted, &on_primary(wanted())).await;
        assert_eq!(all(server).await, "x:physical y:logical:test_decoding");
    });
}

#[apply(system_test)]
fn the_status_brings_the_slots_for_one_pass() {
    as_postgres(async {
        let node = primary("").await;
        let server = &node.server;
        let pass = async || reconcile::sync_slots(&server.slots, &on_primary(vec![physical("wanted")])).await.unwrap();
        // The first pass creates the slots, and the list is then reloaded.
        server.status().await.unwrap();
        assert_eq!(pass().await.slots.len(), 1);
        let drop_it = "SELECT pg_drop_replication_slot('wanted')";
        let clock = patroni::clock::Clock::system();
        loop {
            let begun = clock.mono();
            server.status().await.unwrap();
            sql(server, drop_it).await;
            pass().await;
            if clock.mono().since(begun) < Duration::from_secs(1) {
                break;
            }
            // The machine was so slow that the list from the status query expired. The slot was recreated, so start
            // over.
        }
        assert_eq!(all(server).await, "", "it went after the status query");
        pass().await;
        assert_eq!(all(server).await, "wanted:physical");
        server.status().await.unwrap();
        sql(server, drop_it).await;
        tokio::time::sleep(Duration::from_millis(1100)).await;
        pass().await;
        assert_eq!(all(server).await, "wanted:physical", "what is older than a cycle does not count");
    });
}

#[apply(system_test)]
fn a_slot_that_retains_no_wal_is_recreated() {
    as_postgres(async {
        let node = primary("max_slot_wal_keep_size = '1MB'\nmin_wal_size = '32MB'\nmax_wal_size = '32MB'\n").await;
        let server = &node.server;
        // An inactive slot without a consumer position would be recreated anyway. Here a consumer is expected to
        // return.
        let used = |name| WantedSlot { expected_active: Some(true), ..physical(name) };
        let names = || vec![used("a"), used("theirs"), physical("raw")];
        let ignore = || vec![serde_json::json!({"name": "theirs", "type": "physical"})];
        for name in ["a", "theirs"] {
            sql(server, &format!("SELECT pg_create_physical_replication_slot('{name}', true)")).await;
        }
        let status =
            "SELECT string_agg(coalesce(wal_status, 'none'), ' ' ORDER BY slot_name) FROM pg_replication_slots";
        let wear = async || {
            sql(server, "CREATE TABLE public.t AS SELECT 1").await;
            sql(server, "SELECT pg_switch_wal()").await;
            sql(server, "DROP TABLE public.t").await;
            sql(server, "CHECKPOINT").await;
            sql(server, status).await
        };
        eventually("slots that are lost", wear, |status| status == "lost lost").await;
        sql(server, "SELECT pg_create_physical_replication_slot('raw')").await;
        assert_eq!(sql(server, status).await, "lost none lost");
        let pause = SlotPlan { drop_unknown: false, ignore: ignore(), ..on_primary(vec![used("a")]) };
        sync_slots(server, &pause).await;
        assert_eq!(sql(server, status).await, "lost none lost", "not in pause");
        let plan = SlotPlan { ignore: ignore(), ..on_primary(names()) };
        sync_slots(server, &plan).await;
        assert_eq!(sql(server, status).await, "reserved reserved lost");
    });
}

#[apply(system_test)]
fn logical_slots_are_copied_and_advanced_on_a_standby() {
    as_postgres(async {
        let first = primary("wal_level = logical\n").await;
        sync_slots(&first.server, &on_primary(vec![physical("standby")])).await;
        let mut second = Node::new("standby");
        let (_owner, cancel) = never();
        second.server.create_replica(Some(&first.upstream()), false, cancel.clone()).await.unwrap();
        // After the copy was made, so that the standby has all that the slot needs.
        let made = on_primary(vec![logical("keep", "test_decoding", None), physical("standby")]);
        let made = sync_slots(&first.server, &made).await;
        assert_eq!(made.slots.len(), 2, "{made:?}");
        second.follow(&first);
        append(&second.data().join("postgresql.conf"), "primary_slot_name = 'standby'\nhot_standby_feedback = on\n");
        second.start(&[]);
        second.wait(Readiness::Accepting).await;

        // The slot must match the configuration, and slots are copied only from a primary.
        let (upstream, no_primary) = (first.upstream(), second.upstream());
        let read = async |plugin: &str, from| {
            let wanted = [logical("keep", plugin, None), logical("other", plugin, None)];
            second.server.read_slots(from, &wanted).await
        };
        assert!(read("pgoutput", &upstream).await.is_empty());
        assert!(read("test_decoding", &no_primary).await.is_empty());
        let copies = read("test_decoding", &upstream).await;
        assert_eq!(copies.iter().map(|copy| copy.name.as_str()).collect::<Vec<_>>(), ["keep"]);
        second.stop(Signal::INT);
        second.server.write_slots(&copies).await.unwrap();
        second.start(&[]);
        second.wait(Readiness::Accepting).await;
        assert_eq!(all(&second.server).await, "keep:logical:test_decoding");

        // The slot advances to the published position, but never past the replayed one.
        sql(&first.server, "CREATE TABLE public.t AS SELECT 1").await;
        let end: Lsn = sql(&first.server, "SELECT pg_current_wal_flush_lsn()").await.parse().unwrap();
        let replayed = "SELECT pg_last_wal_replay_lsn()";
        eventually(
            "replay",
            async || sql(&second.server, replayed).await.parse::<Lsn>().unwrap_or_default(),
            |lsn| *lsn >= end,
        )
        .await;
        let flushed = "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'keep'";
        let before: Lsn = sql(&second.server, flushed).await.parse().unwrap();
        let plan = |lsn, replay| SlotPlan {
            slots: vec![logical("keep", "test_decoding", Some(lsn))],
            replay: Some(replay),
            ..SlotPlan::default()
        };
        for (lsn, replay, reached) in [(end, before, before), (end, end, end)] {
            let report = sync_slots(&second.server, &plan(lsn, replay)).await;
            assert_eq!((report.copy, report.unproven), (vec![], vec!["keep".to_owned()]));
            second.server.advance_slots(&plan(lsn, replay)).await;
            let now: Lsn = sql(&second.server, flushed).await.parse().unwrap();
            assert_eq!(now, reached);
        }

        // After the standby leaves, the xmin of its slot is released once there certainly is a leader.
        let xmin = "SELECT coalesce(xmin::text, 'none') FROM pg_replication_slots WHERE slot_name = 'standby'";
        eventually("feedback", async || sql(&first.server, xmin).await, |x| x != "none").await;
        second.stop(Signal::INT);
        let active = "SELECT active FROM pg_replication_slots WHERE slot_name = 'standby'";
        eventually("the end of streaming", async || sql(&first.server, active).await, |a| a == "f").await;
        let pass = async |slot, drop_xmin| {
            let wanted = vec![slot, logical("keep", "test_decoding", None)];
            sync_slots(&first.server, &SlotPlan { drop_xmin, ..on_primary(wanted) }).await;
        };
        pass(physical("standby"), false).await;
        assert_ne!(sql(&first.server, xmin).await, "none");
        // While its member is absent, the slot keeps its WAL and the catalog rows that the member's copy needs.
        let rest =
            "SELECT catalog_xmin::text || ' ' || restart_lsn FROM pg_replication_slots WHERE slot_name = 'standby'";
        let before = sql(&first.server, rest).await;
        assert_ne!(before, "");
        pass(WantedSlot::physical("standby", None), true).await;
        assert_eq!((sql(&first.server, xmin).await.as_str(), sql(&first.server, rest).await), ("none", before));
        pass(physical("standby"), true).await;
        assert_eq!(sql(&first.server, rest).await, "");
    });
}
