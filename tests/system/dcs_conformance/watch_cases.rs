//! What wakes a member, and what does not.

use crate::dcs_conformance::bench::{Case, CaseFn, TIME_LIMIT, TTL, data, soon};
use crate::dcs_conformance::cases::cases;
use patroni::cluster::backup::BackupState;
use patroni::cluster::{Operation, Status};
use patroni::dcs::{Dcs, DcsError, FailoverRequest};
use patroni::types::Lsn;
use serde_json::json;
use std::future::Future;
use std::time::Duration;

cases![
    a_change_of_the_lock_wakes,
    the_end_of_the_leaders_session_wakes,
    config_and_failover_wake,
    an_operation_is_changed_over_its_version_only_and_wakes,
    status_wakes_replicas_but_not_the_leader,
    members_wake_by_coming_and_going_only,
    own_writes_do_not_wake,
    a_change_between_read_and_watch_is_not_missed,
    a_change_that_was_read_does_not_wake,
    an_abandoned_watch_loses_nothing,
    other_clusters_do_not_wake,
    the_test_of_a_write_wakes_nobody_and_changes_no_key,
];

/// Runs `act` while `dcs` waits: it must wake.
async fn wakes(dcs: &dyn Dcs, act: impl Future<Output = ()>) {
    dcs.load(TIME_LIMIT).await.unwrap();
    soon(async { tokio::join!(dcs.changed(), act) }).await;
}

/// Runs `act`, which must not wake the member, and then a change that must.
async fn sleeps(case: &Case<'_>, dcs: &dyn Dcs, act: impl Future<Output = ()>) {
    dcs.load(TIME_LIMIT).await.unwrap();
    // A watch that opens late must not hide an early wake-up.
    let quiet = async { tokio::time::timeout(Duration::from_millis(300), dcs.changed()).await.is_err() };
    let (quiet, ()) = tokio::join!(quiet, act);
    assert!(quiet, "it woke");
    wakes(dcs, case.put("history", "[]")).await;
}

async fn a_change_of_the_lock_wakes(case: &Case<'_>) {
    let (a, b) = (case.member_with_ttl("a", TTL * 6), case.member("b"));
    wakes(&*b, async { assert!(a.acquire_leader(TIME_LIMIT).await.is_ok()) }).await;
    wakes(&*b, async { a.release_leader(TIME_LIMIT).await.unwrap() }).await;
}

async fn the_end_of_the_leaders_session_wakes(case: &Case<'_>) {
    let (a, b) = (case.brief("a"), case.member("b"));
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    // A brief DCS outage also wakes the member.
    while !b.load(TIME_LIMIT).await.unwrap().is_unlocked() {
        soon(b.changed()).await;
    }
}

async fn config_and_failover_wake(case: &Case<'_>) {
    let (a, ctl) = (case.member("a"), case.ctl());
    let config = json!({"ttl": 30}).as_object().cloned().unwrap();
    wakes(&*a, async { ctl.write_config(&config, None, TIME_LIMIT).await.unwrap() }).await;
    let request = FailoverRequest { candidate: Some("a".into()), ..FailoverRequest::default() };
    wakes(&*a, async { ctl.write_failover(&request, None, TIME_LIMIT).await.unwrap() }).await;
    wakes(&*a, case.put("sync", "{}")).await;
    wakes(&*a, case.put("initialize", "")).await;
}

fn at(lsn: u64) -> Status {
    Status { optime: Some(Lsn(lsn)), ..Status::default() }
}

async fn status_wakes_replicas_but_not_the_leader(case: &Case<'_>) {
    let (a, b) = (case.member_with_ttl("a", TTL * 6), case.member("b"));
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    wakes(&*b, async { a.write_status(&at(1), TIME_LIMIT).await.unwrap() }).await;
    sleeps(case, &*a, async { b.write_status(&at(2), TIME_LIMIT).await.unwrap() }).await;
}

async fn members_wake_by_coming_and_going_only(case: &Case<'_>) {
    let (a, b) = (case.member("a"), case.member_with_ttl("b", TTL * 6));
    wakes(&*a, async { b.touch_member(&data("x"), TIME_LIMIT).await.unwrap() }).await;
    sleeps(case, &*a, async { b.touch_member(&data("y"), TIME_LIMIT).await.unwrap() }).await;
    wakes(&*a, b.close(TIME_LIMIT)).await;
}

async fn own_writes_do_not_wake(case: &Case<'_>) {
    let a = case.member_with_ttl("a", TTL * 6);
    a.load(TIME_LIMIT).await.unwrap();
    a.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    a.write_config(&serde_json::Map::new(), None, TIME_LIMIT).await.unwrap();
    let woken = tokio::time::timeout(Duration::from_millis(300), a.changed()).await;
    assert!(woken.is_err(), "it woke");
    sleeps(case, &*a, async { a.touch_member(&data("z"), TIME_LIMIT).await.unwrap() }).await;
}

