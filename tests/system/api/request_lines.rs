//! Request lines that are not valid HTTP, but that Patroni accepts.

use super::client::{Reply, raw, talk};
use super::gateway::Fake;
use super::{snapshot, standby_snapshot, start};
use patroni::config::settings::{BasicAuth, Secret};
use std::io::Write as _;
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

#[apply(system_test)]
fn irregular_checks_reach_the_right_handler() {
    let servers = [snapshot(), standby_snapshot()].map(|snapshot| start(&Fake::new(snapshot)));
    for (request, codes) in [
        ("OPTIONS OPTIONS/master HTTP/1.0\r\n\r\n", [200, 503]),
        ("OPTIONS OPTIONS/replica?lag=64GB HTTP/1.0\r\n\r\n", [503, 200]),
        ("GET replica HTTP/1.1\r\nHost: x\r\n\r\n", [503, 200]),
        ("GET replica?tag_a=b HTTP/1.0\r\n\r\n", [503, 503]),
        ("GET patroni HTTP/1.0\r\n\r\n", [200, 200]),
        ("HEAD /async HTTP/1.1\n\n", [503, 200]),
        ("GET /primary\r\n\r\n", [200, 503]),
    ] {
        let code = |address| Reply::parse(&raw(address, request)).code;
        assert_eq!(servers.each_ref().map(|server| code(server.addresses()[0])), codes, "{request}");
    }
    let address = servers[0].addresses()[0];
    let second = raw(address, "HEAD / HTTP/1.1\r\nHost: x\r\n\r\nHEAD replica HTTP/1.0\r\n\r\n");
    assert!(second.contains(" 200 OK") && second.contains(" 503 "), "{second}");

    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    for piece in ["OPT", "IONS OPTIONS/mas", "ter HTTP/1.1\r\n"] {
        stream.write_all(piece.as_bytes()).unwrap();
        std::thread::sleep(Duration::from_millis(20));
    }
    stream.shutdown(Shutdown::Write).unwrap();
    assert_eq!(Reply::parse(&talk(stream, "")).code, 200, "in pieces, and without the empty line");
}

#[apply(system_test)]
fn irregular_lines_change_nothing_and_need_the_same_login() {
    let open = start(&Fake::new(snapshot()));
    for (line, code) in [("POST reload", 501), ("POST reload/", 400), ("POST  /reload", 400), ("POST /reload;x", 501)] {
        let request = format!("{line} HTTP/1.0\r\nContent-Length: 0\r\n\r\n");
        assert_eq!(Reply::parse(&raw(open.addresses()[0], &request)).code, code, "{line}");
    }
    let mut snapshot = snapshot();
    let login = BasicAuth { username: "u".into(), password: Secret::new("p") };
    std::sync::Arc::make_mut(&mut snapshot.settings).restapi.authentication = Some(login);
    let closed = start(&Fake::new(snapshot));
    for target in ["pg_hba", "/pg_hba;x", "x:pg_hba", "http://x/pg_hba"] {
        let response = raw(closed.addresses()[0], &format!("GET {target} HTTP/1.0\r\n\r\n"));
        assert_eq!(Reply::parse(&response).code, 401, "{target}");
    }
}
