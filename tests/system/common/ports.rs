//! Ports for the servers of a test.

use std::fs::File;
use std::net::TcpListener;
use std::sync::Mutex;

/// Unused ports. Each is reserved by a file lock until the test exits.
pub fn free_ports(count: usize) -> Vec<u16> {
    static KEPT: Mutex<Vec<File>> = Mutex::new(Vec::new());
    let user = rustix::process::geteuid().as_raw();
    let locks = std::env::temp_dir().join(format!("patroni-test-ports-{user}"));
    std::fs::create_dir_all(&locks).unwrap();
    // Tests run in parallel processes, so each starts at a different offset. Users cannot share lock files, so each
    // user has a separate range.
    let base = if user == 0 { 21_000 } else { 12_000 };
    let start = base + u16::try_from(std::process::id() % 180).unwrap() * 50;
    let mut ports = Vec::new();
    for port in start..u16::MAX {
        if ports.len() == count {
            break;
        }
        let lock = File::create(locks.join(port.to_string())).unwrap();
        if lock.try_lock().is_ok() && TcpListener::bind(("127.0.0.1", port)).is_ok() {
            KEPT.lock().unwrap().push(lock);
            ports.push(port);
        }
    }
    assert_eq!(ports.len(), count, "not enough free ports");
    ports
}

/// The first of two consecutive unused ports.
pub fn pair() -> u16 {
    std::iter::repeat_with(|| free_ports(2)).find(|ports| ports[0] + 1 == ports[1]).unwrap()[0]
}
