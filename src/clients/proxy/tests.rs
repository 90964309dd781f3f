//! The proxy's decisions, and its sessions against scripted servers.

use super::balance::{Usage, choose, descriptors_for, session_limit};
use super::protocol::{fatal, proxy_header};
use super::*;
use crate::clients::access::{Access, Policies};
use crate::clients::routes::{Routes, Server};
use crate::clients::view::ClientSettings;
use crate::clock::Clock;
use crate::config::hba::{self, Login, Network, Policy, Unlisted};
use crate::config::settings::{Balance, Proxy, ProxyProtocol};
use crate::types::Mono;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

const STARTUP: &[u8] = b"\0\0\0\x10\0\x03\0\0user\0u\0\0";
const SSL: &[u8] = b"\0\0\0\x08\x04\xd2\x16\x2f";
const CANCEL: &[u8] = b"\0\0\0\x10\x04\xd2\x16\x2epid_key_";
const RULES: &str = "host all all 192.0.2.2/32 reject\nhostssl all all 192.0.2.3/32 reject\nhost all all all md5";

/// `a` leads, `b` and `c` are replicas, and all are at one port.
fn routes(port: u16, change: impl FnOnce(&mut Proxy)) -> Routes {
    let address = Some(("127.0.0.1".to_owned(), port));
    let server = |name: &str| Server {
        name: name.to_owned(),
        address: address.clone(),
        proxy_address: None,
        site: None,
        api_url: None,
    };
    let settings = crate::test_settings::settings(|settings| {
        (settings.proxy.primary_listen, settings.proxy.replica_listen) = (address.clone(), address.clone());
        settings.proxy.connect_timeout = Duration::from_secs(60);
        change(&mut settings.proxy);
    });
    let policy = Policy::new(hba::rules(RULES).unwrap(), Unlisted::Auto, &BTreeSet::new());
    let policies = Arc::new(Policies { leader: policy.clone(), replica: policy });
    let settings = Arc::new(ClientSettings::of(
        &settings,
        Default::default(),
        &Access { policies: Some(policies), ..Access::default() },
    ));
    let (members, replicas) = (["a", "b", "c"].map(server).into(), ["b", "c"].map(server).into());
    Routes { members, leader: Some(server("a")), ready: true, replicas, ..Routes::empty(settings) }
}

/// Runs one session of a client that claims this address. The script acts as the client and the servers.
async fn run_scenario(
    port: Port,
    from: &str,
    change: fn(&mut Proxy),
    script: impl AsyncFnOnce(TcpStream, TcpListener),
) {
    let servers = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = servers.local_addr().unwrap();
    let (client, accepted) = (TcpStream::connect(address).await.unwrap(), servers.accept().await.unwrap().0);
    let (_publisher, routes) = watch::channel(routes(address.port(), change));
    let shared = Shared::new(Clock::system(), routes, Arc::default());
    shared.limit.set(1);
    let both =
        async { tokio::join!(session::serve(&shared, port, accepted, from.parse().unwrap()), script(client, servers)) };
    timeout(Duration::from_secs(60), both).await.unwrap();
    assert!(shared.admit().is_some(), "the place is free again");
}

async fn expect(stream: &mut TcpStream, bytes: &[u8]) {
    let mut read = vec![0; bytes.len()];
    stream.read_exact(&mut read).await.unwrap();
    assert_eq!(read, bytes);
}

async fn respond(servers: &TcpListener, request: &[u8], response: &[u8]) -> TcpStream {
    let mut server = servers.accept().await.unwrap().0;
    expect(&mut server, request).await;
    server.write_all(response).await.unwrap();
    server
}

async fn rest(mut stream: TcpStream) -> String {
    let mut read = Vec::new();
    stream.read_to_end(&mut read).await.unwrap();
    String::from_utf8_lossy(&read).into_owned()
}

#[tokio::test]
async fn a_client_sees_nothing_of_a_server_that_stops() {
    let script = async |mut client: TcpStream, servers| {
        client.write_all(STARTUP).await.unwrap();
        respond(&servers, STARTUP, &fatal("57P03", "shutting down")).await;
        respond(&servers, STARTUP, b"").await;
        respond(&servers, STARTUP, b"R").await;
        assert_eq!(rest(client).await, "R");
    };
    run_scenario(Port::Primary, "127.0.0.1:1", |_| (), script).await;
}

