//! Describes a change of the dynamic configuration, or the body of a request, without its secrets.

use super::{MAX_DETAIL_BYTES, plain};
use crate::config::masked::masked;
use crate::types::digest::{hex, sha256};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

type Tree = Map<String, Value>;

const MAX_VALUE_BYTES: usize = 200;

/// The digests of a configuration before and after a change, by which a member recognizes that change when it reads the
/// DCS. They are those of the masked text, so that nobody can test guesses of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    pub from: String,
    pub to: String,
}

#[derive(Clone, Debug)]
pub struct ConfigChange {
    /// "work_mem: 4MB -> 16MB"
    pub detail: String,
    pub transition: Transition,
}

impl ConfigChange {
    #[must_use]
    pub fn between(before: &Tree, after: &Tree) -> Self {
        let [old, new] = [before, after].map(|tree| (Value::from(tree.clone()), Value::from(masked(tree))));
        let mut changes = Vec::new();
        compare("", (&old.0, &old.1), (&new.0, &new.1), &mut changes);
        let mut detail = Vec::from_iter(changes.iter().map(|(path, change)| format!("{path}: {change}"))).join("; ");
        // Long values must not hide a key.
        if detail.len() > MAX_DETAIL_BYTES {
            let paths = Vec::from_iter(changes.iter().map(|(path, _)| plain(path, 80)));
            detail = format!("{} changed: {}", paths.len(), paths.join(", "));
        }
        let digest = |mut shown: Value| {
            shown.sort_all_objects();
            hex(&sha256(shown.to_string().as_bytes())[..8])
        };
        Self { detail, transition: Transition { from: digest(old.1), to: digest(new.1) } }
    }
}

/// Each side is a real value and its masked form. Null stands for an absent key.
fn compare(path: &str, old: (&Value, &Value), new: (&Value, &Value), changes: &mut Vec<(String, String)>) {
    if old.0 == new.0 {
        return;
    }
    let is_tree = |value: &Value| value.is_object() || value.is_null();
    let mut keys: Vec<&String> = [old.0, new.0].into_iter().filter_map(Value::as_object).flat_map(Map::keys).collect();
    if is_tree(old.0) && is_tree(new.0) && !keys.is_empty() {
        keys.sort();
        keys.dedup();
        for key in keys {
            let below =
                if matches!(path, "" | "postgresql.parameters") { key.clone() } else { format!("{path}.{key}") };
            compare(&below, (&old.0[key], &old.1[key]), (&new.0[key], &new.1[key]), changes);
        }
        return;
    }
    let change = match (old.1, new.1) {
        (Value::Array(old), Value::Array(new)) => {
            let only = |word: &str, own: &[Value], other: &[Value]| {
                Vec::from_iter(own.iter().filter(|it| !other.contains(it)).map(|it| format!("{word} '{}'", text(it))))
            };
            let lines = [only("removed", old, new), only("added", new, old)].concat();
            if lines.is_empty() { "the order or a secret has changed".to_owned() } else { lines.join(", ") }
        }
        (old, new) => format!("{} -> {}", text(old), text(new)),
    };
    changes.push((path.to_owned(), change));
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "(unset)".to_owned(),
        Value::String(text) => plain(text, MAX_VALUE_BYTES),
        other => plain(&other.to_string(), MAX_VALUE_BYTES),
    }
}

/// The fields of a request as "name=value", except those in `omitted` and those that ask for nothing.
#[must_use]
pub fn fields(body: &Tree, omitted: &[&str]) -> Vec<String> {
    let is_shown = |(name, value): &(String, Value)| {
        !omitted.contains(&name.as_str()) && !matches!(value, Value::Null | Value::Bool(false))
    };
    masked(body).into_iter().filter(is_shown).map(|(name, value)| format!("{name}={}", text(&value))).collect()
}
