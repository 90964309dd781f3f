//! The key and the format of every variable.

use super::environment::{PREFIX, is_read, read};
use serde_json::{Map, Value, json};

fn tree(variables: &[(&str, &str)]) -> (Value, Vec<String>) {
    let (settings, warnings) = read(variables.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())));
    let mut tree = Map::new();
    for setting in settings {
        super::patch(&mut tree, &setting.tree());
    }
    (Value::Object(tree), warnings)
}

#[test]
fn variables_have_their_places_and_forms() {
    for (variable, text, wanted) in [
        ("REWIND_SSLMODE", "require", json!({"postgresql": {"authentication": {"rewind": {"sslmode": "require"}}}})),
        ("NAME", "a", json!({"name": "a"})),
        ("SCOPE", "batman", json!({"scope": "batman"})),
        ("NAMESPACE", "/x/", json!({"namespace": "/x/"})),
        ("THREAD_POOL_SIZE", "7", json!({"thread_pool_size": "7"})),
        ("RESTAPI_LISTEN", "0.0.0.0:8008", json!({"restapi": {"listen": "0.0.0.0:8008"}})),
        ("RESTAPI_USERNAME", "u", json!({"restapi": {"authentication": {"username": "u"}}})),
        ("RESTAPI_ALLOWLIST", "127.0.0.1, ::1", json!({"restapi": {"allowlist": ["127.0.0.1", "::1"]}})),
        ("RESTAPI_ALLOWLIST_INCLUDE_MEMBERS", "on", json!({"restapi": {"allowlist_include_members": true}})),
        ("RESTAPI_REQUEST_QUEUE_SIZE", "6", json!({"restapi": {"request_queue_size": 6}})),
        ("RESTAPI_HTTP_EXTRA_HEADERS", "a: b", json!({"restapi": {"http_extra_headers": {"a": "b"}}})),
        ("RESTAPI_HTTPS_EXTRA_HEADERS", "{a: 1}", json!({"restapi": {"https_extra_headers": {"a": 1}}})),
        ("CTL_INSECURE", "on", json!({"ctl": {"insecure": true}})),
        ("CTL_PASSWORD", "p", json!({"ctl": {"authentication": {"password": "p"}}})),
        ("POSTGRESQL_DATA_DIR", "/d", json!({"postgresql": {"data_dir": "/d"}})),
        ("POSTGRESQL_BIN_PG_ISREADY", "x", json!({"postgresql": {"bin_name": {"pg_isready": "x"}}})),
        ("POSTGRESQL_BIN_IS_READY", "x", json!({"postgresql": {"bin_name": {"pg_isready": "x"}}})),
        ("RESTAPI_THREAD_POOL_SIZE", "7", json!({})),
        ("RETRIABLE_HTTP_CODES", "500", json!({})),
        ("SUPERUSER_SSLCRLDIR", "/c", json!({"postgresql": {"authentication": {"superuser": {"sslcrldir": "/c"}}}})),
        ("REWIND_USERNAME", "r", json!({"postgresql": {"authentication": {"rewind": {"username": "r"}}}})),
        ("LOG_LEVEL", "DEBUG", json!({"log": {"level": "DEBUG"}})),
        ("LOGLEVEL", "DEBUG", json!({"log": {"level": "DEBUG"}})),
        ("LOG_DATEFMT", "%H", json!({"log": {"dateformat": "%H"}})),
        ("LOG_FORMAT", "%(message)s", json!({"log": {"format": "%(message)s"}})),
        ("LOG_FORMAT", "message, {name: n}", json!({"log": {"format": ["message", {"name": "n"}]}})),
        ("LOG_MODE", "0600", json!({"log": {"mode": 384}})),
        ("LOG_LOGGERS", "patroni.ha: DEBUG", json!({"log": {"loggers": {"patroni.ha": "DEBUG"}}})),
        ("LOG_DEDUPLICATE_HEARTBEAT_LOGS", "yes", json!({"log": {"deduplicate_heartbeat_logs": true}})),
        ("ETCD3_HOST", "127.0.0.1:2379", json!({"etcd3": {"host": "127.0.0.1:2379"}})),
        ("ETCD3_HOSTS", "'a:1',b:2", json!({"etcd3": {"hosts": ["a:1", "b:2"]}})),
        ("ETCD3_HOSTS", "- a:1\n- b:2", json!({"etcd3": {"hosts": ["a:1", "b:2"]}})),
        ("ETCD3_USE_PROXIES", "true", json!({"etcd3": {"use_proxies": true}})),
        ("ETCD3_USERNAME", "u", json!({"etcd3": {"username": "u"}})),
        ("ZOOKEEPER_HOSTS", "'localhost:2181'", json!({"zookeeper": {"hosts": ["localhost:2181"]}})),
        ("EXHIBITOR_PORT", "8181", json!({"exhibitor": {"port": 8181}})),
        ("KUBERNETES_LABELS", "a: b", json!({"kubernetes": {"labels": {"a": "b"}}})),
        ("CITUS_GROUP", "0", json!({"citus": {"group": 0}})),
        ("RAFT_PARTNER_ADDRS", "'a:1','b:2'", json!({"raft": {"partner_addrs": ["a:1", "b:2"]}})),
        ("FOO", "x", json!({})),
        ("CONSUL_USERNAME", "x", json!({})),
        ("CITUS_DATABASES", "a,b", json!({"citus": {"databases": ["a", "b"]}})),
        ("ETCD3_HOSTS", "'[::1]:1','[::2]:2'", json!({"etcd3": {"hosts": ["[::1]:1", "[::2]:2"]}})),
        ("ETCD3_VERIFY_HOSTNAME", "off", json!({"etcd3": {"verify_hostname": false}})),
        ("CITUS_HOST", "x", json!({})),
        ("SCOPE", "", json!({})),
    ] {
        let name = format!("{PREFIX}{variable}");
        assert_eq!(tree(&[(&name, text)]), (wanted, vec![]), "{name}={text}");
    }
}

