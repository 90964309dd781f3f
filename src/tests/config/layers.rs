//! The configuration as a whole: layers in, settings out.

use super::testing::*;
use crate::config::*;
use crate::dcs::etcd3::EtcdSettings;
use crate::dcs::raft::{RaftPace, RaftSettings};
use crate::postgres::data_dir::config_cache;
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;

#[test]
fn the_sample_loads_without_a_warning() {
    let (config, warnings) = load(SAMPLE).unwrap();
    assert_eq!(warnings, Vec::<String>::new());
    let settings = config.settings();
    assert_eq!((settings.scope.as_str(), settings.name.as_str()), ("orders", "db-east-1"));
    assert_eq!(settings.restapi.api_url(), "http://192.0.2.11:8010/patroni");
    let postgresql = &settings.postgresql;
    assert_eq!((postgresql.listen_addresses.as_str(), postgresql.port), ("192.0.2.11", 5440));
    assert_eq!(postgresql.superuser.username.as_deref(), Some("dba"));
    assert_eq!(postgresql.rewind.as_ref().unwrap().password.as_ref().unwrap().reveal(), "example-rewinder");
    assert_eq!(postgresql.parameters["unix_socket_directories"], "/run/orders");
    let bootstrap = settings.bootstrap.as_ref().unwrap();
    assert_eq!(
        bootstrap.initdb,
        [("no-instructions".to_owned(), None), ("locale".to_owned(), Some("C.UTF-8".to_owned()))]
    );
    assert_eq!(bootstrap.dcs.keys().take(2).collect::<Vec<_>>(), ["retry_timeout", "loop_wait"]);
    assert_eq!(settings.tags, map(json!({"zone": "east", "clonefrom": true})));
}

#[test]
fn what_must_be_there_is_named() {
    for (changes, line) in [
        (json!({"scope": null}), "scope is missing"),
        (json!({"name": null}), "name is missing"),
        (json!({"restapi": null}), "restapi.listen is missing"),
        (json!({"postgresql": {"listen": null}}), "postgresql.listen is missing"),
        (json!({"postgresql": {"data_dir": null}}), "postgresql.data_dir is missing"),
        (json!({"postgresql": {"authentication": null}}), "postgresql.authentication.replication is missing"),
        (json!({"restapi": {"authentication": {"username": "u"}}}), "restapi.authentication.password is missing"),
    ] {
        assert_eq!(with(changes).unwrap_err(), ConfigError::Invalid(vec![line.into()]));
    }
    assert_eq!(settings_with(json!({})).namespace, "service");
    assert_eq!(settings_with(json!({"namespace": "/db/"})).namespace, "/db/");
}

#[test]
fn bad_local_values_name_key_reason_and_place() {
    for (changes, key, reason) in [
        (json!({"postgresql": {"listen": "a:b"}}), "postgresql.listen", "no port number"),
        (json!({"postgresql": {"connect_address": "h:port"}}), "postgresql.connect_address", "no port number"),
        (json!({"postgresql": {"pg_ctl_timeout": "soon"}}), "postgresql.pg_ctl_timeout", "time in seconds"),
        (json!({"postgresql": {"pg_hba": {"a": 1}}}), "postgresql.pg_hba", "list of strings"),
        (json!({"restapi": {"listen": "here"}}), "restapi.listen", "expected <HOST>:<PORT>"),
        (json!({"restapi": {"verify_client": "yes"}}), "restapi.verify_client", "none, optional, required"),
        (json!({"restapi": {"authentication": false}}), "restapi.authentication", "username and password"),
        (json!({"restapi": {"allowlist": 10}}), "restapi.allowlist", "not a list"),
        (json!({"log": {"level": "loud"}}), "log.level", "'LOUD' is not one of"),
        (json!({"log": {"loggers": {"a": "loud"}}}), "log.loggers.a", "'LOUD' is not one of"),
        (json!({"etcd3": {"host": null}}), "etcd3", "srv, hosts, host nor url"),
        (json!({"etcd3": {"host": "a:x"}}), "etcd3.host", "host:port"),
        (json!({"etcd3": {"url": "ftp://x"}}), "etcd3.url", "http[s]://host"),
    ] {
        let Err(ConfigError::Invalid(lines)) = with(changes.clone()) else { panic!("{changes}") };
        let line = lines.join("; ");
        assert!(line.starts_with(key) && line.contains(reason), "{line}");
    }
    let text = with(json!({"log": {"level": "loud"}})).unwrap_err().to_string();
    assert!(text.ends_with("(in PATRONI_CONFIGURATION)"), "{text}");
    // Credentials with the wrong indentation must not leave the API open.
    let slipped = "restapi: {listen: '127.0.0.1:8008', authentication: , username: u, password: p}";
    let text = load(&MINIMAL.replace("restapi: {listen: '127.0.0.1:8008'}", slipped)).unwrap_err().to_string();
    assert!(text.starts_with("restapi.authentication: expected username and password"), "{text}");
}

