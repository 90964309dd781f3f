//! What the copy of a logical slot delivers after a promotion, and the subscriptions of a primary.

use super::node::{Node, as_postgres};
use super::slot_cases::{logical, primary};
use super::{eventually, sql, standby_of, sync_slots};
use patroni::cluster::{CopyState, LogicalPlan, Postmaster, Readiness, SlotPlan, SlotProof};
use patroni::postgres::connection::local;
use patroni::postgres::connection::options::SessionOptions;
use patroni::postgres::connection::session::Session;
use patroni::postgres::{DataControl, MonitorControl, PostgresControl, SlotControl};
use patroni::types::Lsn;
use rustix::process::Signal;
use std::sync::Arc;

const CHANGES: &str =
    "SELECT string_agg(data, ' ') FROM pg_logical_slot_peek_changes('cdc', NULL, NULL) WHERE data LIKE 'table%'";
const RESTART: &str = "SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = 'cdc'";
const CONFIRMED: &str = "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'cdc'";

/// Leaves a slot whose decoding starts while a transaction runs. Returns the session of one that is still open.
async fn begin_overlapping(primary: &Node) -> Session {
    let server = &primary.server;
    let begin = async |number: u32| {
        let session = local::open(&server.instance, &SessionOptions::unlimited()).await.unwrap();
        let insert = format!("BEGIN; INSERT INTO public.t VALUES ({number})");
        session.query_within(&insert, std::time::Duration::from_mins(1)).await.unwrap();
        session
    };
    sql(server, "CREATE TABLE public.t (n int); CREATE TABLE public.u (n int)").await;
    sql(server, "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')").await;
    let first = begin(1).await;
    sql(server, "CHECKPOINT").await;
    let second = begin(2).await;
    first.query("COMMIT").await.unwrap();
    sql(server, "CHECKPOINT").await;
    for _ in 0..2 {
        sql(server, "SELECT count(*) FROM pg_logical_slot_get_changes('cdc', NULL, NULL)").await;
    }
    second
}

/// The slot also has to read catalogs that were rewritten since.
async fn write_overlapping(primary: &Node) {
    let server = &primary.server;
    begin_overlapping(primary).await.query("COMMIT").await.unwrap();
    let migration = "ALTER TABLE public.u ADD x int; INSERT INTO public.u VALUES (3, 3); ALTER TABLE public.u DROP x";
    for statement in [migration, "VACUUM FULL pg_attribute", "INSERT INTO public.t VALUES (4)", "CHECKPOINT"] {
        sql(server, statement).await;
    }
}

async fn replay_all(primary: &Node, standby: &Node) -> Lsn {
    let end: Lsn = sql(&primary.server, "SELECT pg_current_wal_flush_lsn()").await.parse().unwrap();
    let replayed = async || sql(&standby.server, "SELECT pg_last_wal_replay_lsn()").await.parse().unwrap_or_default();
    eventually("replay", replayed, |lsn: &Lsn| *lsn >= end).await
}

async fn copy(primary: &Node, standby: &mut Node, has_files: bool) {
    replay_all(primary, standby).await;
    sql(&standby.server, "CHECKPOINT").await;
    let mut copies = standby.server.read_slots(&primary.upstream(), &[logical("cdc", "test_decoding", None)]).await;
    copies[0].files.retain(|_| has_files);
    standby.stop(Signal::INT);
    standby.server.write_slots(&copies).await.unwrap();
    standby.start(&[]);
    standby.wait(Readiness::Accepting).await;
    // The agent would not take its own child for a postmaster.
    let (pid, start_ticks) = (standby.pid(), patroni::sys::stat(standby.pid()).unwrap().start_ticks);
    standby.server.instance.postmaster.set(Some(Postmaster { pid, start_ticks }));
    let mut settings = (*standby.server.instance.settings()).clone();
    settings.global.keep_logical_slots = Some(true);
    standby.server.configure(Arc::new(settings));
}

/// One pass of the agent, with its slow part.
async fn pass(primary: &Node, standby: &Node) -> CopyState {
    let plan = SlotPlan {
        slots: vec![logical("cdc", "test_decoding", sql(&primary.server, CONFIRMED).await.parse().ok())],
        replay: Some(replay_all(primary, standby).await),
        proof: Some(SlotProof { leader: Box::new(primary.upstream()), slot: None }),
        kept: Some(Box::new(LogicalPlan { has_copies: true, ..LogicalPlan::default() })),
        ..SlotPlan::default()
    };
    let report = sync_slots(&standby.server, &plan).await;
    standby.server.advance_slots(&plan).await;
    report.copies["cdc"]
}

async fn changes_after_promotion(standby: &Node) -> String {
    standby.server.drop_skipping_copies().await;
    sql(&standby.server, "SELECT pg_promote()").await;
    sql(&standby.server, CHANGES).await
}

