//! Changing etcd credentials and certificates during a session.

use crate::dcs_conformance::bench::{TIME_LIMIT, TTL, data, soon};
use crate::dcs_conformance::etcd::{Server, section, store};
use crate::dcs_conformance::etcd_faults::{certificate, member, with_login};
use etcd_client::{Client, ConnectOptions, Permission, PermissionType};
use patroni::cluster::Revision;
use patroni::dcs::etcd3::EtcdSettings;
use patroni::dcs::{Dcs, DcsError};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

async fn admin(server: &Server, password: &str) -> Client {
    let options = ConnectOptions::new().with_user("root", password);
    Client::connect([server.host()], Some(options)).await.unwrap()
}

/// Adds a user with all the permissions that a member needs.
async fn add_user(admin: &mut Client, name: &str, password: &str) {
    admin.user_add(name, password, None).await.unwrap();
    admin.role_add(name).await.unwrap();
    let permission = Permission::new(PermissionType::Readwrite, "/service/").with_prefix();
    admin.role_grant_permission(name, permission).await.unwrap();
    admin.user_grant_role(name, name).await.unwrap();
}

async fn require_logins(admin: &mut Client) {
    admin.user_add("root", "secret", None).await.unwrap();
    admin.role_add("root").await.unwrap();
    admin.user_grant_role("root", "root").await.unwrap();
    admin.auth_enable().await.unwrap();
}

/// The lock is held by the same session as before, and renewed.
async fn goes_on(dcs: &dyn Dcs, revision: Revision) {
    assert_eq!(held(dcs).await, revision);
}

/// Checks that the lock is held and renews it. A restart of etcd is an election, after which the lock has a new lease
/// and version.
async fn held(dcs: &dyn Dcs) -> Revision {
    dcs.renew_leader(TIME_LIMIT).await.unwrap();
    dcs.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    let leader = dcs.load_now(TIME_LIMIT).await.unwrap().leader.clone().unwrap();
    assert!(leader.own_session, "{leader:?}");
    leader.revision
}

/// Waits until the member has access again. Credentials are adopted in the background, which is slow on a busy machine.
async fn let_in(dcs: &dyn Dcs) {
    soon(async { while dcs.renew_leader(TIME_LIMIT).await.is_err() {} }).await;
}

