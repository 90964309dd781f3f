//! Tests of the transport and of authentication, over real sockets.

use super::protocol::{Envelope, Failure, LogEnd, NodeStatus, Request, Response};
use super::security::{Stranger, say};
use super::{Listener, Security, Service, Transport, TransportError, Wire};
use crate::clock::Clock;
use crate::config::settings::Secret;
use crate::dcs::raft::{RaftPace, RaftSettings};
use crate::test_certificate::{TestCert, self_signed};
use async_trait::async_trait;
use futures_util::StreamExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const TIME_LIMIT: Duration = Duration::from_secs(20);

/// Responds only to status requests, and counts the requests in progress.
#[derive(Default)]
struct Clerk {
    busy: Arc<AtomicUsize>,
}

struct Busy(Arc<AtomicUsize>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

fn status(node: u64) -> NodeStatus {
    NodeStatus {
        node,
        address: String::new(),
        initialized: true,
        configured: Vec::new(),
        leader: None,
        term: 0,
        applied: 0,
        log: LogEnd::default(),
        members: Vec::new(),
    }
}

#[async_trait]
impl Service for Clerk {
    async fn serve(&self, envelope: Envelope) -> Response {
        self.busy.fetch_add(1, Ordering::SeqCst);
        let _busy = Busy(Arc::clone(&self.busy));
        match envelope.request {
            Request::Status => Response::Status(status(7)),
            _ => std::future::pending().await,
        }
    }
}

fn raft(password: Option<&str>, certificates: Option<(&TestCert, &TestCert)>) -> RaftSettings {
    RaftSettings {
        self_addr: None,
        bind_addr: None,
        partner_addrs: Vec::new(),
        password: password.map(|text| Secret::new(text.to_owned())),
        data_dir: ".".into(),
        cacert: certificates.map(|(authority, _)| authority.cert.clone()),
        cert: certificates.map(|(_, own)| own.cert.clone()),
        key: certificates.map(|(_, own)| own.key.clone()),
        revoked_keys: Vec::new(),
        spare_voters: Vec::new(),
        pace: RaftPace::default(),
    }
}

fn security(raft: &RaftSettings) -> Arc<Security> {
    Arc::new(Security::new(raft).unwrap())
}

/// Starts a listener that runs until the end of the test.
async fn open(raft: &RaftSettings) -> (String, Arc<AtomicUsize>, tokio::task::JoinHandle<()>) {
    let listener = Listener::bind("127.0.0.1:0", security(raft), Clock::system()).await.unwrap();
    let address = listener.address().unwrap().to_string();
    let clerk = Clerk::default();
    let busy = Arc::clone(&clerk.busy);
    (address, busy, tokio::spawn(listener.serve(Arc::new(clerk))))
}

fn wire(raft: &RaftSettings) -> Wire {
    Wire::new(security(raft), Clock::system())
}

async fn ask(wire: &Wire, address: &str) -> Result<Response, TransportError> {
    wire.ask(address, &Envelope::new(TIME_LIMIT, Request::Status)).await
}

async fn is_answered(wire: &Wire, address: &str) -> bool {
    matches!(ask(wire, address).await, Ok(Response::Status(status)) if status.node == 7)
}

async fn until(what: impl Fn() -> bool) {
    let waiting = async {
        while !what() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIME_LIMIT, waiting).await.expect("timed out");
}

#[tokio::test]
async fn a_waiting_watch_blocks_no_request_and_ends_with_its_client() {
    let (address, busy, _door) = open(&raft(None, None)).await;
    let wire = Arc::new(wire(&raft(None, None)));
    let watch = Envelope::new(TIME_LIMIT, Request::Watch { prefix: String::new(), after: 0 });
    let (asker, at) = (Arc::clone(&wire), address.clone());
    let watching = tokio::spawn(async move { asker.ask(&at, &watch).await });
    until(|| busy.load(Ordering::SeqCst) == 1).await;
    for _ in 0..3 {
        assert!(is_answered(&wire, &address).await);
    }
    watching.abort();
    until(|| busy.load(Ordering::SeqCst) == 0).await;
}

#[tokio::test]
async fn a_node_that_was_started_again_is_reached_at_once() {
    let (address, _, door) = open(&raft(None, None)).await;
    let wire = wire(&raft(None, None));
    assert!(is_answered(&wire, &address).await);
    door.abort();
    assert!(door.await.is_err());
    assert!(matches!(ask(&wire, &address).await, Err(TransportError::NotSent(_))));
    let listener = Listener::bind(&address, security(&raft(None, None)), Clock::system()).await.unwrap();
    let _door = tokio::spawn(listener.serve(Arc::new(Clerk::default())));
    assert!(is_answered(&wire, &address).await);
}

#[tokio::test]
async fn errors_show_whether_a_request_may_have_been_received() {
    let wire = wire(&raft(None, None));
    let brief = |request| Envelope::new(Duration::from_secs(1), request);
    let read = Request::Read { prefix: String::new() };
    let (address, _, _door) = open(&raft(None, None)).await;
    // Either side may time out first.
    let end = wire.ask(&address, &brief(read)).await;
    assert!(matches!(end, Err(TransportError::Lost(_)) | Ok(Response::Failed(Failure::Unknown(_)))), "{end:?}");
    for nowhere in ["127.0.0.1:1", "no such host:1", "nowhere", "[::1"] {
        let end = wire.ask(nowhere, &brief(Request::Status)).await;
        assert!(matches!(&end, Err(TransportError::NotSent(text)) if text.starts_with(nowhere)), "{end:?}");
    }
    // A server that never responds to the TLS handshake.
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = mute.local_addr().unwrap().to_string();
    let secret = self::wire(&raft(Some("x"), None));
    assert!(matches!(secret.ask(&address, &brief(Request::Status)).await, Err(TransportError::NotSent(_))));
}

#[tokio::test]
async fn a_handshake_that_outlasts_its_request_serves_a_later_one() {
    let settings = raft(Some("x"), None);
    let ((node, _, _door), slow) = (open(&settings).await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let address = slow.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = slow.accept().await {
            let mut server = TcpStream::connect(&node).await.unwrap();
            tokio::spawn(async move {
                // Three round trips of 250 ms.
                tokio::time::sleep(Duration::from_millis(750)).await;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    let (wire, heartbeat) = (wire(&settings), Envelope::new(Duration::from_millis(333), Request::Status));
    let answered = async { while wire.ask(&address, &heartbeat).await.is_err() {} };
    tokio::time::timeout(TIME_LIMIT, answered).await.expect("no heartbeat arrives");
}

#[tokio::test]
async fn a_late_response_is_discarded_and_its_connection_serves_a_later_request() {
    let (settings, listener) = (raft(None, None), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (wire, address) = (wire(&settings), listener.local_addr().unwrap().to_string());
    let read = Envelope::new(Duration::from_secs(1), Request::Read { prefix: String::new() });
    assert!(matches!(wire.ask(&address, &read).await, Err(TransportError::Lost(_))));
    let mut frames = security(&settings).accept(listener.accept().await.unwrap().0).await.unwrap();
    // No other connection is possible.
    drop(listener);
    tokio::spawn(async move {
        for node in [1, 2] {
            frames.next().await.unwrap().unwrap();
            say(&mut frames, serde_json::to_vec(&Response::Status(status(node))).unwrap()).await.unwrap();
        }
    });
    let next = async {
        loop {
            if let Ok(Response::Status(status)) = ask(&wire, &address).await {
                break status.node;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert_eq!(tokio::time::timeout(TIME_LIMIT, next).await, Ok(2));
}

#[tokio::test]
async fn invalid_input_does_not_affect_other_clients() {
    let (address, _, _door) = open(&raft(None, None)).await;
    for noise in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 100], &[0, 0, 0, 2, b'{', b'}'], &[0x16, 3, 1, 0, 0], &[0]] {
        let mut stranger = TcpStream::connect(&address).await.unwrap();
        stranger.write_all(noise).await.unwrap();
        stranger.shutdown().await.unwrap();
        let mut response = Vec::new();
        // Closed, with or without a reset.
        let end = tokio::time::timeout(TIME_LIMIT, stranger.read_to_end(&mut response)).await.unwrap();
        assert!(end.is_err() || response.is_empty(), "{response:?}");
    }
    assert!(is_answered(&wire(&raft(None, None)), &address).await);
}

/// Connects a client to a server with these settings. On rejection, returns the errors of both sides.
async fn meet(client: &RaftSettings, server: &RaftSettings) -> Result<(), (String, Stranger)> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let security = security(server);
    let serving = async move {
        let (tcp, _) = listener.accept().await.unwrap();
        let mut frames = security.accept(tcp).await?;
        frames.next().await.unwrap().unwrap();
        say(&mut frames, serde_json::to_vec(&Response::Status(status(7))).unwrap()).await.unwrap();
        Ok::<_, Stranger>(())
    };
    let wire = wire(client);
    let (response, served) = tokio::join!(ask(&wire, &address), serving);
    match (response, served) {
        (Ok(Response::Status(_)), Ok(())) => Ok(()),
        (Ok(Response::Failed(Failure::Refused(text))), Err(stranger)) => Err((text, stranger)),
        (Err(error), Err(stranger)) => Err((error.to_string(), stranger)),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn only_members_are_let_in() {
    let (ours, theirs) = (self_signed(), self_signed());
    let member = Some((&ours, &ours));
    let plain = raft(None, None);
    let (secret, other) = (raft(Some("secret"), None), raft(Some("Secret"), None));
    let (certified, stranger) = (raft(None, member), raft(None, Some((&ours, &theirs))));
    let (both, half) = (raft(Some("secret"), member), raft(Some("Secret"), member));
    for same in [&plain, &secret, &certified, &both] {
        meet(same, same).await.unwrap();
    }
    for (client, server, wanted) in [
        (&secret, &other, "raft.password"),
        (&plain, &secret, "raft.password"),
        (&secret, &plain, "raft.password"),
        (&stranger, &certified, "raft.cacert"),
        (&certified, &stranger, "raft.cacert"),
        (&plain, &certified, "raft.cacert"),
        (&secret, &certified, "raft.cacert"),
        (&certified, &secret, "raft.password"),
        (&half, &both, "raft.password and raft.cacert"),
        (&certified, &both, "raft.password and raft.cacert"),
    ] {
        let (message, stranger) = meet(client, server).await.unwrap_err();
        let Stranger::Unlike(seen) = stranger else { panic!("{stranger:?}") };
        assert!(seen.contains(wanted) && message.contains("raft."), "{message}\n{seen}");
    }
}

#[tokio::test]
async fn renewed_certificates_are_taken_up() {
    let (old, new) = (self_signed(), self_signed());
    let settings = raft(None, Some((&old, &old)));
    let security = Security::new(&settings).unwrap();
    std::fs::copy(&new.cert, &old.cert).unwrap();
    // The key does not match yet, so the old certificates stay in use.
    assert!(security.adopt(&settings).is_err());
    std::fs::copy(&new.key, &old.key).unwrap();
    security.adopt(&settings).unwrap();
    meet(&settings, &raft(None, Some((&new, &new)))).await.unwrap();
}

/// Accepts one connection, and responds to its requests with the status of this node.
async fn accept_as(node: u64, listener: &TcpListener, raft: &RaftSettings) {
    let mut frames = security(raft).accept(listener.accept().await.unwrap().0).await.unwrap();
    tokio::spawn(async move {
        while let Some(Ok(_)) = frames.next().await {
            say(&mut frames, serde_json::to_vec(&Response::Status(status(node))).unwrap()).await.unwrap();
        }
    });
}

#[tokio::test]
async fn a_connection_from_before_a_reload_serves_until_its_replacement_is_open() {
    let (certificate, listener) = (self_signed(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (settings, address) = (raft(None, Some((&certificate, &certificate))), listener.local_addr().unwrap());
    let (security, address) = (security(&settings), address.to_string());
    let wire = Wire::new(Arc::clone(&security), Clock::system());
    assert!(tokio::join!(is_answered(&wire, &address), accept_as(7, &listener, &settings)).0);
    security.adopt(&settings).unwrap();
    assert!(is_answered(&wire, &address).await);
    let replaced = async {
        accept_as(8, &listener, &settings).await;
        while !matches!(ask(&wire, &address).await, Ok(Response::Status(status)) if status.node == 8) {}
    };
    tokio::time::timeout(TIME_LIMIT, replaced).await.expect("the new connection is not used");
}

#[tokio::test]
async fn a_connection_is_not_used_after_one_of_its_keys_is_revoked() {
    let (client, server, other) = (self_signed(), self_signed(), self_signed());
    let (settings, of_server) = (raft(None, Some((&server, &client))), raft(None, Some((&client, &server))));
    for (revoked, is_used) in [(&client, false), (&server, false), (&other, true)] {
        let (security, listener) = (security(&settings), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let wire = Wire::new(Arc::clone(&security), Clock::system());
        let address = listener.local_addr().unwrap().to_string();
        assert!(tokio::join!(is_answered(&wire, &address), accept_as(7, &listener, &of_server)).0);
        // No other connection is possible.
        drop(listener);
        let key = key_digest(&revoked.cert);
        security.adopt(&RaftSettings { revoked_keys: vec![key], ..settings.clone() }).unwrap();
        assert_eq!(is_answered(&wire, &address).await, is_used);
    }
}

#[tokio::test]
async fn only_a_revoked_key_from_a_replaced_authority_learns_of_its_removal() {
    let (new, old, unknown) = (self_signed(), self_signed(), self_signed());
    let key = key_digest(&old.cert);
    let (address, _, _door) = open(&RaftSettings { revoked_keys: vec![key], ..raft(None, Some((&new, &new))) }).await;
    for (own, is_removed) in [(&old, true), (&unknown, false)] {
        let security = security(&raft(None, Some((&new, own))));
        let result = ask(&Wire::new(Arc::clone(&security), Clock::system()), &address).await;
        assert!(matches!(result, Err(TransportError::NotSent(_))), "{result:?}");
        assert_eq!(security.is_removed(), is_removed, "{result:?}");
    }
    assert!(is_answered(&wire(&raft(None, Some((&new, &new)))), &address).await);
}

#[tokio::test]
async fn a_removed_node_stays_out_of_the_store_after_a_restart_until_it_has_a_new_key() {
    let (new, old, dir) = (self_signed(), self_signed(), tempfile::tempdir().unwrap());
    let key = key_digest(&old.cert);
    let (survivor, _, _door) = open(&RaftSettings { revoked_keys: vec![key], ..raft(None, Some((&new, &new))) }).await;
    let own = |trusted, own| RaftSettings { data_dir: dir.path().to_owned(), ..raft(None, Some((trusted, own))) };
    // A node that it cannot verify proves nothing.
    for (trusted, is_believed) in [(&old, false), (&new, true)] {
        let node = Arc::new(Security::for_node(&own(trusted, &old)).unwrap());
        assert!(ask(&Wire::new(Arc::clone(&node), Clock::system()), &survivor).await.is_err());
        node.adopt(&own(trusted, &old)).unwrap();
        assert_eq!([node.is_removed(), security(&own(trusted, &old)).is_removed()], [is_believed; 2]);
    }
    let (restarted, unaware) = (own(&old, &old), raft(None, Some((&old, &old))));
    for (client, server, works) in
        [(&unaware, &unaware, true), (&restarted, &unaware, false), (&unaware, &restarted, false)]
    {
        let (address, _, _door) = open(server).await;
        assert_eq!(ask(&wire(client), &address).await.is_ok(), works);
    }
    assert!(is_answered(&wire(&own(&new, &new)), &survivor).await);
}

fn key_digest(certificate: &std::path::Path) -> String {
    let certificate = openssl::x509::X509::from_pem(&std::fs::read(certificate).unwrap()).unwrap();
    crate::net::tls::key_digest(&certificate.public_key().unwrap()).unwrap()
}
