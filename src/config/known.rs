//! Finds misspelt keys. Unknown keys are ignored, but those that resemble a known key cause a warning.

use super::keys::{Key, ROOT, Rule, dynamic, postgresql, tags};
use serde_json::{Map, Value};

/// The names that different sections use for the same TLS file.
pub(super) const TLS_FILES: [&[&str]; 3] =
    [&["certfile", "cert"], &["keyfile", "key"], &["cafile", "cacert", "ca_cert"]];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unknown {
    pub path: Vec<String>,
    /// The most similar known key.
    pub meant: Option<&'static str>,
}

impl Unknown {
    pub fn line(&self) -> String {
        // Custom tags are still published.
        let own_tag = self.path.len() == 2 && self.path.first().is_some_and(|section| section == "tags");
        let fate = if own_tag { "is treated as a custom tag" } else { "is ignored" };
        let hint = self.meant.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
        format!("unknown key {} {fate}{hint}", self.path.join("."))
    }
}

/// One warning per unknown key that resembles a known key.
pub(super) fn near_misses(local: &Map<String, Value>, dynamic: &Map<String, Value>) -> Vec<String> {
    let mut found = unknown(local);
    check("", dynamic, dynamic::KEYS, &mut found);
    if let Some(section) = dynamic.get("postgresql").and_then(Value::as_object) {
        check("postgresql", section, postgresql::KEYS, &mut found);
        for row in postgresql::KEYS {
            check_section(&format!("postgresql.{}", row.name), section.get(row.name), row, &mut found);
        }
    }
    for row in dynamic::KEYS.iter().filter(|row| row.name != "postgresql") {
        check_section(row.name, dynamic.get(row.name), row, &mut found);
    }
    found.iter().filter(|key| key.meant.is_some()).map(Unknown::line).collect()
}

/// The unknown keys of the local configuration. Tags are included only if they resemble a known tag.
#[must_use]
pub fn unknown(local: &Map<String, Value>) -> Vec<Unknown> {
    let mut found = Vec::new();
    let root: Vec<Key> = ROOT.iter().chain(dynamic::KEYS).copied().collect();
    check("", local, &root, &mut found);
    // Report this member's keys before those in `bootstrap`.
    let (bootstrap, others): (Vec<&Key>, Vec<&Key>) = ROOT.iter().partition(|row| row.name == "bootstrap");
    for row in others.into_iter().chain(bootstrap) {
        check_section(row.name, local.get(row.name), row, &mut found);
    }
    let mut own_tags = Vec::new();
    if let Some(section) = local.get("tags").and_then(Value::as_object) {
        check("tags", section, tags::KEYS, &mut own_tags);
    }
    found.extend(own_tags.into_iter().filter(|tag| tag.meant.is_some()));
    found
}

/// Checks a section recursively, unless it allows arbitrary keys.
fn check_section(path: &str, value: Option<&Value>, row: &Key, found: &mut Vec<Unknown>) {
    let (Rule::Section(rows), Some(Value::Object(map))) = (row.rule, value) else { return };
    if path == "bootstrap.dcs.postgresql" {
        return check(path, map, postgresql::KEYS, found);
    }
    check(path, map, rows, found);
    for row in rows {
        check_section(&format!("{path}.{}", row.name), map.get(row.name), row, found);
    }
}

fn check(path: &str, map: &Map<String, Value>, rows: &[Key], found: &mut Vec<Unknown>) {
    let known: Vec<&'static str> = rows.iter().flat_map(Key::names).collect();
    // The user names the sections of custom replica and bootstrap methods.
    let mentioned = |name: &str| map.iter().any(|(_, value)| mentions(value, name));
    // Spilo copies the variable KUBERNETES_PORT of every pod, a URL, into this section.
    let is_spilos = |name: &str| path == "kubernetes" && name == "port" && map[name].is_string();
    for key in map.keys().filter(|key| !known.contains(&key.as_str()) && !mentioned(key) && !is_spilos(key)) {
        let nearest = known.iter().map(|name| (strsim::osa_distance(key, name), *name)).min();
        let near = |distance: usize| distance <= 1 + usize::from(key.len() > 6) && key.len() > 3;
        let meant = nearest.filter(|(distance, _)| near(*distance)).map(|(_, name)| name);
        let meant = meant.or_else(|| other_name(key, &known));
        let path = path.split('.').filter(|part| !part.is_empty()).map(str::to_owned).chain([key.clone()]).collect();
        found.push(Unknown { path, meant });
    }
}

/// This section's name for a TLS file that other sections call `key`.
fn other_name(key: &str, known: &[&'static str]) -> Option<&'static str> {
    let names = TLS_FILES.iter().find(|names| names.contains(&key))?;
    names.iter().find(|name| known.contains(name)).copied()
}

/// Whether a value is this name or a list that contains it.
fn mentions(value: &Value, name: &str) -> bool {
    match value {
        Value::String(text) => text == name,
        Value::Array(items) => items.iter().any(|item| item.as_str() == Some(name)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_port_that_spilo_writes_is_no_misspelling() {
        let warnings = |port| near_misses(json!({"kubernetes": {"port": port}}).as_object().unwrap(), &Map::new());
        assert_eq!(warnings(json!("tcp://10.96.0.1:443")), [""; 0]);
        assert_eq!(warnings(json!([{"port": 5432}])), ["unknown key kubernetes.port is ignored; did you mean ports?"]);
    }

    #[test]
    fn misspelt_keys_are_named_and_others_ignored() {
        let local = json!({
            "scop": "x", "naem": "x", "postgresql": {"data_dirr": "/x", "create_replica_methods": ["pgpass2"], "pgpass2": {},
                "wal_e": {}, "authentication": {"superuser": {"sslmod": "x"}}},
            "tags": {"nofailovr": true, "datacentre": 1}, "whatever": 1, "bootstrap": {"dcs": {"looop_wait": 3}}});
        let dynamic = json!({"maximum_lag_on_failove": 1, "own": 2});
        let wanted = [
            "unknown key scop is ignored; did you mean scope?",
            "unknown key naem is ignored; did you mean name?",
            "unknown key postgresql.data_dirr is ignored; did you mean data_dir?",
            "unknown key postgresql.authentication.superuser.sslmod is ignored; did you mean sslmode?",
            "unknown key bootstrap.dcs.looop_wait is ignored; did you mean loop_wait?",
            "unknown key tags.nofailovr is treated as a custom tag; did you mean nofailover?",
            "unknown key maximum_lag_on_failove is ignored; did you mean maximum_lag_on_failover?",
        ];
        assert_eq!(near_misses(local.as_object().unwrap(), dynamic.as_object().unwrap()), wanted);
    }
}
