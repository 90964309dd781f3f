//! Checks that docs/reference/configuration.md lists every key, default, bound and variable, and that the code agrees.

use super::testing::{load, map, settings_with, with};
use crate::config::keys::{self, Key as Row, Layer, Rule, dynamic, postgresql};
use crate::config::settings::{DynamicConfig, Settings};
use crate::config::{environment, parameters, unsupported, yaml};
use crate::dcs::consul::ConsulSettings;
use crate::dcs::etcd3::EtcdSettings;
use crate::dcs::kubernetes::KubernetesSettings;
use crate::dcs::raft::RaftSettings;
use crate::dcs::zookeeper::ZooKeeperSettings;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

const PAGE: &str = include_str!("../../../docs/reference/configuration.md");
const USERS: [&str; 3] = ["superuser", "replication", "rewind"];
const HEADER: &str = "| key | default | values | change | variable | meaning |";

fn table(header: &str) -> Vec<Vec<String>> {
    crate::markdown::table(PAGE, header)
}

fn code(cell: &str) -> Option<&str> {
    cell.strip_prefix('`')?.strip_suffix('`')
}

#[derive(Clone)]
pub(super) struct Key {
    pub default: Option<Value>,
    pub values: String,
    pub change: String,
    variable: Option<String>,
}

/// The keys on the page, with `<user>` expanded for each user.
pub(super) fn keys() -> BTreeMap<String, Key> {
    let mut keys = BTreeMap::new();
    for row in table(HEADER) {
        let [key, default, values, change, variable, _] = <[String; 6]>::try_from(row).unwrap();
        let default = code(&default).map(|text| yaml::load(text, "default").unwrap());
        let variable = code(&variable).map(str::to_owned);
        for user in USERS {
            let name = code(&key).unwrap().replace("<user>", user);
            let variable = variable.as_ref().map(|v| v.replace("<USER>", &user.to_uppercase()));
            let row = Key { default: default.clone(), values: values.clone(), change: change.clone(), variable };
            let former = keys.insert(name, row);
            assert!(
                former.is_none() || key.contains("<user>") || former.is_some_and(|f| f.values == values),
                "{key} twice"
            );
        }
    }
    keys
}

fn is_unsupported(key: &str) -> bool {
    let is_in = |section: &str| key.strip_prefix(section).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
    unsupported::unsupported().iter().any(|section| is_in(section))
}

/// The path and row of each key that the manual must list. Dynamic keys have no `bootstrap.dcs` prefix.
fn rows() -> Vec<(String, &'static Row)> {
    let mut rows = Vec::new();
    keys::visit(|path, row| {
        let path = path.join(".");
        let path = path.strip_prefix("bootstrap.dcs.").unwrap_or(&path);
        let is_section = matches!(row.rule, Rule::Section(_)) && !["bootstrap.dcs", "standby_cluster"].contains(&path);
        if !is_section && path != "tags" && !path.starts_with("postgresql.parameters.") && !is_unsupported(path) {
            rows.push((path.to_owned(), row));
        }
    });
    rows
}

#[test]
fn the_manual_has_every_key() {
    let names = |(path, row): (String, &'static Row)| {
        let section = path.strip_suffix(row.name).unwrap_or_default().to_owned();
        row.names().map(move |name| format!("{section}{name}")).collect::<Vec<_>>()
    };
    let known: BTreeSet<String> = rows().into_iter().flat_map(names).collect();
    let listed: BTreeSet<String> = keys().into_keys().collect();
    let missing: Vec<_> = known.difference(&listed).collect();
    let unknown: Vec<_> = listed.difference(&known).collect();
    assert_eq!((missing, unknown), (vec![], vec![]), "missing in the page, unknown to the program");
}

#[test]
fn the_manual_names_what_is_not_obeyed() {
    let listed: Vec<_> = table("| key | state |").into_iter().map(|row| row.join(" ")).collect();
    let wanted: Vec<_> = unsupported::unsupported().iter().map(|key| format!("`{key}` no effect")).collect();
    assert_eq!(listed, wanted);
}

/// All variables that are read, with the key of each.
fn variables() -> BTreeMap<String, String> {
    let mut names = Vec::new();
    keys::visit(|path, row| {
        if row.variable.is_some() {
            names.push(environment::variable(path));
        }
    });
    let read = |variable: String| {
        // Every form can parse one of these.
        let value = ["1", "a: 1"].into_iter().find_map(|text| {
            environment::read([(variable.clone(), text.to_owned())]).0.into_iter().next().map(|s| s.path.join("."))
        });
        (variable.clone(), value.unwrap_or_else(|| panic!("{variable} is not read")))
    };
    names.into_iter().map(read).collect()
}

