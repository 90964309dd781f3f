//! One contract for every DCS. The same cases run on all implementations. Server faults, authentication and TLS have
//! additional tests.
//!
//! etcd and Consul are taken from PATH, and ZooKeeper from its Debian package. The tests of a missing server are
//! skipped with a message.

#![allow(clippy::unwrap_used, clippy::expect_used)]

#[path = "dcs_conformance/bench.rs"]
mod bench;
#[path = "dcs_conformance/cases.rs"]
mod cases;
#[path = "dcs_conformance/consul.rs"]
mod consul;
#[path = "dcs_conformance/etcd.rs"]
mod etcd;
#[path = "dcs_conformance/etcd2.rs"]
mod etcd2;
#[path = "dcs_conformance/etcd_cache.rs"]
mod etcd_cache;
#[path = "dcs_conformance/etcd_faults.rs"]
mod etcd_faults;
#[path = "dcs_conformance/etcd_health.rs"]
mod etcd_health;
#[path = "dcs_conformance/etcd_renewal.rs"]
mod etcd_renewal;
#[path = "dcs_conformance/group_cases.rs"]
mod group_cases;
#[path = "common/kube_api.rs"]
mod kube_api;
#[path = "dcs_conformance/kubernetes.rs"]
mod kubernetes;
#[path = "common/ports.rs"]
mod ports;
#[path = "dcs_conformance/proxy.rs"]
mod proxy;
#[path = "dcs_conformance/python.rs"]
mod python;
#[path = "dcs_conformance/raft.rs"]
mod raft;
#[path = "dcs_conformance/raft_programs.rs"]
mod raft_programs;
#[path = "common/signal.rs"]
mod signal;
#[path = "common/skip.rs"]
mod skip;
#[path = "common/settings.rs"]
mod test_settings;
#[path = "dcs_conformance/watch_cases.rs"]
mod watch_cases;
#[path = "dcs_conformance/zookeeper.rs"]
mod zookeeper;
#[path = "dcs_conformance/zookeeper_access.rs"]
mod zookeeper_access;

use bench::{BUDGET, EtcdBench, MemoryBench};
use patroni::clock::Clock;
use patroni::cluster::Keys;
use patroni::dcs::Dcs;
use patroni::dcs::memory::MemoryStore;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

#[test]
fn the_store_in_memory_keeps_the_contract() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        bench::run_all(&MemoryBench::new()).await;
    });
}

#[test]
fn the_store_in_memory_serves_threads_with_runtimes_of_their_own() {
    let store = MemoryStore::new(Clock::system());
    let holders = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for name in ["a", "b", "c"] {
            let session = store.session(&Keys::new("service", "threads"), name, Duration::from_secs(60));
            let holders = &holders;
            scope.spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                runtime.block_on(async {
                    for _ in 0..50 {
                        while session.acquire_leader(BUDGET).await.is_err() {
                            session.load(BUDGET).await.unwrap();
                            tokio::select! { () = session.changed() => {}, () = tokio::time::sleep(BUDGET) => {} }
                        }
                        assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0);
                        holders.fetch_sub(1, Ordering::SeqCst);
                        session.release_leader(BUDGET).await.unwrap();
                    }
                });
            });
        }
    });
}

#[tokio::test]
async fn etcd_keeps_the_contract() {
    let Some(server) = etcd::Server::start(&[]).await else { return };
    bench::run_all(&EtcdBench::new(server)).await;
}

#[tokio::test]
async fn etcd_by_its_version_2_keeps_the_contract() {
    let Some(bench) = etcd2::Etcd2Bench::start().await else { return };
    bench::run_all(&bench).await;
}

#[tokio::test]
async fn a_node_alone_keeps_the_contract() {
    bench::run_all(&raft::RaftBench::new(1).await).await;
}

#[tokio::test]
async fn three_nodes_keep_the_contract() {
    bench::run_all(&raft::RaftBench::new(3).await).await;
}

#[tokio::test]
async fn zookeeper_keeps_the_contract() {
    let Some(server) = zookeeper::Server::start() else { return };
    bench::run_all(&zookeeper::ZooKeeperBench(server)).await;
}

#[tokio::test]
async fn consul_keeps_the_contract() {
    let Some(server) = consul::Server::start(serde_json::json!({})).await else { return };
    bench::run_all(&consul::ConsulBench(server)).await;
}
