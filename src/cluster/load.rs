//! Builds a [`Cluster`] from DCS entries. Shared by all DCS back ends.

use super::backup::BackupState;
use super::logins::Logins;
use super::membership::Membership;
use super::{
    Cluster, ClusterConfig, Failover, History, Keys, Leader, Member, MemberData, Operation, Revision, Status,
    SyncState, TimelineState,
};
use crate::types::MemberName;
use indexmap::IndexMap;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The clusters of a Citus cluster by group.
pub type Groups = BTreeMap<u32, Cluster>;

/// One key as returned by the DCS.
#[derive(Clone, Copy, Debug)]
pub struct RawKey<'a> {
    /// The full key, including the prefix.
    pub key: &'a str,
    pub value: &'a [u8],
    pub revision: Revision,
    /// Whether the key is attached to this agent's current session or lease.
    pub own_session: bool,
}

impl Cluster {
    /// Builds the view from the entries under the prefix of `keys`. Other entries and unknown keys are ignored.
    #[must_use]
    pub fn from_keys<'a>(keys: &Keys, entries: impl IntoIterator<Item = RawKey<'a>>) -> Self {
        Self::default().with_keys(keys, entries)
    }

    /// The view after these keys were written. `optime/leader` is used unless `status` is among them.
    #[must_use]
    pub fn with_keys<'a>(self, keys: &Keys, entries: impl IntoIterator<Item = RawKey<'a>>) -> Self {
        let prefix = keys.prefix();
        let mut cluster = self;
        let mut legacy_optime = None;
        let mut has_status = false;
        for entry in entries {
            let Some(name) = entry.key.strip_prefix(&prefix) else { continue };
            let text = || String::from_utf8_lossy(entry.value).into_owned();
            match name {
                "initialize" => cluster.initialize = Some(text()),
                "config" => cluster.config = Some(config(&entry)),
                "leader" => cluster.leader = Some(leader(&entry)),
                "status" => {
                    has_status = true;
                    cluster.status = Status::parse(entry.value);
                }
                "optime/leader" => legacy_optime = Some(Status::parse(entry.value)),
                "failover" => cluster.failover = Some(Failover::parse(entry.revision, entry.value)),
                "sync" => cluster.sync = SyncState::parse(Some(entry.revision), entry.value),
                "history" => cluster.history = History::parse(entry.value).map(Arc::new),
                "timeline" => cluster.timeline_state = TimelineState::parse(entry.revision, entry.value),
                "failsafe" => cluster.failsafe = failsafe(entry.value),
                "operation" => cluster.operation = Some(Arc::new(Operation::parse(entry.revision, entry.value))),
                "backup" => {
                    let state = BackupState::parse(entry.revision, entry.value);
                    let catalog = state.catalog.as_ref().filter(|_| state.disabled.is_none());
                    cluster.has_backup = catalog.is_some_and(|catalog| !catalog.backups.is_empty());
                    cluster.backup = Some(Arc::new(state));
                }
                "membership" => cluster.membership = Some(Arc::new(Membership::parse(entry.revision, entry.value))),
                "logins" => cluster.logins = Some(Arc::new(Logins::parse(entry.revision, entry.value))),
                other => {
                    if let Some(member) = member(other, &entry) {
                        cluster.members.retain(|known| known.name != member.name);
                        cluster.members.push(member);
                    }
                }
            }
        }
        if let Some(legacy) = legacy_optime.filter(|_| !has_status) {
            cluster.status = legacy;
        }
        cluster.members.sort_by(|a, b| a.name.cmp(&b.name));
        cluster
    }
}

/// Builds the cluster of each group from the entries under the prefix of `keys`. Entries outside a group are ignored.
#[must_use]
pub fn groups_from_keys<'a>(keys: &Keys, entries: impl IntoIterator<Item = RawKey<'a>>) -> Groups {
    let prefix = keys.prefix();
    let mut groups: BTreeMap<u32, Vec<RawKey<'a>>> = BTreeMap::new();
    for entry in entries {
        let folder = entry.key.strip_prefix(&prefix).and_then(|rest| rest.split_once('/')).map(|(folder, _)| folder);
        if let Some(number) = folder.and_then(group_number) {
            groups.entry(number).or_default().push(entry);
        }
    }
    groups.into_iter().map(|(number, entries)| (number, Cluster::from_keys(&keys.of_group(number), entries))).collect()
}