async fn pass(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Forces all connections to be reopened.
async fn reconnected(server: &mut Server, dcs: &dyn Dcs) {
    server.kill();
    assert!(dcs.load_now(Duration::from_millis(500)).await.is_err());
    server.restart().await;
    let_in(dcs).await;
}

#[apply(system_test)]
async fn another_login_counts_as_soon_as_etcd_takes_it() {
    let server = Server::start(&[]).await;
    let mut root = server.client().await;
    add_user(&mut root, "one", "old").await;
    add_user(&mut root, "two", "other").await;
    require_logins(&mut root).await;
    let mut root = admin(&server, "secret").await;
    let login = |user: &str, password: &str| with_login(&[server.host()], user, password);
    let dcs = member("a", login("one", "old"));
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    let revision = dcs.load_now(TIME_LIMIT).await.unwrap().leader.clone().unwrap().revision;
    // Opens the watch, which stays open for the rest of the test.
    assert!(tokio::time::timeout(Duration::from_millis(200), dcs.changed()).await.is_err());

    // The file changes first. The old password is used until the new one is valid.
    dcs.adopt(&section("etcd3", &login("one", "new")));
    pass(Duration::from_millis(1500)).await;
    goes_on(&*dcs, revision).await;
    root.role_add("makes tokens old").await.unwrap();
    goes_on(&*dcs, revision).await;
    root.user_change_password("one", "new").await.unwrap();
    goes_on(&*dcs, revision).await;

    // Switch to another user and delete the old one.
    dcs.adopt(&section("etcd3", &login("two", "other")));
    let taken = async {
        loop {
            pass(Duration::from_millis(50)).await;
            root.user_delete("one").await.ok();
            if dcs.renew_leader(TIME_LIMIT).await.is_ok() {
                break;
            }
        }
    };
    soon(taken).await;
    goes_on(&*dcs, revision).await;
    let put = async {
        pass(Duration::from_millis(300)).await;
        drop(root.put("/service/demo/config", "{\"ttl\":20}", None).await.unwrap());
    };
    soon(async { tokio::join!(dcs.changed(), put) }).await;

    // etcd refuses clients without credentials, so the current ones are kept.
    dcs.adopt(&section("etcd3", &store(&[server.host()])));
    pass(TTL / 5).await;
    goes_on(&*dcs, revision).await;
    root.user_delete("two").await.unwrap();
    let refused = dcs.load_now(Duration::from_secs(3)).await;
    assert!(matches!(refused, Err(DcsError::Refused(_))), "{refused:?}");
}

fn openssl(dir: &Path, args: &[&str]) {
    let status = Command::new("openssl").args(args).current_dir(dir).stderr(Stdio::null()).status();
    assert!(status.unwrap().success(), "{args:?}");
}

/// Writes `client.pem` and `client.key` for this name, signed by the CA in `dir`.
fn client_certificate(dir: &Path, name: &str) {
    let subject = format!("/CN={name}");
    openssl(
        dir,
        &["req", "-new", "-newkey", "rsa:2048", "-nodes", "-subj", &subject, "-keyout", "new.key", "-out", "r"],
    );
    let authority = ["-CA", "cert.pem", "-CAkey", "key.pem", "-CAcreateserial"];
    openssl(dir, &[&["x509", "-req", "-in", "r", "-days", "2", "-out", "new.pem"], &authority[..]].concat());
    std::fs::rename(dir.join("new.key"), dir.join("client.key")).unwrap();
    std::fs::rename(dir.join("new.pem"), dir.join("client.pem")).unwrap();
}

#[apply(system_test)]
#[real_time]
async fn renewed_certificates_are_taken_up() {
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path());
    let path = |name: &str| dir.path().join(name);
    let mut server = Server::with_certificates(dir.path(), &[]).await;
    // The user is the common name of the certificate.
    client_certificate(dir.path(), "root");
    std::fs::copy(path("client.pem"), path("root.pem")).unwrap();
    std::fs::copy(path("client.key"), path("root.key")).unwrap();
    let endpoint = format!("--endpoints=https://{}", server.host());
    let root = |arguments: &str| {
        let shown = ["--cacert=cert.pem", "--cert=root.pem", "--key=root.key", "--command-timeout=60s", &endpoint];
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").current_dir(dir.path()).args(shown).args(arguments.split(' '));
        let output = command.output().unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
    };
    for user in ["root", "one", "two", "three", "four"] {
        root(&format!("user add {user}:x"));
        root(&format!("role add {user}"));
        root(&format!("role grant-permission {user} --prefix=true readwrite /service/"));
        root(&format!("user grant-role {user} {user}"));
    }
    root("auth enable");

    client_certificate(dir.path(), "one");
    let settings = EtcdSettings {
        https: true,
        cacert: Some(path("cert.pem")),
        cert: Some(path("client.pem")),
        key: Some(path("client.key")),
        ..store(&[server.host()])
    };
    let dcs = member("a", settings.clone());
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    // Unusable files change nothing.
    let key = std::fs::read(path("client.key")).unwrap();
    std::fs::write(path("client.key"), "half written").unwrap();
    dcs.adopt(&section("etcd3", &settings));
    pass(Duration::from_millis(300)).await;
    reconnected(&mut server, &*dcs).await;
    held(&*dcs).await;
    std::fs::write(path("client.key"), key).unwrap();
    // Neither does a certificate that etcd refuses, even after reconnecting.
    client_certificate(dir.path(), "nobody");
    dcs.adopt(&section("etcd3", &settings));
    pass(Duration::from_millis(1500)).await;
    reconnected(&mut server, &*dcs).await;
    let revision = held(&*dcs).await;

    client_certificate(dir.path(), "two");
    dcs.adopt(&section("etcd3", &settings));
    pass(Duration::from_millis(1500)).await;
    goes_on(&*dcs, revision).await;
    root("user revoke-role one one");
    let_in(&*dcs).await;
    goes_on(&*dcs, revision).await;

    // Without a reload, on a connection that was opened with the old certificate.
    client_certificate(dir.path(), "three");
    goes_on(&*dcs, revision).await;
    root("user revoke-role two two");
    let_in(&*dcs).await;
    goes_on(&*dcs, revision).await;

    // The old certificate may expire before the operator reloads.
    client_certificate(dir.path(), "four");
    server.kill();
    assert!(dcs.load_now(Duration::from_millis(500)).await.is_err());
    server.restart().await;
    // During an etcd election, no new certificate is adopted and the old one is used again.
    root("get /service");
    let revision = held(&*dcs).await;
    root("user revoke-role three three");
    let_in(&*dcs).await;
    goes_on(&*dcs, revision).await;
}
