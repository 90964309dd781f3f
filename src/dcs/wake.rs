//! Which DCS changes start a cycle immediately.

use crate::cluster::{Cluster, Keys};

/// The keys whose changes may start a cycle, besides those of the members.
pub const WATCHED: [&str; 12] = [
    "leader",
    "config",
    "failover",
    "sync",
    "initialize",
    "history",
    "timeline",
    "operation",
    "membership",
    "backup",
    "logins",
    "status",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Created,
    Modified,
    /// Deleted or expired.
    Deleted,
}

#[derive(Clone, Debug)]
pub struct Wakes {
    prefix: String,
    own_member: String,
}

impl Wakes {
    #[must_use]
    pub fn new(keys: &Keys, name: &str) -> Self {
        Self { prefix: keys.prefix(), own_member: format!("members/{name}") }
    }

    /// Whether this change by another client should wake this member.
    ///
    /// Members publish their WAL positions constantly, so only joining and leaving count: the leader has to create and
    /// retain slots. Only the leader writes `status`; standbys use it to advance their slots.
    #[must_use]
    pub fn wakes(&self, key: &str, change: Change, leading: bool) -> bool {
        let Some(name) = key.strip_prefix(&self.prefix) else { return false };
        match name {
            "status" => !leading,
            name if WATCHED.contains(&name) => true,
            member if member.starts_with("members/") => match change {
                Change::Created => member != self.own_member,
                Change::Modified => false,
                // If our own key expired, it must be written again.
                Change::Deleted => true,
            },
            _ => false,
        }
    }
}

/// Whether the difference between two reads of all keys should start a cycle.
///
/// The same changes count as in `Wakes::wakes`, except that `status`, `history` and `timeline` wait for the next
/// cycle.
#[must_use]
pub fn should_wake(before: &Cluster, after: &Cluster) -> bool {
    let keys = |cluster: &Cluster| {
        let config = cluster.config.as_ref().map(|config| config.revision);
        let failover = cluster.failover.as_ref().map(|key| key.revision);
        let operation = cluster.operation.as_ref().map(|operation| operation.revision);
        let membership = cluster.membership.as_ref().map(|membership| membership.revision);
        let backup = cluster.backup.as_ref().map(|backup| backup.revision);
        let logins = cluster.logins.as_ref().map(|logins| logins.revision);
        (config, failover, cluster.sync.revision, operation, membership, backup, logins)
    };
    let names = |cluster: &Cluster| cluster.members.iter().map(|member| member.name.clone()).collect::<Vec<_>>();
    before.leader_name() != after.leader_name()
        || before.initialize != after.initialize
        || keys(before) != keys(after)
        || names(before) != names(after)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{RawKey, Revision};

    #[test]
    fn what_wakes_and_what_does_not() {
        let wakes = Wakes::new(&Keys::new("service", "demo"), "me");
        use Change::{Created, Deleted, Modified};
        for (name, change, leading, expected) in [
            ("leader", Deleted, false, true),
            ("leader", Created, true, true),
            ("config", Modified, true, true),
            ("failover", Modified, true, true),
            ("sync", Modified, false, true),
            ("initialize", Created, false, true),
            ("history", Modified, false, true),
            ("status", Modified, true, false),
            ("status", Modified, false, true),
            ("failsafe", Modified, false, false),
            ("optime/leader", Modified, false, false),
            ("members/other", Created, true, true),
            ("members/other", Modified, true, false),
            ("members/other", Deleted, true, true),
            ("members/me", Created, false, false),
            ("members/me", Deleted, false, true),
        ] {
            let key = format!("/service/demo/{name}");
            assert_eq!(wakes.wakes(&key, change, leading), expected, "{name} {change:?} {leading}");
        }
        assert!(!wakes.wakes("/service/other/leader", Created, false));
    }

    #[test]
    fn relevant_differences_between_two_reads() {
        let keys = Keys::new("service", "demo");
        let read = |entries: &[(&str, &str, u64)]| {
            let entries: Vec<_> =
                entries.iter().map(|(name, value, n)| (keys.key(name), *value, Revision(*n))).collect();
            let raw = entries.iter().map(|(key, value, revision)| RawKey {
                key,
                value: value.as_bytes(),
                revision: *revision,
                own_session: false,
            });
            Cluster::from_keys(&keys, raw)
        };
        let first = [
            ("leader", "a", 1),
            ("config", "{}", 1),
            ("failover", "{}", 1),
            ("sync", "{}", 1),
            ("initialize", "1", 1),
            ("status", "{}", 1),
            ("members/a", "{}", 1),
        ];
        let before = read(&first);
        for (name, value, expected) in [
            ("leader", Some("b"), true),
            ("leader", Some("a"), false),
            ("leader", None, true),
            ("config", Some("{}"), true),
            ("failover", Some("{}"), true),
            ("sync", Some("{}"), true),
            ("initialize", None, true),
            ("status", Some(r#"{"optime":5}"#), false),
            ("members/a", Some(r#"{"xlog_location":5}"#), false),
            ("members/a", None, true),
            ("members/b", Some("{}"), true),
        ] {
            let others = first.iter().filter(|entry| entry.0 != name).copied();
            let after: Vec<_> = others.chain(value.map(|value| (name, value, 2))).collect();
            assert_eq!(should_wake(&before, &read(&after)), expected, "{name} {value:?}");
        }
        assert!(!should_wake(&before, &before));
    }
}