/// "01" and "+1" are not group numbers.
fn group_number(folder: &str) -> Option<u32> {
    folder.parse::<u32>().ok().filter(|number| number.to_string() == folder)
}

/// A cluster of a namespace, or one group of a Citus cluster.
#[derive(Clone, Debug)]
pub struct NamedCluster {
    pub name: String,
    pub group: Option<u32>,
    pub cluster: Cluster,
}

/// Builds the clusters of a namespace, sorted by name and group. A directory is a cluster if it has a member key, `config`
/// or `initialize`. A name can contain slashes.
#[must_use]
pub fn clusters_from_keys<'a>(namespace: &str, entries: impl IntoIterator<Item = RawKey<'a>>) -> Vec<NamedCluster> {
    let prefix = Keys::new(namespace, "").prefix();
    let entries: BTreeMap<&str, RawKey<'a>> = entries.into_iter().map(|entry| (entry.key, entry)).collect();
    let directory = |key: &'a str| match key.strip_prefix(&prefix)?.rsplit_once('/')? {
        (parent, _) if let Some(directory) = parent.strip_suffix("/members") => Some(directory),
        (directory, name) => matches!(name, "config" | "initialize").then_some(directory),
    };
    let directories: BTreeSet<&str> = entries.values().filter_map(|entry| directory(entry.key)).collect();
    let named = |directory: &str| {
        let keys = Keys::new(namespace, directory);
        let own = keys.prefix();
        let below = entries.range(own.as_str()..).take_while(|(key, _)| key.starts_with(&own));
        let cluster = Cluster::from_keys(&keys, below.map(|(_, entry)| *entry));
        let grouped = directory.rsplit_once('/').and_then(|(name, last)| Some((name, Some(group_number(last)?))));
        let (name, group) = grouped.unwrap_or((directory, None));
        NamedCluster { name: name.to_owned(), group, cluster }
    };
    let mut clusters: Vec<_> = directories.into_iter().map(named).collect();
    clusters.sort_by(|a, b| (&a.name, a.group).cmp(&(&b.name, b.group)));
    clusters
}

fn config(entry: &RawKey<'_>) -> ClusterConfig {
    let data = match serde_json::from_slice(entry.value) {
        Ok(Value::Object(data)) => data,
        _ => serde_json::Map::new(),
    };
    ClusterConfig { revision: entry.revision, data: Arc::new(data) }
}

fn leader(entry: &RawKey<'_>) -> Leader {
    let name = MemberName::new(&String::from_utf8_lossy(entry.value));
    Leader { name, own_session: entry.own_session, revision: entry.revision }
}

fn failsafe(value: &[u8]) -> Option<IndexMap<String, String>> {
    match serde_json::from_slice(value) {
        Ok(Value::Object(map)) => {
            Some(map.into_iter().filter_map(|(name, url)| url.as_str().map(|u| (name, u.to_owned()))).collect())
        }
        _ => None,
    }
}

