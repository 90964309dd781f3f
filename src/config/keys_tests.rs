//! Every key of the local sections: its default, its formats and its field in the settings.

use super::settings::*;
use super::testing::{map, settings_with, with};
use serde_json::{Map, Value, json};
use std::time::Duration;

#[test]
fn restapi_has_all_its_keys() {
    let restapi = settings_with(json!({})).restapi;
    assert_eq!((restapi.listen.as_str(), restapi.connect_address.as_str()), ("127.0.0.1:8008", "127.0.0.1:8008"));
    assert_eq!((restapi.request_queue_size, restapi.server_tokens.as_str()), (5, "original"));
    assert!(restapi.ui && !settings_with(json!({"restapi": {"ui": "off"}})).restapi.ui);
    assert_eq!(
        (restapi.verify_client, restapi.allowlist, restapi.allowlist_include_members),
        (VerifyClient::None, None, false)
    );
    let given = json!({"restapi": {
        "connect_address": "db1", "certfile": "/c", "keyfile": "/k", "keyfile_password": "p", "cafile": "/ca",
        "ciphers": "HIGH", "verify_client": "Optional", "allowlist": ["10.0.0.0/8", "::1"], "allowlist_include_members": "yes",
        "http_extra_headers": {"A": 1}, "https_extra_headers": {"B": "x"}, "request_queue_size": "0x10",
        "server_tokens": "minimal", "authentication": {"username": "u", "password": 7}}});
    let restapi = settings_with(given).restapi;
    assert_eq!(restapi.api_url(), "https://db1:8008/patroni");
    let files =
        [&restapi.certfile, &restapi.keyfile, &restapi.cafile].map(|file| file.as_ref().unwrap().to_str().unwrap());
    assert_eq!(files, ["/c", "/k", "/ca"]);
    assert_eq!(restapi.keyfile_password, Some(Secret::new("p")));
    assert_eq!((restapi.ciphers.as_deref(), restapi.verify_client), (Some("HIGH"), VerifyClient::Optional));
    assert_eq!(restapi.allowlist.unwrap(), ["10.0.0.0/8", "::1"]);
    assert!(restapi.allowlist_include_members);
    for (text, entries) in [("10.0.0.0/8, ::1", &["10.0.0.0/8", "::1"][..]), ("", &[])] {
        let settings = settings_with(json!({"restapi": {"allowlist": text}}));
        assert_eq!(settings.restapi.allowlist.unwrap(), entries);
    }
    assert_eq!((restapi.http_extra_headers["A"].as_str(), restapi.https_extra_headers["B"].as_str()), ("1", "x"));
    assert_eq!((restapi.request_queue_size, restapi.server_tokens.as_str()), (16, "minimal"));
    assert_eq!(restapi.authentication.unwrap().password, Secret::new("7"));
    for (size, used) in [(0, 0), (4096, 4096), (-1, 0), (4097, 4096)] {
        assert_eq!(settings_with(json!({"restapi": {"request_queue_size": size}})).restapi.request_queue_size, used);
    }
}

#[test]
fn credentials_may_be_one_string() {
    let login = |changes| {
        let settings = settings_with(changes);
        let plain = |auth: Option<BasicAuth>| auth.map(|auth| (auth.username, auth.password.reveal().to_owned()));
        (plain(settings.restapi.authentication), plain(settings.ctl.authentication))
    };
    let pair = |username: &str, password: &str| Some((username.to_owned(), password.to_owned()));
    assert_eq!(login(json!({"restapi": {"auth": "u:p:q"}})), (pair("u", "p:q"), pair("u", "p:q")));
    assert_eq!(login(json!({"ctl": {"auth": "v:r"}})), (None, pair("v", "r")));
    let both = json!({"restapi": {"auth": "old:old", "authentication": {"username": "u", "password": "p"}}});
    assert_eq!(login(both), (pair("u", "p"), pair("u", "p")));
    // An invalid value must not leave the API open.
    let error = with(json!({"restapi": {"auth": "secret"}})).unwrap_err().to_string();
    assert!(error.contains("restapi.auth") && !error.contains("secret"), "{error}");
}