#[test]
fn the_manual_has_every_variable() {
    let keys = keys();
    let listed: BTreeMap<String, String> =
        keys.iter().filter_map(|(key, row)| Some((row.variable.clone()?, key.clone()))).collect();
    let mut read = variables();
    read.retain(|_, key| !is_unsupported(key));
    assert_eq!(listed, read);
    for row in table("| variable | meaning |") {
        let name = code(&row[0]).unwrap();
        let ours = name.starts_with(environment::PREFIX) && name != crate::actors::journal::DIRECTORY_VARIABLE;
        assert_eq!(environment::is_read(name), ours, "{name}");
        if let Some(main) = row[1].split('`').nth(1).filter(|main| main.starts_with(environment::PREFIX)) {
            let path = |name: &str| environment::read([(name.to_owned(), "x".to_owned())]).0[0].path.clone();
            assert_eq!(path(name), path(main), "{name}");
        }
    }
}

/// A tree with only this key.
pub(super) fn only(key: &str, value: Value) -> Map<String, Value> {
    let nested = key.split('.').rev().fold(value, |value, part| json!({ part: value }));
    map(nested)
}

pub(super) fn is_dynamic(key: &str) -> bool {
    let root = key.split('.').next().unwrap();
    dynamic::KEYS.iter().any(|row| row.names().any(|name| name == root)) && !key.starts_with("postgresql.")
        || key == "postgresql.use_slots"
}

/// A value that differs from the default.
pub(super) fn other(default: &Value, values: &str) -> Value {
    match default {
        Value::Bool(flag) => json!(!flag),
        // Stay within the constraints between the Raft timeouts.
        Value::Number(number) if number.is_f64() => {
            let time = number.as_f64().unwrap();
            json!(time * if time < 1.0 { 0.8 } else { 1.1 })
        }
        // Do not exceed the default where `ttl` is a bound.
        Value::Number(number) => json!(number.as_i64().map(|n| if n > 5 { n - 1 } else { n + 100 }).unwrap()),
        Value::Array(_) => json!(["other"]),
        _ => {
            let word = words(values).into_iter().find(|word| json!(word) != *default);
            json!(word.unwrap_or("other"))
        }
    }
}

/// Setting the documented default changes nothing; setting another value does.
#[test]
fn the_defaults_of_the_manual_are_those_of_the_program() {
    let plain = settings_with(json!({}));
    let mut checked = 0;
    for (key, row) in keys() {
        let Some(default) = row.default else { continue };
        checked += 1;
        let other = other(&default, &row.values);
        if is_dynamic(&key) {
            let global = |value: &Value| DynamicConfig::of_dynamic(&only(&key, value.clone()));
            assert_eq!(global(&default), DynamicConfig::of_dynamic(&Map::new()), "{key}");
            assert_ne!(global(&other).0, DynamicConfig::of_dynamic(&Map::new()).0, "{key}: {other}");
            continue;
        }
        let beside = match key.as_str() {
            key if key.starts_with("etcd.") => json!({"etcd3": null, "etcd": {"host": "127.0.0.1"}}),
            key if key.starts_with("etcd3.") => json!({"etcd3": {"host": "127.0.0.1"}}),
            key if key.starts_with("raft.") => json!({"etcd3": null, "raft": {"self_addr": "a:1"}}),
            "consul.verify" => json!({"etcd3": null, "consul": {"url": "https://a"}}),
            key if key.starts_with("consul.") => json!({"etcd3": null, "consul": {"host": "a"}}),
            "zookeeper.use_ssl" => json!({"etcd3": null, "zookeeper": {"hosts": "a:1"}}),
            key if key.starts_with("zookeeper.") => {
                json!({"etcd3": null, "zookeeper": {"hosts": "a:1", "use_ssl": true}})
            }
            key if key.starts_with("kubernetes.") => json!({"etcd3": null, "kubernetes": {"labels": {"a": "b"}}}),
            key if key.starts_with("exhibitor.") => json!({"etcd3": null, "exhibitor": {"hosts": ["a"], "port": 8181}}),
            key if key.starts_with("pgbouncer.") => json!({"pgbouncer": {"password": "p"}}),
            "restapi.verify_client" => json!({"restapi": {"certfile": "/c"}}),
            _ => json!({}),
        };
        let plain = if beside == json!({}) { &plain } else { &settings_with(beside.clone()) };
        let set = |value: Value| {
            let mut changes = beside.clone();
            crate::config::patch(changes.as_object_mut().unwrap(), &only(&key, value));
            settings_with(changes)
        };
        // Binary names are stored as written.
        if let Some(program) = key.strip_prefix("postgresql.bin_name.") {
            assert_eq!(default, program);
        } else if key.starts_with("etcd") {
            let store = |settings: &Settings| EtcdSettings::of(&settings.store);
            assert_eq!(store(&set(default)), store(plain), "{key}");
            assert_ne!(store(&set(other.clone())), store(plain), "{key}: {other}");
        } else if key.starts_with("consul.") {
            let store = |settings: &Settings| ConsulSettings::of(&settings.store);
            assert!(store(&set(default)) == store(plain), "{key}");
            assert!(store(&set(other.clone())) != store(plain), "{key}: {other}");
        } else if key.starts_with("raft.") {
            let store = |settings: &Settings| RaftSettings::of(&settings.store);
            assert_eq!(store(&set(default)), store(plain), "{key}");
            assert_ne!(store(&set(other.clone())), store(plain), "{key}: {other}");
        } else if key.starts_with("zookeeper.") || key.starts_with("exhibitor.") {
            let store = |settings: &Settings| ZooKeeperSettings::of(&settings.store);
            assert!(store(&set(default)) == store(plain), "{key}");
            assert!(store(&set(other.clone())) != store(plain), "{key}: {other}");
        } else if key.starts_with("kubernetes.") {
            let store = |settings: &Settings| KubernetesSettings::of(&settings.store);
            assert_eq!(store(&set(default)), store(plain), "{key}");
            assert_ne!(store(&set(other.clone())), store(plain), "{key}: {other}");
        } else if key == "bootstrap.method" {
            assert_eq!(set(default).bootstrap.unwrap().method, None);
        } else {
            assert_eq!(set(default), *plain, "{key}");
            assert_ne!(set(other.clone()), *plain, "{key}: {other}");
        }
    }
    assert!(checked > 40, "{checked}");
}