fn member(name: &str, entry: &RawKey<'_>) -> Option<Member> {
    let name = name.strip_prefix("members/").filter(|n| !n.contains('/'))?;
    Some(Member {
        name: MemberName::new(name),
        revision: entry.revision,
        own_session: entry.own_session,
        data: MemberData::parse(entry.value),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Lsn, Timeline};

    fn cluster(entries: &[(&str, &str)]) -> Cluster {
        let keys = Keys::new("service", "demo");
        let entries: Vec<(String, &str)> = entries.iter().map(|(n, v)| (keys.key(n), *v)).collect();
        Cluster::from_keys(
            &keys,
            entries.iter().zip(1..).map(|((key, value), n)| RawKey {
                key,
                value: value.as_bytes(),
                revision: Revision(n),
                own_session: n == 2,
            }),
        )
    }

    #[test]
    fn every_key_is_loaded_into_its_field() {
        let c = cluster(&[
            ("initialize", "7123456789012345678"),
            ("leader", "b"),
            ("config", r#"{"ttl":30}"#),
            ("status", r#"{"optime":5}"#),
            ("optime/leader", "4"),
            ("failover", "{}"),
            ("sync", r#"{"leader":"b"}"#),
            ("history", r#"[[1,2,"r"]]"#),
            ("failsafe", r#"{"a":"http://a","b":5}"#),
            ("members/b", r#"{"state":"running"}"#),
            ("members/a", "{"),
            ("members/x/y", "{}"),
            ("unknown", "{}"),
        ]);
        assert_eq!(c.system_id().map(|id| id.0), Some(7_123_456_789_012_345_678));
        let leader = c.leader.as_ref().unwrap();
        assert_eq!((leader.name.as_str(), leader.own_session, leader.revision), ("b", true, Revision(2)));
        assert_eq!(c.config.as_ref().unwrap().data.len(), 1);
        assert_eq!((c.last_lsn(), c.timeline()), (Lsn(5), Timeline(2)));
        assert!(c.failover.as_ref().unwrap().is_empty());
        assert_eq!(c.sync.revision, Some(Revision(7)));
        assert_eq!(c.failsafe.as_ref().unwrap().len(), 1);
        assert_eq!(c.members.iter().map(|m| m.name.as_str()).collect::<Vec<_>>(), ["a", "b"]);
        assert!(c.leader_member().is_some_and(Member::is_running));
    }

    #[test]
    fn the_legacy_position_counts_only_without_status() {
        assert_eq!(cluster(&[("optime/leader", "4")]).last_lsn(), Lsn(4));
        assert_eq!(cluster(&[("optime/leader", "4"), ("status", "{")]).last_lsn(), Lsn(0));
        assert_eq!(cluster(&[("history", "x")]).timeline(), Timeline(0));
        assert_eq!(cluster(&[("history", "[]")]).timeline(), Timeline(1));
    }

    #[test]
    fn garbage_is_absent_or_empty() {
        let c = cluster(&[("config", "[]"), ("failsafe", "7"), ("sync", "x"), ("leader", "")]);
        assert!(c.config.as_ref().unwrap().data.is_empty());
        assert!(c.failsafe.is_none() && c.sync.is_empty() && c.is_unlocked());
        assert!(!c.is_empty() && cluster(&[]).is_empty());
    }

    #[test]
    fn each_group_has_its_cluster() {
        let keys = Keys::new("service", "demo");
        let names =
            ["0/leader", "0/members/a", "12/members/c", "12/leader", "leader", "01/leader", "x/leader", "+1/leader"];
        let all: Vec<String> = names.iter().map(|name| keys.key(name)).collect();
        let raw = all.iter().map(|key| RawKey { key, value: b"c", revision: Revision(1), own_session: false });
        let groups = groups_from_keys(&keys, raw);
        assert_eq!(groups.keys().copied().collect::<Vec<_>>(), [0, 12]);
        assert!(groups.values().all(|cluster| cluster.leader_name().is_some() && cluster.members.len() == 1));
    }

    proptest::proptest! {
        #[test]
        fn no_entries_break_it(entries: Vec<(String, Vec<u8>)>, known in 0..10usize) {
            let keys = Keys::new("service", "demo");
            let names = ["initialize", "config", "leader", "status", "failover", "sync", "history", "failsafe", "operation", "members/a"];
            let entries: Vec<(String, Vec<u8>)> = entries.into_iter().map(|(n, v)| (if n.len() > 3 { keys.key(names[known]) } else { keys.key(&n) }, v)).collect();
            let _ = Cluster::from_keys(&keys, entries.iter().map(|(key, value)| RawKey { key, value, revision: Revision(1), own_session: false }));
        }
    }

    #[test]
    fn a_namespace_has_clusters_and_groups() {
        let keys = "a/config a/members/config a/optime/leader ab/members/m citus/10/config citus/2/members/m 7/initialize \
                    team/prod/config config stray/key";
        let keys: Vec<String> = keys.split(' ').map(|key| format!("/service/{key}")).collect();
        let raw = |key| RawKey { key, value: b"{}", revision: Revision(1), own_session: false };
        let entries = keys.iter().map(String::as_str).chain(["/other/b/config"]).map(raw);
        let found = clusters_from_keys("service/", entries);
        let found: Vec<_> = found.iter().map(|it| (it.name.as_str(), it.group, it.cluster.members.len())).collect();
        let citus = [("citus", Some(2), 1), ("citus", Some(10), 0)];
        assert_eq!(
            found,
            [("7", None, 0), ("a", None, 1), ("ab", None, 1), citus[0], citus[1], ("team/prod", None, 0)]
        );
    }
}