#[test]
fn ctl_is_filled_from_restapi() {
    let restapi = json!({"authentication": {"username": "u", "password": "p"}, "cafile": "/ca", "certfile": "/c"});
    let settings = settings_with(json!({"restapi": restapi}));
    assert_eq!(settings.ctl.authentication, settings.restapi.authentication);
    assert_eq!(settings.ctl.cacert.as_deref(), Some("/ca".as_ref()));
    assert_eq!(settings.ctl.certfile, None);
    assert_eq!(settings.restapi.api_url(), "https://127.0.0.1:8008/patroni");
    let own = json!({"authentication": {"username": "v", "password": "q"}, "cacert": "/other", "insecure": "on"});
    let settings = settings_with(json!({"restapi": restapi, "ctl": own}));
    assert_eq!(settings.ctl.authentication.unwrap().username, "v");
    assert!(settings.ctl.insecure);
    let keys = json!({"certfile": "/cert", "keyfile": "/key", "keyfile_password": "secret"});
    let ctl = settings_with(json!({"ctl": keys})).ctl;
    assert_eq!((ctl.certfile.as_deref(), ctl.keyfile.as_deref()), (Some("/cert".as_ref()), Some("/key".as_ref())));
    assert_eq!(ctl.keyfile_password, Some(Secret::new("secret")));
    assert!(!ctl.insecure && ctl.authentication.is_none() && ctl.cacert.is_none());
}

#[test]
fn postgresql_has_all_its_keys() {
    let pg = settings_with(json!({"postgresql": {
        "proxy_address": "p:6432", "config_dir": "/etc/pg", "bin_dir": "/bin/pg", "bin_name": {"postgres": "pg"},
        "pgpass": "/tmp/pgpass", "database": "db", "custom_conf": "/c.conf", "krbsrvname": "k",
        "callbacks": {"on_start": "/cb start"}, "pg_ctl_timeout": "2min", "use_unix_socket": "on",
        "use_unix_socket_repl": true, "before_stop": "/b", "pre_promote": "/p", "pg_hba": ["a", "b"],
        "pg_ident": "one\ntwo\n", "recovery_conf": {"restore_command": "cp %f %p", "recovery_target_inclusive": true},
        "create_replica_methods": ["wal_e", "basebackup"], "wal_e": {"command": "/w", "no_leader": 1},
        "basebackup": ["verbose", {"max-rate": "100M"}, "pgdata"], "parameters": {"hba_file": "my.conf"},
        "rewind": ["progress", "dry-run", {"sync-method": "fsync"}], "config_base_name": "fork",
        "authentication": {"superuser": {"username": "s", "sslmode": "require", "other": 1}}}}))
    .postgresql;
    assert_eq!(pg.proxy_address.as_deref(), Some("p:6432"));
    assert_eq!(pg.bin_name["postgres"], "pg");
    assert_eq!(pg.callbacks["on_start"], "/cb start");
    assert_eq!(pg.pg_ctl_timeout, Duration::from_secs(120));
    assert!(pg.use_unix_socket && pg.use_unix_socket_repl);
    assert_eq!(pg.pg_hba.unwrap(), ["a", "b"]);
    assert_eq!(pg.pg_ident.unwrap(), ["one", "two"]);
    assert_eq!(pg.recovery_conf["recovery_target_inclusive"], "on");
    assert_eq!(pg.create_replica_methods[0].options, map(json!({"command": "/w", "no_leader": 1})));
    let backup = map(json!({"verbose": null, "max-rate": "100M", "pgdata": null}));
    assert_eq!(pg.create_replica_methods[1].options, backup);
    assert_eq!(pg.basebackup, [("verbose".into(), None), ("max-rate".into(), Some("100M".into()))]);
    assert_eq!(pg.rewind_options, [("progress".into(), None), ("sync-method".into(), Some("fsync".into()))]);
    assert_eq!(pg.parameters["hba_file"], "/etc/pg/my.conf");
    assert_eq!(pg.superuser.options.into_iter().collect::<Vec<_>>(), [("sslmode".into(), "require".into())]);
    assert_eq!(pg.config_dir, std::path::Path::new("/etc/pg"));
    assert_eq!((pg.bin_dir.as_deref(), pg.pgpass.as_deref()), (Some("/bin/pg".as_ref()), Some("/tmp/pgpass".as_ref())));
    assert_eq!((pg.database.as_str(), pg.custom_conf.as_deref()), ("db", Some("/c.conf")));
    assert_eq!((pg.before_stop.as_deref(), pg.pre_promote.as_deref()), (Some("/b"), Some("/p")));
    assert_eq!((pg.krbsrvname.as_deref(), pg.config_base_name.as_str()), (Some("k"), "fork"));
    let pg = settings_with(json!({})).postgresql;
    assert_eq!(pg.config_base_name, "postgresql");
    assert_eq!((pg.pg_ctl_timeout, pg.database.as_str()), (Duration::from_secs(60), "postgres"));
    assert!(!pg.use_unix_socket && !pg.use_unix_socket_repl && pg.config_dir.is_absolute());
    assert_eq!(pg.config_dir, std::path::absolute(&pg.data_dir).unwrap());
    assert!(pg.pg_hba.is_none() && pg.pg_ident.is_none() && pg.bin_dir.is_none() && pg.pgpass.is_none());
}

