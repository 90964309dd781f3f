//! Clients that write through one port, and a check of their rows.

use crate::common::session::{Session, SessionOptions};
use crate::common::writers::{WriterOptions, Writers, missing};
use std::time::{Duration, Instant};

const CLIENTS: usize = 4;
const SESSION: SessionOptions =
    SessionOptions { password: "demo", connect_timeout: Duration::from_secs(2), query_timeout: Duration::from_secs(5) };

pub struct Outcome {
    /// The longest time without an acknowledged row.
    pub away: Duration,
    /// Acknowledged rows that are not there.
    pub lost: usize,
    pub acknowledged: usize,
}

/// Runs a query through this port and returns one value.
pub fn ask(port: u16, sql: &str) -> Result<String, String> {
    let rows = Session::open(port, SESSION)?.query(sql)?;
    if rows.is_empty() || rows.contains('\n') { Err(format!("not one value: {rows:?}")) } else { Ok(rows) }
}

/// Writes for `seconds` and injects the fault after 2 s.
pub fn during(port: u16, seconds: u64, fault: impl FnOnce()) -> Outcome {
    let fresh = "DROP TABLE IF EXISTS load; CREATE TABLE load (id bigint PRIMARY KEY)";
    Session::open(port, SessionOptions { password: SESSION.password, ..SessionOptions::DEFAULT })
        .unwrap()
        .query(fresh)
        .unwrap();
    let session = SessionOptions { query_timeout: Duration::from_secs(3), ..SESSION };
    let options = WriterOptions { table: "load", pause: Duration::from_millis(5), through_proxy: true, session };
    let begun = Instant::now();
    let mut writers = Writers::start([port; CLIENTS], options);
    std::thread::sleep(Duration::from_secs(2));
    fault();
    std::thread::sleep(Duration::from_secs(seconds).saturating_sub(begun.elapsed()));
    writers.stop();
    let mut rows = writers.committed();
    rows.sort_by_key(|row| row.committed_at);
    let times = rows.iter().map(|row| row.committed_at).chain([Instant::now()]);
    let away = times.scan(begun, |last, time| Some(time - std::mem::replace(last, time))).max().unwrap();
    let found = super::engine::wait(60, || Session::open(port, SESSION)?.query("SELECT id FROM load"));
    Outcome { away, lost: missing(&rows, &found).len(), acknowledged: rows.len() }
}
