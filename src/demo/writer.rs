//! The demo's application. It inserts rows through `patroni connect`, and counts those that a fault has lost.

use crate::clock::Clock;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::text_query::{QueryResult, TextSession};
use crate::types::Mono;
use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

/// The pause between two inserts, and between two attempts to connect.
const INTERVAL: Duration = Duration::from_millis(50);
/// `patroni connect` lets a new connection wait for a primary.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Without a lost connection, a shorter time between two commits is not shown as a pause.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Tally {
    /// The ID of the last row that was sent. The first one is 1.
    last_id: u64,
    /// The rows that got no acknowledgment. They may or may not be in the table.
    unacknowledged: Vec<u64>,
    acknowledged: u64,
    lost: u64,
    last_commit: Option<Mono>,
    last_pause: Option<Duration>,
}

impl Tally {
    fn commit(&mut self, now: Mono, has_reconnected: bool) {
        self.unacknowledged.pop();
        self.acknowledged += 1;
        let gap = self.last_commit.replace(now).map(|before| now.since(before));
        self.last_pause = gap.filter(|gap| has_reconnected || *gap >= PAUSE).or(self.last_pause);
    }

    /// The part that changes only in a fault.
    #[must_use]
    pub fn faults(&self) -> String {
        let pause = self.last_pause.map_or("none".to_owned(), |pause| format!("{:.1} s", pause.as_secs_f32()));
        format!("{} lost, last pause in commits: {pause}", self.lost)
    }

    #[must_use]
    pub fn line(&self, now: Mono) -> String {
        match self.last_commit.map(|at| now.since(at)).filter(|time| *time >= PAUSE) {
            Some(time) => {
                format!("Writer: {} rows acknowledged, no commit for {} s\n", self.acknowledged, time.as_secs())
            }
            None => format!("Writer: {} rows acknowledged, {}\n", self.acknowledged, self.faults()),
        }
    }
}

/// Writes through this port of `patroni connect`.
pub async fn run(port: u16, tally: &RefCell<Tally>, clock: &Clock) -> Infallible {
    let port = port.to_string();
    let values =
        [("host", "127.0.0.1"), ("port", &port), ("user", "postgres"), ("dbname", "postgres"), ("sslmode", "disable")];
    let conn: Conninfo = values.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    loop {
        session(&conn, tally, clock).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Ends with the first error. A new primary always means a new session, so the rows are counted at its start.
async fn session(conn: &Conninfo, tally: &RefCell<Tally>, clock: &Clock) -> Option<Infallible> {
    let mut session = TextSession::open(conn, "demo writer", CONNECT_TIMEOUT).await.ok()?;
    let unacknowledged = Vec::from_iter(tally.borrow().unacknowledged.iter().map(u64::to_string)).join(",");
    let count = format!(
        "CREATE TABLE IF NOT EXISTS demo_writes (id bigint PRIMARY KEY); \
         SELECT count(*) FROM demo_writes WHERE id <> ALL ('{{{unacknowledged}}}')"
    );
    let QueryResult::Rows { rows, .. } = session.run(&count).await.ok()? else { return None };
    let present: u64 = rows.first()?.first()?.as_deref()?.parse().ok()?;
    let lost = tally.borrow().acknowledged.saturating_sub(present);
    tally.borrow_mut().lost = lost;
    let mut is_first = true;
    loop {
        let id = tally.borrow().last_id + 1;
        tally.borrow_mut().last_id = id;
        tally.borrow_mut().unacknowledged.push(id);
        session.run(&format!("INSERT INTO demo_writes VALUES ({id})")).await.ok()?;
        tally.borrow_mut().commit(clock.mono(), std::mem::take(&mut is_first));
        tokio::time::sleep(INTERVAL).await;
    }
}
