//! Standbys with settings and states that the agent did not choose.

use super::{Member, TIMEOUT, as_postgres, eventually, primary, standby};
use patroni::cluster::{SlotCopy, SlotKind, SlotPlan, SlotProof, StopMode, WantedSlot};
use patroni::config::Settings;
use patroni::postgres::{DataControl, PostgresControl, ServerAccess, SlotControl, StartAs, StopControl};
use std::time::Duration;

fn set(settings: &mut Settings, parameters: &[(&str, &str)]) {
    let owned = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    settings.postgresql.parameters.extend(owned);
}

#[apply(system_test)]
#[also_on(Postgres18)]
fn session_defaults_do_not_break_the_agents_sessions() {
    as_postgres(async {
        let (primary, _) = primary(|_| {}).await;
        // Parameters that the server's version lacks are removed.
        let defaults = [
            ("default_transaction_isolation", "serializable"),
            ("exit_on_error", "on"),
            ("idle_session_timeout", "1s"),
            ("idle_in_transaction_session_timeout", "1s"),
            ("transaction_timeout", "1s"),
        ];
        let (standby, ..) = standby(&primary, |s| set(s, &defaults)).await;
        eventually("the status", async || standby.server.status().await, Result::is_ok).await.unwrap();
        let (idle, in_transaction) = (standby.session().await, standby.session().await);
        assert!(idle.query("SELECT 1 / 0").await.is_err());
        in_transaction.query("BEGIN").await.unwrap();
        tokio::time::sleep(Duration::from_millis(1500)).await;
        assert!(!idle.is_closed() && !in_transaction.is_closed());
    });
}

#[apply(system_test)]
fn only_a_pause_for_too_low_limits_is_ended() {
    as_postgres(async {
        let (mut primary, postmaster) = primary(|_| {}).await;
        let (standby, standby_postmaster, _) =
            standby(&primary, |s| set(s, &[("wal_retrieve_retry_interval", "100ms")])).await;
        let is_paused = async || standby.sql("SELECT pg_is_wal_replay_paused()").await;
        standby.sql("SELECT pg_wal_replay_pause()").await;
        eventually("a response", async || standby.server.resume_replay().await, Result::is_ok).await.unwrap();
        assert_eq!(is_paused().await, "t");
        standby.sql("SELECT pg_wal_replay_resume()").await;
        // Older servers shut down instead of pausing.
        if standby.session().await.version().at_least(140_000) {
            primary.reconfigure(|s| set(s, &[("max_connections", "120")]));
            primary.stop(postmaster, StopMode::Fast).await;
            primary.start(&StartAs::Primary).await;
            eventually("the pause", is_paused, |paused| paused == "t").await;
            let _lost_with_the_server = standby.server.resume_replay().await;
            tokio::time::timeout(TIMEOUT, standby.server.exited(standby_postmaster)).await.unwrap();
        }
    });
}

#[apply(system_test)]
#[needs(FailoverSlots)]
#[also_on(Postgres18)]
fn slots_that_block_the_synchronization_of_failover_slots_are_dropped() {
    as_postgres(async {
        let logical = |s: &mut Settings| set(s, &[("wal_level", "logical"), ("sync_replication_slots", "on")]);
        let (primary, _) = primary(logical).await;
        let (standby, postmaster, start) = standby(&primary, logical).await;
        let create = async |name: &str, failover: bool| {
            primary
                .sql(&format!(
                    "SELECT pg_create_logical_replication_slot('{name}', 'pgoutput', false, false, {failover})"
                ))
                .await;
        };
        let kind = SlotKind::Logical { database: "postgres".to_owned(), plugin: "pgoutput".to_owned() };
        let wanted = |name: &str| WantedSlot { kind: kind.clone(), ..WantedSlot::physical(name, None) };
        // The standby gets what a former primary has, and copies of two permanent slots.
        for (name, failover) in [("former", true), ("converted", false), ("permanent", false)] {
            create(name, failover).await;
        }
        let copies = ["former", "converted", "permanent"].map(|name| {
            let state = std::fs::read(primary.data().join("pg_replslot").join(name).join("state")).unwrap();
            SlotCopy { name: name.to_owned(), state, files: Vec::new() }
        });
        standby.stop(postmaster, StopMode::Fast).await;
        standby.server.write_slots(&copies).await.unwrap();
        standby.start(&start).await;
        primary.sql("SELECT pg_drop_replication_slot('converted')").await;
        create("converted", true).await;

        let left_by = async |member: &Member, plan: &SlotPlan| {
            eventually("a pass", async || member.server.sync_slots(plan).await, Result::is_ok).await.unwrap();
            member.server.advance_slots(plan).await;
            member
                .sql("SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots WHERE NOT synced")
                .await
        };
        let plan = SlotPlan {
            slots: vec![wanted("converted"), wanted("permanent")],
            drop_unknown: true,
            proof: Some(SlotProof { leader: Box::new(primary.upstream()), slot: None }),
            ..SlotPlan::default()
        };
        assert_eq!(left_by(&primary, &SlotPlan { primary: true, ..plan.clone() }).await, "converted former permanent");
        assert_eq!(left_by(&standby, &plan).await, "converted former permanent");
        let following = SlotPlan { follows_primary: true, ..plan };
        eventually("the drop", async || left_by(&standby, &following).await, |left| left == "permanent").await;
    });
}
