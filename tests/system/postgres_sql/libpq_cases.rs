//! What the agent reimplements of libpq, compared with psql: certificates and the password file.

use super::node::{Node, as_postgres};
use super::sql;
use crate::common::installed::{major_of, pg_bin};
use patroni::cluster::Readiness;
use patroni::postgres::connection::conninfo::Conninfo;
use patroni::postgres::connection::options::SessionOptions;
use patroni::postgres::connection::replication::ReplicationSession;
use patroni::postgres::connection::session::Session;
use patroni::postgres::connection::text_query::TextSession;
use rustix::process::Signal;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

fn expand(node: &Node, text: &str) -> String {
    text.replace("DIR", node.dir.path().to_str().unwrap()).replace("PORT", &node.port.to_string())
}

/// The errors of an SQL session, of a session of `patronictl query`, and of a replication connection.
async fn agent_errors(node: &Node, options: &str) -> [Option<String>; 3] {
    let options = expand(node, &format!("port=PORT user=postgres {options}"));
    let pairs = options.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    let conn: Conninfo = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let patient = SessionOptions { connect_timeout: TIMEOUT, ..SessionOptions::unlimited() };
    let errors = [
        Session::open(&conn, &patient).await.err(),
        TextSession::open(&conn, "test", TIMEOUT).await.err(),
        ReplicationSession::open(&conn).await.err(),
    ];
    errors.map(|error| Some(error?.message))
}

fn psql_logs_in(node: &Node, options: &str) -> bool {
    let options = expand(node, &format!("port=PORT user=postgres {options}"));
    let output = Command::new(pg_bin().join("psql")).args(["-Xw", "-c", "\\q", &options]).output().unwrap();
    output.status.success()
}