#[test]
fn of_several_stores_the_one_in_use_is_named() {
    let (_, warnings) = with(json!({"etcd": {"host": "a:1"}, "raft": {"self_addr": "b:1"}})).unwrap();
    let wanted = "etcd is used as the DCS, not etcd3, raft: all members must use the same one";
    assert!(warnings.iter().any(|warning| warning == wanted), "{warnings:?}");
}

#[test]
fn without_a_usable_store_there_is_an_error() {
    let text = with(json!({"etcd3": null})).unwrap_err().to_string();
    let wanted = "Can not find suitable configuration of distributed configuration store\nAvailable implementations: consul, etcd, etcd3, exhibitor, kubernetes, raft, zookeeper";
    assert_eq!(text, wanted);
}

#[test]
fn etcd_endpoints_have_many_forms() {
    let etcd = |section: Value| {
        let etcd = EtcdSettings::of(&settings_with(json!({"etcd3": section})).store);
        (etcd.hosts.join(" "), etcd.https, etcd.use_proxies)
    };
    for (section, hosts, https, proxies) in [
        (json!({"host": "h"}), "h:2379", false, false),
        (json!({"host": "h:1", "protocol": "https"}), "h:1", true, false),
        (json!({"host": "[::1]:1"}), "[::1]:1", false, false),
        (json!({"hosts": "a:1, b,c:3"}), "a:1 b:2379 c:3", false, false),
        (json!({"hosts": ["a:1", "b"], "port": 7, "use_proxies": "on"}), "a:1 b:7", false, true),
        (json!({"url": "https://u:p@h/x"}), "h:2379", true, false),
        (json!({"proxy": "http://h:80", "host": "x"}), "h:80", false, true),
    ] {
        assert_eq!(etcd(section), (hosts.to_owned(), https, proxies));
    }
    let settings = settings_with(json!({"etcd3": {
        "host": null, "srv": "example.org", "srv_suffix": "x", "cacert": "/ca", "cert": "/c", "key": "/k",
        "username": "u", "password": "p"}}));
    let etcd = EtcdSettings::of(&settings.store);
    assert_eq!((etcd.srv.as_deref(), etcd.srv_suffix.as_deref()), (Some("example.org"), Some("x")));
    assert_eq!(etcd.authentication.unwrap().password.reveal(), "p");
    let etcd = EtcdSettings::of(&settings_with(json!({"etcd3": {"url": "https://u:p@h"}})).store);
    assert_eq!(etcd.authentication.unwrap().username, "u");
}

/// Uses the embedded store instead of etcd.
fn raft(section: Value) -> Result<RaftSettings, String> {
    let (config, _) = with(json!({"etcd3": null, "raft": section})).map_err(|error| error.to_string())?;
    assert_eq!(config.settings().store.name(), "raft");
    Ok(RaftSettings::of(&config.settings().store))
}