async fn a_change_between_read_and_watch_is_not_missed(case: &Case<'_>) {
    let a = case.member("a");
    a.load(TIME_LIMIT).await.unwrap();
    case.put("config", "{}").await;
    soon(a.changed()).await;
}

async fn a_change_that_was_read_does_not_wake(case: &Case<'_>) {
    let a = case.member("a");
    // The watch is open and has received the change before the read.
    wakes(&*a, case.put("config", "{}")).await;
    case.put("config", r#"{"ttl":30}"#).await;
    sleeps(case, &*a, async {}).await;
}

async fn an_abandoned_watch_loses_nothing(case: &Case<'_>) {
    let a = case.member("a");
    a.load(TIME_LIMIT).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(200), a.changed()).await.is_err());
    case.put("config", "{}").await;
    soon(a.changed()).await;
}

async fn other_clusters_do_not_wake(case: &Case<'_>) {
    let a = case.member("a");
    let neighbour = format!("/service/{}x/leader", case.scope);
    sleeps(case, &*a, case.bench.put(&neighbour, "b")).await;
}

async fn the_test_of_a_write_wakes_nobody_and_changes_no_key(case: &Case<'_>) {
    let (a, ctl) = (case.member("a"), case.ctl());
    case.put("config", "{}").await;
    let before = ctl.load(TIME_LIMIT).await.unwrap();
    sleeps(case, &*a, async {
        for _ in 0..2 {
            assert_eq!(ctl.check_write(TIME_LIMIT).await, Some(Ok(())));
        }
        assert_eq!(ctl.load(TIME_LIMIT).await.unwrap(), before);
    })
    .await;
}

async fn an_operation_is_changed_over_its_version_only_and_wakes(case: &Case<'_>) {
    let (a, b) = (case.member("a"), case.member("b"));
    let record = json!({"id": "1", "requested_by": "ann", "started_at": "2030-01-01T00:00:00Z", "state": "running",
        "kind": "restart", "pending_only": false, "timeout": 9, "turns": [], "done": 0});
    let first: Operation = serde_json::from_value(record).unwrap();
    wakes(&*b, async { assert!(a.write_operation(&first, TIME_LIMIT).await.is_ok()) }).await;
    let read = b.load_now(TIME_LIMIT).await.unwrap().operation.clone().unwrap();
    assert_eq!(read.to_json(), first.to_json());
    let second = Operation { id: "2".to_owned(), ..(*read).clone() };
    wakes(&*b, async { assert!(a.write_operation(&second, TIME_LIMIT).await.is_ok()) }).await;
    for stale in [&first, &read] {
        assert!(matches!(b.write_operation(stale, TIME_LIMIT).await, Err(DcsError::Conflict(_))));
    }
    assert_eq!(b.load_now(TIME_LIMIT).await.unwrap().operation.as_ref().unwrap().id, "2");

    let first = patroni::cluster::membership::Membership { id: "x".to_owned(), ..Default::default() };
    wakes(&*b, async { assert!(a.write_membership(&first, TIME_LIMIT).await.is_ok()) }).await;
    let read = b.load_now(TIME_LIMIT).await.unwrap().membership.clone().unwrap();
    wakes(&*b, async { assert!(a.write_membership(&read.next_version(), TIME_LIMIT).await.is_ok()) }).await;
    for stale in [&first, &read] {
        assert!(matches!(b.write_membership(stale, TIME_LIMIT).await, Err(DcsError::Conflict(_))));
    }

    let first = BackupState { ready: ["a".to_owned()].into(), ..BackupState::default() };
    wakes(&*b, async { assert!(a.write_backup(&first, TIME_LIMIT).await.is_ok()) }).await;
    let read = b.load_now(TIME_LIMIT).await.unwrap().backup.clone().unwrap();
    assert_eq!(read.to_json(), first.to_json());
    let second = BackupState { revision: read.revision, ..BackupState::default() };
    wakes(&*b, async { assert!(a.write_backup(&second, TIME_LIMIT).await.is_ok()) }).await;
    for stale in [&first, &read] {
        assert!(matches!(b.write_backup(stale, TIME_LIMIT).await, Err(DcsError::Conflict(_))));
    }

    let first = patroni::cluster::logins::Logins { counter: 1, ..Default::default() };
    wakes(&*b, async { assert!(a.write_logins(&first, TIME_LIMIT).await.is_ok()) }).await;
    assert!(b.load_now(TIME_LIMIT).await.unwrap().logins.as_ref().unwrap().is_same(&first));
    assert!(matches!(b.write_logins(&first, TIME_LIMIT).await, Err(DcsError::Conflict(_))));
}