fn openssl(node: &Node, arguments: &str) {
    let output = Command::new("openssl").args(arguments.split_whitespace()).current_dir(&node.dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn certificate(node: &Node, file: &str, options: &str) {
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    openssl(node, &format!("req -x509 {key} -keyout {file}.key -out {file}.crt {options}"));
}

async fn restart(node: &mut Node, hba: &str, parameters: &[&str]) {
    node.stop(Signal::INT);
    std::fs::write(node.data().join("pg_hba.conf"), hba).unwrap();
    node.start(parameters);
    node.wait(Readiness::Accepting).await;
}

/// The common name, the alternative names, the hosts that match, and hosts that do not. No host is resolved.
const NAMES: [(&str, &str, &str, &str); 10] = [
    ("127.0.0.1", "", "127.0.0.1", "127.0.0.2 db.test"),
    ("db.test", "", "db.test DB.Test", "db a.db.test db.test. 127.0.0.1"),
    ("first/CN=second", "", "first", "second"),
    ("*.db.test", "", "a.db.test", "db.test a.b.db.test"),
    ("cn.test", "DNS:db.test,DNS:127.0.0.1,DNS:::1", "db.test 127.0.0.1 ::1", "cn.test 127.0.0.2 0::1"),
    ("x", "DNS:*.test,DNS:a*.b.test,DNS:c.*.test,DNS:*", "db.test my_db.test", "test .test ab.b.test c.d.test"),
    ("db.test", "email:a@db.test", "db.test", "a@db.test"),
    // libpq before 15 has no special rules for addresses.
    ("127.0.0.1", "DNS:db.test", "127.0.0.1 db.test", "127.0.0.2"),
    ("127.0.0.2", "IP:127.0.0.1,IP:::1", "127.0.0.1 ::1 0::1", "127.0.0.2 ::ffff:127.0.0.1"),
    ("db.test", "IP:127.0.0.1,IP:127.0.0.3", "db.test 127.0.0.3", "127.0.0.2"),
];
const SAME_BEFORE_15: usize = 7;

#[apply(system_test)]
fn certificate_names_match_as_in_libpq() {
    as_postgres(async {
        let mut node = Node::primary("primary").await;
        certificate(&node, "ca", "-subj /CN=ca");
        let has_address_rules = major_of(&pg_bin()) >= 15;
        for (row, (common, alternatives, accepted, rejected)) in NAMES.into_iter().enumerate() {
            let extension = if alternatives.is_empty() { "" } else { "-addext subjectAltName=" };
            let options = format!("-CA ca.crt -CAkey ca.key -subj /CN={common} {extension}{alternatives}");
            certificate(&node, "data/server", &options);
            restart(&mut node, "hostssl all,replication all 127.0.0.1/32 trust", &["ssl=on"]).await;
            for (hosts, matches) in [(accepted, true), (rejected, false), ("ca", false)] {
                for host in hosts.split(' ') {
                    let options = format!("host={host} hostaddr=127.0.0.1 sslmode=verify-full sslrootcert=DIR/ca.crt");
                    if has_address_rules || row < SAME_BEFORE_15 {
                        assert_eq!(psql_logs_in(&node, &options), matches, "psql, row {row}, {host}");
                    }
                    for error in agent_errors(&node, &options).await {
                        assert_eq!(error.is_none(), matches, "row {row}, {host}: {error:?}");
                        assert!(error.iter().all(|text| text.contains("does not match host name")), "{error:?}");
                    }
                }
            }
        }
    });
}

#[apply(system_test)]
fn certificate_files_work_as_in_libpq_and_failures_name_their_cause() {
    as_postgres(async {
        let mut node = Node::primary("primary").await;
        for (file, name) in [("data/server", "127.0.0.1"), ("client", "postgres")] {
            certificate(&node, file, &format!("-subj /CN={name}"));
        }
        openssl(&node, "pkey -in client.key -outform DER -out client.der");
        restart(&mut node, "hostssl all,replication all 127.0.0.1/32 cert", &["ssl=on", "ssl_ca_file=../client.crt"])
            .await;
        let default = "host=127.0.0.1 sslmode=verify-full sslrootcert=DIR/data/server.crt sslcert=DIR/client.crt \
                     sslkey=DIR/client.key";
        for (change, cause) in [
            ("", None),
            ("sslkey=DIR/client.der", None),
            ("host=other hostaddr=127.0.0.1 sslmode=verify-ca", None),
            ("host=other hostaddr=127.0.0.1", Some("does not match host name \"other\"")),
            ("sslrootcert=DIR/client.crt", Some("signed certificate")),
            ("sslrootcert=DIR/client.crt sslmode=require", Some("signed certificate")),
            ("sslrootcert=DIR/missing.crt", Some("missing.crt")),
            ("sslcert=DIR/missing.crt sslmode=prefer", Some("requires a valid client certificate")),
        ] {
            let options = format!("{default} {change}");
            assert_eq!(psql_logs_in(&node, &options), cause.is_none(), "psql, {change}");
            for error in agent_errors(&node, &options).await {
                assert_eq!(error.is_some(), cause.is_some(), "{change}: {error:?}");
                assert!(error.iter().all(|text| text.contains(cause.unwrap())), "{change}: {error:?}");
            }
        }
    });
}

/// The options, the file, and whether an SQL session and a replication connection log in. The password is `a:b\`.
const FILES: [(&str, &str, bool, bool); 17] = [
    ("", "127.0.0.1:PORT:*:postgres:GOOD", true, true),
    ("", "*:*:replication:*:GOOD", false, true),
    ("", "*:*:postgres:*:bad\n*:*:replication:*:GOOD", false, true),
    ("", "*:*:replication:*:bad\n*:*:*:*:GOOD", true, false),
    ("", "*:1:*:*:bad\n*:*:*:post:bad\n*:*:*:postgres2:bad\nlocalhost:*:*:*:bad\n*:*:*:*\n*:*:*:*:GOOD", true, true),
    ("", "\\*:*:*:*:bad\n127.*:*:*:*:bad\n *:*:*:*:bad\n*:*:*:post\\gres:GOOD", true, true),
    ("", "#*:*:*:*:bad\r\n\r\n*:*:*:*:GOOD\r\n", true, true),
    ("", "*:*:*:*:GOOD:comment", true, true),
    ("", "*:*:*:*:a\\:b\\", true, true),
    ("", "*:*:*:*:GOOD ", false, false),
    ("", "*:*:*:*:\n*:*:*:*:GOOD", false, false),
    ("password=bad", "*:*:*:*:GOOD", false, false),
    ("host=DIR", "localhost:*:*:*:bad\nDIR:*:*:*:GOOD", true, true),
    ("host=db hostaddr=127.0.0.1", "127.0.0.1:*:*:*:bad\ndb:*:*:*:GOOD", true, true),
    ("hostaddr=127.0.0.1 host=", "localhost:*:*:*:bad\n127.0.0.1:*:*:*:GOOD", true, true),
    ("host=::1 hostaddr=127.0.0.1", "::1:*:*:*:GOOD", true, true),
    ("host=DIR/missing,127.0.0.1", "127.0.0.1:*:*:*:GOOD\n*:*:*:*:bad", true, true),
];

#[apply(system_test)]
fn the_password_file_is_read_as_in_libpq() {
    as_postgres(async {
        let mut node = Node::primary("primary").await;
        sql(&node.server, "ALTER ROLE postgres PASSWORD 'a:b\\'").await;
        restart(&mut node, "local all,replication all md5\nhost all,replication all 127.0.0.1/32 md5", &[]).await;
        let file = node.dir.path().join("passwords");
        for (change, lines, session, replication) in FILES {
            let text = expand(&node, &lines.replace("GOOD", "a\\:b\\\\"));
            std::fs::write(&file, [b"# not UTF-8: \xe9\n", text.as_bytes()].concat()).unwrap();
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
            let options = format!("host=127.0.0.1 passfile=DIR/passwords {change}");
            let as_receiver = format!("replication=true dbname=replication {options}");
            let by_psql = [&options, &as_receiver].map(|options| psql_logs_in(&node, options));
            assert_eq!(by_psql, [session, replication], "psql, {lines:?}");
            let errors = agent_errors(&node, &options).await;
            assert_eq!(
                errors.each_ref().map(Option::is_none),
                [session, session, replication],
                "{lines:?}: {errors:?}"
            );
        }
    });
}
