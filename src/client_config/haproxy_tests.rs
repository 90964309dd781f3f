use super::*;
use crate::client_config::{Target, Via};
use crate::cluster::membership::{Authority, Certificate, Enrolled, Ports};
use crate::cluster::{Keys, RawKey, Revision};
use clap::ValueEnum as _;
use serde_json::json;

fn options(driver: Driver) -> Haproxy<'static> {
    let application = Application { target: Target::Primary, driver, via: Via::Direct, database: None, user: None };
    Haproxy { application, port: 5000, ca_file: "/ca.crt", cert_file: None, server_name: None, resolve: |_| None }
}

fn of_keys(keys: &[(String, String)]) -> Cluster {
    let raw = keys.iter().map(|(key, value)| RawKey {
        key,
        value: value.as_bytes(),
        revision: Revision(1),
        own_session: false,
    });
    Cluster::from_keys(&Keys::new("", "s"), raw)
}

/// Each member has a name, the address of PostgreSQL and the URL of its REST API.
fn plain(members: &[(&str, &str, &str)]) -> Cluster {
    let key = |(name, address, api_url): &(&str, &str, &str)| {
        let value = json!({"conn_url": format!("postgres://{address}/postgres"), "api_url": api_url});
        (format!("/s/members/{name}"), value.to_string())
    };
    of_keys(&members.iter().map(key).collect::<Vec<_>>())
}

/// Two servers and a witness, none of which is running.
fn from_init(has_authority: bool) -> Cluster {
    let member = |name: &str, address: &str, postgres| {
        let certificate = Certificate { subject: name.to_owned(), ..Certificate::default() };
        let ports = Ports { postgres, api: Some(8009), proxy_primary: Some(6000), ..Ports::default() };
        (name.to_owned(), Enrolled { address: address.to_owned(), ports, certificate, ..Enrolled::default() })
    };
    let members = [member("a", "10.0.0.1", Some(5432)), member("b", "b.example", Some(5433)), member("w", "w", None)];
    let membership = Membership {
        id: "id".to_owned(),
        authority: has_authority.then(|| Authority { certificate: String::new(), cross_certificate: None }),
        alt_names: vec!["db.example".to_owned()],
        members: members.into(),
        ..Membership::default()
    };
    of_keys(&[("/s/membership".to_owned(), membership.to_json())])
}

/// The server lines, which must be the same for both ports.
fn servers(config: &HaproxyConfig) -> Vec<&str> {
    let lines: Vec<&str> = config.file.lines().filter_map(|line| line.strip_prefix("    server ")).collect();
    let (primary, replicas) = lines.split_at(lines.len() / 2);
    assert_eq!(primary, replicas);
    primary.to_vec()
}

fn has_note(config: &HaproxyConfig, text: &str) -> bool {
    config.notes.iter().any(|note| note.contains(text) && config.file.contains(&format!("\n# {note}\n")))
}

#[test]
fn the_checks_of_a_cluster_from_init_verify_each_server() {
    let config = options(Driver::Libpq).config(&from_init(true)).unwrap();
    assert_eq!(
        servers(&config),
        [
            "a 10.0.0.1:5432 port 8009 check-ssl verify required ca-file /ca.crt verifyhost 10.0.0.1",
            "b b.example:5433 port 8009 check-ssl verify required ca-file /ca.crt verifyhost b.example"
        ]
    );
    let string = "postgresql://127.0.0.1:5000/postgres?target_session_attrs=read-write&connect_timeout=10\
        &sslmode=verify-ca&sslrootcert=/ca.crt";
    assert_eq!(config.connection_string, string);
    assert!(config.file.contains(&format!("\n# Connection string: {string}\n")));
    let binds: Vec<&str> = config.file.lines().filter_map(|line| line.strip_prefix("    bind ")).collect();
    assert_eq!(binds, ["127.0.0.1:5000", "127.0.0.1:5001"]);
}

#[test]
fn a_name_that_does_not_resolve_at_the_start_has_its_former_address() {
    let resolving = Haproxy { resolve: |_| "10.0.0.2".parse().ok(), ..options(Driver::Libpq) };
    let config = resolving.config(&from_init(true)).unwrap();
    assert!(!servers(&config)[0].contains("init-addr"));
    assert!(servers(&config)[1].starts_with("b b.example:5433 port 8009 init-addr libc,10.0.0.2 check-ssl"));
}