/// `one of a, b, c`
fn words(values: &str) -> Vec<&str> {
    let list = values.strip_prefix("one of ").map(|list| list.split(';').next().unwrap_or_default());
    list.map(|list| list.split(", ").collect()).unwrap_or_default()
}

#[test]
fn the_bounds_of_the_manual_are_those_of_the_validator() {
    let keys = keys();
    let mut checked = 0;
    for (key, row) in rows() {
        let Some(wanted) = row.rule.wanted() else { continue };
        checked += 1;
        let values = &keys.get(&key).unwrap_or_else(|| panic!("{key} is not in the page")).values;
        assert!(
            values.starts_with(wanted.trim_end_matches(" s")),
            "{key}: the program wants {wanted}, the page says {values}"
        );
    }
    assert!(checked > 20, "{checked}");
}

#[test]
fn lower_dynamic_values_become_the_bound_of_the_manual() {
    let mut checked = 0;
    for (key, row) in keys().into_iter().filter(|(key, _)| is_dynamic(key)) {
        let Some(least) = row.values.strip_suffix(" or more").map(|text| text.parse::<i64>().unwrap()) else {
            continue;
        };
        checked += 1;
        let of = |number: i64| DynamicConfig::of_dynamic(&only(&key, json!(number)));
        assert_eq!(of(least - 1).0, of(least).0, "{key}");
        let warned = |number| of(number).1.iter().any(|line| line.contains("can't be smaller than"));
        assert_eq!((warned(least - 1), warned(least)), (true, false), "{key}");
    }
    assert!(checked > 10, "{checked}");
}

#[test]
fn local_keys_of_the_manual_cannot_be_dynamic() {
    let marked: BTreeSet<String> = keys()
        .into_iter()
        .filter(|(key, row)| key.starts_with("postgresql.") && row.values.contains("*local*"))
        .map(|(key, _)| key.split('.').nth(1).unwrap().to_owned())
        .collect();
    let local = postgresql::KEYS.iter().filter(|row| row.layer == Layer::Local);
    assert_eq!(marked, local.map(|row| row.name.to_owned()).collect());
}

#[test]
fn the_manual_has_the_controlled_parameters() {
    let rows = table("| parameter | default | minimum or values |");
    let named: BTreeSet<&str> = rows.iter().map(|row| code(&row[0]).unwrap()).collect();
    assert_eq!(named, parameters::controlled_names().collect());
    let effective = |name: &str, value: &str| {
        let (mut config, _) = with(json!({})).unwrap();
        config.set_dynamic(&only(&format!("postgresql.parameters.{name}"), json!(value))).unwrap();
        config.settings().postgresql.parameters.get(name).cloned()
    };
    let defaults = parameters::defaults();
    for row in &rows {
        let name = code(&row[0]).unwrap();
        if let Some(default) = defaults.get(name) {
            assert_eq!(row[1], default.to_string().trim_matches('"'), "{name}");
        }
        match row[2].parse::<i64>() {
            Ok(least) => {
                assert_eq!(effective(name, &least.to_string()), Some(least.to_string()), "{name}");
                assert_ne!(effective(name, &(least - 1).to_string()), Some((least - 1).to_string()), "{name}");
            }
            Err(_) => {
                for value in row[2].split(", ").filter(|value| !value.is_empty()) {
                    assert_eq!(effective(name, value).as_deref(), Some(value), "{name}");
                }
                assert_ne!(effective(name, "nonsense").as_deref(), Some("nonsense"), "{name}");
            }
        }
    }
}

/// The example on the page is a valid configuration.
#[test]
fn the_slots_of_the_example_are_taken() {
    let example: String = PAGE
        .lines()
        .skip_while(|l| *l != "    slots:")
        .take_while(|l| l.starts_with("    "))
        .fold(String::new(), |text, line| text + line + "\n");
    let (global, warnings) = DynamicConfig::of_dynamic(&map(yaml::load(&example, "example").unwrap()));
    assert_eq!((global.slots.len(), warnings), (2, vec![]));
    assert!(load("scope: x").is_err());
}
