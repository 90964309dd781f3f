//! Settings that protect a connection take effect, or are refused.

use super::testing::{load, settings_with, with};
use serde_json::{Value, json};

fn refusal(changes: Value) -> Option<String> {
    with(changes).err().map(|error| error.to_string())
}

#[test]
fn security_settings_take_effect_or_are_refused() {
    for (changes, key) in [
        (json!({"restapi": {"verify_client": "required"}}), "restapi.verify_client"),
        (json!({"restapi": {"certfil": "/c", "keyfile": "/k"}}), "restapi.keyfile"),
        (json!({"restapi": {"certfil": "/c"}}), "restapi.certfil"),
        (json!({"restapi": {"cert": "/c", "key": "/k"}}), "restapi.cert"),
        (json!({"restapi": {"ciphers": "HIGH"}}), "restapi.ciphers"),
        (json!({"restapi": {"allowlst": ["10.0.0.1"]}}), "restapi.allowlst"),
        (json!({"restapi": {"authentification": {"username": "a", "password": "b"}}}), "restapi.authentification"),
        (json!({"restapi": {"authentication": {"username": "a", "password": ""}}}), "restapi.authentication.password"),
        (json!({"etcd3": {"cacert": "/ca"}}), "etcd3.cacert"),
        (json!({"etcd3": {"protocl": "https"}}), "etcd3.protocl"),
        (json!({"etcd3": {"certfile": "/c"}}), "etcd3.certfile"),
        (json!({"etcd3": {"protocol": "htps", "cacert": "/ca"}}), "etcd3.cacert"),
        (json!({"restapi": {"certfile": "/c", "verify_clent": "required"}}), "restapi.verify_clent"),
        (
            json!({"restapi": {"authentication": {"username": false, "password": "p"}}}),
            "restapi.authentication.username",
        ),
        (
            json!({"restapi": {"authentication": {"username": "u", "password": false}}}),
            "restapi.authentication.password",
        ),
        (json!({"etcd3": null, "consul": {"url": "https://a", "verify": ""}}), "consul.verify"),
        (json!({"etcd3": {"protocol": "https", "key": "/k"}}), "etcd3.key"),
        (json!({"etcd3": {"password": "p"}}), "etcd3.password"),
        (json!({"watchdog": {"mode": "requird"}}), "watchdog.mode"),
        (json!({"watchdgo": {"mode": "required"}}), "watchdgo"),
        (json!({"postgresql": {"pg_hab": ["local all all reject"]}}), "postgresql.pg_hab"),
        (
            json!({"postgresql": {"authentication": {"replication": {"sslmode": "verify_full"}}}}),
            "postgresql.authentication.replication.sslmode",
        ),
        (
            json!({"postgresql": {"authentication": {"replication": {"sslmod": "verify-full"}}}}),
            "postgresql.authentication.replication.sslmod",
        ),
    ] {
        let shown = changes.to_string();
        let refusal = refusal(changes).unwrap_or_default();
        let is_named = refusal.lines().any(|line| line.split([' ', ':']).any(|word| word == key));
        assert!(is_named && !refusal.contains("ignored"), "{shown}: {refusal}");
    }
    let raft = super::testing::MINIMAL
        .replace("etcd3: {host: '127.0.0.1:2379'}", "raft: {self_addr: 'a:1', partner_addrs: ['b:1'], password: }");
    let refusal = load(&raft).err().map(|error| error.to_string()).unwrap_or_default();
    assert!(refusal.contains("raft.password: must not be empty"), "{refusal}");
}

