//! Configurations for the tests here and in `src/tests/config/`.

use crate::config::{Config, ConfigError, Settings, Warnings, patch, yaml};
use serde_json::{Map, Value};

pub const MINIMAL: &str = "scope: batman
name: a
restapi: {listen: '127.0.0.1:8008'}
etcd3: {host: '127.0.0.1:2379'}
postgresql:
  listen: 127.0.0.1:5432
  data_dir: data/a
  authentication:
    replication: {username: replicator, password: rep-pass}
";

/// A typical configuration of one member.
pub const SAMPLE: &str = include_str!("sample.yml");

pub fn variables(entries: &[(&str, &str)]) -> Vec<(String, String)> {
    entries.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

pub fn load(yaml: &str) -> Result<(Config, Warnings), ConfigError> {
    Config::load(None, variables(&[("PATRONI_CONFIGURATION", yaml)]), crate::dcs::STORES)
}

pub fn map(value: Value) -> Map<String, Value> {
    value.as_object().unwrap().clone()
}

/// The minimal configuration with changes on top.
pub fn with(changes: Value) -> Result<(Config, Warnings), ConfigError> {
    let mut tree = map(yaml::load(MINIMAL, "minimal").unwrap());
    patch(&mut tree, &map(changes));
    load(&yaml::dump(&Value::Object(tree), false))
}

pub fn settings_with(changes: Value) -> Settings {
    (*with(changes).unwrap().0.settings()).clone()
}
