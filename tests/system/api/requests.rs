//! Slow, large, malformed and concurrent requests.

use super::client::{Reply, raw, send};
use super::fixture::snapshot;
use super::gateway::Fake;
use super::{ask, start};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Sends a request on an open connection and returns the result of one read.
fn on(stream: &mut TcpStream, text: &str) -> String {
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    stream.write_all(text.as_bytes()).unwrap();
    let mut buffer = [0; 8192];
    let read = stream.read(&mut buffer).unwrap();
    String::from_utf8_lossy(&buffer[..read]).into_owned()
}

const KEPT: &str = "OPTIONS /primary HTTP/1.1\r\nHost: x\r\n\r\n";

#[apply(system_test)]
#[real_time]
fn a_request_without_a_status_waits_for_one_as_long_as_patroni() {
    let fake = Fake::new(snapshot());
    fake.with(|state| state.status_hangs = true);
    let server = start(&fake);
    let took = |path: &str, agent: &str| {
        let begin = Instant::now();
        let reply = send(server.addresses()[0], "GET", path, None, &[&format!("User-Agent: {agent}")]);
        assert_eq!(reply.code, 200, "{}", reply.body);
        begin.elapsed()
    };
    assert!(took("/primary", "curl/8") >= Duration::from_secs(2));
    // The minimum, because the machine may be busy.
    let fastest = |path, agent| (0..3).map(|_| took(path, agent)).min().unwrap();
    assert!(fastest("/liveness", "curl/8") < Duration::from_millis(400));
    // A member gives up after 2 s, and a busy host needs a margin.
    let member = fastest("/patroni", "Patroni/4.1.5 Python/3.11 Linux");
    assert!((Duration::from_secs(1)..Duration::from_millis(1500)).contains(&member), "{member:?}");
}

#[apply(system_test)]
fn slow_clients_are_not_waited_for() {
    let server = start(&Fake::new(snapshot()));
    let address = server.addresses()[0];
    let slow = |text: &'static str| {
        std::thread::spawn(move || {
            let begin = Instant::now();
            let response = raw(address, text);
            (response, begin.elapsed().as_secs())
        })
    };
    let head = slow("GET /primary HTTP/1.1\r\nHost: x\r\n");
    let body = slow("PATCH /config HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{\"ttl\": ");
    let nothing = slow("");
    // They do not block other clients.
    assert_eq!(ask(&server, "GET", "/primary", None).code, 200);
    let (response, seconds) = head.join().unwrap();
    assert!(response.starts_with("HTTP/1.1 408") && seconds < 30, "{seconds} s: {response}");
    let (response, seconds) = body.join().unwrap();
    assert!(response.starts_with("HTTP/1.1 408") && seconds < 30, "{seconds} s: {response}");
    assert!(nothing.join().unwrap().1 < 30);
}

#[apply(system_test)]
fn malformed_requests_are_refused() {
    let fake = Fake::new(snapshot());
    let server = start(&fake);
    let address = server.addresses()[0];
    let long = "x".repeat(300_000);
    for (text, code) in [
        ("nonsense\r\n\r\n".to_owned(), Some("400")),
        ("GET / HTTP/9.9\r\n\r\n".to_owned(), Some("400")),
        ("OPTIONS /primary\r\n\r\n".to_owned(), Some("400")),
        ("GET / HTTP/1.1\r\nno colon\r\n\r\n".to_owned(), Some("400")),
        (format!("GET /{long} HTTP/1.1\r\nHost: x\r\n\r\n"), None),
        (format!("GET / HTTP/1.1\r\nHost: x\r\nX: {long}\r\n\r\n"), None),
        ("PUT /config HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n{}".to_owned(), Some("400")),
        ("PUT /config HTTP/1.1\r\nHost: x\r\nContent-Length: x\r\n\r\n{}".to_owned(), Some("400")),
        // Two lengths are a way to smuggle a second request past a proxy.
        ("PUT /config HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nContent-Length: 9\r\n\r\n{\"a\": 1}".to_owned(), Some("400")),
        ("PUT /config HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n8\r\n{\"a\": 1}\r\n0\r\n\r\n".to_owned(), Some("411")),
    ] {
        let response = raw(address, &text);
        let shown: String = text.chars().take(60).collect();
        let codes: Vec<_> = response.split("HTTP/1.1 ").skip(1).filter_map(|a| a.get(..3)).collect();
        match code {
            Some(code) => assert_eq!(codes, [code], "{shown}: {response}"),
            None => assert!(codes.iter().all(|c| c.starts_with('4')), "{shown}: {response}"),
        }
        assert_eq!(ask(&server, "GET", "/primary", None).code, 200, "after {shown}");
    }
    assert_eq!(fake.with(|s| s.written_config.take()), None);
    // The body of a refused request is not the next request.
    let two = raw(
        address,
        "POST /nosuch HTTP/1.1\r\nHost: x\r\nContent-Length: 43\r\n\r\nDELETE /restart HTTP/1.1\r\nContent-Length: 0\r\n\r\n",
    );
    assert_eq!(two.matches("HTTP/1.1 ").count(), 1, "{two}");
    assert!(fake.with(|s| s.requests.is_empty()));
}