#[test]
fn a_variable_that_cannot_be_read_is_named() {
    for (variable, text) in
        [("PATRONI_CTL_INSECURE", "maybe"), ("PATRONI_ETCD3_PORT", "x"), ("PATRONI_LOG_LOGGERS", "[}")]
    {
        let (tree, warnings) = tree(&[(variable, text)]);
        assert_eq!(tree, json!({}));
        assert!(warnings[0].contains(variable), "{warnings:?}");
    }
}

#[test]
fn the_newer_name_wins() {
    let variables = [("PATRONI_LOGLEVEL", "DEBUG"), ("PATRONI_LOG_LEVEL", "ERROR")];
    assert_eq!(tree(&variables).0, json!({"log": {"level": "ERROR"}}));
}

#[test]
fn what_is_read_is_hidden_from_children() {
    for variable in ["PATRONI_REPLICATION_PASSWORD", "PATRONI_CONFIGURATION", "PATRONI_LOGLEVEL", "PATRONI_X_HOST"] {
        assert!(is_read(variable), "{variable}");
    }
    for variable in ["PATH", "PATRONI_FOO", "PATRONI_", "XPATRONI_NAME"] {
        assert!(!is_read(variable), "{variable}");
    }
}

/// Asserts that each variable sets the section and key in its name.
fn all_are_read(section: &[&str], prefix: &str, keys: &str) {
    for key in keys.split_whitespace() {
        let value = match key {
            "HTTP_EXTRA_HEADERS"
            | "HTTPS_EXTRA_HEADERS"
            | "STATIC_FIELDS"
            | "LOGGERS"
            | "LABELS"
            | "SET_ACLS"
            | "AUTH_DATA"
            | "BOOTSTRAP_LABELS" => ("a: b", json!({"a": "b"})),
            "ALLOWLIST" | "PARTNER_ADDRS" | "HOSTS" | "PORTS" | "CHECKS" | "SERVICE_TAGS" | "RETRIABLE_HTTP_CODES" => {
                ("a, b", json!(["a", "b"]))
            }
            "ALLOWLIST_INCLUDE_MEMBERS"
            | "INSECURE"
            | "DEDUPLICATE_HEARTBEAT_LOGS"
            | "USE_PROXIES"
            | "REGISTER_SERVICE"
            | "USE_ENDPOINTS"
            | "BYPASS_API_SERVICE"
            | "VERIFY" => ("on", json!(true)),
            "REQUEST_QUEUE_SIZE" | "MAX_QUEUE_SIZE" | "FILE_NUM" | "FILE_SIZE" | "MODE" | "PORT" | "GROUP" => {
                ("12", json!(12))
            }
            "FORMAT" => ("%(message)s", json!("%(message)s")),
            _ => ("text", json!("text")),
        };
        let path = section.iter().map(|name| (*name).to_owned()).chain([key.to_lowercase()]);
        let wanted = path.rev().fold(value.1, |inner, name| json!({name: inner}));
        let name = format!("{PREFIX}{prefix}{key}");
        assert_eq!(tree(&[(&name, value.0)]), (wanted, vec![]), "{name}");
    }
}