#[test]
fn the_members_can_keep_the_store_themselves() {
    let all = json!(["10.0.0.1:2222", "10.0.0.2:2222", "10.0.0.3:2222"]);
    let found = raft(json!({"self_addr": "10.0.0.1:2222", "partner_addrs": all, "password": "x"})).unwrap();
    assert_eq!(found.self_addr.as_deref(), Some("10.0.0.1:2222"));
    assert_eq!(found.partner_addrs, ["10.0.0.2:2222", "10.0.0.3:2222"]);
    assert_eq!((found.data_dir, found.pace), (".".into(), RaftPace::default()));
    assert_eq!(raft(json!({"partner_addrs": "a:1,[::1]:2"})).unwrap().partner_addrs, ["a:1", "[::1]:2"]);
    assert_eq!(raft(json!({"self_addr": "a:1", "bind_addr": ":2"})).unwrap().bind_addr.as_deref(), Some("*:2"));
    let both = settings_with(json!({"raft": {"self_addr": "a:1"}}));
    assert_eq!(both.store.name(), "etcd3");
    for (section, wanted) in [
        (json!({}), "Neither self_addr nor partner_addrs"),
        (json!({"self_addr": "a"}), "raft.self_addr"),
        (json!({"self_addr": "a:1", "partner_addrs": ["b:x"]}), "raft.partner_addrs"),
        (json!({"self_addr": "a:1", "cert": "/c"}), "raft.cacert"),
        (json!({"self_addr": "a:1", "cacert": "/c"}), "raft.cert"),
    ] {
        let error = raft(section.clone()).unwrap_err();
        assert!(error.contains(wanted), "{section}: {error}");
    }
}

#[test]
fn raft_timings_can_be_set_within_bounds() {
    let pace = |times: Value| {
        let mut section = json!({"self_addr": "a:1"});
        crate::config::patch(section.as_object_mut().unwrap(), times.as_object().unwrap());
        raft(section).map(|raft| raft.pace)
    };
    let slow = pace(json!({"append_entries_period": 1, "min_timeout": "4", "max_timeout": "6500ms"})).unwrap();
    let seconds = [slow.heartbeat, slow.min_timeout, slow.max_timeout].map(|time| time.as_secs_f32());
    assert_eq!(seconds, [1.0, 4.0, 6.5]);
    assert!(slow.slack.is_zero());
    for (times, wanted) in [
        (json!({"append_entries_period": 0}), "raft.append_entries_period"),
        (json!({"append_entries_period": 0.6}), "raft: min_timeout (1.5)"),
        (json!({"min_timeout": 3}), "raft: max_timeout (2.5)"),
        (json!({"max_timeout": "soon"}), "raft.max_timeout"),
    ] {
        let error = pace(times.clone()).unwrap_err();
        assert!(error.contains(wanted), "{times}: {error}");
    }
}

#[test]
fn passwords_are_in_no_message() {
    let secret = "s3cret";
    for changes in [
        json!({"restapi": {"authentication": {"username": "u", "password": {"x": secret}}}}),
        json!({"postgresql": {"authentication": {"replication": {"password": [secret]}}}}),
        json!({"etcd3": {"url": format!("x://u:{secret}@h")}}),
    ] {
        let error = with(changes.clone()).unwrap_err();
        assert!(!format!("{error} {error:?}").contains(secret), "{error}");
    }
    let (config, _) = with(json!({"postgresql": {"authentication": {"replication": {"password": secret}}}})).unwrap();
    assert!(!format!("{config:?} {:?}", config.settings()).contains(secret));
}

