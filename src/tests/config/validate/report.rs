//! Locations, warnings, data directories and layers.

use super::*;

#[test]
fn a_good_configuration_has_no_line() {
    let report = changed(&json!({}), &Machine::default());
    assert_eq!((report.errors, report.warnings), (vec![], vec![]));
}

#[test]
fn data_directories_are_looked_at() {
    let files = |list: &[(&'static str, &'static str)]| list.iter().copied().collect::<BTreeMap<_, _>>();
    for (machine, bin_name, wanted) in [
        (Machine::default(), "postgres", None),
        (Machine { files: files(&[("/new", "")]), folders: vec![] }, "postgres", Some("is not a directory")),
        (Machine { files: files(&[("/new/.x", "")]), folders: vec!["/new", "/new/lost+found"] }, "postgres", None),
        (
            Machine { files: files(&[("/new/a", "")]), folders: vec!["/new"] },
            "postgres",
            Some("doesn't look like a valid data directory"),
        ),
        (
            Machine { files: files(&[("/new/PG_VERSION", "15\n")]), folders: vec!["/new"] },
            "postgres",
            Some("data dir for the cluster is not empty, but doesn't contain \"pg_wal\" directory"),
        ),
        (
            Machine { files: files(&[("/new/PG_VERSION", "9.6\n")]), folders: vec!["/new", "/new/pg_wal"] },
            "postgres",
            Some("data dir for the cluster is not empty, but doesn't contain \"pg_xlog\" directory"),
        ),
        (
            Machine { files: files(&[("/new/PG_VERSION", "15\n")]), folders: vec!["/new", "/new/pg_wal"] },
            "postgres",
            None,
        ),
        (Machine { files: files(&[("/new/PG_VERSION", "9.6\n")]), folders: vec!["/new", "/new/pg_xlog"] }, "old", None),
        (
            Machine { files: files(&[("/new/PG_VERSION", "14\n")]), folders: vec!["/new", "/new/pg_wal"] },
            "postgres",
            Some("data_dir directory postgresql version (14) doesn't match with 'postgres --version' output (15)"),
        ),
        (
            Machine { files: files(&[("/new/PG_VERSION", "x")]), folders: vec!["/new"] },
            "postgres",
            Some("PG_VERSION contains 'x', which is not a valid version"),
        ),
    ] {
        let report = changed(&json!({"postgresql": {"bin_name": {"postgres": bin_name}}}), &machine);
        let found: Vec<&str> = report.errors.iter().map(|line| message(line)).collect();
        let wanted = wanted.map(|reason| format!("postgresql.data_dir /new didn't pass validation: {reason}"));
        assert_eq!(found, wanted.iter().collect::<Vec<_>>());
    }
}

#[test]
fn messages_include_locations_and_hints() {
    let text = "scope: s\nnamee: x\nrestapi: {listen: 5, connect_address: a:b}\netcd3:\n  host: here:1\n  user: x\n\
        log:\n  level: all\ntags:\n  nosync: true\n  sync_priority: 1\npostgresql:\n  pg_hba:\n  - 1\nscope: t\n";
    let report = of_text(text, &Machine::default());
    let wanted = [
        "name  is not defined. (f, line 2, column 1; did you mean name instead of namee?)",
        "log.level all didn't pass validation: Wrong value (f, line 8, column 3; one of DEBUG, INFO, WARN, WARNING, \
         ERROR, FATAL, CRITICAL)",
        "restapi.listen 5 is not a string (f, line 3, column 11; put it in quotes)",
        "restapi.connect_address a:b didn't pass validation: contains a wrong value (f, line 3, column 22)",
        "postgresql.listen  is not defined. (f, line 12, column 1)",
        "postgresql.connect_address  is not defined. (f, line 12, column 1)",
        "postgresql.authentication  is not defined. (f, line 12, column 1)",
        "postgresql.data_dir  is not defined. (f, line 12, column 1)",
        "postgresql.pg_hba.0 1 is not a string (f, line 14, column 5; put it in quotes)",
        "tags  Multiple of ('nosync', 'sync_priority') provided (f, line 11, column 3)",
    ];
    assert_eq!(report.errors, wanted);
    let wanted = [
        "scope is set twice; the last value is used (f, line 1, column 1; f, line 15, column 1)",
        "unknown key namee is ignored; did you mean name? (f, line 2, column 1)",
        "unknown key etcd3.user is ignored (f, line 6, column 3)",
    ];
    assert_eq!(report.warnings, wanted);
}