#[test]
fn each_user_has_all_connection_options() {
    let keys = [
        "sslmode",
        "sslcert",
        "sslkey",
        "sslpassword",
        "sslrootcert",
        "sslcrl",
        "sslcrldir",
        "gssencmode",
        "channel_binding",
        "sslnegotiation",
    ];
    let value = |key: &str| match key {
        "sslmode" | "gssencmode" | "channel_binding" => "prefer".to_owned(),
        _ => format!("a {key}"),
    };
    for user in ["superuser", "replication", "rewind"] {
        let mut section: Map<String, Value> = keys.iter().map(|key| ((*key).to_owned(), json!(value(key)))).collect();
        section.extend(map(json!({"username": "u", "password": "p", "options": "-c x=y", "host": "h"})));
        let pg = settings_with(json!({"postgresql": {"authentication": {user: section}}})).postgresql;
        let found = match user {
            "superuser" => pg.superuser,
            "replication" => pg.replication,
            _ => pg.rewind.unwrap(),
        };
        assert_eq!((found.username.as_deref(), found.password), (Some("u"), Some(Secret::new("p"))), "{user}");
        let wanted: Vec<_> = keys.iter().map(|key| ((*key).to_owned(), value(key))).collect();
        assert_eq!(found.options.into_iter().collect::<Vec<_>>(), wanted, "{user}");
    }
}

#[test]
fn a_login_by_gssapi_is_warned_of() {
    let warnings = |postgresql: Value| with(json!({"postgresql": postgresql})).unwrap().1;
    let users = |mode: &str| json!({"authentication": {"rewind": {"username": "r", "gssencmode": mode}}});
    assert_eq!(warnings(users("prefer")), warnings(json!({})));
    for (section, key) in
        [(users("require"), "postgresql.authentication.rewind.gssencmode"), (json!({"krbsrvname": "k"}), "krbsrvname")]
    {
        let found = warnings(section);
        assert!(found.iter().any(|line| line.contains(key)), "{found:?}");
    }
}

#[test]
fn addresses_have_their_defaults() {
    for (listen, connect, hosts, port, address) in [
        ("10.0.0.1:5433", None, "10.0.0.1", 5433, "10.0.0.1:5433"),
        ("10.0.0.1,127.0.0.1:5433", None, "10.0.0.1,127.0.0.1", 5433, "localhost:5433"),
        ("*", None, "*", 5432, "localhost:5432"),
        ("[::1]:5433", None, "::1", 5433, "[::1]:5433"),
        ("0.0.0.0:5433", Some("db1"), "0.0.0.0", 5433, "db1:5433"),
        ("0.0.0.0:5433", Some("[fe80::1]:6000"), "0.0.0.0", 5433, "[fe80::1]:6000"),
    ] {
        let pg = settings_with(json!({"postgresql": {"listen": listen, "connect_address": connect}})).postgresql;
        assert_eq!((pg.listen_addresses.as_str(), pg.port, pg.connect_address.as_str()), (hosts, port, address));
        assert_eq!(pg.parameters["listen_addresses"], hosts);
        assert_eq!(pg.parameters["port"], port.to_string());
        assert_eq!(pg.parameters["cluster_name"], "batman");
    }
}

#[test]
fn the_watchdog_has_loose_spellings() {
    use WatchdogMode::{Automatic, Off, Required};
    let read = |section: Value| with(json!({"watchdog": section})).unwrap().0.settings().watchdog.clone();
    for (mode, wanted) in [
        (json!("automatic"), Automatic),
        (json!("Auto"), Automatic),
        (json!("required"), Required),
        (json!("REQUIRE"), Required),
        (json!("off"), Off),
        (json!("Disabled"), Off),
        (json!("disable"), Off),
        (json!(false), Off),
    ] {
        assert_eq!(read(json!({"mode": mode})).mode, wanted, "{mode}");
    }
    // Patroni would continue without a watchdog.
    for mode in [json!(true), json!("Perhaps")] {
        let error = with(json!({"watchdog": {"mode": mode}})).unwrap_err().to_string();
        assert!(error.contains("watchdog.mode") && error.contains("off, automatic, required"), "{error}");
    }
    let watchdog = read(json!({}));
    assert_eq!((watchdog.mode, watchdog.safety_margin, watchdog.driver.as_str()), (Automatic, 5, "default"));
    assert_eq!(watchdog.device, std::path::Path::new("/dev/watchdog"));
    let given = json!({"device": "/dev/watchdog1", "driver": "testing", "safety_margin": "-1"});
    let watchdog = read(given);
    assert_eq!((watchdog.safety_margin, watchdog.driver.as_str()), (-1, "testing"));
    assert_eq!(watchdog.device, std::path::Path::new("/dev/watchdog1"));
}