#[test]
fn a_configuration_in_the_environment_counts_only_without_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("p.yml");
    let other = MINIMAL.replace("name: a", "name: b");
    let environment = || variables(&[("PATRONI_CONFIGURATION", &other), ("PATRONI_SCOPE", "robin")]);
    let (config, warnings) = Config::load(Some(&file), environment(), crate::dcs::STORES).unwrap();
    let settings = config.settings();
    assert_eq!((settings.name.as_str(), settings.scope.as_str()), ("b", "batman"));
    assert!(
        warnings[0].contains("does not exist") && warnings[1].contains("other PATRONI_ variables are ignored"),
        "{warnings:?}"
    );
    fs::write(&file, MINIMAL).unwrap();
    let (config, warnings) = Config::load(Some(&file), environment(), crate::dcs::STORES).unwrap();
    let settings = config.settings();
    assert_eq!((settings.name.as_str(), settings.scope.as_str(), warnings.len()), ("a", "robin", 0));
}

#[test]
fn recovery_settings_among_parameters_win_over_recovery_conf() {
    let pg = settings_with(json!({"postgresql": {
        "recovery_conf": {"recovery_end_command": "x", "restore_command": "other", "recovery_min_apply_delay": "5min"},
        "parameters": {"Restore_Command": "cp"}}}))
    .postgresql;
    let wanted = [("recovery_end_command", "x"), ("restore_command", "cp"), ("recovery_min_apply_delay", "5min")];
    assert_eq!(
        pg.recovery_conf.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect::<Vec<_>>(),
        wanted
    );
    assert_eq!(pg.parameters.get("restore_command"), None);
}

#[test]
fn replica_methods_default_to_basebackup() {
    let names = |changes: Value| {
        let methods = settings_with(json!({"postgresql": changes})).postgresql.create_replica_methods;
        methods.into_iter().map(|method| method.name).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(names(json!({})), "basebackup");
    assert_eq!(names(json!({"create_replica_methods": []})), "basebackup");
    assert_eq!(names(json!({"create_replica_method": ["a", "b"]})), "a b");
}

#[test]
fn a_standby_cluster_has_its_own_replica_methods() {
    let (mut config, _) = load(MINIMAL).unwrap();
    let methods = |config: &Config| {
        let methods = config.settings().postgresql.create_replica_methods.clone();
        methods.into_iter().map(|m| (m.name, Value::from(m.options))).collect::<Vec<_>>()
    };
    let barman = json!({"create_replica_methods": ["other"], "barman": {"command": "/b"}});
    let section = json!({"host": "h", "create_replica_methods": ["barman", "basebackup"]});
    config.set_dynamic(&map(json!({"postgresql": barman, "standby_cluster": section}))).unwrap();
    let expected = [("barman".to_owned(), json!({"command": "/b"})), ("basebackup".to_owned(), json!({}))];
    assert_eq!(methods(&config), expected);
    config.set_dynamic(&map(json!({"postgresql": barman, "standby_cluster": {"host": "h"}}))).unwrap();
    assert_eq!(methods(&config), expected[1..]);
    config.set_dynamic(&map(json!({"postgresql": barman, "standby_cluster": null}))).unwrap();
    assert_eq!(methods(&config), [("other".to_owned(), json!({}))]);
}

#[test]
fn conflicting_tags_are_named() {
    for (tags, warning) in [
        (json!({"nofailover": true, "failover_priority": 1}), Some("nofailover: True and failover_priority: 1")),
        (json!({"nofailover": false, "failover_priority": "0"}), Some("nofailover: False and failover_priority: 0")),
        (json!({"nosync": true, "sync_priority": 2}), Some("nosync: True and sync_priority: 2")),
        (json!({"nofailover": true, "failover_priority": 0}), None),
        (json!({"failover_priority": 1}), None),
    ] {
        let (_, warnings) = with(json!({"tags": tags})).unwrap();
        let found = warnings.iter().find(|line| line.starts_with("Conflicting configuration between"));
        assert_eq!(found.is_some(), warning.is_some(), "{warnings:?}");
        assert!(warning.is_none_or(|text| found.unwrap().contains(text)), "{warnings:?}");
    }
}

#[test]
fn files_of_a_folder_are_merged_in_order_and_the_environment_is_on_top() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("10.yml"), MINIMAL).unwrap();
    fs::write(folder.path().join("20.yaml"), "name: b\ntags: {x: 1}\nrestapi: {certfile: /c}\n").unwrap();
    fs::write(folder.path().join("30.txt"), "name: c\n").unwrap();
    let environment = variables(&[("PATRONI_SCOPE", "robin"), ("PATRONI_RESTAPI_CERTFILE", "/d"), ("HOME", "/")]);
    let (config, _) = Config::load(Some(folder.path()), environment, crate::dcs::STORES).unwrap();
    let settings = config.settings();
    assert_eq!((settings.scope.as_str(), settings.name.as_str()), ("robin", "b"));
    assert_eq!(settings.restapi.certfile.as_deref(), Some("/d".as_ref()));
    assert_eq!(settings.restapi.listen, "127.0.0.1:8008");
    let error =
        Config::load(Some(folder.path()), variables(&[("PATRONI_RESTAPI_VERIFY_CLIENT", "x")]), crate::dcs::STORES)
            .unwrap_err();
    let wanted = "restapi.verify_client: 'x' is not one of none, optional, required (in environment variable \
                  PATRONI_RESTAPI_VERIFY_CLIENT)";
    assert_eq!(error.to_string(), wanted);
}

