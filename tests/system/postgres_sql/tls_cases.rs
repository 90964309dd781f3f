//! Client certificates.

use super::node::{HBA, Node, as_postgres};
use super::sql;
use patroni::cluster::Readiness;
use patroni::postgres::connection::conninfo::Conninfo;
use patroni::postgres::connection::local;
use patroni::postgres::connection::options::SessionOptions;
use patroni::postgres::connection::replication::ReplicationSession;
use patroni::postgres::connection::session::Session;
use rustix::process::Signal;
use std::process::Command;

#[apply(system_test)]
fn a_client_certificate_is_a_login() {
    as_postgres(async {
        let mut primary = Node::primary("primary").await;
        sql(&primary.server, "CREATE ROLE certuser LOGIN REPLICATION").await;
        primary.stop(Signal::INT);
        let dir = primary.dir.path().to_owned();
        let file = |name: &str| dir.join(name).to_str().unwrap().to_owned();
        for name in ["server", "certuser"] {
            let made = Command::new("openssl")
                .args(["req", "-new", "-x509", "-days", "2", "-nodes", "-subj", &format!("/CN={name}")])
                .args(["-out", &file(&format!("{name}.crt")), "-keyout", &file(&format!("{name}.key"))])
                .output()
                .unwrap();
            assert!(made.status.success(), "{made:?}");
        }
        let hba = "hostssl all,replication certuser 127.0.0.1/32 cert\n".to_owned() + HBA;
        std::fs::write(primary.data().join("pg_hba.conf"), hba).unwrap();
        let (certificate, key, authority) = (file("server.crt"), file("server.key"), file("certuser.crt"));
        let (certificate, key) = (format!("ssl_cert_file={certificate}"), format!("ssl_key_file={key}"));
        primary.start(&["ssl=on", &certificate, &key, &format!("ssl_ca_file={authority}")]);
        primary.wait(Readiness::Accepting).await;
        let own = [("sslcert", file("certuser.crt")), ("sslkey", file("certuser.key"))];
        let foreign = [("sslcert", file("server.crt")), ("sslkey", file("server.key"))];
        for (files, works) in [(&own[..], true), (&foreign[..], false), (&[][..], false)] {
            for conn in
                [local::conninfo(&primary.server.instance), local::replication_conninfo(&primary.server.instance)]
            {
                let mut conn: Conninfo = conn;
                let replicates = conn.get("user").map(String::as_str) == Some("replicator");
                conn.shift_remove("password");
                conn.insert("user".to_owned(), "certuser".to_owned());
                conn.insert("sslmode".to_owned(), "require".to_owned());
                conn.extend(files.iter().map(|(k, v)| ((*k).to_owned(), v.clone())));
                let opened = if replicates {
                    ReplicationSession::open(&conn).await.map(|_| ())
                } else {
                    Session::open(&conn, &SessionOptions::short("test")).await.map(|_| ())
                };
                assert_eq!(opened.is_ok(), works, "{conn:?}: {opened:?}");
            }
        }
    });
}
