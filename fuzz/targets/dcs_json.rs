//! The DCS keys of a cluster. Each input line is one value, and its first byte selects the key.
#![no_main]

use libfuzzer_sys::fuzz_target;
use patroni::cluster::{Cluster, ClusterView, Failover, History, Keys, MemberData, Modes, RawKey, Revision, Status, SyncState};
use patroni::config::DynamicConfig;

const NAMES: [&str; 11] = [
    "initialize", "config", "leader", "status", "optime/leader", "failover", "sync", "history", "failsafe",
    "members/a", "members/b",
];

fuzz_target!(|data: &[u8]| {
    let keys = Keys::new("service", "fuzz");
    let named = data.split(|b| *b == b'\n').filter_map(|line| {
        let (first, value) = line.split_first()?;
        let name = NAMES[usize::from(*first) % NAMES.len()];
        read_alone(name, value);
        Some((keys.key(name), value))
    });
    let entries: Vec<(String, &[u8])> = named.collect();
    let raw = entries.iter().zip(1..).map(|((key, value), n)| RawKey {
        key,
        value,
        revision: Revision(n),
        own_session: n % 2 == 0,
    });
    let cluster = Cluster::from_keys(&keys, raw);
    let _ = (Modes::of(&cluster), cluster.system_id(), cluster.timeline(), cluster.min_version());
    for member in &cluster.members {
        let _ = (member.conn_kwargs(), member.version(), member.upstream(None), member.clonefrom());
        let tags = &member.data.tags;
        let _ = (tags.failover_priority(), tags.sync_priority(), tags.replicatefrom(), tags.published());
    }
    let _ = ClusterView::of(&cluster).to_json();
    if let Some(config) = &cluster.config {
        let _ = DynamicConfig::of_dynamic(&config.data);
    }
});

/// A parsed value survives a round trip.
fn read_alone(name: &str, value: &[u8]) {
    match name {
        "status" | "optime/leader" => {
            // An empty part is not written.
            let status = Status::parse(Status::parse(value).to_json().as_bytes());
            assert_eq!(Status::parse(status.to_json().as_bytes()), status);
        }
        "failover" => {
            let _ = Failover::parse(Revision(1), value);
        }
        "sync" => {
            // Names are written sorted.
            let sync = SyncState::parse(Some(Revision(1)), value);
            let sync = SyncState::parse(Some(Revision(1)), sync.to_json().as_bytes());
            assert_eq!(SyncState::parse(Some(Revision(1)), sync.to_json().as_bytes()), sync);
        }
        "history" => {
            if let Some(history) = History::parse(value) {
                let _ = history.next_timeline();
                assert_eq!(History::parse(history.to_json().as_bytes()), Some(history));
            }
        }
        "members/a" | "members/b" => {
            let member = MemberData::parse(value);
            assert_eq!(MemberData::parse(member.to_json().as_bytes()), member);
        }
        _ => {}
    }
}
