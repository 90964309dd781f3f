//! ZooKeeper with permissions, logins and TLS, and what a reload does with them.

use crate::common::ports::free_ports;
use crate::dcs_conformance::bench::{TIME_LIMIT, data, soon};
use crate::dcs_conformance::zookeeper::{Server, member};
use base64::Engine as _;
use patroni::config::Store;
use patroni::dcs::{Dcs, DcsError};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

const ALL: i32 = 31;

/// The name of a login in an ACL of the scheme `digest`.
fn digest(login: &str) -> String {
    let hash = base64::engine::general_purpose::STANDARD.encode(openssl::sha::sha1(login.as_bytes()));
    format!("{}:{hash}", login.split_once(':').unwrap().0)
}

fn refused<T: std::fmt::Debug>(result: Result<T, DcsError>, words: &str) {
    assert!(matches!(&result, Err(DcsError::Refused(text)) if text.contains(words)), "{result:?}");
}

/// Reloads, and waits for the next connection: the watch wakes for it.
async fn reload(dcs: &dyn Dcs, section: &Value) {
    dcs.load(TIME_LIMIT).await.unwrap();
    while tokio::time::timeout(Duration::from_millis(300), dcs.changed()).await.is_ok() {}
    dcs.adopt(&Store::new("zookeeper", section.as_object().cloned().unwrap()));
    soon(dcs.changed()).await;
}

/// The member renews its lock, reads, and writes in both of its sessions.
async fn leads(dcs: &dyn Dcs) {
    dcs.renew_leader(TIME_LIMIT).await.unwrap();
    assert!(dcs.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|leader| leader.own_session));
    dcs.touch_member(&data(&fastrand::u64(..).to_string()), TIME_LIMIT).await.unwrap();
    dcs.write_config(json!({"ttl": 30}).as_object().unwrap(), None, TIME_LIMIT).await.unwrap();
}

/// An administrator gives all nodes of the cluster to one principal.
fn give_to(server: &Server, scope: &str, scheme: &str, id: &str) {
    let mut client = server.client();
    for node in ["", "/leader", "/config", "/members", "/members/a"] {
        client.set_acl(&format!("/service/{scope}{node}"), ALL, scheme, id).unwrap();
    }
}

#[apply(system_test)]
async fn a_login_counts_when_it_has_permission() {
    let server = Server::start();
    server.client().put("/service", "").unwrap();
    for (scope, of_others) in [("closed", json!(["admin"])), ("readable", json!(["admin", "read"]))] {
        let acls = json!({format!("digest:{}", digest("one:first")): ["all"], "world:anyone": of_others});
        let section = |login: Value| json!({"hosts": server.host(), "set_acls": acls, "auth_data": login});
        let a = member(&section(json!({"digest": "one:first"})), scope, "a");
        a.acquire_leader(TIME_LIMIT).await.unwrap();
        leads(&*a).await;
        let b = member(&section(json!({"digest": "one:typo"})), scope, "b");
        refused(b.touch_member(&data("x"), TIME_LIMIT).await, "no permission");
        assert_eq!(b.load(TIME_LIMIT).await.is_ok(), scope == "readable");
        // ZooKeeper accepts any password, and refuses the requests afterwards.
        for login in [json!({"digest": "one:typo"}), json!({"typo": "one:first"}), json!({"digest": "two:second"})] {
            reload(&*a, &section(login)).await;
            leads(&*a).await;
        }
        give_to(&server, scope, "digest", &digest("two:second"));
        leads(&*a).await;
    }
}

#[apply(system_test)]
async fn a_sasl_login_gives_its_permissions() {
    let jaas = r#"Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_one="fü:nf"; };"#;
    let provider = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider".to_owned();
    let server = Server::with_jaas(&[provider], Some(jaas));
    let section = |login: Value| json!({"hosts": server.host(), "set_acls": {"sasl:one": ["all"]}, "auth_data": login});
    let a = member(&section(json!({"sasl": "one:fü:nf"})), "sasl", "a");
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    leads(&*a).await;
    refused(member(&section(json!({})), "sasl", "b").load(TIME_LIMIT).await, "no permission");
    refused(member(&section(json!({"sasl": "one:typo"})), "sasl", "b").load(TIME_LIMIT).await, "credential for sasl");
}

