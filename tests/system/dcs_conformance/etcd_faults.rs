//! etcd that is dead, unresponsive or frozen, with authentication or TLS, and with lost responses.

use crate::dcs_conformance::bench::{TIME_LIMIT, TTL, data, soon};
use crate::dcs_conformance::etcd::{Server, free_port, settings, store};
use crate::dcs_conformance::proxy::Proxy;
use etcd_client::{CompactionOptions, PermissionType};
use patroni::clock::Clock;
use patroni::config::settings::{BasicAuth, Secret};
use patroni::dcs::etcd3::EtcdSettings;
use patroni::dcs::{ConnectError, Dcs, DcsError, connect};
use patroni::net::Verify;
use patroni::types::SystemId;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub fn member(name: &str, etcd: EtcdSettings) -> Arc<dyn Dcs> {
    let mut settings = settings("demo", name, etcd);
    settings.global.ttl = TTL * 6;
    connect(&settings, Clock::system()).unwrap()
}

fn assert_no_response<T: std::fmt::Debug>(result: Result<T, DcsError>) {
    assert!(matches!(result, Err(DcsError::Unreachable(_) | DcsError::Unknown(_))), "{result:?}");
}

/// Every kind of request, all of which must work.
async fn full_round(dcs: &dyn Dcs, time_limit: Duration) {
    dcs.load(time_limit).await.unwrap();
    dcs.touch_member(&data("x"), time_limit).await.unwrap();
    dcs.acquire_leader(time_limit).await.unwrap();
    dcs.renew_leader(time_limit).await.unwrap();
    dcs.write_config(&serde_json::Map::new(), None, time_limit).await.unwrap();
    dcs.release_leader(time_limit).await.unwrap();
    dcs.delete_cluster(time_limit).await.unwrap();
}

#[apply(system_test)]
async fn a_dead_endpoint_beside_a_living_one_costs_nothing() {
    let server = Server::start(&[]).await;
    let dead = format!("127.0.0.1:{}", free_port());
    for hosts in [[dead.clone(), server.host()], [server.host(), dead]] {
        for name in ["a", "b"] {
            let dcs = member(name, store(&hosts));
            for _ in 0..4 {
                full_round(&*dcs, Duration::from_secs(4)).await;
            }
        }
    }
}

#[apply(system_test)]
async fn a_mute_endpoint_beside_a_living_one_costs_one_wait() {
    let server = Server::start(&[]).await;
    // The kernel accepts connections, but nothing reads from them.
    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mute_host = mute.local_addr().unwrap().to_string();
    for name in ["a", "b"] {
        let clock = Clock::system();
        let before = clock.mono();
        let etcd = EtcdSettings { use_proxies: true, ..store(&[mute_host.clone(), server.host()]) };
        let dcs = member(name, etcd);
        for _ in 0..5 {
            full_round(&*dcs, Duration::from_secs(4)).await;
        }
        // A timeout for each of the 35 requests would take far longer.
        assert!(clock.mono().since(before) < Duration::from_secs(15));
    }
}

#[apply(system_test)]
async fn without_any_endpoint_nothing_is_done_and_the_deadline_is_kept() {
    let dcs = member("a", store(&[format!("127.0.0.1:{}", free_port())]));
    let (clock, time_limit) = (Clock::system(), Duration::from_millis(1500));
    let before = clock.mono();
    assert!(matches!(dcs.load(time_limit).await, Err(DcsError::Unreachable(_))));
    assert!(matches!(dcs.acquire_leader(time_limit).await, Err(DcsError::Unreachable(_))));
    assert!(matches!(dcs.renew_leader(time_limit).await, Err(DcsError::Unreachable(_))));
    assert!(matches!(dcs.initialize(None, true, time_limit).await, Err(DcsError::Unreachable(_))));
    assert!(matches!(dcs.touch_member(&data("x"), time_limit).await, Err(DcsError::Unreachable(_))));
    let config = dcs.write_config(&serde_json::Map::new(), None, time_limit).await;
    assert!(matches!(config, Err(DcsError::Unreachable(_))), "{config:?}");
    dcs.close(time_limit).await;
    assert!(clock.mono().since(before) < time_limit * 7 + Duration::from_secs(5));
    assert_eq!(dcs.last_seen(), None);
}