#[test]
fn sources_that_are_no_configuration_are_errors() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("p.yml");
    assert_eq!(Config::load(None, vec![], crate::dcs::STORES).unwrap_err(), ConfigError::Empty);
    assert_eq!(Config::load(Some(&file), vec![], crate::dcs::STORES).unwrap_err(), ConfigError::Path(file.clone()));
    for (text, wanted) in
        [("- a\n", "does not contain a dict"), ("", "does not contain a dict"), ("a: [\n", "p.yml, line")]
    {
        fs::write(&file, text).unwrap();
        let error = Config::load(Some(&file), vec![], crate::dcs::STORES).unwrap_err().to_string();
        assert!(error.contains(wanted), "{error}");
    }
}

#[test]
fn a_bad_file_at_reload_keeps_the_old_settings() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("p.yml");
    fs::write(&file, MINIMAL).unwrap();
    let (mut config, _) = Config::load(Some(&file), vec![], crate::dcs::STORES).unwrap();
    assert_eq!(config.reload(), Ok(false));
    for bad in ["a: [", "scope: x", "- 1", &MINIMAL.replace("5432", "port")] {
        fs::write(&file, bad).unwrap();
        assert!(config.reload().is_err(), "{bad}");
        assert_eq!(config.settings().name, "a");
    }
    // Fixed keys keep their values; the other changes are applied.
    let changed = MINIMAL.replace("name: a", "name: b").replace("batman", "robin") + "tags: {x: 1}\n";
    fs::write(&file, changed).unwrap();
    let in_force = |config: &Config| {
        let settings = config.settings();
        let cluster_name = settings.postgresql.parameters["cluster_name"].clone();
        (settings.name.clone(), settings.scope.clone(), cluster_name, settings.tags.contains_key("x"))
    };
    let wanted = ("a".to_owned(), "batman".to_owned(), "batman".to_owned(), true);
    assert_eq!(config.reload(), Ok(true));
    assert_eq!(in_force(&config), wanted);
    config.set_dynamic(&map(json!({"ttl": 40}))).unwrap();
    assert_eq!(in_force(&config), wanted);
    fs::remove_file(&file).unwrap();
    assert!(config.reload().is_err());
    assert_eq!(in_force(&config), wanted);
}

