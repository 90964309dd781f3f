//! Generates configurations with Patroni's keys and values, from defaults or from a running server. This module does no
//! I/O; `setup` queries the host and the server.

mod running;
mod text;

pub use running::{Login, data_dir, login, port_of, server, set_bin_dir, superuser};
pub use text::render;

use super::agent::Layers;
use super::error::ConfigError;
use super::layers::Local;
use super::{keys, parameters, patch};
use crate::types::PgVersion;
use serde_json::{Map, Value, json};

/// Placeholder for a value that the user must fill in.
pub const FILL_IN: &str = "#FIXME";

/// The starting point of a generated configuration: defaults, overridden by the environment.
#[derive(Clone, Debug)]
pub struct Template {
    pub tree: Map<String, Value>,
    /// Only the values from the environment.
    pub given: Map<String, Value>,
    pub warnings: Vec<String>,
}

impl Template {
    /// `name` and `address` describe this host; pass [`FILL_IN`] if they are unknown.
    ///
    /// # Errors
    /// `PATRONI_CONFIGURATION` is not a YAML mapping.
    pub fn new<I>(environment: I, name: &str, address: &str) -> Result<Self, ConfigError>
    where
        I: IntoIterator<Item = (String, String)>,
    {
        let Layers { local, warnings, .. } = Layers::read(None, environment, Local::default())?;
        let given = local.tree;
        let mut tree = object(defaults(name, address));
        let mut over = given.clone();
        let bootstrap = over.entry("bootstrap").or_insert_with(|| json!({}));
        if !bootstrap.is_object() {
            *bootstrap = json!({});
        }
        if let Value::Object(bootstrap) = bootstrap {
            bootstrap.insert("dcs".to_owned(), dynamic());
        }
        patch(&mut tree, &over);
        Ok(Self { tree, given, warnings })
    }
}

fn object(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(map) => map,
        _ => Map::new(),
    }
}

fn defaults(name: &str, address: &str) -> Value {
    json!({
        "scope": FILL_IN,
        "name": name,
        "restapi": {"connect_address": format!("{address}:8008"), "listen": format!("{address}:8008")},
        "log": {
            "type": keys::default("log.type"),
            "level": keys::default("log.level"),
            "traceback_level": keys::default("log.traceback_level"),
            "format": keys::default("log.format"),
            "max_queue_size": keys::default("log.max_queue_size"),
        },
        "postgresql": {
            "data_dir": FILL_IN,
            "connect_address": format!("{address}:5432"),
            "listen": format!("{address}:5432"),
            "bin_dir": "",
            "authentication": {
                "superuser": {"username": "postgres", "password": FILL_IN},
                "replication": {"username": "replicator", "password": FILL_IN},
            },
        },
        "tags": {
            "failover_priority": 1,
            "sync_priority": 1,
            "noloadbalance": false,
            "clonefrom": true,
            "nostream": false,
        },
    })
}

fn dynamic() -> Value {
    json!({
        "ttl": keys::default("ttl"),
        "loop_wait": keys::default("loop_wait"),
        "retry_timeout": keys::default("retry_timeout"),
        "postgresql": {"use_slots": keys::default("postgresql.use_slots"), "parameters": parameters::defaults()},
    })
}

/// Sets the value at this path and creates missing sections.
fn put(map: &mut Map<String, Value>, path: &[&str], value: Value) {
    match path {
        [] => {}
        [key] => {
            map.insert((*key).to_owned(), value);
        }
        [key, rest @ ..] => {
            let inner = map.entry(*key).or_insert_with(|| json!({}));
            if !inner.is_object() {
                *inner = json!({});
            }
            if let Value::Object(inner) = inner {
                put(inner, rest, value);
            }
        }
    }
}

fn text<'a>(tree: &'a Map<String, Value>, path: &[&str]) -> Option<&'a str> {
    let (first, rest) = path.split_first()?;
    rest.iter().try_fold(tree.get(*first)?, |value, key| value.get(key))?.as_str()
}

/// The configured directory of the PostgreSQL binaries and the name of `postgres`.
#[must_use]
pub fn server_program(tree: &Map<String, Value>) -> (Option<&str>, &str) {
    let directory = text(tree, &["postgresql", "bin_dir"]).filter(|directory| !directory.is_empty());
    (directory, text(tree, &["postgresql", "bin_name", "postgres"]).unwrap_or("postgres"))
}

/// Adds the sample settings for this server version.
pub fn sample(tree: &mut Map<String, Value>, version: PgVersion) {
    let method = if version.at_least(100_000) { "scram-sha-256" } else { "md5" };
    let user = text(tree, &["postgresql", "authentication", "replication", "username"]).unwrap_or("replicator");
    let rules = json!([format!("host all all all {method}"), format!("host replication {user} all {method}")]);
    put(tree, &["postgresql", "parameters"], json!({"password_encryption": method}));
    put(tree, &["postgresql", "pg_hba"], rules);
    if version.at_least(110_000) {
        let rewind = |key| ["postgresql", "authentication", "rewind", key];
        if text(tree, &rewind("username")).or(text(tree, &rewind("password"))).is_none() {
            put(tree, &rewind("username"), json!("rewind_user"));
        }
        if text(tree, &rewind("password")).is_none() {
            put(tree, &rewind("password"), json!(FILL_IN));
        }
    }
    let shared = |key| ["bootstrap", "dcs", "postgresql", "parameters", key];
    if version.at_least(130_000) {
        put(tree, &shared("wal_keep_size"), json!("128MB"));
    } else {
        put(tree, &shared("wal_keep_segments"), json!(8));
    }
    put(tree, &shared(parameters::MAX_LOCKS), json!(parameters::default_max_locks(Some(version))));
    let level = if version.at_least(90_600) { "replica" } else { "hot_standby" };
    put(tree, &shared("wal_level"), json!(level));
    // pg_rewind works because `wal_log_hints` defaults to on.
    put(tree, &["bootstrap", "dcs", "postgresql", "use_pg_rewind"], json!(true));
}

#[cfg(test)]
mod tests;