#[apply(system_test)]
async fn a_frozen_etcd_times_out_and_works_again_when_it_resumes() {
    let server = Server::start(&[]).await;
    let dcs = member("a", store(&[server.host()]));
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    dcs.load(TIME_LIMIT).await.unwrap();
    server.signal("STOP");
    let (clock, time_limit) = (Clock::system(), Duration::from_secs(2));
    for turn in 0..4 {
        let before = clock.mono();
        match turn {
            0 => assert!(matches!(dcs.renew_leader(time_limit).await, Err(DcsError::Unknown(_)))),
            1 => assert!(matches!(dcs.load(time_limit).await, Err(DcsError::Unreachable(_)))),
            2 => assert_no_response(dcs.write_config(&serde_json::Map::new(), None, time_limit).await),
            _ => assert_no_response(dcs.release_leader(time_limit).await),
        }
        // The margin is for a busy machine. A request without a timeout would take far longer.
        assert!(clock.mono().since(before) < time_limit + Duration::from_secs(20), "turn {turn}");
    }
    server.signal("CONT");
    dcs.renew_leader(TIME_LIMIT).await.unwrap();
    assert!(dcs.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|l| l.own_session));
}

#[apply(system_test)]
async fn the_return_of_etcd_wakes_and_nothing_was_lost() {
    let mut server = Server::start(&[]).await;
    let dcs = member("a", store(&[server.host()]));
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    dcs.load(TIME_LIMIT).await.unwrap();
    // Opens the watch.
    assert!(tokio::time::timeout(Duration::from_millis(200), dcs.changed()).await.is_err());
    server.kill();
    assert!(matches!(dcs.load(Duration::from_millis(300)).await, Err(DcsError::Unreachable(_))));
    assert!(tokio::time::timeout(Duration::from_millis(300), dcs.changed()).await.is_err());
    let back = async { tokio::join!(dcs.changed(), server.restart()) };
    soon(back).await;
    dcs.renew_leader(TIME_LIMIT).await.unwrap();
    assert!(dcs.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|l| l.own_session));
}

/// An etcd that is recreated at the same addresses has the old cluster ID, but its terms and revisions start over.
#[apply(system_test)]
async fn a_recreated_etcd_is_used() {
    let mut server = Server::start(&[]).await;
    for _ in 0..2 {
        // Each start is an election.
        server.kill();
        server.restart().await;
    }
    let dcs = member("a", store(&[server.host()]));
    for _ in 0..10 {
        dcs.write_config(&serde_json::Map::new(), None, TIME_LIMIT).await.unwrap();
    }
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    assert!(dcs.load(TIME_LIMIT).await.unwrap().leader.is_some());
    // Opens the watch.
    assert!(tokio::time::timeout(Duration::from_millis(200), dcs.changed()).await.is_err());
    server.kill();
    server.forget();
    server.restart().await;
    let read = async {
        loop {
            if let Ok(cluster) = dcs.load(Duration::from_secs(1)).await {
                return cluster;
            }
        }
    };
    assert!(soon(read).await.leader.is_none());
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    let quiet = async { while tokio::time::timeout(Duration::from_secs(1), dcs.changed()).await.is_ok() {} };
    soon(quiet).await;
    let mut client = server.client().await;
    let (_, put) = soon(async { tokio::join!(dcs.changed(), client.put("/service/demo/config", "{}", None)) }).await;
    put.unwrap();
}

