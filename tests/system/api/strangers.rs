//! How malformed requests from unauthenticated clients are logged.

use super::gateway::Fake;
use super::{client, snapshot, start};
use crate::test_settings;
use patroni::clock::Clock;

/// A client must not be able to fill the log.
#[apply(system_test)]
fn invalid_requests_cause_one_warning() {
    let dir = tempfile::tempdir().unwrap();
    let logging = patroni::logging::init(Clock::system()).unwrap();
    let configured = |level: &str| {
        let settings = test_settings::settings(|s| {
            s.log.dir = Some(dir.path().to_owned());
            s.log.level = level.to_owned();
        });
        logging.configure(&settings.log).unwrap();
    };
    configured("INFO");
    let server = start(&Fake::new(snapshot()));
    let address = server.addresses()[0];
    let head = "POST /switchover HTTP/1.1\r\nHost: x\r\n";
    let strange = [
        // Conflicting body lengths, as used to smuggle a request past a proxy.
        format!("{head}Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\nGET / HTTP/1.1\r\n\r\n"),
        format!("{head}Content-Length: 4\r\nContent-Length: 5\r\n\r\n12345"),
        format!("{head}Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n"),
        format!("{head}Transfer-Encoding: chunked\r\n\r\nnonsense\r\n\r\n"),
        format!("{head}Content-Length: -1\r\n\r\n"),
        "GET / HTTP/7.9\r\n\r\n".to_owned(),
        "\u{16}\u{3}\u{1} no HTTP\r\n\r\n".to_owned(),
        format!("GET / HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", "x".repeat(200_000)),
    ];
    let log = || std::fs::read_to_string(dir.path().join("patroni.log")).unwrap();
    for request in &strange {
        let response = client::raw(address, request);
        assert!(!response.starts_with("HTTP/1.1 2"), "{request}: {response}");
    }
    let wait_for_lines = |count: usize| {
        let end = std::time::Instant::now() + std::time::Duration::from_secs(5);
        while log().lines().count() < count && std::time::Instant::now() < end {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    };
    wait_for_lines(2);
    assert_eq!(log().lines().count(), 2, "that it listens, and one warning: {}", log());
    assert!(log().contains("WARNING: REST API rejected a malformed request from 127.0.0.1: "), "{}", log());
    // The others are logged at level DEBUG.
    configured("DEBUG");
    client::raw(address, &strange[0]);
    wait_for_lines(3);
    let logged: Vec<String> = log().lines().skip(2).map(str::to_owned).collect();
    // The close of the previous connection may be logged late.
    let quiet = |line: &String| line.contains("DEBUG: REST API: 127.0.0.1:");
    assert!((1..=2).contains(&logged.len()) && logged.iter().all(quiet), "{logged:?}");
}

#[apply(system_test)]
fn a_slow_client_gets_the_configured_time() {
    use std::io::{Read as _, Write as _};
    let (mut snapshot, second) = (snapshot(), std::time::Duration::from_secs(1));
    std::sync::Arc::make_mut(&mut snapshot.settings).restapi.request_timeout = second;
    let server = start(&Fake::new(snapshot));
    let without_body = "POST /switchover HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n";
    for (sent, wanted) in [("", ""), ("GET / HT", "HTTP/1.1 408"), (without_body, "HTTP/1.1 408")] {
        let (mut stream, mut response) = (std::net::TcpStream::connect(server.addresses()[0]).unwrap(), String::new());
        stream.set_read_timeout(Some(second * 4)).unwrap();
        stream.write_all(sent.as_bytes()).unwrap();
        stream.take(12).read_to_string(&mut response).unwrap();
        assert_eq!(response, wanted, "{sent}");
    }
}

#[apply(system_test)]
fn unfinished_bodies_give_way_to_newer_ones() {
    use std::io::Write as _;
    let mut snapshot = snapshot();
    std::sync::Arc::make_mut(&mut snapshot.settings).restapi.request_timeout = std::time::Duration::from_secs(600);
    let server = start(&Fake::new(snapshot));
    let address = server.addresses()[0];
    let body = |size: usize| r#"{"ttl":40}"#.to_owned() + &" ".repeat(size - 10);
    let request = |size| client::request("PATCH", "/config", Some(&body(size)), &[]);
    let begin = |size| {
        let (mut stream, request) = (std::net::TcpStream::connect(address).unwrap(), request(size));
        stream.set_read_timeout(Some(std::time::Duration::from_secs(20))).unwrap();
        stream.write_all(request.strip_suffix(' ').unwrap().as_bytes()).unwrap();
        stream
    };
    let [small, oldest, _slow @ ..] = [60_000, 4 << 20, 4 << 20, 4 << 20, 4 << 20, 4 << 20].map(begin);
    let response = client::talk(oldest, "");
    assert!(response.starts_with("HTTP/1.1 408") && response.contains("send this request again"), "{response}");
    assert_eq!(client::Reply::parse(&client::raw(address, &request(4 << 20))).code, 200);
    assert_eq!(client::Reply::parse(&client::talk(small, " ")).code, 200);
}