#[test]
fn every_driver_verifies_the_server() {
    for &driver in Driver::value_variants() {
        let config = options(driver).config(&from_init(true)).unwrap();
        let string = &config.connection_string;
        assert!(["127.0.0.1", "verify-ca", "/ca.crt"].iter().all(|part| string.contains(part)), "{string}");
        assert!(!string.contains("socketTimeout") && !string.contains("query_timeout"), "{string}");
        assert_eq!(string.contains("uselibpqcompat=true"), driver == Driver::NodePg);
        assert!(has_note(&config, "but not its name"));

        assert!(options(driver).config(&from_init(false)).unwrap_err().contains("Pass --server-name"));
        for cluster in [from_init(true), from_init(false), plain(&[("a", "a", "http://a:8008")])] {
            let config = Haproxy { server_name: Some("db.example"), ..options(driver) }.config(&cluster).unwrap();
            let string = &config.connection_string;
            assert!(string.contains("db.example") && string.contains("verify-full"), "{string}");
            assert_eq!(string.contains("hostaddr"), driver.uses_libpq());
            assert_eq!(has_note(&config, "`127.0.0.1 db.example` to /etc/hosts"), !driver.uses_libpq());
        }
    }
    let named = Haproxy { server_name: Some("b.example"), ..options(Driver::Libpq) };
    assert!(named.config(&from_init(true)).unwrap_err().contains("--alt-name"));
    assert!(servers(&named.config(&from_init(false)).unwrap())[1].ends_with(" verifyhost b.example"));
}

#[test]
fn other_clusters_have_the_addresses_of_their_member_keys() {
    let cluster = plain(&[
        ("a", "10.0.0.1:5433", "http://10.0.0.1:8008/patroni"),
        ("b", "[fd00::2]", "https://[fd00::3]:8009/patroni"),
        ("c", "10.0.0.3", "https://c.example/patroni"),
        ("d", "10.0.0.4", ""),
    ]);
    let mut options = Haproxy { port: 7000, cert_file: Some("/own.pem"), ..options(Driver::Jdbc) };
    options.application.target = Target::Standby;
    let config = options.config(&cluster).unwrap();
    assert_eq!(
        servers(&config),
        [
            "a 10.0.0.1:5433 port 8008",
            "b [fd00::2]:5432 port 8009 addr [fd00::3] check-ssl verify required ca-file /ca.crt crt /own.pem",
            "c 10.0.0.3:5432 port 443 addr c.example check-ssl verify required ca-file /ca.crt verifyhost c.example \
             crt /own.pem"
        ]
    );
    assert_eq!(config.connection_string, "jdbc:postgresql://127.0.0.1:7001/postgres");
    for note in ["d is left out", "missing: a, b, c.", "the checks of b accept any", "does not verify the server"] {
        assert!(has_note(&config, note), "{note}: {:?}", config.notes);
    }
    assert!(options.config(&Cluster::default()).is_err());
}

#[test]
fn no_value_adds_a_line_or_a_keyword() {
    let cluster = plain(&[("a\nbind *", "h", "https://10.0.0.1:1"), ("a bind $", "h", "http://h:1")]);
    let mut django = options(Driver::Django);
    django.application.database = Some("x\nbind");
    let config = django.config(&cluster).unwrap();
    assert!(!config.file.contains("\nbind"), "{}", config.file);
    let labels: Vec<&str> = servers(&config).iter().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(labels, ["a_bind__", "a_bind___"]);

    for (address, api_url) in [("h backup", "http://h:1"), ("h\nx", "http://h:1"), ("h", "http://${X}:1")] {
        assert!(django.config(&plain(&[("a", address, api_url)])).is_err(), "{address} {api_url}");
    }
    for invalid in [
        Haproxy { ca_file: "ca.crt", ..django },
        Haproxy { ca_file: "/ca verify none", ..django },
        Haproxy { cert_file: Some("/a\nb"), ..django },
        Haproxy { server_name: Some("a&sslmode=disable"), ..django },
        Haproxy { port: u16::MAX, ..django },
    ] {
        assert!(invalid.config(&cluster).is_err(), "{invalid:?}");
    }
}