#[apply(system_test)]
async fn a_lost_response_is_unknown_and_with_a_second_endpoint_found_out() {
    let server = Server::start(&[]).await;
    let proxy = Proxy::start(server.host()).await;
    let time_limit = Duration::from_secs(2);
    let alone = EtcdSettings { use_proxies: true, ..store(&[proxy.host()]) };
    let a = member("a", alone.clone());
    a.load(TIME_LIMIT).await.unwrap();
    proxy.swallow(true);
    assert!(matches!(
        a.initialize(Some(SystemId(7_123_456_789_012_345_678)), true, time_limit).await,
        Err(DcsError::Unknown(_))
    ));
    assert!(matches!(a.renew_leader(time_limit).await, Err(DcsError::Unreachable(_) | DcsError::Unknown(_))));
    proxy.swallow(false);
    assert!(a.load(TIME_LIMIT).await.unwrap().system_id().is_some());
    a.delete_cluster(TIME_LIMIT).await.unwrap();
    // Repeat with a second endpoint. The member name determines which one is tried first.
    for (name, hosts) in [("b", [proxy.host(), server.host()]), ("c", [server.host(), proxy.host()])] {
        let dcs = member(name, EtcdSettings { use_proxies: true, ..store(&hosts) });
        dcs.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
        dcs.load(TIME_LIMIT).await.unwrap();
        proxy.swallow(true);
        dcs.acquire_leader(TIME_LIMIT).await.unwrap();
        dcs.initialize(Some(SystemId(7_123_456_789_012_345_678)), true, TIME_LIMIT).await.unwrap();
        dcs.renew_leader(TIME_LIMIT).await.unwrap();
        proxy.swallow(false);
        dcs.release_leader(TIME_LIMIT).await.unwrap();
        dcs.delete_cluster(TIME_LIMIT).await.unwrap();
    }
}

#[apply(system_test)]
async fn the_members_of_etcd_are_found_out() {
    let server = Server::start(&[]).await;
    let proxy = Proxy::start(server.host()).await;
    let dcs = member("a", store(&[proxy.host()]));
    dcs.load(TIME_LIMIT).await.unwrap();
    let found = async {
        // The member list is requested concurrently with the first read.
        while !proxy.has_carried(&server.host()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // The end of that response may arrive separately.
        tokio::time::sleep(Duration::from_millis(500)).await;
        proxy.swallow(true);
        // A request that began before the list was read knows only the proxy.
        while dcs.touch_member(&data("x"), Duration::from_secs(2)).await.is_err() {}
        dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    };
    soon(found).await;
}

#[apply(system_test)]
async fn a_dead_watch_is_detected_within_the_minimum_ttl() {
    let server = Server::start(&[]).await;
    let proxy = Proxy::start(server.host()).await;
    let dcs = member("a", EtcdSettings { use_proxies: true, ..store(&[proxy.host()]) });
    dcs.load(TIME_LIMIT).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(300), dcs.changed()).await.is_err());
    // Existing connections stay open but carry nothing. New ones work.
    proxy.swallow(true);
    let mut client = server.client().await;
    client.put("/service/demo/config", "{\"ttl\":20}", None).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(300), dcs.changed()).await.is_err());
    proxy.swallow(false);
    let noticed = tokio::time::timeout(Duration::from_secs(20), dcs.changed()).await;
    assert!(noticed.is_ok(), "a dead connection has to be given up within 20 s");
}

#[apply(system_test)]
async fn a_watch_follows_when_requests_beside_it_fail() {
    let server = Server::start(&[]).await;
    let proxy = Proxy::start(server.host()).await;
    let dcs = member("a", EtcdSettings { use_proxies: true, ..store(&[proxy.host()]) });
    dcs.load(TIME_LIMIT).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(300), dcs.changed()).await.is_err());
    proxy.swallow(true);
    let mut client = server.client().await;
    client.put("/service/demo/config", "{\"ttl\":20}", None).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(300), dcs.changed()).await.is_err());
    // The watch is polled while this request fails, as it is during a cycle.
    let failing = async {
        assert!(dcs.load(Duration::from_secs(1)).await.is_err());
        proxy.swallow(false);
    };
    let both = async { tokio::join!(dcs.changed(), failing) };
    assert!(tokio::time::timeout(Duration::from_secs(9), both).await.is_ok(), "the watch hangs on a dead connection");
}

