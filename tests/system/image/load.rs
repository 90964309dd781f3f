//! Clients that write through one port, and a check of their rows.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio_postgres::{Client, NoTls};

const CLIENTS: usize = 4;

pub struct Outcome {
    /// The longest time without an acknowledged row.
    pub away: Duration,
    /// Acknowledged rows that are not there.
    pub lost: usize,
    pub acknowledged: usize,
}

async fn connect(port: u16) -> Result<Client, String> {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(port).user("postgres").password("demo").dbname("postgres");
    config.connect_timeout(Duration::from_secs(2));
    let connected = tokio::time::timeout(Duration::from_secs(2), config.connect(NoTls)).await;
    let (client, connection) = connected.map_err(|_| "no answer")?.map_err(|error| error.to_string())?;
    tokio::spawn(connection);
    Ok(client)
}

/// Runs a query through this port and returns one value.
pub fn ask(port: u16, question: &str) -> Result<String, String> {
    runtime().block_on(async {
        let client = connect(port).await?;
        let asked = tokio::time::timeout(Duration::from_secs(5), client.query_one(question, &[])).await;
        let row = asked.map_err(|_| "no answer")?.map_err(|error| error.to_string())?;
        Ok(row.get(0))
    })
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Inserts rows until `end` is set. Returns the acknowledged rows with their times.
async fn write(port: u16, id: usize, end: &AtomicBool) -> Vec<(Instant, String)> {
    let (mut client, mut acknowledged) = (None, Vec::new());
    for number in 0.. {
        if end.load(Ordering::Relaxed) {
            break;
        }
        if client.is_none() {
            client = connect(port).await.ok();
        }
        let row = format!("{id}-{number}");
        let insert = async { client.as_ref()?.execute("INSERT INTO load VALUES ($1)", &[&row]).await.ok() };
        match tokio::time::timeout(Duration::from_secs(3), insert).await {
            Ok(Some(_)) => acknowledged.push((Instant::now(), row)),
            _ => client = None,
        }
        tokio::time::sleep(Duration::from_millis(if client.is_some() { 5 } else { 20 })).await;
    }
    acknowledged
}

/// Writes for `seconds` and injects the fault after 2 s.
pub fn during(port: u16, seconds: u64, fault: impl FnOnce()) -> Outcome {
    let fresh = "DROP TABLE IF EXISTS load; CREATE TABLE load (row text PRIMARY KEY)";
    runtime().block_on(async { connect(port).await.unwrap().batch_execute(fresh).await.unwrap() });
    let end = AtomicBool::new(false);
    let begun = Instant::now();
    let mut acknowledged: Vec<(Instant, String)> = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..CLIENTS)
            .map(|id| {
                scope.spawn({
                    let end = &end;
                    move || runtime().block_on(write(port, id, end))
                })
            })
            .collect();
        std::thread::sleep(Duration::from_secs(2));
        fault();
        std::thread::sleep(Duration::from_secs(seconds).saturating_sub(begun.elapsed()));
        end.store(true, Ordering::Relaxed);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    acknowledged.sort();
    let ended = Instant::now();
    let times = acknowledged.iter().map(|(time, _)| *time).chain([ended]);
    let away = times.scan(begun, |last, time| Some(time - std::mem::replace(last, time))).max().unwrap();
    let there = super::engine::wait(60, || ask(port, "SELECT coalesce(string_agg(row, ' '), '') FROM load"));
    let there: BTreeSet<&str> = there.split(' ').collect();
    let lost = acknowledged.iter().filter(|(_, row)| !there.contains(row.as_str())).count();
    Outcome { away, lost, acknowledged: acknowledged.len() }
}
