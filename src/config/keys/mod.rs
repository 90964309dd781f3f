//! The table of configuration keys: one row per key, one file per section. It drives the readers, `--validate-config`,
//! the `PATRONI_*` variables, the spelling check and the tables in docs/reference/configuration.md.

pub mod backup;
pub mod bootstrap;
pub mod citus;
pub mod consul;
pub mod ctl;
pub mod dynamic;
pub mod etcd;
pub mod exhibitor;
pub mod kubernetes;
pub mod log;
pub mod membership;
pub mod pgbouncer;
pub mod postgresql;
pub mod proxy;
pub mod raft;
pub mod restapi;
mod root;
mod row;
pub mod tags;
pub mod vip;
pub mod watchdog;
pub mod webhook;
pub mod zookeeper;

use super::yaml;
use serde_json::Value;

pub use root::ROOT;
pub use row::rule::{Check, Kind, Rule, Spelling};
pub use row::{Change, Form, Key, Layer, Presence, State, key};

/// The row of a key, by its path from the root of the local or of the dynamic configuration.
#[must_use]
pub fn find(path: &str) -> Option<&'static Key> {
    below(ROOT, path).or_else(|| below(dynamic::KEYS, path))
}

/// The row of a key, by its path from these rows.
fn below(rows: &'static [Key], path: &str) -> Option<&'static Key> {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    let row = rows.iter().find(|row| row.name == name)?;
    if rest.is_empty() { Some(row) } else { below(row.rule.rows(), rest) }
}

/// The default of a key, parsed as YAML; null if it has no default.
#[must_use]
pub fn default(path: &str) -> Value {
    let text = find(path).and_then(|row| row.default);
    text.and_then(|text| yaml::load(text, path).ok()).unwrap_or_default()
}

/// The DCS sections, in the order in which Patroni tries them.
pub fn stores() -> impl Iterator<Item = &'static Key> {
    ROOT.iter().filter(|row| row.presence == Presence::AnyOf)
}

/// Calls `visit` with the path and the row of every key of the local configuration, a section before its keys.
pub fn visit(mut visit: impl FnMut(&[&'static str], &'static Key)) {
    fn walk(rows: &'static [Key], path: &mut Vec<&'static str>, visit: &mut dyn FnMut(&[&'static str], &'static Key)) {
        for row in rows {
            path.push(row.name);
            visit(path, row);
            walk(row.rule.rows(), path, visit);
            path.pop();
        }
    }
    walk(ROOT, &mut Vec::new(), &mut visit);
}