/// Patroni's validator fails on these, although the file is valid.
#[test]
fn unknown_keys_and_unreachable_stores_are_warned_of() {
    let change = json!({"own": 1, "etcd3": {"host": null, "hosts": ["here:1", "here:2", "nowhere:2"]},
        "postgresql": {"create_replica_methods": ["mine"], "mine": {"command": "x"}, "data_dri": "x"}});
    let report = changed(&change, &Machine::default());
    assert_eq!(report.errors, Vec::<String>::new());
    let found: Vec<&str> = report.warnings.iter().map(|line| message(line)).collect();
    let wanted = [
        "unknown key own is ignored",
        "unknown key postgresql.data_dri is ignored; did you mean data_dir?",
        "etcd3.hosts.1 here:2 is not reachable",
        "etcd3.hosts.2 nowhere:2 is not reachable: [Errno -2] Name or service not known",
    ];
    assert_eq!(found, wanted);
}

#[test]
fn consul_is_probed_on_the_port_that_the_client_uses() {
    for (consul, wanted) in [
        (json!({"host": "here"}), Some("consul.host here:8500 is not reachable")),
        (json!({"host": "here:1", "port": 2}), Some("consul.host here:2 is not reachable")),
        (json!({"host": "here:2", "port": 1}), None),
        (json!({"host": "here:2", "url": "http://here:1"}), None),
    ] {
        let report = changed(&json!({"etcd3": null, "consul": consul}), &Machine::default());
        assert_eq!(report.warnings.iter().map(|line| message(line)).find(|line| line.contains("reachable")), wanted);
    }
}

#[test]
fn what_the_agent_would_refuse_is_an_error_too() {
    let report = changed(&json!({"postgresql": {"pgpass": ["a"]}}), &Machine::default());
    assert_eq!(report.errors.len(), 1);
    assert!(report.errors[0].starts_with("postgresql.pgpass: "), "{:?}", report.errors);
    let report = changed(&json!({"restapi": {"listen": "127.0.0.1"}}), &Machine::default());
    assert!(report.errors[0].starts_with("restapi.listen: expected <HOST>:<PORT>"), "{:?}", report.errors);
    let report = changed(&json!({"thread_pool_size": 5}), &Machine::default());
    assert_eq!(report.errors, Vec::<String>::new());
    assert!(report.warnings[0].contains("no effect"), "{:?}", report.warnings);
}

#[test]
fn ports_in_use_may_be_ignored() {
    let mut tree = good();
    tree["restapi"]["listen"] = json!("here:1");
    tree["postgresql"]["listen"] = json!("*:1");
    let text = yaml::dump(&tree, false);
    let of = |ignore| {
        let environment = vec![("PATRONI_CONFIGURATION".to_owned(), text.clone())];
        validate(None, environment, &Machine::default(), ignore, crate::dcs::STORES).unwrap().errors
    };
    let found = of(false);
    let wanted = [
        "restapi.listen here:1 didn't pass validation: Port 1 is already in use.",
        "postgresql.listen *:1 didn't pass validation: Port 1 is already in use.",
    ];
    assert_eq!(found.len(), 2);
    assert!(found.iter().zip(wanted).all(|(line, wanted)| line.starts_with(wanted)), "{found:?}");
    assert_eq!(of(true), Vec::<String>::new());
}

