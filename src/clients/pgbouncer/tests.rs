//! Tests against a scripted console, for responses that the installed PgBouncer may be too old to give.

use super::console::{self, Console};
use crate::config::settings::{PgBouncer, Secret};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

fn message(tag: u8, body: &[u8]) -> Vec<u8> {
    [&[tag][..], &u32::try_from(body.len() + 4).unwrap().to_be_bytes(), body].concat()
}

fn table(names: [&str; 3], values: [&str; 3]) -> Vec<u8> {
    let (mut columns, mut row) = (vec![0, 3], vec![0, 3]);
    for (name, value) in names.into_iter().zip(values) {
        columns.extend([name.as_bytes(), &[0; 19]].concat());
        row.extend([&u32::try_from(value.len()).unwrap().to_be_bytes(), value.as_bytes()].concat());
    }
    [message(b'T', &columns), message(b'D', &row), message(b'C', b"SHOW\0")].concat()
}

async fn body(client: &mut TcpStream) -> Vec<u8> {
    let mut body = vec![0; usize::try_from(client.read_u32().await.unwrap()).unwrap() - 4];
    client.read_exact(&mut body).await.unwrap();
    body
}

/// A console whose RELOAD fails, after which `app` is at this host and has a client on the former one.
async fn failing_reload(listener: TcpListener, host_after: &'static str) {
    let (mut client, mut host) = (listener.accept().await.unwrap().0, "old");
    // A request for TLS, then the startup packet.
    while body(&mut client).await.len() == 4 {
        client.write_all(b"N").await.unwrap();
    }
    let mut answer = message(b'R', &[0; 4]);
    while client.write_all(&[answer, message(b'Z', b"I")].concat()).await.is_ok() && client.read_u8().await.is_ok() {
        answer = match &*body(&mut client).await {
            b"SHOW DATABASES\0" => table(["name", "host", "port"], ["app", host, "1"]),
            b"SHOW SERVERS\0" => table(["database", "state", "close_needed"], ["app", "active", "1"]),
            _ => {
                host = host_after;
                message(b'E', b"SERROR\0CF0000\0MRELOAD failed\0\0")
            }
        };
    }
}

#[tokio::test]
async fn a_failed_reload_counts_if_it_has_loaded_the_databases() {
    for (database, host_after) in [("app", "new"), ("*", "new"), ("app", "old"), ("*", "old")] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = ("127.0.0.1".to_owned(), listener.local_addr().unwrap().port());
        tokio::spawn(failing_reload(listener, host_after));
        let directory = tempfile::tempdir().unwrap();
        let config = PgBouncer {
            databases: [(database.to_owned(), Secret::new(""))].into(),
            databases_file: directory.path().join("databases"),
            consoles: vec![address.clone()],
            username: "admin".to_owned(),
            password: None,
            pause_timeout: Duration::ZERO,
            resume_timeout: Duration::ZERO,
        };
        let stuck = console::reload(&mut Console::new(&config, &address), &("new".to_owned(), 1)).await;
        let failure = "RELOAD: ERROR:  RELOAD failed".to_owned();
        assert_eq!(stuck, if host_after == "new" { Ok(vec!["app".to_owned()]) } else { Err(failure) }, "{database}");
    }
}
