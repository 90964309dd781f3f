//! Strict mode as the default of a cluster from `patroni init`.
//!
//! Each server records in its entry of the `membership` key that it may confirm commits, and for which data. The record
//! outlasts its agent, so the default depends on who is enrolled and not on who is running.

use super::Cluster;
use crate::config::DynamicConfig;
use serde_json::Map;

/// With this many servers, commits go on while any one of them is down.
pub const STRICT_FROM: usize = 3;

impl Cluster {
    /// Names the present data. It changes with every restore, upgrade and rollback, after which the standbys need a new
    /// copy. `None` before the bootstrap has ended.
    #[must_use]
    pub fn generation(&self) -> Option<String> {
        let restored = self.restored().map(|it| format!("/{}", it.timeline));
        let upgrades = self.operation.iter().flat_map(|operation| operation.upgrades());
        let rollback = upgrades.filter(|upgrade| upgrade.was_rolled_back).last().map(|it| format!("/{}", it.id));
        Some(format!("{}{}{}", self.system_id()?, restored.unwrap_or_default(), rollback.unwrap_or_default()))
    }

    /// The enrolled servers that may confirm commits and have had a copy of the present data.
    #[must_use]
    pub fn confirming_servers(&self) -> Vec<&str> {
        let Some((membership, generation)) = self.enrolled().and_then(|it| Some((it, self.generation()?))) else {
            return Vec::new();
        };
        let servers = membership.regular_servers().filter(|(_, server)| server.confirms.as_ref() == Some(&generation));
        servers.map(|(name, _)| name.as_str()).collect()
    }

    /// Whether [`DynamicConfig::with_strict_defaults`] applies.
    #[must_use]
    pub fn is_strict_by_default(&self) -> bool {
        self.confirming_servers().len() >= STRICT_FROM
    }

    /// The dynamic settings in force and their problems, for callers without a member's settings.
    #[must_use]
    pub fn global(&self) -> (DynamicConfig, Vec<String>) {
        let (global, warnings) = DynamicConfig::of_dynamic(self.config.as_ref().map_or(&Map::new(), |it| &it.data));
        let global = if self.enrolled().is_some() { global.enrolled() } else { global };
        (if self.is_strict_by_default() { global.with_strict_defaults() } else { global }, warnings)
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
    fn three_servers_with_the_present_data_turn_it_on() {
        let three = [Some(ID); 3];
        let restore = after(&json!({"restored": {"system_id": ID, "timeline": 5, "checkpoint": 1, "history": []}}));
        let upgrade = |was_rolled_back| {
            after(&json!({"earlier_upgrades": [{"id": "u", "from": 17, "to": 18, "was_rolled_back": was_rolled_back}]}))
        };
        let restored = format!("{ID}/5");
        let restored = Some(restored.as_str());
        for (what, confirms, keys, expected) in [
            ("three, of which none runs", &three[..], json!({}), true),
            ("one", &three[..1], json!({}), false),
            ("two", &three[..2], json!({}), false),
            ("the third is copied, delayed or nosync", &[Some(ID), Some(ID), None], json!({}), false),
            ("so is a fourth", &[Some(ID), Some(ID), Some(ID), None], json!({}), true),
            ("after an upgrade", &three, json!({"initialize": "7000000000000000002"}), false),
            ("after its rollback", &three, upgrade(true), false),
            ("after a reverted one", &three, upgrade(false), true),
            ("a standby of a restore is not back", &[restored, restored, Some(ID)], restore.clone(), false),
            ("all are back", &[restored; 3], restore, true),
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
