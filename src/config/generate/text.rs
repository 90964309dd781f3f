//! Renders a generated configuration: sections in reading order, each formatted as by PyYAML.

use crate::config::{keys, yaml};
use serde_json::{Map, Value, json};

/// The DCS sections follow these.
const FIRST: [&str; 7] = ["scope", "namespace", "name", "log", "restapi", "ctl", "citus"];
const LAST: [&str; 6] = ["postgresql", "proxy", "vip", "pgbouncer", "watchdog", "tags"];
/// These keys come first in `bootstrap.dcs`.
const TIMES: [&str; 3] = ["loop_wait", "retry_timeout", "ttl"];

const ABOUT_BOOTSTRAP: &str =
    "# Read once, by the member that creates the cluster. Later edits of this section have no effect.";
const ABOUT_DCS: &str =
    "  # The initial dynamic configuration. It is stored in the DCS; change it with `patronictl edit-config`.";

/// The file content, without a final newline.
#[must_use]
pub fn render(tree: &Map<String, Value>) -> String {
    let mut lines = Vec::new();
    let stores: Vec<&str> = keys::stores().map(|row| row.name).collect();
    add_sections(&mut lines, tree, &FIRST);
    add_sections(&mut lines, tree, &stores);
    if let Some(bootstrap) = tree.get("bootstrap") {
        lines.push(String::new());
        lines.push(ABOUT_BOOTSTRAP.to_owned());
        lines.push("bootstrap:".to_owned());
        if let Some(dcs) = bootstrap.get("dcs").and_then(Value::as_object) {
            lines.push(ABOUT_DCS.to_owned());
            lines.push("  dcs:".to_owned());
            let times = TIMES.iter().filter_map(|key| dcs.get_key_value(*key));
            let others = dcs.iter().filter(|(key, _)| !TIMES.contains(&key.as_str()));
            lines.extend(times.chain(others).map(|(key, value)| block(key, value, "    ")));
        }
    }
    add_sections(&mut lines, tree, &LAST);
    lines.join("\n")
}

fn add_sections(lines: &mut Vec<String>, tree: &Map<String, Value>, names: &[&str]) {
    for (name, value) in names.iter().filter_map(|name| tree.get_key_value(*name)) {
        if value.is_object() {
            lines.push(String::new());
        }
        lines.push(block(name, value, ""));
    }
}

fn block(key: &str, value: &Value, indent: &str) -> String {
    let text = yaml::dump_narrow(&json!({ key: value }));
    let lines: Vec<String> = text.trim().split('\n').map(|line| format!("{indent}{line}")).collect();
    lines.join("\n")
}
