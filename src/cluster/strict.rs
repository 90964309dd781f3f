//! Strict mode as the default of a cluster from `patroni init`.
//!
//! Each server records in its entry of the `membership` key that it may confirm commits, and that it has had data. The
//! record outlasts its agent and its data, so neither an outage nor a restore or an upgrade turns the default off.

use super::Cluster;
use super::membership::Enrolled;
use crate::config::DynamicConfig;
use crate::config::settings::SynchronousMode;
use serde_json::Map;

/// With this many servers, commits go on while any one of them is down.
pub const STRICT_FROM: usize = 3;

impl Cluster {
    fn confirming_entries(&self) -> impl Iterator<Item = (&String, &Enrolled)> {
        let servers = self.enrolled().into_iter().flat_map(|membership| membership.regular_servers());
        servers.filter(|(_, server)| server.confirms.is_some())
    }

    /// The enrolled servers that may confirm commits, including those that are being copied.
    #[must_use]
    pub fn confirming_servers(&self) -> Vec<&str> {
        self.confirming_entries().map(|(name, _)| name.as_str()).collect()
    }

    /// Whether [`DynamicConfig::with_strict_defaults`] applies.
    #[must_use]
    pub fn is_strict_by_default(&self) -> bool {
        self.is_strict_without("")
    }

    /// Whether the default would apply if this server did not count. A new cluster does not wait for its first copy.
    #[must_use]
    pub fn is_strict_without(&self, member: &str) -> bool {
        let others = || self.confirming_entries().filter(|(name, _)| *name != member);
        others().count() >= STRICT_FROM && others().filter(|(_, server)| server.has_had_data()).count() >= 2
    }

    /// Whether the default is in effect, and ends if this server no longer counts.
    #[must_use]
    pub fn ends_strict_mode(&self, member: &str) -> bool {
        let global = self.global().0;
        global.strict_is_unset && global.synchronous_mode_strict && !self.is_strict_without(member)
    }

    /// Whether the operator has suspended strict mode until a standby confirms commits.
    #[must_use]
    pub fn commits_alone(&self) -> bool {
        self.operation.as_ref().is_some_and(|operation| operation.commits_alone())
    }

    /// Whether commits wait while the primary has no standby.
    #[must_use]
    pub fn needs_standby(&self) -> bool {
        let global = self.global().0;
        global.synchronous_mode_strict && global.synchronous_mode != SynchronousMode::Off
    }

    /// The dynamic settings in force and their problems, for callers without a member's settings.
    #[must_use]
    pub fn global(&self) -> (DynamicConfig, Vec<String>) {
        let (global, warnings) = DynamicConfig::of_dynamic(self.config.as_ref().map_or(&Map::new(), |it| &it.data));
        let global = if self.enrolled().is_some() { global.enrolled() } else { global };
        let global = if self.is_strict_by_default() { global.with_strict_defaults() } else { global };
        let synchronous_mode_strict = global.synchronous_mode_strict && !self.commits_alone();
        (DynamicConfig { synchronous_mode_strict, ..global }, warnings)
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::membership::{Enrolled, Membership, Ports};
    use crate::cluster::{Cluster, Keys, RawKey, Revision};
    use serde_json::{Value, json};

    const ID: &str = "7000000000000000001";

    /// A server for each record in `confirms`. `keys` adds or replaces keys.
    fn cluster(confirms: &[Option<&str>], keys: &Value) -> Cluster {
        let ports = Ports { postgres: Some(5432), ..Ports::default() };
        let entry =
            |confirms: &Option<&str>| Enrolled { ports, confirms: confirms.map(Into::into), ..Default::default() };
        let members = ('a'..).map(String::from).zip(confirms.iter().map(entry)).collect();
        let membership = Membership { id: "x".into(), members, ..Membership::default() };
        let mut all = json!({"initialize": ID, "membership": membership, "config": {"synchronous_mode": "quorum"}});
        all.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        let layout = Keys::new("", "s");
        let text = |value: &Value| value.as_str().map_or(value.to_string(), str::to_owned);
        let texts: Vec<_> =
            all.as_object().unwrap().iter().map(|(key, value)| (layout.key(key), text(value))).collect();
        let raw = texts.iter().map(|(key, value)| RawKey {
            key,
            value: value.as_bytes(),
            revision: Revision(1),
            own_session: false,
        });
        Cluster::from_keys(&layout, raw)
    }

    fn after(fields: &Value) -> Value {
        let mut record = json!({"id": "1", "requested_by": "", "started_at": "2030-01-01T00:00:00Z", "state": "done",
            "kind": "rotate", "what": "passwords", "phase": "retire"});
        record.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        json!({"operation": record})
    }

    #[test]
    fn three_servers_of_which_two_have_had_data_turn_it_on() {
        let three = [Some(ID); 3];
        let restore = after(&json!({"restored": {"system_id": ID, "timeline": 5, "checkpoint": 1, "history": []}}));
        let upgrade = |was_rolled_back| {
            after(&json!({"earlier_upgrades": [{"id": "u", "from": 17, "to": 18, "was_rolled_back": was_rolled_back}]}))
        };
        let (restored, copying) = (Some("7000000000000000001/5"), Some(""));
        let alone = after(&json!({"commit_alone": true}));
        for (what, confirms, keys, expected) in [
            ("three, of which none runs", &three[..], json!({}), true),
            ("one", &three[..1], json!({}), false),
            ("two", &three[..2], json!({}), false),
            ("the third is being copied", &[Some(ID), Some(ID), copying], json!({}), true),
            ("so is the second", &[Some(ID), copying, copying], json!({}), false),
            ("the third is delayed or nosync", &[Some(ID), Some(ID), None], json!({}), false),
            ("so is a fourth", &[Some(ID), Some(ID), Some(ID), None], json!({}), true),
            ("after an upgrade", &three, json!({"initialize": "7000000000000000002"}), true),
            ("after its rollback", &three, upgrade(true), true),
            ("after a reverted one", &three, upgrade(false), true),
            ("a standby of a restore is not back", &[restored, restored, Some(ID)], restore, true),
            ("the operator has chosen to commit alone", &three, alone, false),
        ] {
            assert_eq!(cluster(confirms, &keys).global().0.keeps_sync_names(), expected, "{what}");
        }
    }

    #[test]
    fn the_operator_is_obeyed() {
        for (mut config, expected) in [
            (json!({"synchronous_mode_strict": null}), (true, true)),
            (json!({"synchronous_mode_strict": false}), (false, false)),
            (json!({"synchronous_mode_strict": true}), (true, true)),
            (json!({"synchronous_mode_strict_placeholder": false}), (true, false)),
            (json!({"synchronous_mode": false}), (false, false)),
            (json!({"synchronous_cross_site": "remote_only"}), (false, true)),
        ] {
            config.as_object_mut().unwrap().entry("synchronous_mode").or_insert("quorum".into());
            let (global, _) = cluster(&[Some(ID); 3], &json!({"config": config})).global();
            assert_eq!((global.synchronous_mode_strict, global.strict_placeholder), expected, "{config}");
        }
    }
}
