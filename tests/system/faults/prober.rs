//! Continuously tries to write to every node and records which ones accept.
//!
//! The prober uses Unix sockets, so it also reaches partitioned nodes. It does not wait for standbys, because it only
//! tests whether a server is writable.

use super::client::{Connection, TIMELINE, Way, reign};
use super::record::{Accepted, Record, Reign};
use std::time::Duration;
use tokio::sync::watch;

/// An accepted connection eventually responds or closes.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Without this, a hundred errors per second would fill the logs of the standbys.
const OPTIONS: &str = "-c synchronous_commit=local -c log_min_messages=panic -c application_name=prober";

/// Probes one node on a persistent connection.
pub async fn keep_asking(node: usize, way: Way, gap: Duration, record: Record, newest: watch::Sender<Option<Reign>>) {
    loop {
        if let Some(connection) = Connection::open(&way, OPTIONS, TIMEOUT).await {
            while !connection.client.is_closed() {
                ask(node, &connection, &record, &newest).await;
                tokio::time::sleep(gap).await;
            }
        }
        tokio::time::sleep(gap).await;
    }
}

/// Probes one node on a new connection each time, so that a hanging connection cannot hide a writable server.
pub async fn ask_anew(node: usize, way: Way, gap: Duration, record: Record, newest: watch::Sender<Option<Reign>>) {
    loop {
        let once = async {
            if let Some(connection) = Connection::open(&way, OPTIONS, TIMEOUT).await {
                ask(node, &connection, &record, &newest).await;
            }
        };
        // The timeout keeps hanging connections from using up `max_connections`.
        tokio::time::timeout(Duration::from_secs(5), once).await.ok();
        tokio::time::sleep(gap).await;
    }
}

async fn ask(node: usize, connection: &Connection, record: &Record, newest: &watch::Sender<Option<Reign>>) {
    let sql = format!("INSERT INTO probes VALUES ({node}) RETURNING {TIMELINE}");
    let sent = record.now();
    // An error means that the server is a standby, is stopping or is down.
    let Ok(messages) = connection.client.simple_query(&sql).await else { return };
    let acknowledged = record.now();
    let timeline = messages.iter().find_map(|message| match message {
        tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(|text| reign(node, text)),
        _ => None,
    });
    let by = timeline.unwrap();
    record.probe(Accepted { by, sent, acknowledged });
    newest.send_if_modified(|known| {
        let newer = known.is_none_or(|known| by.timeline > known.timeline);
        if newer {
            *known = Some(by);
        }
        newer
    });
}
