//! When an etcd v3 member reads the DCS, and when it uses the cache that its watch maintains.

use crate::dcs_conformance::bench::{TIME_LIMIT, data, soon};
use crate::dcs_conformance::etcd::{Server, settings, store};
use crate::dcs_conformance::proxy::Proxy;
use patroni::clock::Clock;
use patroni::dcs::{Dcs, connect};
use std::sync::Arc;
use std::time::Duration;

const BRIEF: Duration = Duration::from_millis(500);

/// A leader that has opened its watch and then read the DCS.
async fn leader(proxy: &Proxy, other: &dyn Dcs, ttl: u64) -> Arc<dyn Dcs> {
    let dcs = member(proxy.host(), "a", ttl);
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    dcs.load(TIME_LIMIT).await.unwrap();
    other.touch_member(&data("first"), TIME_LIMIT).await.unwrap();
    soon(dcs.changed()).await;
    let watching = Arc::clone(&dcs);
    tokio::spawn(async move {
        loop {
            watching.changed().await;
        }
    });
    dcs.load(TIME_LIMIT).await.unwrap();
    dcs
}

fn member(host: String, name: &str, ttl: u64) -> Arc<dyn Dcs> {
    let mut etcd = store(&[host]);
    etcd.use_proxies = true;
    let mut settings = settings("demo", name, etcd);
    settings.global.ttl = Duration::from_secs(ttl);
    connect(&settings, Clock::system()).unwrap()
}

#[apply(system_test)]
async fn a_quiet_cycle_needs_no_read_until_a_request_fails() {
    for (ttl, is_cached) in [(60, true), (19, false)] {
        let server = Server::start(&[]).await;
        let (proxy, other) = (Proxy::start(server.host()).await, member(server.host(), "b", 60));
        let dcs = leader(&proxy, &*other, ttl).await;
        other.touch_member(&data("second"), TIME_LIMIT).await.unwrap();
        soon(async {
            while dcs.load(TIME_LIMIT).await.unwrap().member("b").unwrap().data.api_url.as_deref() != Some("second") {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
        proxy.swallow(true);
        assert_eq!(dcs.load(BRIEF).await.is_ok(), is_cached);
        assert!(dcs.renew_leader(BRIEF).await.is_err());
        assert!(dcs.load(BRIEF).await.is_err());
    }
}

#[apply(system_test)]
async fn a_read_may_exceed_the_default_limit_of_grpc() {
    let server = Server::start(&[]).await;
    let large = data(&"x".repeat(1 << 20));
    for name in ["a", "b", "c", "d", "e"] {
        member(server.host(), name, 60).touch_member(&large, TIME_LIMIT).await.unwrap();
    }
    assert_eq!(member(server.host(), "f", 60).load(TIME_LIMIT).await.unwrap().members.len(), 5);
}

#[apply(system_test)]
async fn a_member_reads_what_it_has_written() {
    let server = Server::start(&[]).await;
    let (proxy, other) = (Proxy::start(server.host()).await, member(server.host(), "b", 60));
    let dcs = leader(&proxy, &*other, 60).await;
    for round in 0..50 {
        dcs.touch_member(&data(&round.to_string()), TIME_LIMIT).await.unwrap();
        assert_eq!(dcs.load(TIME_LIMIT).await.unwrap().member("a").unwrap().data.api_url, Some(round.to_string()));
    }
    dcs.release_leader(TIME_LIMIT).await.unwrap();
    assert!(dcs.load(TIME_LIMIT).await.unwrap().is_unlocked());
}

#[apply(system_test)]
async fn a_standby_sees_the_end_of_the_lock_without_an_event() {
    let server = Server::start(&[]).await;
    let (leader, standby) = (member(server.host(), "a", 60), member(server.host(), "b", 60));
    standby.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    standby.load(TIME_LIMIT).await.unwrap();
    leader.acquire_leader(TIME_LIMIT).await.unwrap();
    // The watch stays open, but its events are no longer applied.
    soon(standby.changed()).await;
    assert!(!standby.load(TIME_LIMIT).await.unwrap().is_unlocked());
    leader.release_leader(TIME_LIMIT).await.unwrap();
    assert!(standby.load(TIME_LIMIT).await.unwrap().is_unlocked());
}

#[apply(system_test)]
async fn an_idle_standby_reads_no_values_and_misses_no_change() {
    let server = Server::start(&[]).await;
    let proxy = Proxy::start(server.host()).await;
    let (leader, standby) = (member(server.host(), "a", 60), member(proxy.host(), "b", 60));
    leader.touch_member(&data("first"), TIME_LIMIT).await.unwrap();
    standby.load(TIME_LIMIT).await.unwrap();
    leader.acquire_leader(TIME_LIMIT).await.unwrap();
    // The watch stays open, but its events are no longer applied.
    soon(standby.changed()).await;
    let url = async || standby.load(TIME_LIMIT).await.unwrap().member("a").unwrap().data.api_url.clone().unwrap();
    assert_eq!(url().await, "first");
    let before = proxy.times_carried("first");
    for _ in 0..3 {
        server.client().await.put("/service/other/leader", "x", None).await.unwrap();
        assert_eq!(url().await, "first");
    }
    assert_eq!(proxy.times_carried("first"), before);
    leader.touch_member(&data("second"), TIME_LIMIT).await.unwrap();
    assert_eq!(url().await, "second");
    leader.release_leader(TIME_LIMIT).await.unwrap();
    assert!(standby.load(TIME_LIMIT).await.unwrap().is_unlocked());
}
