//! Which changes of the store a cycle should see at once (DCS-10).

use crate::cluster::{Cluster, Keys};

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It is new.
    Created,
    /// It has another value.
    Modified,
    /// It is gone: deleted or expired.
    Deleted,
}

/// Decides for one member.
#[derive(Clone, Debug)]
pub struct Wakes {
    prefix: String,
    own_member: String,
}

impl Wakes {
    /// For the member `name`.
    #[must_use]
    pub fn new(keys: &Keys, name: &str) -> Self {
        Self { prefix: keys.prefix(), own_member: format!("members/{name}") }
    }

    /// Whether this change of somebody else's hand should wake a member that leads or does not.
    ///
    /// Members publish their positions all the time, so only their coming and going counts: the leader has slots to make
    /// and to keep. `status` is written by the leader alone; replicas move their slots by it.
    #[must_use]
    pub fn wakes(&self, key: &str, change: Change, leading: bool) -> bool {
        let Some(name) = key.strip_prefix(&self.prefix) else { return false };
        match name {
            "leader" | "config" | "failover" | "sync" | "initialize" | "history" | "timeline" => true,
            "status" => !leading,
            member if member.starts_with("members/") => match change {
                Change::Created => member != self.own_member,
                Change::Modified => false,
                // Our own key expired: it must be written anew.
                Change::Deleted => true,
            },
            _ => false,
        }
    }
}

/// Whether a cycle should see the later of two readings of all keys at once.
///
/// The same changes count as in [`Wakes::wakes`], but for the keys that only a leader writes in passing: `status` and
/// `history` can wait for the next cycle.
#[must_use]
pub fn is_news(before: &Cluster, after: &Cluster) -> bool {
    let keys = |cluster: &Cluster| {
        let config = cluster.config.as_ref().map(|config| config.revision);
        let failover = cluster.failover.as_ref().map(|key| key.revision);
        (config, failover, cluster.sync.revision)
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

    // rows: DCS-10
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

    // rows: DCS-10
    #[test]
    fn what_is_news_between_two_readings() {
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
            assert_eq!(is_news(&before, &read(&after)), expected, "{name} {value:?}");
        }
        assert!(!is_news(&before, &before));
    }
}