#[tokio::test]
async fn a_newer_client_sees_nothing_of_a_server_that_starts() {
    const NEWER: &[u8] = b"\0\0\0\x10\0\x03\0\x02user\0u\0\0";
    const NEGOTIATE: &[u8] = b"v\0\0\0\x0c\0\x03\0\0\0\0\0\0";
    let script = async |mut client: TcpStream, servers| {
        client.write_all(NEWER).await.unwrap();
        let refusal = [NEGOTIATE, &fatal("57P03", "starting up")].concat();
        for cut in [3, NEGOTIATE.len(), NEGOTIATE.len() + 7, refusal.len()] {
            let mut server = respond(&servers, NEWER, &refusal[..cut]).await;
            sleep(Duration::from_millis(20)).await;
            server.write_all(&refusal[cut..]).await.unwrap();
        }
        respond(&servers, NEWER, NEGOTIATE).await;
        respond(&servers, NEWER, &[NEGOTIATE, b"R"].concat()).await;
        assert_eq!(rest(client).await.as_bytes(), [NEGOTIATE, b"R"].concat());
    };
    run_scenario(Port::Primary, "127.0.0.1:1", |_| (), script).await;
}

#[tokio::test]
async fn idle_connections_are_evicted_for_a_client() {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (servers, proxy) = (bind().await, bind().await);
    let (_publisher, routes) = watch::channel(routes(servers.local_addr().unwrap().port(), |_| ()));
    let shared = Rc::new(Shared::new(Clock::system(), routes, Arc::default()));
    shared.limit.set(1);
    let clients = async {
        let mut open = Vec::new();
        for _ in 0..SPARE_CLIENTS + 2 {
            open.push(TcpStream::connect(proxy.local_addr().unwrap()).await.unwrap());
        }
        // The last one is beyond the limit. The one before it must still be open afterwards.
        for mut client in open.drain(SPARE_CLIENTS..).rev() {
            client.write_all(STARTUP).await.unwrap();
            respond(&servers, STARTUP, b"R").await;
            assert_eq!(rest(client).await, "R");
        }
    };
    let both = async {
        tokio::select! {
            () = accept(&shared, Port::Primary, &proxy) => {}
            () = clients => {}
        }
    };
    timeout(Duration::from_secs(30), tokio::task::LocalSet::new().run_until(both)).await.unwrap();
}

#[tokio::test]
async fn a_cancel_request_after_declined_tls_reaches_every_replica() {
    let script = async |mut client: TcpStream, servers| {
        client.write_all(&[SSL, CANCEL].concat()).await.unwrap();
        respond(&servers, SSL, b"N").await;
        respond(&servers, CANCEL, b"").await;
        respond(&servers, CANCEL, b"").await;
        assert_eq!(rest(client).await, "N");
    };
    run_scenario(Port::Replica, "127.0.0.1:1", |_| (), script).await;
}

#[tokio::test]
async fn direct_tls_and_a_half_close_pass_through() {
    let script = async |mut client: TcpStream, servers| {
        client.write_all(b"\x16\x03\x01 client hello").await.unwrap();
        client.shutdown().await.unwrap();
        let mut server = respond(&servers, b"\x16\x03\x01 client hello", b"").await;
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        server.write_all(b"late").await.unwrap();
        expect(&mut client, b"late").await;
    };
    run_scenario(Port::Primary, "127.0.0.1:1", |_| (), script).await;
}

#[tokio::test]
async fn a_remote_client_gets_to_loopback_only_if_that_is_allowed() {
    let refused = async |mut client: TcpStream, servers| {
        client.write_all(STARTUP).await.unwrap();
        assert_eq!(rest(respond(&servers, b"", b"").await).await, "");
        assert!(rest(client).await.contains("proxy.allow_loopback"));
    };
    run_scenario(Port::Primary, "192.0.2.1:1", |_| (), refused).await;
    let admitted = async |mut client: TcpStream, servers| {
        client.write_all(STARTUP).await.unwrap();
        respond(&servers, STARTUP, b"R").await;
    };
    run_scenario(Port::Primary, "192.0.2.1:1", |proxy| proxy.allow_loopback = true, admitted).await;
}