#[apply(system_test)]
fn a_check_without_a_host_is_handled_as_one_of_http_1_0() {
    let server = start(&Fake::new(snapshot()));
    for head in ["OPTIONS /primary HTTP/1.1\r\n\r\n", "GET /primary HTTP/1.1\r\nAccept: */*\r\nX-Host: x\r\n\r\n"] {
        let response = raw(server.addresses()[0], head);
        assert!(response.starts_with("HTTP/1.0 200 OK\r\n"), "{head:?}: {response}");
    }
    // A request with a Host header is not rewritten, and neither is a body.
    let body = "POST /x HTTP/1.1\r\n\r\n";
    let head =
        format!("PATCH /config HTTP/1.1\r\nhOST: x\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
    let response = raw(server.addresses()[0], &(head + body));
    assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
}

#[apply(system_test)]
fn old_clients_may_send_no_length_and_a_broken_body_is_explained() {
    let fake = Fake::new(snapshot());
    let server = start(&fake);
    for (head, code) in [
        ("POST /reload HTTP/1.0\r\nHost: x\r\nUser-Agent: curl/7\r\n\r\n", "202"),
        ("POST /reload HTTP/1.0\r\n\r\n", "202"),
        ("POST /reload HTTP/1.1\r\nConnection: close\r\n\r\n", "202"),
        ("POST /switchover HTTP/1.0\r\n\r\n", "411"),
        ("POST /nosuch HTTP/1.0\r\n\r\n", "501"),
        ("POST /reload HTTP/1.0\r\n\r\nDELETE /restart HTTP/1.0\r\n\r\n", "400"),
    ] {
        // Read to the end: the server closes.
        let response = raw(server.addresses()[0], head);
        let codes: Vec<_> = response.split("HTTP/1.").skip(1).filter_map(|a| a.get(2..5)).collect();
        assert_eq!(codes, [code], "{head:?}: {response}");
    }
    assert!(fake.with(|s| s.requests.is_empty()));
    let reply = send(server.addresses()[0], "PATCH", "/config", Some("{\"ttl\": 20,\n\"loop_wait\" 5}"), &[]);
    assert!(reply.code == 400 && reply.body.contains("expected `:` at line 2 column 13"), "{}", reply.body);
    let reply = send(server.addresses()[0], "PATCH", "/config", Some("[1]"), &[]);
    assert!(reply.code == 400 && reply.body.contains("not a JSON object"), "{}", reply.body);
}

#[apply(system_test)]
fn many_connections_at_once_all_get_their_response() {
    let server = start(&Fake::new(snapshot()));
    let address = server.addresses()[0];
    let clients: Vec<_> = (0..64)
        .map(|_| std::thread::spawn(move || (0..20).all(|_| send(address, "GET", "/primary", None, &[]).code == 200)))
        .collect();
    assert!(clients.into_iter().all(|c| c.join().unwrap()));
    // Idle connections cannot lock other clients out: keep-alive is disabled near the connection limit.
    let mut kept = Vec::new();
    let (mut closed, mut last) = (0, 0);
    for number in 0..700 {
        let mut stream = TcpStream::connect(address).unwrap();
        let response = on(&mut stream, KEPT);
        assert!(response.starts_with("HTTP/1.1 200"), "connection {number}: {response}");
        if response.to_lowercase().contains("connection: close") {
            closed += 1;
        } else {
            last = number;
        }
        kept.push(stream);
    }
    assert!((1..700).contains(&closed), "{closed} of 700 were closed");
    // The existing keep-alive connections still work.
    assert!(on(&mut kept[last], KEPT).starts_with("HTTP/1.1 200"));
}

#[apply(system_test)]
fn connections_are_kept_as_the_client_wants_it() {
    let server = start(&Fake::new(snapshot()));
    let open = || TcpStream::connect(server.addresses()[0]).unwrap();
    let mut stream = open();
    for _ in 0..3 {
        assert!(on(&mut stream, KEPT).starts_with("HTTP/1.1 200"));
    }
    for (text, version) in [
        ("GET /nosuch HTTP/1.0\r\n\r\n", "HTTP/1.0 503"),
        ("GET /nosuch HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", "HTTP/1.1 503"),
    ] {
        // Read to the end: the server closes.
        let response = raw(server.addresses()[0], text);
        assert!(response.starts_with(version), "{response}");
    }
    let mut old = open();
    let text = "OPTIONS /primary HTTP/1.0\r\nConnection: keep-alive\r\n\r\n";
    assert!(on(&mut old, text).starts_with("HTTP/1.0 200"));
    assert!(on(&mut old, text).starts_with("HTTP/1.0 200"));
}

#[apply(system_test)]
#[needs(Ipv6)]
fn either_address_family_is_served() {
    for (listen, families) in
        [("[::1]:0", vec!["[::1]"]), ("*:0", vec!["[::1]", "127.0.0.1"]), ("::1:0", vec!["[::1]"])]
    {
        let mut snapshot = snapshot();
        let restapi = &mut Arc::make_mut(&mut snapshot.settings).restapi;
        restapi.listen = listen.into();
        // An IPv4 client of a dual-stack socket is matched by its IPv4 address.
        restapi.allowlist = Some(vec!["::1".into(), "127.0.0.0/8".into()]);
        let server = start(&Fake::new(snapshot));
        for family in families {
            let address: SocketAddr = format!("{family}:{}", server.addresses()[0].port()).parse().unwrap();
            assert_eq!(send(address, "GET", "/primary", None, &[]).code, 200, "{listen} {family}");
            assert_eq!(send(address, "POST", "/reload", None, &[]).code, 202, "{listen} {family}");
        }
    }
}

#[apply(system_test)]
fn a_switchover_without_a_result_is_given_up() {
    let fake = Fake::new(snapshot());
    fake.with(|s| {
        s.peers =
            vec![patroni::cluster::PeerStatus { reachable: true, ..patroni::cluster::PeerStatus::unreachable("b") }]
    });
    let server = start(&fake);
    let begin = Instant::now();
    let reply = ask(&server, "POST", "/switchover", Some(json!({"leader": "a"})));
    assert_eq!(
        (reply.code, reply.body.as_str()),
        (503, "Switchover status unknown after 20 seconds; operation may still be in progress")
    );
    assert!(begin.elapsed() >= Duration::from_secs(20), "{:?}", begin.elapsed());
}

#[apply(system_test)]
fn keys_of_the_configuration_keep_their_order() {
    let fake = Fake::new(snapshot());
    let server = start(&fake);
    let text = r#"{"zoo": 1, "ttl": 30, "a": {"y": [1.5, null], "x": "\u00fc"}}"#;
    let reply: Reply = ask(&server, "PUT", "/config", serde_json::from_str::<Value>(text).ok());
    assert_eq!((reply.code, reply.body.as_str()), (200, text));
    let written = fake.with(|s| s.written_config.take()).unwrap().0;
    assert_eq!(written.keys().collect::<Vec<_>>(), ["zoo", "ttl", "a"]);
    fake.with(|s| s.cluster.as_mut().unwrap().config.as_mut().unwrap().data = written.into());
    let reply = ask(&server, "PATCH", "/config", Some(json!({"a": {"w": true}, "ttl": null, "b": 2})));
    assert_eq!(reply.body, r#"{"zoo": 1, "a": {"y": [1.5, null], "x": "\u00fc", "w": true}, "b": 2}"#);
}

#[apply(system_test)]
fn the_oldest_idle_connection_is_closed_for_a_check() {
    let server = start(&Fake::new(snapshot()));
    let mut idle: Vec<_> = (0..512).map(|_| TcpStream::connect(server.addresses()[0]).unwrap()).collect();
    assert_eq!(ask(&server, "GET", "/primary", None).code, 200);
    // Had the check waited for the timeout, all of them would be closed.
    assert!(on(idle.last_mut().unwrap(), KEPT).starts_with("HTTP/1.1 200"));
}

#[apply(system_test)]
fn the_configuration_is_read_from_the_store_while_it_responds() {
    let fake = Fake::new(snapshot());
    let server = start(&fake);
    let edited = super::fixture::object(json!({"ttl": 41}));
    fake.with(|s| s.cluster.as_mut().unwrap().config.as_mut().unwrap().data = edited.into());
    assert_eq!(ask(&server, "GET", "/config", None).json()["ttl"], 41);
    fake.with(|s| s.cluster = Err(patroni::dcs::DcsError::Unreachable("away".into())));
    assert_eq!(ask(&server, "GET", "/config", None).json()["ttl"], 30);
}

#[apply(system_test)]
fn a_request_for_another_member_is_refused() {
    let fake = Fake::new(snapshot());
    let server = start(&fake);
    for (headers, code) in [
        (&[][..], 200),
        (&["X-Patroni-Member: a"], 200),
        (&["X-Patroni-Member: %61", "X-Patroni-Scope: batman"], 200),
        (&["X-Patroni-Member: b", "X-Patroni-Scope: batman"], 421),
        (&["X-Patroni-Member: a", "X-Patroni-Scope: robin"], 421),
    ] {
        for (method, path) in [("POST", "/restart"), ("DELETE", "/restart"), ("POST", "/reinitialize")] {
            assert_eq!(send(server.addresses()[0], method, path, None, headers).code, code, "{path} {headers:?}");
            assert_eq!(fake.with(|s| std::mem::take(&mut s.requests).len()), usize::from(code == 200));
        }
        for path in ["/patroni", "/primary"] {
            assert_eq!(send(server.addresses()[0], "GET", path, None, headers).code, 200, "{path} {headers:?}");
        }
    }
}
