//! Clients that insert numbered rows in the background and record which ones were committed.

use super::session::{Session, SessionOptions};
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Unique within a test. The tests insert the lower numbers themselves.
static NEXT_ID: AtomicU64 = AtomicU64::new(100);

#[derive(Clone, Copy)]
pub struct WriterOptions {
    /// A table whose first column is an integer.
    pub table: &'static str,
    /// The pause after each row.
    pub pause: Duration,
    /// Reconnect after every error, because the next connection through a proxy may reach another server.
    pub through_proxy: bool,
    pub session: SessionOptions,
}

impl WriterOptions {
    pub fn new(table: &'static str, pause: Duration) -> Self {
        Self { table, pause, through_proxy: false, session: SessionOptions::DEFAULT }
    }
}

/// A row whose commit succeeded.
#[derive(Clone, Copy)]
pub struct Row {
    pub id: u64,
    pub committed_at: Instant,
    /// A warning means that no synchronous standby confirmed the commit.
    pub had_warning: bool,
}

#[derive(Default)]
struct Shared {
    rows: Mutex<Vec<Row>>,
    stops: AtomicBool,
}

/// The clients stop when this is dropped.
pub struct Writers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    /// Starts one client for each port.
    pub fn start(ports: impl IntoIterator<Item = u16>, options: WriterOptions) -> Self {
        let shared = Arc::<Shared>::default();
        let spawn = |port: u16| {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || write(&shared, port, options))
        };
        let threads = ports.into_iter().map(spawn).collect();
        Self { shared, threads }
    }

    /// Stops the clients and waits for their last statements.
    pub fn stop(&mut self) {
        self.shared.stops.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
    }

    pub fn committed(&self) -> Vec<Row> {
        self.shared.rows.lock().unwrap().clone()
    }

    /// The rows that were committed without a warning.
    pub fn acknowledged(&self) -> Vec<Row> {
        self.committed().into_iter().filter(|row| !row.had_warning).collect()
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.shared.stops.store(true, Ordering::Relaxed);
    }
}

/// The IDs of the rows that are not in `found`, which lists IDs separated by white space.
pub fn missing(rows: &[Row], found: &str) -> Vec<u64> {
    let found: HashSet<u64> = found.split_whitespace().map(|id| id.parse().unwrap()).collect();
    rows.iter().map(|row| row.id).filter(|id| !found.contains(id)).collect()
}

fn write(shared: &Shared, port: u16, options: WriterOptions) {
    let mut session: Option<Session> = None;
    while !shared.stops.load(Ordering::Relaxed) {
        if session.as_ref().is_none_or(Session::is_closed) {
            session = Session::open(port, options.session).ok();
        }
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let insert = format!("INSERT INTO {} VALUES ({id})", options.table);
        if let Some(Ok(notices)) = session.as_ref().map(|session| session.query(&insert)) {
            let row = Row { id, committed_at: Instant::now(), had_warning: !notices.is_empty() };
            shared.rows.lock().unwrap().push(row);
            std::thread::sleep(options.pause);
        } else {
            if options.through_proxy {
                session = None;
            }
            std::thread::sleep(options.pause.max(Duration::from_millis(20)));
        }
    }
}