#[tokio::test]
async fn other_protocols_are_not_passed_on() {
    for mut bytes in [&b"GET / HTTP/1.1\r\n"[..], b"\0\0\0\x07\0\x03\0\0", b"\0\0\0\x10\0\x03\0\0short", b""] {
        assert!(protocol::Packet::read(&mut bytes).await.is_err());
    }
}

#[test]
fn headers_of_the_proxy_protocol() {
    let header = |version, from: &str, to: &str| proxy_header(version, from.parse().unwrap(), to.parse().unwrap());
    let (from, to) = ("[::ffff:1.2.3.4]:258", "[::ffff:5.6.7.8]:9");
    assert_eq!(header(ProxyProtocol::V1, from, to), b"PROXY TCP4 1.2.3.4 5.6.7.8 258 9\r\n");
    assert_eq!(header(ProxyProtocol::V1, "[::2]:1", "[::3]:4"), b"PROXY TCP6 ::2 ::3 1 4\r\n");
    let binary = [&b"\r\n\r\n\0\r\nQUIT\n"[..], &[0x21, 0x11, 0, 12, 1, 2, 3, 4, 5, 6, 7, 8, 1, 2, 0, 9]].concat();
    assert_eq!(header(ProxyProtocol::V2, from, to), binary);
    let long = header(ProxyProtocol::V2, "[::2]:1", "[::3]:4");
    assert_eq!((&long[13..16], long.len()), (&[0x21, 0, 36][..], 52));
}

#[test]
fn the_limit_leaves_descriptors_for_other_uses() {
    for (files, limit) in [(128, 0), (1024, 420), (descriptors_for(1000) - 1, 999), (usize::MAX, 1000)] {
        assert_eq!(session_limit(1000, files), limit);
    }
}

#[test]
fn replicas_are_chosen_by_failures_connections_and_turn() {
    let now = Mono(Duration::from_secs(100));
    let chosen = |routes: &Routes, b, c, client| {
        let usage = HashMap::from([("b".to_owned(), b), ("c".to_owned(), c)]);
        choose(Port::Replica, routes, &usage, [10, 0, 0, client].into(), now).unwrap().name.clone()
    };
    let idle = Usage::default();
    let (busy, failed) = (Usage { connections: 9, ..idle }, Usage { failed_at: Some(now), ..idle });
    let least = routes(1, |proxy| proxy.fallback_to_primary = true);
    for (b, c, expected) in [
        (busy, idle, "c"),
        (Usage { refuses_logins: true, ..idle }, busy, "c"),
        (Usage { refuses_logins: true, ..idle }, Usage { refuses_logins: true, ..busy }, "b"),
        (Usage { chosen_at: now, ..idle }, idle, "c"),
        (failed, busy, "c"),
        (Usage { failed_at: Some(Mono::default()), ..idle }, busy, "b"),
        (failed, failed, "a"),
    ] {
        assert_eq!(chosen(&least, b, c, 1), expected);
    }
    let source = routes(1, |proxy| proxy.balance = Balance::Source);
    assert!((0..32).all(|client| chosen(&source, busy, idle, client) == chosen(&source, idle, busy, client)));
    assert_eq!((0..32).map(|client| chosen(&source, idle, idle, client)).collect::<BTreeSet<_>>().len(), 2);
}

#[test]
fn the_replica_port_can_prefer_its_own_site() {
    for (prefers, failed, wanted) in [(true, false, "c"), (false, false, "b"), (true, true, "b")] {
        let mut routes = routes(1, |proxy| proxy.prefer_own_site = prefers);
        Arc::make_mut(&mut routes.settings).site = Some("west".to_owned());
        routes.replicas[1].site = Some("west".to_owned());
        let busy = Usage { connections: 9, failed_at: failed.then(Mono::default), ..Usage::default() };
        let usage = HashMap::from([("c".to_owned(), busy)]);
        let chosen = choose(Port::Replica, &routes, &usage, [10, 0, 0, 1].into(), Mono::default());
        assert_eq!(chosen.unwrap().name, wanted);
    }
}

