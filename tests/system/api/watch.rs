//! GET /leader?watch=true.

use super::fixture::snapshot;
use super::gateway::Fake;
use super::{ask, start};
use patroni::api::{Gateway, Snapshot};
use patroni::cluster::PgState;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

fn watch(address: SocketAddr) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream.write_all(b"GET /leader?watch=true HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    BufReader::new(stream)
}

fn hears(watcher: &mut BufReader<TcpStream>, text: &str) -> bool {
    watcher.lines().map(Result::unwrap).any(|line| line.contains(text))
}

#[apply(system_test)]
fn watchers_leave_the_ordinary_slots_free_and_hear_of_the_stop() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let fake = Fake::new(Snapshot { cycle_open: false, ..snapshot() });
    let server = start(&fake);
    let address = server.addresses()[0];
    let mut watchers: Vec<_> = (0..1000).map(|_| watch(address)).collect();
    assert!(watchers.iter_mut().all(|watcher| hears(watcher, r#""leads":true,"role":"primary","is_running":true"#)));
    assert_eq!(ask(&server, "GET", "/primary", None).code, 200);

    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(server.stop());
    assert!(TcpStream::connect(address).is_err());
    fake.with(|state| state.snapshot.server.state = PgState::Stopping);
    fake.published.send_replace(fake.snapshot());
    assert!(watchers.iter_mut().all(|watcher| hears(watcher, r#""is_running":false"#)));
}
