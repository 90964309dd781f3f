//! One contract for every DCS. The same cases run on all implementations. Server faults, authentication and TLS have
//! additional tests.
//!
//! etcd and Consul are taken from PATH, and ZooKeeper from its Debian package.

mod bench;
mod cases;
mod consul;
mod etcd;
mod etcd2;
mod etcd_cache;
mod etcd_clusters;
mod etcd_faults;
mod etcd_health;
mod etcd_renewal;
mod group_cases;
pub mod kubernetes;
mod proxy;
mod python;
mod raft;
mod raft_programs;
mod watch_cases;
mod zookeeper;
mod zookeeper_access;

use crate::common::memory_dcs::MemoryStore;
use bench::{EtcdBench, MemoryBench, TIME_LIMIT};
use patroni::clock::Clock;
use patroni::cluster::Keys;
use patroni::dcs::Dcs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

#[apply(system_test)]
fn the_store_in_memory_keeps_the_contract() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        bench::run_all(&MemoryBench::new()).await;
    });
}

#[apply(system_test)]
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
                        while session.acquire_leader(TIME_LIMIT).await.is_err() {
                            session.load(TIME_LIMIT).await.unwrap();
                            tokio::select! { () = session.changed() => {}, () = tokio::time::sleep(TIME_LIMIT) => {} }
                        }
                        assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0);
                        holders.fetch_sub(1, Ordering::SeqCst);
                        session.release_leader(TIME_LIMIT).await.unwrap();
                    }
                });
            });
        }
    });
}

#[apply(system_test)]
#[real_time]
async fn etcd_keeps_the_contract() {
    let server = etcd::Server::start(&[]).await;
    bench::run_all(&EtcdBench::new(server)).await;
}

#[apply(system_test)]
#[real_time]
async fn etcd_by_its_version_2_keeps_the_contract() {
    let bench = etcd2::Etcd2Bench::start().await;
    bench::run_all(&bench).await;
}

#[apply(system_test)]
#[real_time]
async fn a_node_alone_keeps_the_contract() {
    bench::run_all(&raft::RaftBench::new(1).await).await;
}

#[apply(system_test)]
#[real_time]
async fn three_nodes_keep_the_contract() {
    bench::run_all(&raft::RaftBench::new(3).await).await;
}

#[apply(system_test)]
#[real_time]
async fn zookeeper_keeps_the_contract() {
    let server = zookeeper::Server::start();
    bench::run_all(&zookeeper::ZooKeeperBench(server)).await;
}

#[apply(system_test)]
#[needs(Consul)]
#[real_time]
async fn consul_keeps_the_contract() {
    let server = consul::Server::start(serde_json::json!({})).await;
    bench::run_all(&consul::ConsulBench(server)).await;
}