#[tokio::test]
async fn the_rules_apply_to_the_address_of_the_client() {
    const TRUSTED: &[u8] = b"R\0\0\0\x08\0\0\0\0";
    let rejected = String::from_utf8(fatal("28000", "pg_hba.conf rejects this client")).unwrap();
    // The client, its packets, what the server gets and answers on each connection, and what the client gets.
    type Exchange = (&'static [u8], &'static [u8]);
    let rows: [(_, _, Vec<Exchange>, _); 5] = [
        ("192.0.2.2:1", vec![SSL, STARTUP], vec![(SSL, b"S"), (b"", b"")], format!("N{rejected}")),
        ("192.0.2.2:1", vec![b"\x16\x03\x01hello"], vec![(b"", b"")], String::new()),
        ("192.0.2.3:1", vec![SSL, STARTUP], vec![(SSL, b"S"), (STARTUP, b"R")], "NR".to_owned()),
        ("192.0.2.1:1", vec![SSL], vec![(SSL, b"S")], "S".to_owned()),
        ("192.0.2.1:1", vec![STARTUP], vec![(STARTUP, TRUSTED)], rejected),
    ];
    for (from, packets, exchanges, expected) in rows {
        let script = async |mut client: TcpStream, servers| {
            client.write_all(&packets.concat()).await.unwrap();
            for (request, response) in exchanges {
                let mut server = respond(&servers, request, response).await;
                server.shutdown().await.unwrap();
                assert_eq!(rest(server).await, "");
            }
            assert_eq!(rest(client).await, expected);
        };
        run_scenario(Port::Primary, from, |proxy| proxy.allow_loopback = true, script).await;
    }
}

#[tokio::test]
async fn only_clients_in_the_allowlist_reach_a_server() {
    for (from, expected) in [("127.0.1.1:1", "proxy.allowlist"), ("127.0.0.9:1", "R")] {
        let script = async |mut client: TcpStream, servers| {
            client.write_all(STARTUP).await.unwrap();
            if expected == "R" {
                respond(&servers, STARTUP, b"R").await;
            }
            assert!(rest(client).await.contains(expected));
        };
        run_scenario(Port::Primary, from, |proxy| proxy.allowlist.extend(Network::parse("127.0.0.0/24")), script).await;
    }
}

#[test]
fn a_login_is_read_as_the_server_reads_it() {
    let long = "u".repeat(63);
    for (parameters, expected) in [
        ("user a database ".to_owned(), Some(("a", Some("a")))),
        ("user a options user user b database d replication database".to_owned(), Some(("b", Some("d")))),
        (format!("user {long}x replication Yes"), Some((&long, None))),
        ("user a replication database replication on".to_owned(), None),
    ] {
        let bytes = format!("\0\0\0\0\0\x03\0\0{}\0\0", parameters.replace(' ', "\0")).into_bytes();
        let packet = protocol::Packet { kind: protocol::Kind::Startup, bytes };
        assert_eq!(packet.login(), expected.map(|(user, database)| Login { user, database }), "{parameters}");
    }
}

#[tokio::test]
async fn an_error_of_a_servers_agent_does_not_erase_its_rules() {
    let api = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_publisher, routes) = watch::channel(routes(1, |_| ()));
    let api_url = Some(format!("http://{}/patroni", api.local_addr().unwrap()));
    let server = Server { api_url, ..routes.borrow().leader.clone().unwrap() };
    let shared = Shared::new(Clock::system(), routes, Arc::default());
    let trust = Policy::new(hba::rules("host all all all trust").unwrap(), Unlisted::Auto, &BTreeSet::new());
    let report = serde_json::json!({"versions": [{"policy": trust}], "coverage": "complete"}).to_string();
    for (status, body) in [(200, report.as_str()), (500, "")] {
        let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let asked = server_rules::policies(&shared, &server, server_rules::Need::Since(shared.clock.mono()));
        let both = join(asked, respond(&api, b"GET /pg_hba", response.as_bytes()));
        let (policies, _connection) = timeout(Duration::from_secs(60), both).await.unwrap();
        assert!(policies.unwrap().contains(&trust), "{status}");
    }
}
