//! Checks the *change* column of docs/reference/configuration.md: changes each key and derives the required action from
//! the settings that differ.

use super::manual::{Key, is_dynamic, keys, only, other};
use super::testing::{MINIMAL, map};
use crate::config::StandbyCluster;
use crate::config::settings::*;
use crate::config::{Config, ConfigError, fixed, yaml};
use crate::dcs::consul::ConsulSettings;
use crate::dcs::etcd3::EtcdSettings;
use crate::dcs::kubernetes::KubernetesSettings;
use crate::dcs::raft::RaftSettings;
use crate::dcs::zookeeper::ZooKeeperSettings;
use serde_json::{Value, json};
use std::collections::BTreeSet;

type Words = BTreeSet<&'static str>;

/// Collects the actions for the fields that differ. Every field must be listed.
macro_rules! differing {
    ($words:ident, $before:expr, $after:expr, $type:ident { $($word:literal: $($field:ident)+;)+ }) => {
        let $type { $($($field,)+)+ } = $before;
        $($(if *$field != $after.$field { $words.insert($word); })+)+
    };
}

/// The actions needed for the difference between these settings to take effect.
fn needed(before: &Settings, after: &Settings) -> Words {
    let mut words = Words::new();
    if before.postgresql != after.postgresql {
        words.extend(needed_by_server(&before.postgresql, &after.postgresql));
    }
    if before.restapi != after.restapi {
        let (mut before, mut after) = (before.restapi.clone(), after.restapi.clone());
        // The backlog is set when the listener is opened.
        if std::mem::take(&mut before.request_queue_size) != std::mem::take(&mut after.request_queue_size) {
            words.insert("agent");
        }
        if before != after {
            words.insert("reload");
        }
    }
    if before.global != after.global {
        words.extend(needed_by_cluster(&before.global, &after.global));
    }
    match (before.store.name(), after.store.name()) {
        ("etcd", "etcd") | ("etcd3", "etcd3") => {
            let (store, new_store) = (&EtcdSettings::of(&before.store), &EtcdSettings::of(&after.store));
            differing!(words, store, new_store, EtcdSettings {
                "agent": hosts https use_proxies srv srv_suffix;
                "reload": cacert cert key verify authentication;
            });
        }
        ("kubernetes", "kubernetes") => {
            let (store, new_store) = (&KubernetesSettings::of(&before.store), &KubernetesSettings::of(&after.store));
            differing!(words, store, new_store, KubernetesSettings {
                "agent": namespace labels scope_label use_endpoints endpoint_slice pod_ip ports roles site_label;
                "reload": context cacert bypass_api_service retried_codes;
            });
        }
        ("consul", "consul") => {
            let (store, new_store) = (&ConsulSettings::of(&before.store), &ConsulSettings::of(&after.store));
            differing!(words, store, new_store, ConsulSettings {
                "agent": url datacenter checks;
                "reload": tls token consistency service;
            });
        }
        ("raft", "raft") => {
            let (store, new_store) = (&RaftSettings::of(&before.store), &RaftSettings::of(&after.store));
            differing!(words, store, new_store, RaftSettings {
                "agent": self_addr bind_addr password data_dir pace;
                "reload": partner_addrs cacert cert key revoked_keys spare_voters;
            });
        }
        ("zookeeper", "zookeeper") | ("exhibitor", "exhibitor") => {
            let (store, new_store) = (&ZooKeeperSettings::of(&before.store), &ZooKeeperSettings::of(&after.store));
            differing!(words, store, new_store, ZooKeeperSettings {
                "agent": hosts chroot exhibitor permissions;
                "reload": tls logins;
            });
        }
        _ => panic!("another store"),
    }
    let same = Settings {
        postgresql: before.postgresql.clone(),
        restapi: before.restapi.clone(),
        global: before.global.clone(),
        store: before.store.clone(),
        ..after.clone()
    };
    differing!(words, before, same, Settings {
        "agent": scope namespace name site citus;
        "new": bootstrap;
        "reload": reload_certificates ctl tags watchdog log proxy vip pgbouncer webhook membership backup;
        "done above": restapi global store postgresql local_names;
    });
    words
}