#[apply(system_test)]
async fn a_watch_on_a_quiet_server_is_left_in_peace() {
    let server = Server::start(&[]).await;
    let dcs = member("a", store(&[server.host()]));
    dcs.load(TIME_LIMIT).await.unwrap();
    // Longer than the keep-alive interval. A reopened watch would report a change.
    assert!(tokio::time::timeout(Duration::from_secs(14), dcs.changed()).await.is_err());
}

/// The etcd leader, once the cluster is stable.
async fn leading(servers: &[Server]) -> usize {
    let finding = async {
        loop {
            for (index, server) in servers.iter().enumerate() {
                let status = server.client().await.status().await.unwrap();
                if status.leader() == status.header().unwrap().member_id() {
                    return index;
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    soon(finding).await
}

#[apply(system_test)]
async fn the_lock_outlives_elections_within_etcd() {
    let servers = Server::start_three().await;
    let hosts: Vec<String> = servers.iter().map(Server::host).collect();
    let clock = Clock::system();
    let dcs = member("a", store(&hosts));
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    for _ in 0..3 {
        let index = leading(&servers).await;
        servers[index].signal("STOP");
        let mut lease = dcs.renew_leader(TIME_LIMIT).await;
        if lease.is_err() {
            // The remaining servers may be slow to elect a leader.
            lease = dcs.renew_leader(TIME_LIMIT).await;
        }
        let seen = dcs.load(TIME_LIMIT).await;
        servers[index].signal("CONT");
        assert!(lease.unwrap().until <= clock.mono() + TTL * 6);
        assert!(seen.unwrap().leader.as_ref().is_some_and(|l| l.own_session));
    }
    // Two of three are needed.
    servers[0].signal("STOP");
    servers[1].signal("STOP");
    let time_limit = Duration::from_secs(4);
    let (renewed, seen) = (dcs.renew_leader(time_limit).await, dcs.load(time_limit).await);
    servers[0].signal("CONT");
    servers[1].signal("CONT");
    assert!(matches!(renewed, Err(DcsError::Unknown(_) | DcsError::Unreachable(_))), "{renewed:?}");
    assert!(matches!(seen, Err(DcsError::Unreachable(_))), "{seen:?}");
    // The servers have to elect a leader first.
    soon(async { while dcs.renew_leader(TIME_LIMIT).await.is_err() {} }).await;
}

/// An etcd leader that was replaced while its disk stalled revokes, when it resumes, the leases that it considers
/// expired. This affects etcd before 3.4.31 and 3.5.13 (etcd issue 15247). The test revokes the lease explicitly.
#[apply(system_test)]
async fn the_lock_outlives_the_end_of_a_lease_from_before_an_election() {
    let servers = Server::start_three().await;
    let hosts: Vec<String> = servers.iter().map(Server::host).collect();
    let dcs = member("a", store(&hosts));
    dcs.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    dcs.load(TIME_LIMIT).await.unwrap();
    let index = leading(&servers).await;
    let mut client = servers[index].client().await;
    let old = client.get("/service/demo/leader", None).await.unwrap().kvs()[0].lease();
    let other = other_than(&mut client).await;
    client.move_leader(other).await.unwrap();
    // What a cycle does.
    dcs.load(TIME_LIMIT).await.unwrap();
    dcs.renew_leader(TIME_LIMIT).await.unwrap();
    dcs.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    client.lease_revoke(old).await.unwrap();
    let cluster = dcs.load(TIME_LIMIT).await.unwrap();
    assert!(cluster.leader.as_ref().is_some_and(|l| l.own_session) && cluster.members.len() == 1);
}

/// An etcd member that is not the leader.
async fn other_than(client: &mut etcd_client::Client) -> u64 {
    let leader = client.status().await.unwrap().leader();
    let list = client.member_list().await.unwrap();
    list.members().iter().map(etcd_client::Member::id).find(|id| *id != leader).unwrap()
}

#[apply(system_test)]
async fn the_watch_survives_compaction() {
    let server = Server::start(&[]).await;
    let dcs = member("a", store(&[server.host()]));
    dcs.load(TIME_LIMIT).await.unwrap();
    let mut client = server.client().await;
    let mut revision = 0;
    for n in 0..5 {
        let put = client.put("/elsewhere", format!("{n}"), None).await.unwrap();
        revision = put.header().unwrap().revision();
    }
    client.compact(revision, Some(CompactionOptions::new().with_physical())).await.unwrap();
    // The watch's start revision has been compacted, which counts as one change.
    soon(dcs.changed()).await;
    dcs.load(TIME_LIMIT).await.unwrap();
    let put = async { drop(client.put("/service/demo/config", "{}", None).await.unwrap()) };
    soon(async { tokio::join!(dcs.changed(), put) }).await;
}

#[apply(system_test)]
async fn a_revoked_lease_is_replaced() {
    let server = Server::start(&[]).await;
    let dcs = member("a", store(&[server.host()]));
    dcs.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    let mut client = server.client().await;
    let lease = client.get("/service/demo/leader", None).await.unwrap().kvs()[0].lease();
    client.lease_revoke(lease).await.unwrap();
    // The session still considers its lease valid.
    dcs.touch_member(&data("y"), TIME_LIMIT).await.unwrap();
    dcs.renew_leader(TIME_LIMIT).await.unwrap();
    let cluster = dcs.load(TIME_LIMIT).await.unwrap();
    assert!(cluster.leader.as_ref().is_some_and(|l| l.own_session) && cluster.members.iter().all(|m| m.own_session));
    assert_eq!(cluster.members.len(), 1);
}

pub fn with_login(hosts: &[String], username: &str, password: &str) -> EtcdSettings {
    let login = BasicAuth { username: username.into(), password: Secret::new(password) };
    EtcdSettings { authentication: Some(login), ..store(hosts) }
}

#[apply(system_test)]
async fn a_login_is_made_and_made_again() {
    let mut server = Server::start(&[]).await;
    let good = with_login(&[server.host()], "root", "secret");
    // Credentials are harmless if authentication is disabled.
    full_round(&*member("a", good.clone()), TIME_LIMIT).await;
    let mut admin = server.client().await;
    admin.user_add("root", "secret", None).await.unwrap();
    admin.role_add("root").await.unwrap();
    admin.user_grant_role("root", "root").await.unwrap();
    admin.auth_enable().await.unwrap();

    let dcs = member("a", good);
    full_round(&*dcs, TIME_LIMIT).await;
    for bad in [store(&[server.host()]), with_login(&[server.host()], "root", "wrong")] {
        let refused = member("b", bad).load(TIME_LIMIT).await;
        assert!(matches!(refused, Err(DcsError::Refused(_))), "{refused:?}");
    }
    // Tokens do not outlive the server.
    server.kill();
    server.restart().await;
    full_round(&*dcs, TIME_LIMIT).await;
    // Changing the users invalidates tokens.
    let options = etcd_client::ConnectOptions::new().with_user("root", "secret");
    let mut admin = etcd_client::Client::connect([server.host()], Some(options)).await.unwrap();
    admin.role_add("r").await.unwrap();
    let permission = etcd_client::Permission::new(PermissionType::Read, "/nothing");
    admin.role_grant_permission("r", permission).await.unwrap();
    full_round(&*dcs, TIME_LIMIT).await;
}

/// A self-signed certificate for 127.0.0.1.
pub fn certificate(dir: &Path) {
    let status = std::process::Command::new("openssl")
        .args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=etcd"])
        .args(["-addext", "subjectAltName=IP:127.0.0.1", "-keyout", "key.pem", "-out", "cert.pem"])
        .current_dir(dir)
        .stderr(std::process::Stdio::null())
        .status();
    assert!(status.unwrap().success());
}

/// etcd identifies a client by its certificate even without a login, so it returns "permission denied" instead of
/// requesting one.
#[apply(system_test)]
async fn a_client_with_a_certificate_logs_in_once_etcd_requires_it() {
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path());
    let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
    let server = Server::with_certificates(dir.path(), &[]).await;
    let etcdctl = |arguments: &str| {
        let shown = [("--cacert", &cert), ("--cert", &cert), ("--key", &key)];
        let mut command = std::process::Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").arg(format!("--endpoints=https://{}", server.host()));
        command.args(shown.map(|(name, file)| format!("{name}={}", file.display()))).args(arguments.split(' '));
        command.output().is_ok_and(|output| output.status.success())
    };
    let tls = |etcd| EtcdSettings {
        https: true,
        cacert: Some(cert.clone()),
        cert: Some(cert.clone()),
        key: Some(key.clone()),
        ..etcd
    };
    let dcs = member("a", tls(with_login(&[server.host()], "root", "secret")));
    full_round(&*dcs, TIME_LIMIT).await;
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
    for step in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"] {
        assert!(etcdctl(step), "{step}");
    }
    dcs.renew_leader(TIME_LIMIT).await.unwrap();
    assert!(dcs.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|l| l.own_session));
    full_round(&*dcs, TIME_LIMIT).await;
    // A client without credentials is refused.
    let refused = member("b", tls(store(&[server.host()]))).load(TIME_LIMIT).await;
    assert!(matches!(refused, Err(DcsError::Refused(_))), "{refused:?}");
}

#[apply(system_test)]
async fn tls_with_client_certificates_works_and_strangers_are_not_believed() {
    let (ours, others) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    certificate(ours.path());
    certificate(others.path());
    let (cert, key) = (ours.path().join("cert.pem"), ours.path().join("key.pem"));
    let server = Server::with_certificates(ours.path(), &[]).await;
    let tls = EtcdSettings {
        https: true,
        cacert: Some(cert.clone()),
        cert: Some(cert),
        key: Some(key),
        ..store(&[server.host()])
    };
    full_round(&*member("a", tls.clone()), TIME_LIMIT).await;
    let time_limit = Duration::from_secs(2);
    let stranger = EtcdSettings { cacert: Some(others.path().join("cert.pem")), ..tls.clone() };
    // There was no connection, so the write certainly did not happen.
    let unconnected = member("a", stranger).write_config(&serde_json::Map::new(), None, time_limit).await;
    assert!(matches!(unconnected, Err(DcsError::Unreachable(_))), "{unconnected:?}");
    // The certificate names only 127.0.0.1.
    let by_name = || EtcdSettings { hosts: vec![server.host().replace("127.0.0.1", "localhost")], ..tls.clone() };
    let of_others = || EtcdSettings { cacert: Some(others.path().join("cert.pem")), ..tls.clone() };
    for (etcd, verify, connects) in [
        (by_name(), Verify::Full, false),
        (by_name(), Verify::AlternativeNames, false),
        (tls.clone(), Verify::AlternativeNames, true),
        (by_name(), Verify::Chain, true),
        (of_others(), Verify::Chain, false),
        (of_others(), Verify::None, true),
    ] {
        let dcs = member("a", EtcdSettings { verify, use_proxies: true, ..etcd });
        assert_eq!(dcs.load(if connects { TIME_LIMIT } else { time_limit }).await.is_ok(), connects, "{verify:?}");
    }
    let anonymous = EtcdSettings { cert: None, key: None, ..tls.clone() };
    assert_no_response(member("a", anonymous).load(time_limit).await);
    let plain = EtcdSettings { https: false, ..tls };
    assert_no_response(member("a", plain).load(time_limit).await);
}

#[apply(system_test)]
fn unusable_settings_are_reported_at_once() {
    let failure = |etcd| match connect(&settings("demo", "a", etcd), Clock::system()) {
        Ok(_) => panic!("it was taken"),
        Err(error) => error,
    };
    assert!(matches!(failure(store(&[])), ConnectError::Invalid(_)));
    let tls = failure(EtcdSettings { https: true, cacert: Some("/no/such/ca.pem".into()), ..store(&["h:1".into()]) });
    assert!(tls.to_string().contains("/no/such/ca.pem"), "{tls}");
}