#[apply(system_test)]
#[also_on(Postgres18)]
fn a_copy_delivers_every_change_or_is_dropped() {
    as_postgres(async {
        let primary = primary("wal_level = logical\nwal_keep_size = 1GB\nautovacuum = off\n").await;
        let (mut new, mut old) = (standby_of(&primary).await, standby_of(&primary).await);
        write_overlapping(&primary).await;
        let expected = sql(&primary.server, CHANGES).await;
        assert_eq!(expected.matches("INSERT").count(), 3, "{expected}");

        copy(&primary, &mut new, true).await;
        assert_eq!(changes_after_promotion(&new).await, expected);

        // Python Patroni copies only the state. With the leader's help such a copy is completed, and otherwise dropped.
        copy(&primary, &mut old, false).await;
        let is_dropped = async || {
            old.server.drop_skipping_copies().await;
            sql(&old.server, RESTART).await.is_empty()
        };
        eventually("the drop", is_dropped, |is_dropped| *is_dropped).await;
        copy(&primary, &mut old, false).await;
        eventually("the files", async || pass(&primary, &old).await, |state| *state == CopyState::Ready).await;
        assert_eq!(changes_after_promotion(&old).await, expected);
    });
}

#[apply(system_test)]
#[also_on(Postgres18)]
fn a_copy_that_waits_for_a_transaction_of_the_former_primary_is_dropped() {
    as_postgres(async {
        let primary = primary("wal_level = logical\nwal_keep_size = 1GB\nautovacuum = off\n").await;
        let mut standby = standby_of(&primary).await;
        let _open = begin_overlapping(&primary).await;
        copy(&primary, &mut standby, false).await;
        let is_dropped = async || {
            standby.server.drop_skipping_copies().await;
            sql(&standby.server, RESTART).await.is_empty()
        };
        eventually("the drop", is_dropped, |is_dropped| *is_dropped).await;
    });
}

#[apply(system_test)]
fn a_copy_retains_no_more_wal_than_its_original() {
    as_postgres(async {
        let primary = primary("wal_level = logical\nwal_keep_size = 1GB\nautovacuum = off\n").await;
        let mut standby = standby_of(&primary).await;
        write_overlapping(&primary).await;
        copy(&primary, &mut standby, true).await;
        for _ in 0..3 {
            sql(&primary.server, "INSERT INTO public.t VALUES (5)").await;
            sql(&primary.server, "CHECKPOINT").await;
        }
        // The consumer confirms all of that in one step.
        sql(&primary.server, "SELECT count(*) FROM pg_logical_slot_get_changes('cdc', NULL, NULL)").await;
        sql(&primary.server, CHANGES).await;
        let original = sql(&primary.server, RESTART).await;
        let restart = async || {
            pass(&primary, &standby).await;
            sql(&standby.server, RESTART).await
        };
        eventually("the original's restart_lsn", restart, |lsn| *lsn == original).await;
    });
}

#[apply(system_test)]
fn subscriptions_become_durable_without_a_standby() {
    as_postgres(tokio::task::LocalSet::new().run_until(async {
        let primary = primary("synchronous_standby_names = absent\nsynchronous_commit = local\n").await;
        let server = &primary.server;
        for (name, value) in [("\"a\"\"'\"", "'FALSE'"), ("b", "local"), ("citus_shard_move_subscription_1", "off")] {
            let options = format!("connect = false, synchronous_commit = {value}");
            sql(server, &format!("CREATE SUBSCRIPTION {name} CONNECTION '' PUBLICATION p WITH ({options})")).await;
        }
        let found = eventually("a checkup", async || server.checkup().await.subscriptions, |it| !it.is_empty()).await;
        let found = Vec::from_iter(found.iter().map(|it| (it.name.as_str(), it.is_asynchronous)));
        assert_eq!(found, [("a\"'", true), ("b", false)]);
        sql(server, "CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0").await;
        let mut conn = local::conninfo(&server.instance);
        conn.insert("dbname".to_owned(), "latin".to_owned());
        let latin = Session::open(&conn, &SessionOptions::unlimited()).await.unwrap();
        latin.query("CREATE SUBSCRIPTION zürich CONNECTION '' PUBLICATION p WITH (connect = false)").await.unwrap();
        sql(server, "ALTER ROLE postgres SET synchronous_commit = on").await;
        let plan = SlotPlan { primary: true, durable_subscriptions: true, ..SlotPlan::default() };
        let values = async || {
            server.advance_slots(&plan).await;
            sql(server, "SELECT string_agg(subsynccommit, ' ' ORDER BY oid) FROM pg_subscription").await
        };
        eventually("the change", values, |values| values == "on local off on").await;
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        assert_eq!(sql(server, waiting).await, "0");
    }));
}