/// Jobs and hooks read their settings when they start. A reload applies the rest: server files, connections and
/// published data.
fn needed_by_server(before: &Postgresql, after: &Postgresql) -> Words {
    let mut words = Words::new();
    differing!(words, before, after, Postgresql {
        "agent": data_dir config_dir config_base_name;
        "server": listen_addresses port parameters;
        "next": bin_dir bin_name pgpass create_replica_methods basebackup rewind_options pg_ctl_timeout callbacks
            before_stop pre_promote post_upgrade bin_dir_template;
        "reload": connect_address proxy_address database superuser replication rewind pg_hba pg_ident custom_conf
            pg_hosts recovery_conf use_unix_socket use_unix_socket_repl krbsrvname;
        "by role": by_role;
    });
    words
}

/// The rules read them in each cycle.
fn needed_by_cluster(before: &DynamicConfig, after: &DynamicConfig) -> Words {
    let methods =
        |global: &DynamicConfig| global.standby_cluster.clone().map(|s| s.create_replica_methods).unwrap_or_default();
    let rest = |global: &DynamicConfig| {
        let standby_cluster = global.standby_cluster.clone();
        let standby_cluster = standby_cluster.map(|s| StandbyCluster { create_replica_methods: Vec::new(), ..s });
        DynamicConfig { standby_cluster, ..global.clone() }
    };
    let mut words = Words::new();
    if methods(before) != methods(after) {
        words.insert("next");
    }
    if rest(before) != rest(after) {
        words.insert("reload");
    }
    words
}

/// A value that the key does not have yet.
fn sample(key: &str, row: &Key) -> Value {
    let values = row.values.as_str();
    let starts = |prefix: &str| values.starts_with(prefix);
    match key {
        "slots" | "permanent_slots" | "permanent_replication_slots" => json!({"x": {"type": "physical"}}),
        "ignore_slots" => json!([{"name": "x"}]),
        "standby_cluster" => json!({"host": "far"}),
        "bootstrap.method" => json!("own"),
        "bootstrap.users" => json!({"u": {"password": "p"}}),
        "bootstrap.initdb" => json!(["data-checksums"]),
        "bootstrap.dcs" => json!({"ttl": 50}),
        "log.loggers" => json!({"other": "DEBUG"}),
        "backup.repo" => json!("/other"),
        "backup.stanza" => json!("not a name"),
        "backup.encrypt" => json!(false),
        "backup.repositories" => json!({"other": {"repo": "/other"}}),
        "membership.role" => json!("reporting"),
        "webhook.url" => json!("https://other/hook"),
        "webhook.format" => json!("slack"),
        "proxy.session_settings" => json!({"shop": ["app.tenant"]}),
        "proxy.max_lag" => json!("1MB"),
        "proxy.allowlist" => json!(["10.0.0.0/8"]),
        "vip.address" => json!("10.0.0.100"),
        "log.mode" => json!("0600"),
        "log.dir" => json!("/other"),
        "restapi.auth" | "ctl.auth" => json!("other:x"),
        key if [".sslmode", ".gssencmode", ".channel_binding"].iter().any(|end| key.ends_with(end)) => json!("require"),
        "postgresql.create_replica_method" | "postgresql.create_replica_methods" => json!(["basebackup", "own"]),
        "postgresql.basebackup" | "postgresql.rewind" => json!([{"other": "1"}]),
        "postgresql.pg_rewind" | "postgresql.replication" | "postgresql.superuser" => json!({"username": "other"}),
        key if key.contains(".parameters") => json!({"max_connections": 77, "work_mem": "5MB"}),
        key if ["hba", "ident", "hosts"].iter().any(|file| key.starts_with(&format!("postgresql.pg_{file}"))) => {
            json!(["local all all trust"])
        }
        key if key.ends_with(".recovery_conf") => json!({"restore_command": "other"}),
        "kubernetes.ports" => json!([{"name": "other", "port": 1}]),
        "kubernetes.retriable_http_codes" => json!(401),
        "zookeeper.exhibitor" => json!({"hosts": ["other"], "port": 1}),
        _ if row.default.is_some() => row.default.as_ref().map(|default| other(default, values)).unwrap(),
        _ if starts("a boolean") => json!(true),
        _ if starts("HOST") => json!("127.0.0.9:7777"),
        _ if starts("http[s]") => json!("http://other:2380"),
        _ if starts("a mapping") => json!({"other": "x"}),
        _ if starts("a list") || starts("addresses") => json!(["other:1"]),
        _ if starts("from ")
            || starts("a number")
            || starts("bytes")
            || starts("as `primary_")
            || values.ends_with("or more")
            || values.ends_with("at most") =>
        {
            json!(77)
        }
        _ => json!("other"),
    }
}