#[test]
fn the_root_has_variables() {
    all_are_read(&[], "", "NAME NAMESPACE SCOPE THREAD_POOL_SIZE THREAD_STACK_SIZE");
}

#[test]
fn the_log_has_variables() {
    all_are_read(
        &["log"],
        "LOG_",
        "TYPE LEVEL TRACEBACK_LEVEL FORMAT DATEFORMAT STATIC_FIELDS MAX_QUEUE_SIZE DIR FILE_NUM FILE_SIZE MODE LOGGERS \
         DEDUPLICATE_HEARTBEAT_LOGS",
    );
    for (old, key) in [("LOGLEVEL", "level"), ("LOGFORMAT", "format"), ("LOG_DATEFMT", "dateformat")] {
        assert_eq!(tree(&[(&format!("{PREFIX}{old}"), "%(x)s")]).0, json!({"log": {key: "%(x)s"}}));
    }
}

#[test]
fn restapi_and_ctl_have_variables() {
    all_are_read(
        &["restapi"],
        "RESTAPI_",
        "LISTEN CONNECT_ADDRESS CERTFILE KEYFILE KEYFILE_PASSWORD CAFILE CIPHERS VERIFY_CLIENT HTTP_EXTRA_HEADERS \
         HTTPS_EXTRA_HEADERS ALLOWLIST ALLOWLIST_INCLUDE_MEMBERS REQUEST_QUEUE_SIZE SERVER_TOKENS",
    );
    all_are_read(&["ctl"], "CTL_", "INSECURE CACERT CERTFILE KEYFILE KEYFILE_PASSWORD");
    all_are_read(&["restapi", "authentication"], "RESTAPI_", "USERNAME PASSWORD");
    all_are_read(&["ctl", "authentication"], "CTL_", "USERNAME PASSWORD");
}

#[test]
fn postgresql_has_variables() {
    all_are_read(
        &["postgresql"],
        "POSTGRESQL_",
        "LISTEN CONNECT_ADDRESS PROXY_ADDRESS CONFIG_DIR DATA_DIR PGPASS BIN_DIR",
    );
    all_are_read(
        &["postgresql", "bin_name"],
        "POSTGRESQL_BIN_",
        "PG_CTL INITDB PG_CONTROLDATA PG_BASEBACKUP POSTGRES PG_ISREADY PG_REWIND",
    );
}

#[test]
fn users_have_variables() {
    let keys = "USERNAME PASSWORD SSLMODE SSLCERT SSLKEY SSLPASSWORD SSLROOTCERT SSLCRL SSLCRLDIR GSSENCMODE \
                CHANNEL_BINDING SSLNEGOTIATION";
    for user in ["superuser", "replication", "rewind"] {
        all_are_read(&["postgresql", "authentication", user], &format!("{}_", user.to_uppercase()), keys);
    }
}

#[test]
fn stores_have_variables() {
    let keys = "HOST HOSTS PORT USE_PROXIES PROTOCOL SRV SRV_SUFFIX URL PROXY CACERT CERT KEY VERIFY TOKEN CHECKS DC \
                CONSISTENCY REGISTER_SERVICE SERVICE_CHECK_INTERVAL SERVICE_CHECK_TLS_SERVER_NAME SERVICE_TAGS NAMESPACE \
                CONTEXT USE_ENDPOINTS SCOPE_LABEL ROLE_LABEL POD_IP PORTS LABELS BYPASS_API_SERVICE RETRIABLE_HTTP_CODES \
                KEY_PASSWORD USE_SSL SET_ACLS LEADER_LABEL_VALUE FOLLOWER_LABEL_VALUE STANDBY_LEADER_LABEL_VALUE \
                TMP_ROLE_LABEL AUTH_DATA BOOTSTRAP_LABELS";
    for store in ["consul", "etcd", "etcd3", "exhibitor", "kubernetes", "zookeeper"] {
        all_are_read(&[store], &format!("{}_", store.to_uppercase()), keys);
    }
    for store in ["etcd", "etcd3"] {
        all_are_read(&[store], &format!("{}_", store.to_uppercase()), "USERNAME PASSWORD");
    }
}

#[test]
fn citus_and_raft_have_variables() {
    all_are_read(&["citus"], "CITUS_", "GROUP DATABASE");
    all_are_read(&["raft"], "RAFT_", "DATA_DIR SELF_ADDR BIND_ADDR PARTNER_ADDRS PASSWORD");
}