#[test]
fn log_tags_and_bootstrap_have_all_their_keys() {
    let log = settings_with(json!({})).log;
    assert_eq!((log.level.as_str(), log.traceback_level.as_str(), log.json), ("INFO", "ERROR", false));
    assert_eq!((log.format, log.dateformat), (json!("%(asctime)s %(levelname)s: %(message)s"), None));
    assert_eq!((log.max_queue_size, log.dir, log.file_num, log.file_size, log.mode), (1000, None, 4, 25_000_000, None));
    assert!(log.static_fields.is_empty() && log.loggers.is_empty() && !log.deduplicate_heartbeat_logs);
    let given = json!({
        "type": "json", "level": "debug", "traceback_level": "warning", "format": ["message"], "dateformat": "%H",
        "static_fields": {"app": "patroni"}, "max_queue_size": "10", "dir": "/var/log/patroni", "file_num": 7,
        "file_size": "1MB", "mode": "0640", "loggers": {"patroni.ha": "info"}, "deduplicate_heartbeat_logs": "on"});
    let settings = settings_with(json!({"log": given, "tags": {"b": 1, "nosync": "yes"}, "bootstrap": {
        "dcs": {"ttl": 40}, "initdb": ["data-checksums"], "pg_hba": ["a", "b"], "post_init": "/p",
        "method": "own", "own": {"command": "/own"}}}));
    let log = settings.log;
    assert_eq!((log.level.as_str(), log.traceback_level.as_str(), log.json), ("DEBUG", "WARNING", true));
    assert_eq!((log.format, log.dateformat.as_deref()), (json!(["message"]), Some("%H")));
    assert_eq!((log.max_queue_size, log.file_num, log.file_size, log.mode), (10, 7, 1_048_576, Some(0o640)));
    assert_eq!(log.dir.as_deref(), Some("/var/log/patroni".as_ref()));
    assert_eq!((log.static_fields, log.loggers["patroni.ha"].as_str()), (map(json!({"app": "patroni"})), "INFO"));
    assert!(log.deduplicate_heartbeat_logs);
    assert_eq!(Value::Object(settings.tags).to_string(), r#"{"b":1,"nosync":"yes"}"#);
    let bootstrap = settings.bootstrap.unwrap();
    assert_eq!((bootstrap.dcs, bootstrap.initdb), (map(json!({"ttl": 40})), vec![("data-checksums".to_owned(), None)]));
    assert_eq!(
        (bootstrap.pg_hba, bootstrap.post_bootstrap.as_deref()),
        (vec!["a".to_owned(), "b".to_owned()], Some("/p"))
    );
    let method = CustomMethod { name: "own".to_owned(), options: map(json!({"command": "/own"})) };
    assert_eq!(bootstrap.method, Some(method));
}

#[test]
fn sizes_of_thread_pools_have_no_effect() {
    let before = settings_with(json!({}));
    let given = json!({"thread_pool_size": 7, "thread_stack_size": "1MB", "restapi": {"thread_pool_size": 9}});
    let (config, warnings) = with(given).unwrap();
    assert_eq!(*config.settings(), before);
    for key in ["thread_pool_size", "thread_stack_size", "restapi.thread_pool_size"] {
        assert!(warnings.contains(&format!("{key} has no effect")), "{warnings:?}");
    }
}

#[test]
fn a_citus_section_takes_effect_or_stops_the_agent() {
    use super::testing::{settings_with, with};
    let databases = |section: serde_json::Value| settings_with(json!({"citus": section})).citus.map(|it| it.databases);
    assert_eq!(databases(json!({"group": 0, "database": "a"})).unwrap(), ["a"]);
    assert_eq!(databases(json!({"group": "1", "databases": ["b", "a", "b"]})).unwrap(), ["b", "a"]);
    assert_eq!(databases(json!({"group": null, "database": ""})), None);
    for section in [
        json!({"group": 0}),
        json!({"database": "a"}),
        json!({"group": "x", "database": "a"}),
        json!({"group": 1, "databases": []}),
        json!({"group": 1, "databases": "a"}),
        json!({"group": 1, "databases": ["a", ""]}),
        json!({"group": 1, "database": "a", "databases": ["b"]}),
        json!({"group": 1, "schemas": ["a"]}),
    ] {
        let refusal = with(json!({"citus": section})).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(refusal.contains("citus: set "), "{section}: {refusal}");
    }
}