#[test]
fn the_dynamic_configuration_is_cached_in_the_data_directory() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let (mut config, _) = with(json!({"postgresql": {"data_dir": data}})).unwrap();
    assert_eq!((config_cache::restore(&mut config), config_cache::update(&config)), (Ok(false), Ok(false)));
    fs::create_dir(&data).unwrap();
    assert_eq!(config_cache::update(&config), Ok(false), "an empty data directory must stay empty");
    fs::write(data.join("PG_VERSION"), "15").unwrap();
    let dynamic = map(json!({"ttl": 40, "z": 1, "a": {"b": null}}));
    assert_eq!(config.set_dynamic(&dynamic), Ok(true));
    assert_eq!(config.set_dynamic(&dynamic), Ok(false));
    assert_eq!(config_cache::update(&config), Ok(true));
    let (mut other, _) = with(json!({"postgresql": {"data_dir": data}})).unwrap();
    assert_eq!(config_cache::restore(&mut other), Ok(true));
    assert_eq!(other.dynamic().as_ref(), &dynamic);
    assert_eq!(other.settings().global.ttl, Duration::from_secs(40));
    assert_eq!(fs::read_dir(&data).unwrap().count(), 2);
    fs::write(data.join(config_cache::FILE), "[1").unwrap();
    assert!(config_cache::restore(&mut other).is_err());
    assert_eq!(other.dynamic().as_ref(), &dynamic);
}

#[test]
fn bootstrap_dcs_can_be_the_dynamic_configuration() {
    let (mut config, _) = load(SAMPLE).unwrap();
    let first = config.settings().bootstrap.as_ref().unwrap().dcs.clone();
    assert_eq!(config.set_dynamic(&first), Ok(true));
    assert!(config.settings().global.use_pg_rewind);
    assert_eq!(config.settings().postgresql.pg_hba.as_ref().unwrap().len(), 2);
}

#[test]
fn keys_that_are_not_obeyed_are_named_once() {
    let (mut config, warnings) =
        with(json!({"thread_pool_size": 7, "bootstrap": {"method": "m", "m": {"command": "x"}, "users": {"a": 1}}}))
            .unwrap();
    for wanted in ["thread_pool_size has no effect", "User creation is not be"] {
        assert_eq!(warnings.iter().filter(|line| line.starts_with(wanted)).count(), 1, "{warnings:?}");
    }
    assert_eq!(config.set_dynamic(&map(json!({"failsafe_mode": true}))), Ok(true));
    let settings = config.settings();
    let bootstrap = settings.bootstrap.as_ref().unwrap();
    assert!(bootstrap.method.as_ref().unwrap().name == "m" && bootstrap.users);
}

#[test]
fn the_configuration_can_be_read_on_another_thread() {
    fn sent<T: Send + 'static>(_: &T) {}
    sent(&load(MINIMAL).unwrap().0);
}

#[test]
fn a_site_that_was_found_at_startup_survives_changes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("patroni.yml");
    fs::write(&path, MINIMAL).unwrap();
    let (mut config, _) = Config::load(Some(&path), [], crate::dcs::STORES).unwrap();
    config.set_site("east".to_owned());
    assert!(config.set_dynamic(&map(json!({"ttl": 40}))).unwrap());
    fs::write(&path, format!("{MINIMAL}tags: {{nosync: true}}")).unwrap();
    assert!(config.reload().unwrap());
    assert_eq!(config.settings().site.as_deref(), Some("east"));
}

#[test]
fn a_copy_does_not_archive_to_the_stanza_of_its_source() {
    let archive_command = |stanza: &str| {
        let bootstrap = json!({"method": "from_backup", "from_backup": {"repo": "/r", "stanza": "prod"}});
        let (mut config, _) = with(json!({"bootstrap": bootstrap})).unwrap();
        config.set_dynamic(&map(json!({"backup": {"repo": "/r", "stanza": stanza}}))).unwrap();
        config.settings().postgresql.parameters["archive_command"].clone()
    };
    assert!(archive_command("prod").starts_with("/bin/false "));
    assert!(archive_command("staging").contains("pgbackrest --config"));
}