#[test]
fn folders_and_variables_are_validated_as_the_agent_reads_them() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("b.yml"), "name: 7\nlog: {level: x}\n").unwrap();
    std::fs::write(folder.path().join("a.yaml"), yaml::dump(&good(), false)).unwrap();
    std::fs::write(folder.path().join("c.txt"), "name: d\n").unwrap();
    let environment = [("PATRONI_LOG_TYPE", "xml"), ("PATRONI_LOG_LEVEL", "INFO"), ("PATRONI_CONFIGURATION", "x: 1")];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let report =
        validate(Some(folder.path()), environment.clone(), &Machine::default(), false, crate::dcs::STORES).unwrap();
    let file = folder.path().join("b.yml");
    let wanted = [
        format!("name 7 is not a string ({}, line 1, column 1; put it in quotes)", file.display()),
        "log.type xml didn't pass validation: Wrong value (environment variable PATRONI_LOG_TYPE; one of plain, json)"
            .to_owned(),
    ];
    assert_eq!(report.errors, wanted);

    let report = validate(None, environment, &Machine::default(), false, crate::dcs::STORES).unwrap();
    assert!(report.errors.contains(&"name  is not defined.".to_owned()), "{report:?}");
    let unknown = "unknown key x is ignored (PATRONI_CONFIGURATION, line 1, column 1)";
    assert!(report.warnings.iter().any(|line| line == unknown), "{report:?}");
}

#[test]
fn ipv4_addresses_are_those_of_the_c_library() {
    let valid = |text: &str| {
        let change = json!({"etcd3": null, "kubernetes": {"labels": {}, "pod_ip": text}});
        messages(&change).is_empty()
    };
    for (text, wanted) in [
        ("10.0.0.1", true),
        ("10.1", true),
        ("0x7f.1", true),
        ("010.0.0.1", true),
        ("4294967295", true),
        ("4294967296", false),
        ("10.0.0.256", false),
        ("10.0.0.0.1", false),
        ("10..1", false),
        ("", false),
        ("fe80::1", true),
    ] {
        assert_eq!(valid(text), wanted, "{text}");
    }
}

/// No key in the table is reported as unknown.
#[test]
fn keys_of_the_table_are_known() {
    let mut keys: Vec<Vec<&str>> = Vec::new();
    crate::config::keys::visit(|path, _| keys.push(path.to_vec()));
    assert!(keys.len() > 150);
    for path in keys {
        let tree = path.iter().rev().fold(json!(1), |value, key| json!({ *key: value }));
        let unknown = known::unknown(tree.as_object().unwrap());
        assert_eq!(unknown, vec![], "{path:?}");
    }
}

#[test]
fn placeholders_are_named() {
    let change = json!({"postgresql": {"authentication": {"superuser": {"password": "#FIXME"}}}});
    let report = changed(&change, &Machine::default());
    let warnings: Vec<&str> = report.warnings.iter().map(|line| message(line)).collect();
    assert_eq!(warnings, ["postgresql.authentication.superuser.password is still #FIXME; fill it in"]);
    assert!(report.errors.is_empty());
}

#[test]
fn a_pg_hba_that_locks_the_agent_out_is_named() {
    let remote = ["local all all peer", "host all all 10.0.0.0/24 md5", "host replication r 10.0.0.0/24 md5"];
    for (postgresql, wanted) in [
        (json!({"pg_hba": remote}), &["host all all", "host replication all"][..]),
        (json!({"pg_hba": remote, "use_unix_socket": true}), &["host replication all"]),
        (json!({"pg_hba": remote, "listen": "10.0.0.1:5432"}), &[]),
        (json!({"pg_hba": ["host all all 0.0.0.0/0 md5", "#host replication r all md5"]}), &["host replication all"]),
        (json!({"pg_hba": ["hostssl replication r ::1/128 md5"]}), &["host all all"]),
        (json!({"pg_hba": ["host postgres,replication all samehost md5"]}), &[]),
        (json!({"pg_hba": ["include more.conf"]}), &[]),
    ] {
        let warnings = changed(&json!({"postgresql": postgresql}), &Machine::default()).warnings;
        let are_wanted = warnings.iter().zip(wanted).all(|(line, part)| line.contains(part));
        assert!(are_wanted && warnings.len() == wanted.len(), "{postgresql}: {warnings:?}");
    }
}