/// The minimal configuration, plus the other keys that `key` needs to have an effect.
fn beside(key: &str) -> Value {
    if let Some(key) = key.strip_prefix("etcd.") {
        let mut tree = map(beside(&format!("etcd3.{key}")));
        let section = tree.shift_remove("etcd3").unwrap();
        tree.insert("etcd".to_owned(), section);
        return Value::Object(tree);
    }
    let mut tree = map(yaml::load(MINIMAL, "minimal").unwrap());
    let needed = match key {
        key if key.starts_with("pgbouncer.") => json!({"pgbouncer": {"databases": {"a": ""}, "databases_file": "/f"}}),
        "restapi.authentication.username" | "restapi.authentication.password" | "restapi.alternate_password" => {
            json!({"restapi": {"authentication": {"username": "u", "password": "p"}}})
        }
        "ctl.authentication.username" | "ctl.authentication.password" => {
            json!({"ctl": {"authentication": {"username": "u", "password": "p"}}})
        }
        "citus.databases" => json!({"citus": {"group": 0, "databases": ["near"]}}),
        key if key.starts_with("citus.") => json!({"citus": {"group": 0, "database": "near"}}),
        "etcd3.username" | "etcd3.password" => json!({"etcd3": {"username": "u", "password": "p"}}),
        "etcd3.cacert" | "etcd3.cert" | "etcd3.key" => json!({"etcd3": {"protocol": "https", "cert": "/c"}}),
        "restapi.keyfile" | "restapi.verify_client" | "restapi.ciphers" => json!({"restapi": {"certfile": "/c"}}),
        "postgresql.replication" | "postgresql.superuser" => json!({"postgresql": {
            "authentication": null, "replication": {"username": "u", "password": "p"}}}),
        "postgresql.rewind" => json!({"postgresql": {"use_pg_rewind": true}}),
        "postgresql.listen" => json!({"postgresql": {"connect_address": "127.0.0.1:5432"}}),
        key if key.starts_with("raft.") => json!({"etcd3": null, "raft": {"self_addr": "a:1", "bind_addr": "b:1",
            "partner_addrs": ["c:1"], "cacert": "/a", "cert": "/c"}}),
        "consul.cacert" | "consul.ca_cert" | "consul.cert" | "consul.key" | "consul.verify" => {
            json!({"etcd3": null, "consul": {"host": "a:1", "scheme": "https", "cert": "/c"}})
        }
        key if key.starts_with("consul.") => json!({"etcd3": null, "consul": {"host": "a:1"}}),
        "zookeeper.use_ssl" => json!({"etcd3": null, "zookeeper": {"hosts": "a:1"}}),
        key if key.starts_with("zookeeper.") => {
            json!({"etcd3": null, "zookeeper": {"hosts": "a:1", "use_ssl": true, "cert": "/c"}})
        }
        key if key.starts_with("kubernetes.") => json!({"etcd3": null, "kubernetes": {"labels": {"a": "b"}}}),
        key if key.starts_with("exhibitor.") => json!({"etcd3": null, "exhibitor": {"hosts": ["a"], "port": 8181}}),
        "membership.pg_hba" => json!({"postgresql": {"pg_hba": ["local all all peer"]}}),
        "membership.delay" => json!({"membership": {"role": "reporting"}}),
        "bootstrap.method" => json!({"bootstrap": {"own": {"command": "x"}}}),
        "postgresql.create_replica_methods" | "postgresql.create_replica_method" => {
            json!({"postgresql": {"own": {"command": "x"}}})
        }
        _ => json!({}),
    };
    crate::config::patch(&mut tree, &map(needed));
    Value::Object(tree)
}

