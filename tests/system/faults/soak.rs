//! Measures how often a healthy primary steps down while etcd and its own server stall occasionally.
//!
//! `PATRONI_FAULTS_TTL=3 PATRONI_FAULTS_MINUTES=60 cargo test --test system faults::soak -- --ignored --nocapture`
//!
//! `PATRONI_FAULTS_FAILSAFE=1` turns `failsafe_mode` on.

use super::cluster::{Cluster, Make, Mode};
use super::store;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A name, and an action that receives the cluster and its leader.
type Disturbance = (&'static str, fn(&mut Cluster, usize));

/// Each of them happens once a minute.
const DISTURBANCES: [Disturbance; 4] = [
    ("etcd's leader killed", |cluster, primary| {
        let node = store::leader().unwrap_or(primary);
        cluster.kill_store(node);
        sleep(Duration::from_secs(5));
        cluster.start_store(node);
    }),
    ("disk of etcd's leader stalls for 1 s", |cluster, primary| {
        cluster.hang_disk_of_etcd(store::leader().unwrap_or(primary), Duration::from_secs(1));
    }),
    ("etcd answers 0.3 s late", |cluster, _| {
        for _ in 0..12 {
            cluster.signal_store("STOP");
            sleep(Duration::from_millis(300));
            cluster.signal_store("CONT");
            sleep(Duration::from_millis(100));
        }
    }),
    ("PostgreSQL stalls for 1.5 s", |cluster, primary| {
        cluster.signal_server(primary, "STOP");
        sleep(Duration::from_millis(1500));
        cluster.signal_server(primary, "CONT");
    }),
];

#[apply(system_test)]
#[needs(Request, Network)]
fn step_downs_of_a_healthy_primary() {
    let minutes = std::env::var("PATRONI_FAULTS_MINUTES").map_or(60, |text| text.parse().unwrap());
    let make =
        Make { failsafe: std::env::var_os("PATRONI_FAULTS_FAILSAFE").is_some(), ..Make::ours(Mode::Asynchronous) };
    let mut cluster = Cluster::start("faults-soak", make);
    let mut step_downs = DISTURBANCES.map(|(name, _)| (name, 0));
    for minute in 1..=minutes {
        for ((_, disturb), (_, count)) in DISTURBANCES.iter().zip(&mut step_downs) {
            let end = Instant::now() + Duration::from_secs(15);
            cluster.wait_healthy(120);
            let mut primary = 0;
            cluster.wait("a leader", 30, || cluster.leader().inspect(|node| primary = *node).is_some());
            // With new WAL the members write to etcd, which then needs its disk.
            super::workload::ask(&cluster.ways(primary).socket, "SELECT txid_current()::text");
            let postmaster = cluster.postmaster(primary);
            disturb(&mut cluster, primary);
            sleep(end.saturating_duration_since(Instant::now()));
            *count += u32::from(cluster.postmaster(primary) != postmaster);
        }
        println!("ttl {}, {minute} minutes, step-downs: {step_downs:?}", cluster.make.ttl);
    }
}
