//! `synchronized_standby_slots`: consumers of failover slots get only what standbys have received.

use super::parameters::{self, Parameters};
use super::state::Configuration;
use super::sync_names::in_file;
use crate::cluster::{slot_name, sync_list};
use crate::config::DynamicConfig;
use crate::config::settings::{STRICT_PLACEHOLDER_NAME, SynchronousMode};
use crate::types::PgVersion;

const NAME: &str = "synchronized_standby_slots";

/// Sets the list of the rules, unless the user has configured one or `manage_synchronized_standby_slots` applies.
pub(crate) fn apply(configuration: &Configuration, parameters: &mut Parameters, version: PgVersion) {
    let global = &configuration.instance.settings().global;
    if global.keeps_logical_slots() && version.at_least(170_000) && parameters::get(parameters, NAME).is_none() {
        let list = awaited(configuration);
        if !list.is_empty() {
            parameters::set(parameters, NAME, list);
        }
    }
    follow_sync_names(global, parameters, version);
}

/// The list of the rules or, until they have set one, that of an earlier agent process.
pub(super) fn awaited(configuration: &Configuration) -> String {
    let known = configuration.awaited_slots.borrow().clone();
    known.or_else(|| in_file(&configuration.instance, NAME)).unwrap_or_default()
}

/// Derives the list from the `synchronous_standby_names` among these parameters, so that one reload changes both.
fn follow_sync_names(global: &DynamicConfig, parameters: &mut Parameters, version: PgVersion) {
    let is_synchronous = global.synchronous_mode != SynchronousMode::Off && global.standby_cluster.is_none();
    if !(global.manage_synchronized_standby_slots && is_synchronous && global.use_slots && version.at_least(170_000)) {
        return;
    }
    let Some(standbys) = parameters::get(parameters, "synchronous_standby_names") else {
        parameters::remove(parameters, NAME);
        return;
    };
    let listed = sync_list::parse(standbys).unwrap_or_default();
    let slots: Vec<String> = listed.names.iter().map(|name| slot_name(&member_name(name))).collect();
    // While commits wait for a standby that is not named yet, consumers wait for a slot that does not exist.
    let value = if slots.is_empty() { STRICT_PLACEHOLDER_NAME.to_owned() } else { slots.join(",") };
    parameters::set(parameters, NAME, value);
}

/// Decodes the `\xNN` escapes that `synchronous_standby_names` uses for bytes that are not printable ASCII.
fn member_name(listed: &str) -> String {
    let mut parts = listed.split("\\x");
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let escape = part.split_at_checked(2).and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest)));
        match escape {
            Some((byte, rest)) => bytes.extend(std::iter::once(byte).chain(rest.bytes())),
            None => bytes.extend("\\x".bytes().chain(part.bytes())),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn applied(dynamic: &Value, standbys: Option<&str>, version: u32) -> Option<String> {
        let mut parameters = Parameters::from_iter([(NAME.to_owned(), "users".to_owned())]);
        parameters.extend(standbys.map(|text| ("synchronous_standby_names".to_owned(), text.to_owned())));
        follow_sync_names(
            &DynamicConfig::of_dynamic(dynamic.as_object().unwrap()).0,
            &mut parameters,
            PgVersion(version),
        );
        parameters.get(NAME).cloned()
    }

    #[test]
    fn the_slots_are_those_of_the_synchronous_standbys() {
        let on = json!({"synchronous_mode": true, "manage_synchronized_standby_slots": true});
        for (standbys, slots) in [
            (Some("b"), Some("b")),
            (Some(r#"ANY 1 ("Node-1","z\xc3\xbcrich")"#), Some("node_1,zu0252rich")),
            (Some("*"), Some(STRICT_PLACEHOLDER_NAME)),
            (Some(STRICT_PLACEHOLDER_NAME), Some(STRICT_PLACEHOLDER_NAME)),
            (None, None),
        ] {
            assert_eq!(applied(&on, standbys, 170_000).as_deref(), slots, "{standbys:?}");
        }
        assert_eq!(applied(&on, Some("b"), 160_000).unwrap(), "users");
        for (key, value) in [
            ("synchronous_mode", json!(false)),
            ("manage_synchronized_standby_slots", json!(false)),
            ("postgresql", json!({"use_slots": false})),
        ] {
            let mut off = on.clone();
            off[key] = value;
            assert_eq!(applied(&off, Some("b"), 170_000).unwrap(), "users", "{key}");
        }
    }
}