/// The settings before and after the key is changed, locally or dynamically as appropriate.
fn changed(key: &str, value: Value) -> Result<(Settings, Settings), ConfigError> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("p.yml");
    let before = beside(key);
    std::fs::write(folder.path().join(crate::config::membership::LAYER_FILE), "{}").unwrap();
    let value = if key == "membership.dir" { json!(folder.path()) } else { value };
    std::fs::write(&file, yaml::dump(&before, false)).unwrap();
    let (mut config, _) = Config::load(Some(&file), vec![], crate::dcs::STORES)?;
    if is_dynamic(key) {
        let standby = json!({"standby_cluster": {"host": "near"}});
        let mut dynamic = if key.starts_with("standby_cluster.") { map(standby) } else { map(json!({})) };
        if key.starts_with("backup.") {
            dynamic.insert("backup".to_owned(), json!({"repo": "/near"}));
        }
        config.set_dynamic(&dynamic)?;
        let before = Settings::clone(&config.settings());
        crate::config::patch(&mut dynamic, &only(key, value));
        config.set_dynamic(&dynamic)?;
        return Ok((before, Settings::clone(&config.settings())));
    }
    let former = Settings::clone(&config.settings());
    let mut after = map(before);
    crate::config::patch(&mut after, &only(key, value));
    std::fs::write(&file, yaml::dump(&Value::Object(after), false)).unwrap();
    assert!(config.reload()?, "{key}");
    Ok((former, Settings::clone(&config.settings())))
}

#[test]
fn the_column_change_of_the_manual_reports_what_a_change_takes() {
    let mut wrong = Vec::new();
    for (key, row) in keys() {
        let (before, after) = match changed(&key, sample(&key, &row)) {
            Ok(settings) => settings,
            Err(error) => {
                wrong.push(format!("{key}: {error}"));
                continue;
            }
        };
        let mut words = needed(&before, &after);
        // A reload does not change the key.
        if before == after && fixed::is_fixed(&key) {
            words.insert("agent");
        }
        // Only `patronictl` reads these.
        if before == after && ["ctl.url", "ctl.login", "ctl.password_file"].contains(&key.as_str()) {
            words.insert("next");
        }
        // PostgreSQL decides which parameters a reload can apply.
        let parameters = key.contains(".parameters");
        if words.remove("by role") {
            words.insert(if parameters { "server" } else { "reload" });
        }
        let listed: Words = ["reload or server", "reload", "server", "agent", "next", "new"]
            .into_iter()
            .filter(|word| row.change == *word || row.change.starts_with(&format!("{word},")))
            .map(|word| if word == "reload or server" && parameters { "server" } else { word })
            .collect();
        if words != listed {
            wrong.push(format!("{key}: the page says '{}', the program {words:?}", row.change));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn only_identity_and_location_keys_are_fixed() {
    for (key, row) in keys() {
        let fixed = fixed::is_fixed(&key) || key == "restapi.request_queue_size";
        assert_eq!(row.change == "agent", fixed, "{key}");
    }
}
