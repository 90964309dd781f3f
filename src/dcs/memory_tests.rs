//! Virtual time and fault injection in the in-memory DCS. The DCS contract is tested in `tests/system/dcs_conformance/mod.rs`.

use crate::clock::Clock;
use crate::cluster::{Keys, MemberData};
use crate::dcs::{Dcs, DcsError};
use crate::memory_dcs::{Fate, Faults, Loss, MemoryStore};
use crate::types::Wall;
use std::sync::Arc;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(30);
const TIME_LIMIT: Duration = Duration::from_secs(10);

fn store() -> (MemoryStore, Keys) {
    (MemoryStore::new(Clock::tokio(Wall::UNIX_EPOCH)), Keys::new("service", "demo"))
}

fn always(fate: Fate) -> Option<Faults> {
    Some(Arc::new(move |name| if name == "a" { fate } else { Fate::default() }))
}

#[tokio::test(start_paused = true)]
async fn a_refused_connection_is_surely_not_done_and_a_lost_response_is_perhaps_done() {
    let (store, keys) = store();
    let (a, b) = (store.session(&keys, "a", TTL), store.session(&keys, "b", TTL));
    store.set_faults(always(Fate { loss: Loss::Connection, ..Fate::default() }));
    assert!(matches!(a.acquire_leader(TIME_LIMIT).await, Err(DcsError::Unreachable(_))));
    store.set_faults(always(Fate { loss: Loss::Request, ..Fate::default() }));
    assert!(matches!(a.acquire_leader(TIME_LIMIT).await, Err(DcsError::Unknown(_))));
    assert!(matches!(a.load(TIME_LIMIT).await, Err(DcsError::Unreachable(_))));
    assert!(b.load(TIME_LIMIT).await.unwrap().is_unlocked());
    store.set_faults(always(Fate { loss: Loss::Reply, ..Fate::default() }));
    assert!(matches!(a.acquire_leader(TIME_LIMIT).await, Err(DcsError::Unknown(_))));
    assert!(b.load(TIME_LIMIT).await.unwrap().leader_name().is_some_and(|n| *n == "a"));
}

#[tokio::test(start_paused = true)]
async fn a_late_request_is_applied_after_the_client_timed_out() {
    let (store, keys) = store();
    let a = store.session(&keys, "a", TTL);
    store.set_faults(always(Fate { request: TIME_LIMIT * 2, ..Fate::default() }));
    assert!(matches!(a.acquire_leader(TIME_LIMIT).await, Err(DcsError::Unknown(_))));
    assert!(store.entries().is_empty());
    tokio::time::sleep(TIME_LIMIT * 2).await;
    assert_eq!(store.entries().get("/service/demo/leader").map(String::as_str), Some("a"));
}

#[tokio::test(start_paused = true)]
async fn the_lease_counts_from_before_the_request() {
    let clock = Clock::tokio(Wall::UNIX_EPOCH);
    let store = MemoryStore::new(clock.clone());
    let a = store.session(&Keys::new("service", "demo"), "a", TTL);
    let before = clock.mono();
    store.set_faults(always(Fate { request: Duration::from_secs(2), reply: Duration::from_secs(3), loss: Loss::None }));
    assert_eq!(a.acquire_leader(TIME_LIMIT).await.unwrap().until, before + TTL);
    assert_eq!(clock.mono(), before + Duration::from_secs(5));
    // The DCS counts from the arrival of the request, so its lease never expires before ours.
    store.set_faults(None);
    tokio::time::sleep(TTL - Duration::from_secs(4)).await;
    assert_eq!(store.entries().len(), 1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(store.entries().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_cut_watch_reports_nothing_and_counts_as_changed_when_restored() {
    let (store, keys) = store();
    let (a, b) = (store.session(&keys, "a", TTL), store.session(&keys, "b", TTL));
    a.load(TIME_LIMIT).await.unwrap();
    store.cut("a", true);
    b.acquire_leader(TIME_LIMIT).await.unwrap();
    let hour = Duration::from_secs(3600);
    assert!(tokio::time::timeout(hour, a.changed()).await.is_err());
    store.cut("a", false);
    assert!(tokio::time::timeout(hour, a.changed()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn an_hour_of_expiry_and_watching_takes_no_time() {
    let (store, keys) = store();
    let (a, b) = (store.session(&keys, "a", TTL), store.session(&keys, "b", TTL));
    for _ in 0..120 {
        b.touch_member(&MemberData::default(), TIME_LIMIT).await.unwrap();
        a.load(TIME_LIMIT).await.unwrap();
        // b's key is not renewed. Its expiry wakes a.
        assert!(tokio::time::timeout(TTL * 2, a.changed()).await.is_ok());
        assert!(a.load(TIME_LIMIT).await.unwrap().members.is_empty());
    }
}
