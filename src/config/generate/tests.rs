use super::*;
use indexmap::IndexMap;
use std::path::Path;

fn template(variables: &[(&str, &str)]) -> Template {
    let variables: Vec<(String, String)> = variables.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
    Template::new(variables, "host1", "10.0.0.1").unwrap()
}

fn pairs(pairs: &[(&str, &str)]) -> IndexMap<String, String> {
    pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

/// Keys and values are those of Patroni 4.1.5 for PostgreSQL 15, without `nosync`.
#[test]
fn the_sample_is_patronis() {
    let mut tree = template(&[]).tree;
    sample(&mut tree, PgVersion(150_000));
    assert_eq!(render(&tree), include_str!("sample_15.yml").trim_end_matches('\n'));
}

#[test]
fn old_servers_get_what_they_know() {
    let mut tree = template(&[]).tree;
    sample(&mut tree, PgVersion(90_500));
    let text = render(&tree);
    for part in ["wal_keep_segments: 8", "wal_level: hot_standby", "password_encryption: md5", "all all all md5"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains("rewind_user") && !text.contains("wal_keep_size"), "{text}");
}

#[test]
fn the_environment_wins() {
    let template = template(&[
        ("PATRONI_SCOPE", "batman"),
        ("PATRONI_NAMESPACE", "/db/"),
        ("PATRONI_PROXY_PRIMARY_LISTEN", "0.0.0.0:5000"),
        ("PATRONI_REPLICATION_USERNAME", "copy"),
        ("PATRONI_REWIND_USERNAME", "back"),
        ("PATRONI_ETCD3_HOSTS", "a:1,b:2"),
        ("PATRONI_POSTGRESQL_BIN_DIR", "/pg/bin"),
        ("PATRONI_POSTGRESQL_BIN_POSTGRES", "postgres15"),
    ]);
    assert_eq!(server_program(&template.tree), (Some("/pg/bin"), "postgres15"));
    let mut tree = template.tree;
    sample(&mut tree, PgVersion(150_000));
    assert_eq!(tree["postgresql"]["pg_hba"][1], "host replication copy all scram-sha-256");
    assert_eq!(tree["postgresql"]["authentication"]["rewind"], json!({"username": "back", "password": FILL_IN}));
    let text = render(&tree);
    assert!(text.contains("\nproxy:\n  primary_listen: 0.0.0.0:5000\n"), "{text}");
    assert!(text.starts_with("scope: batman\nnamespace: /db/\nname: host1\n\nlog:\n"), "{text}");
    assert!(text.contains("\n\netcd3:\n  hosts:\n  - a:1\n  - b:2\n\n# Read once"), "{text}");
}

#[test]
fn logins_come_from_dsn_libpq_and_patroni() {
    let dsn = pairs(&[("user", "u"), ("sslmode", "prefer"), ("host", "h")]);
    let given = json!({"postgresql": {"authentication": {"superuser": {"username": "x", "password": "secret"}}}});
    let given = given.as_object().unwrap();
    let variable = |name: &str| match name {
        "PGUSER" => Some("other".to_owned()),
        "PGSSLKEY" => Some("/key".to_owned()),
        "PGSSLCERT" => Some(String::new()),
        _ => None,
    };
    let wanted = pairs(&[("user", "u"), ("sslmode", "prefer"), ("sslkey", "/key"), ("password", "secret")]);
    assert_eq!(login(&dsn, given, variable), wanted);
    assert_eq!(login(&pairs(&[]), given, |_| None), pairs(&[("user", "x"), ("password", "secret")]));

    let known = |version| {
        let mut tree = Map::new();
        let login = pairs(&[("user", "u"), ("sslcrldir", "d"), ("gssencmode", "prefer"), ("sslnegotiation", "direct")]);
        superuser(&mut tree, &login, PgVersion(version));
        tree["postgresql"]["authentication"]["superuser"].clone()
    };
    assert_eq!(known(110_000), json!({"username": "u"}));
    assert_eq!(known(140_000), json!({"username": "u", "sslcrldir": "d", "gssencmode": "prefer"}));
    assert_eq!(known(170_000)["sslnegotiation"], "direct");
}

fn running(version: u32, ident_file: &str) -> Map<String, Value> {
    let mut tree = template(&[]).tree;
    let parameters: Vec<(String, String)> = [
        ("data_directory", "/data"),
        ("cluster_name", "demo"),
        ("port", "5433"),
        ("listen_addresses", "*"),
        ("archive_command", "cp %p /a/%f"),
        ("hba_file", "/data/pg_hba.conf"),
        ("ident_file", ident_file),
        ("max_connections", "200"),
        ("work_mem", "8MB"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .to_vec();
    let file = |path: &Path| match path.to_str() {
        Some("/data/pg_hba.conf") => Ok("# x\n\n  local all all trust \ninclude other\nhost  all\tall a md5\n".into()),
        Some("/data/pg_ident.conf") => Ok("# x\nm a b\n".into()),
        _ => Err("no such file".to_owned()),
    };
    server(&mut tree, &parameters, None, PgVersion(version), file).unwrap();
    tree
}

#[test]
fn an_ipv6_address_keeps_its_brackets_when_the_server_tells_its_port() {
    let mut tree = object(json!({"postgresql": {"connect_address": "[2001:db8::1]:5432"}}));
    let parameters = [("port".to_owned(), "5433".to_owned()), ("listen_addresses".to_owned(), "*".to_owned())];
    server(&mut tree, &parameters, None, PgVersion(150_000), |_| Err("no such file".to_owned())).unwrap();
    assert_eq!(tree["postgresql"]["connect_address"], "[2001:db8::1]:5433");
}

#[test]
fn a_servers_parameters_go_where_they_belong() {
    let tree = running(150_000, "/etc/pg_ident.conf");
    assert_eq!(tree["scope"], "demo");
    let pg = &tree["postgresql"];
    assert_eq!(pg["data_dir"], "/data");
    assert_eq!(pg["listen"], "*:5433");
    assert_eq!(pg["connect_address"], "10.0.0.1:5433");
    assert_eq!(pg["pg_hba"], json!(["local all all trust", "host  all\tall a md5"]));
    assert_eq!(pg.get("pg_ident"), None);
    let wanted = json!({"archive_command": "cp %p /a/%f", "hba_file": "/data/pg_hba.conf",
        "ident_file": "/etc/pg_ident.conf"});
    assert_eq!(pg["parameters"], wanted);
    let shared = &tree["bootstrap"]["dcs"]["postgresql"]["parameters"];
    assert_eq!((&shared["max_connections"], &shared["work_mem"]), (&json!("200"), &json!("8MB")));
    assert_eq!(shared.get("data_directory"), None);

    let tree = running(160_000, "/data/pg_ident.conf");
    assert_eq!(tree["postgresql"]["pg_ident"], json!(["m a b"]));
    assert_eq!(tree["postgresql"]["pg_hba"][1], "include other");
}

#[test]
fn the_port_for_others_is_that_of_the_connection() {
    let variable = |name: &str| (name == "PGPORT").then(|| "6000".to_owned());
    assert_eq!(port_of(&pairs(&[("port", "7000")]), variable), Some("7000".to_owned()));
    assert_eq!(port_of(&pairs(&[]), variable), Some("6000".to_owned()));
    assert_eq!(port_of(&pairs(&[]), |_| None), None);
}
