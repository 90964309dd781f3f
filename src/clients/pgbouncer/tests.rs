//! Tests against a scripted console, for responses that the installed PgBouncer may be too old to give.

use super::console::{self, Console, Databases};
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

/// Serves one connection. It is closed when `respond` returns `None`.
async fn serve(listener: &TcpListener, mut respond: impl FnMut(&[u8]) -> Option<Vec<u8>>) {
    let mut client = listener.accept().await.unwrap().0;
    // A request for TLS, then the startup packet.
    while body(&mut client).await.len() == 4 {
        client.write_all(b"N").await.unwrap();
    }
    let mut response = message(b'R', &[0; 4]);
    while client.write_all(&[response, message(b'Z', b"I")].concat()).await.is_ok() && client.read_u8().await.is_ok() {
        let Some(next) = respond(&body(&mut client).await) else { return };
        response = next;
    }
}

/// The response to a SHOW command while `app` is at this host and has a client on the former one.
fn shown(command: &[u8], host: &str) -> Option<Vec<u8>> {
    match command {
        b"SHOW DATABASES\0" => Some(table(["name", "host", "port"], ["app", host, "1"])),
        b"SHOW SERVERS\0" => Some(table(["database", "state", "close_needed"], ["app", "active", "1"])),
        _ => None,
    }
}

async fn pgbouncer(database: &str) -> (TcpListener, PgBouncer) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = PgBouncer {
        databases: [(database.to_owned(), Secret::new(""))].into(),
        databases_file: "databases".into(),
        consoles: vec![("127.0.0.1".to_owned(), listener.local_addr().unwrap().port())],
        username: "admin".to_owned(),
        password: None,
        pause_timeout: Duration::ZERO,
        resume_timeout: Duration::ZERO,
    };
    (listener, config)
}

async fn reload(config: &PgBouncer, before: &mut Option<Databases>) -> Result<Vec<String>, String> {
    console::reload(&mut Console::new(config, &config.consoles[0]), &("new".to_owned(), 1), before).await
}

#[tokio::test]
async fn a_failed_reload_counts_if_it_has_loaded_the_databases() {
    for (database, host_after) in [("app", "new"), ("*", "new"), ("app", "old"), ("*", "old")] {
        let (listener, config) = pgbouncer(database).await;
        let (mut host, mut before) = ("old", None);
        let console = serve(&listener, |command| {
            shown(command, host).or_else(|| {
                host = host_after;
                Some(message(b'E', b"SERROR\0CF0000\0MRELOAD failed\0\0"))
            })
        });
        let ((), stuck) = tokio::join!(console, reload(&config, &mut before));
        let failure = "RELOAD: ERROR:  RELOAD failed".to_owned();
        assert_eq!(stuck, if host_after == "new" { Ok(vec!["app".to_owned()]) } else { Err(failure) }, "{database}");
    }
}

#[tokio::test]
async fn a_retry_finds_the_clients_on_the_former_primary() {
    let (listener, config) = pgbouncer("app").await;
    let mut before = None;
    // The connection breaks after the RELOAD was executed.
    let console = serve(&listener, |command| shown(command, "old"));
    assert!(tokio::join!(console, reload(&config, &mut before)).1.is_err());
    let console = serve(&listener, |command| shown(command, "new").or(Some(message(b'C', b"RELOAD\0"))));
    assert_eq!(tokio::join!(console, reload(&config, &mut before)).1, Ok(vec!["app".to_owned()]));
}
