//! Clients that write to the current primary: unique inserts and read-modify-write transactions.

use super::checker::Found;
use super::client::{Connection, TIMELINE, Way, reign};
use super::prober;
use super::record::{Accepted, Done, Record, Reign, Step};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Registers that all clients share.
pub const REGISTERS: i32 = 4;

/// After this time a client abandons a step and looks for the primary again.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The pauses between two writes.
#[derive(Clone, Copy)]
pub struct Pace {
    client: Duration,
    probe: Duration,
    new_connection: Duration,
}

impl Pace {
    pub const FAST: Self = Self {
        client: Duration::from_millis(20),
        probe: Duration::from_millis(10),
        new_connection: Duration::from_millis(100),
    };
    /// For many clusters on one machine.
    pub const LIGHT: Self = Self {
        client: Duration::from_millis(400),
        probe: Duration::from_millis(400),
        new_connection: Duration::from_secs(5),
    };
}

pub const TABLES: &str = "\
CREATE TABLE probes (node int); \
CREATE TABLE inserts (client int, number bigint, PRIMARY KEY (client, number)); \
CREATE TABLE increments (register int, value bigint, PRIMARY KEY (register, value)); \
CREATE TABLE registers (register int PRIMARY KEY, value bigint)";

const OPTIONS: &str = "-c application_name=workload -c idle_in_transaction_session_timeout=5s";

/// How to reach a node.
#[derive(Clone)]
pub struct Ways {
    pub network: Way,
    pub socket: Way,
}

/// Runs the prober and the workload until it is dropped.
pub struct Load {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Load {
    /// Starts both on a new thread, in the network namespace of the calling thread.
    pub fn start(ways: Vec<Ways>, clients: u32, pace: Pace, record: &Record) -> Self {
        let (stop, stopped) = oneshot::channel();
        let record = record.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let (newest, _) = watch::channel(None);
                let mut tasks = tokio::task::JoinSet::new();
                for (node, way) in ways.iter().enumerate() {
                    let (socket, record) = (way.socket.clone(), record.clone());
                    tasks.spawn(prober::keep_asking(node, socket.clone(), pace.probe, record.clone(), newest.clone()));
                    tasks.spawn(prober::ask_anew(node, socket, pace.new_connection, record, newest.clone()));
                }
                for client in 0..clients {
                    tasks.spawn(write(client, ways.clone(), pace.client, record.clone(), newest.subscribe()));
                }
                tokio::select! {
                    // An error means that the sender was dropped.
                    _ = stopped => {}
                    ended = tasks.join_next() => panic!("no task ends by itself: {ended:?}"),
                }
            });
        });
        Self { stop: Some(stop), thread: Some(thread) }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        drop(self.stop.take());
        let ended = self.thread.take().unwrap().join();
        // Avoid a double panic.
        assert!(ended.is_ok() || std::thread::panicking(), "the load has failed");
    }
}

/// One client. It learns the primary from the prober, like a client behind a load balancer.
async fn write(
    client: u32,
    ways: Vec<Ways>,
    gap: Duration,
    record: Record,
    mut newest: watch::Receiver<Option<Reign>>,
) {
    let mut number = 0;
    loop {
        let known = *newest.borrow_and_update();
        let connect = async {
            match known {
                Some(primary) => Connection::open(&ways[primary.node].network, OPTIONS, TIMEOUT).await.zip(known),
                None => None,
            }
        };
        let connected = tokio::select! {
            connected = connect => connected,
            _ = newest.changed() => continue,
        };
        if let Some((mut connection, primary)) = connected {
            loop {
                number += 1;
                let step = step(client, number, primary.node, &mut connection, &record);
                let ended = tokio::select! {
                    ended = tokio::time::timeout(TIMEOUT, step) => ended.is_ok_and(|done| done.is_some()),
                    // The primary has changed.
                    _ = newest.changed() => false,
                };
                if !ended {
                    break;
                }
                tokio::time::sleep(gap).await;
            }
        }
        tokio::time::sleep(gap).await;
    }
}

/// An insert or, every third time, an increment. `None` if it failed, in which case its outcome is unknown.
async fn step(client: u32, number: i64, node: usize, connection: &mut Connection, record: &Record) -> Option<()> {
    let sent = record.now();
    let client_id = i32::try_from(client).unwrap();
    let (step, timeline) = if number % 3 > 0 {
        let sql = format!("INSERT INTO inserts VALUES ($1, $2) RETURNING {TIMELINE}");
        let row = connection.client.query_one(&sql, &[&client_id, &number]).await.ok()?;
        (Step::Insert { client, number }, row.get::<_, String>(0))
    } else {
        let register = fastrand::i32(0..REGISTERS);
        let transaction = connection.client.transaction().await.ok()?;
        let sql = "SELECT value FROM registers WHERE register = $1 FOR UPDATE";
        let value: i64 = transaction.query_one(sql, &[&register]).await.ok()?.get(0);
        let value = value + 1;
        let sql = "UPDATE registers SET value = $2 WHERE register = $1";
        transaction.execute(sql, &[&register, &value]).await.ok()?;
        let sql = format!("INSERT INTO increments VALUES ($1, $2) RETURNING {TIMELINE}");
        let row = transaction.query_one(&sql, &[&register, &value]).await.ok()?;
        transaction.commit().await.ok()?;
        (Step::Increment { register, value }, row.get::<_, String>(0))
    };
    let accepted = Accepted { by: reign(node, &timeline), sent, acknowledged: record.now() };
    record.done(Done { step, accepted });
    Some(())
}

/// Creates the tables.
pub fn prepare(way: &Way) {
    let sql = format!("{TABLES}; INSERT INTO registers SELECT n, 0 FROM generate_series(0, {}) n", REGISTERS - 1);
    with(way, async |connection| connection.client.batch_execute(&sql).await).unwrap();
}

/// Reads the workload's data. `None` if the server does not respond.
pub fn found(way: &Way) -> Option<Found> {
    let result = with(way, async |connection| {
        let client = &connection.client;
        let mut found = Found::default();
        for row in client.query("SELECT client, number FROM inserts", &[]).await? {
            found.inserts.insert((u32::try_from(row.get::<_, i32>(0)).unwrap(), row.get(1)));
        }
        for row in client.query("SELECT register, value FROM increments", &[]).await? {
            found.increments.insert((row.get(0), row.get(1)));
        }
        for row in client.query("SELECT register, value FROM registers", &[]).await? {
            found.registers.insert(row.get(0), row.get(1));
        }
        Ok(found)
    });
    result.ok()
}

/// The first column of the first row. `None` if there is no response within a few seconds.
pub fn ask(way: &Way, sql: &str) -> Option<String> {
    with(way, async |connection| connection.client.simple_query(sql).await).ok()?.iter().find_map(|message| {
        match message {
            tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        }
    })
}

fn with<T>(way: &Way, work: impl AsyncFn(&Connection) -> Result<T, tokio_postgres::Error>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let connection =
            Connection::open(way, "-c application_name=test", Duration::from_secs(15)).await.ok_or("no connection")?;
        let work = tokio::time::timeout(Duration::from_secs(20), work(&connection)).await;
        work.map_err(|_| "no response")?.map_err(|error| error.to_string())
    })
}