#[test]
fn what_patroni_starts_with_is_a_warning() {
    let login = json!({"authentication": {"superuser": {"pasword": "p"}}});
    for (changes, warning) in [
        (json!({"restapi": {"certfile": "/c", "cacert": "/ca", "verify_client": "none"}}), "restapi.cacert is ignored"),
        (json!({"restapi": {"verify_clent": "none"}}), "restapi.verify_clent is ignored"),
        (json!({"ctl": {"cafile": "/ca"}}), "ctl.cafile is ignored"),
        (json!({"etcd3": {"protocol": "https", "certfile": "/c"}}), "etcd3.certfile is ignored"),
        (json!({"etcd3": {"protocol": "http", "cacert": "/ca"}}), "etcd3.cacert: has no effect, because TLS is off"),
        (json!({"etcd3": null, "consul": {"host": "a", "scheme": "http", "cert": "/c"}}), "consul.cert"),
        (json!({"etcd3": null, "zookeeper": {"hosts": "a", "use_ssl": false, "key": "/k"}}), "zookeeper.key"),
        (json!({"etcd3": null, "kubernetes": {"labels": {}, "retriable_http_codes": "x"}}), "not an HTTP status code"),
        (json!({"postgresql": login}), "superuser.pasword is ignored"),
        (json!({"postgresql": {"use_unix_socket": "maybe"}}), "postgresql.use_unix_socket: 'maybe' is not a boolean"),
        (json!({"postgresql": {"callbacks": "x"}}), "postgresql.callbacks: is not a dictionary"),
        (json!({"postgresql": {"callbacks": {"on_start": ["x"]}}}), "postgresql.callbacks.on_start"),
        (
            json!({"postgresql": {"parameters": {"work_mem": [1]}}}),
            "postgresql.parameters.work_mem: [1] is not a valid parameter value",
        ),
        (json!({"postgresql": {"parameters": {"a.b": {}}}}), "(in PATRONI_CONFIGURATION); it is ignored"),
        (json!({"postgresql": {"proxy_address": "h:port"}}), "postgresql.proxy_address"),
        (
            json!({"restapi": {"request_queue_size": 5000}}),
            "between 0 and 4096 (in PATRONI_CONFIGURATION); 4096 is used",
        ),
        (json!({"log": {"mode": 640}}), "0600 is used"),
        (json!({"log": {"type": "xml"}}), "log.type: 'xml' is not one of plain, json"),
        (json!({"log": {"traceback_level": "never"}}), "log.traceback_level"),
        (json!({"bootstrap": {"method": "restore"}}), "a bootstrap would fail"),
    ] {
        let (_, warnings) = with(changes.clone()).unwrap_or_else(|error| panic!("{changes}: {error}"));
        assert!(warnings.iter().any(|line| line.contains(warning)), "{changes}: {warnings:?}");
    }
}

#[test]
fn invalid_values_that_patroni_starts_with_cause_warnings() {
    let given = json!({"restapi": {"connect_address": "http://a:8008/patroni"}, "ctl": {"insecure": "perhaps"},
            "postgresql": {"connect_address": "postgres://u:secret@a:5432/d",
                "authentication": {"replication": {"password": true}}},
            "watchdog": {"safety_margin": -2}, "etcd3": {"use_proxies": "perhaps"}});
    let (settings, (_, warnings)) = (settings_with(given.clone()), with(given).unwrap());
    assert_eq!((&*settings.restapi.connect_address, &*settings.postgresql.connect_address), ("a:8008", "a:5432"));
    assert_eq!(settings.postgresql.replication.password, Some(crate::config::settings::Secret::new("True".to_owned())));
    assert_eq!((settings.ctl.insecure, settings.watchdog.safety_margin), (false, -1));
    let warnings = warnings.join("\n");
    for key in ["restapi.connect", "postgresql.connect", "ctl.insecure", "password", "safety_margin", "use_proxies"] {
        assert!(warnings.contains(key) && !warnings.contains("secret"), "{key}: {warnings}");
    }
}

#[test]
fn values_of_real_templates_are_read_as_patroni_reads_them() {
    let unset = json!({"watchdog": {"safety_margin": ""}, "log": {"dir": false, "loggers": {"a": "NOTSET"}},
            "restapi": {"certfile": false, "verify_client": false, "allowlist": false, "allowlist_include_members": ""},
            "postgresql": {"pg_hba": {}, "pre_promote": false, "use_unix_socket": "", "bin_dir": []}});
    assert_eq!(settings_with(unset), settings_with(json!({})));
    let given = json!({"log": {"file_num": 10_080, "level": 30, "mode": 640},
            "restapi": {"http_extra_headers": {"Access-Control-Allow-Credentials": true}}});
    let settings = settings_with(given);
    assert_eq!((settings.log.file_num, &*settings.log.level, settings.log.mode), (10_080, "WARNING", Some(0o600)));
    assert_eq!(settings.restapi.http_extra_headers["Access-Control-Allow-Credentials"], "true");
    assert_eq!(settings_with(json!({"log": {"file_num": -1}})).log.file_num, 0);
}

#[test]
fn what_is_in_force_is_not_refused() {
    for changes in [
        json!({"restapi": {"certfile": "/c", "certfil": "/x", "verify_client": "required", "cafile": "/ca"}}),
        json!({"restapi": {"verify_client": "none", "cafile": "/ca", "allowlist": [], "allowlist_include_members": true}}),
        json!({"restapi": {"certfil": "", "keyfile": null}}),
        json!({"etcd3": {"protocol": "https", "cacert": "/ca", "cert": "/c"}}),
        json!({"etcd3": {"host": null, "url": "https://h:1", "cacert": "/ca"}}),
        json!({"etcd3": {"host": null, "srv": "example.org", "cacert": "/ca"}}),
        json!({"tags": {"nofailovr": true}, "whatever": 1}),
    ] {
        assert_eq!(refusal(changes.clone()), None, "{changes}");
    }
    for (list, named) in [(json!([]), true), (json!(" , "), true), (json!("a"), false)] {
        let (_, warnings) = with(json!({"restapi": {"allowlist": list}})).unwrap();
        assert_eq!(warnings.iter().any(|line| line.starts_with("restapi.allowlist")), named, "{list}: {warnings:?}");
    }
}