#[apply(system_test)]
async fn permissions_that_the_server_rejects_are_named() {
    let server = Server::start();
    let a = member(&json!({"hosts": server.host(), "set_acls": {"typo:me": ["all"]}}), "invalid", "a");
    refused(a.touch_member(&data("x"), TIME_LIMIT).await, "set_acls");
    refused(a.acquire_leader(TIME_LIMIT).await, "set_acls");
}

#[apply(system_test)]
async fn a_namespace_without_permission_is_a_refusal() {
    let server = Server::start();
    server.client().put("/service", "").unwrap();
    server.client().set_acl("/service", ALL, "digest", &digest("one:first")).unwrap();
    let a = member(&json!({"hosts": server.host()}), "new", "a");
    refused(a.touch_member(&data("x"), TIME_LIMIT).await, "no permission");
    refused(a.initialize(None, true, TIME_LIMIT).await, "no permission");
    // A member needs no access to the parents of its own path.
    server.client().set_acl("/", 1, "world", "anyone").unwrap();
    let b = member(&json!({"hosts": server.host(), "auth_data": {"digest": "one:first"}}), "new", "b");
    b.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
}

/// Writes NAME.crt and NAME.key, and returns the certificate.
fn certificate(dir: &Path, name: &str, protection: &str) -> String {
    let arguments = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -days 2 -subj /CN={name} -keyout {name}.key \
         -out {name}.crt {protection}"
    );
    let output = std::process::Command::new("openssl").args(arguments.split(' ')).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    std::fs::read_to_string(dir.join(format!("{name}.crt"))).unwrap()
}

#[apply(system_test)]
async fn certificates_are_checked_used_and_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name).display().to_string();
    let own = certificate(dir.path(), "server", "-nodes") + &std::fs::read_to_string(file("server.key")).unwrap();
    let [one, two, _] = ["one", "two", "unknown"].map(|name| certificate(dir.path(), name, "-passout pass:secret"));
    std::fs::write(file("own.pem"), own).unwrap();
    std::fs::write(file("trusted.pem"), one + &two).unwrap();
    let port = free_ports(1)[0];
    let server = Server::with(&[
        "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory".to_owned(),
        format!("secureClientPortAddress=127.0.0.1\nsecureClientPort={port}"),
        format!("ssl.keyStore.location={}\nssl.trustStore.location={}", file("own.pem"), file("trusted.pem")),
    ]);
    let section = |name: &str| {
        json!({
            "hosts": format!("127.0.0.1:{port}"), "use_ssl": true, "cacert": file("server.crt"),
            "cert": file(&format!("{name}.crt")), "key": file(&format!("{name}.key")), "key_password": "secret",
            "set_acls": {"CN=one": ["all"], "world:anyone": ["admin"]},
        })
    };
    let a = member(&section("one"), "tls", "a");
    // The first handshake of a Java server is slow.
    a.load(TIME_LIMIT * 6).await.unwrap();
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    leads(&*a).await;
    refused(member(&section("two"), "tls", "b").load(TIME_LIMIT).await, "no permission");
    let mut other_ca = section("one");
    other_ca["cacert"] = json!(file("unknown.crt"));
    for section in [&section("unknown"), &other_ca] {
        let failed = member(section, "tls", "b").load(Duration::from_secs(1)).await;
        assert!(matches!(failed, Err(DcsError::Unreachable(_))), "{failed:?}");
    }
    other_ca["verify"] = json!(false);
    member(&other_ca, "tls", "b").load(TIME_LIMIT).await.unwrap();
    // The files are replaced in place.
    for name in ["unknown", "two"] {
        for kind in ["crt", "key"] {
            std::fs::copy(file(&format!("{name}.{kind}")), file(&format!("one.{kind}"))).unwrap();
        }
        reload(&*a, &section("one")).await;
        leads(&*a).await;
    }
    give_to(&server, "tls", "x509", "CN=two");
    leads(&*a).await;
}

/// Servers from 3.9 on refuse the watch itself. Each wake-up costs a connection and a cycle.
#[apply(system_test)]
async fn a_watch_without_permission_is_tried_with_pauses() {
    let server = Server::start();
    let a = member(&json!({"hosts": server.host()}), "watch", "a");
    leads(&*a).await;
    give_to(&server, "watch", "digest", &digest("one:first"));
    let watching = async {
        for _ in 0..12 {
            a.changed().await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(2), watching).await.is_err());
}
