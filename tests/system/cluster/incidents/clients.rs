//! A writing client for each member, and a receiver for the webhook.

use crate::cluster::harness::Cluster;
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_postgres::{Client, NoTls};

#[derive(Default)]
struct Shared {
    committed: Mutex<Vec<u64>>,
    next_row: AtomicU64,
    stops: AtomicBool,
}

/// Inserts into the table `t` on every member until it is dropped.
pub struct Writers(Arc<Shared>);

async fn insert(client: &mut Option<Client>, port: u16, row: u64) -> Option<()> {
    if client.as_ref().is_none_or(Client::is_closed) {
        let dsn = format!("host=127.0.0.1 port={port} user=postgres password=super");
        let (new, connection) = tokio_postgres::connect(&dsn, NoTls).await.ok()?;
        tokio::spawn(connection);
        *client = Some(new);
    }
    client.as_ref()?.batch_execute(&format!("INSERT INTO t VALUES ({row})")).await.ok()
}

async fn write(shared: &Shared, port: u16) {
    let mut client = None;
    while !shared.stops.load(Ordering::Relaxed) {
        let row = shared.next_row.fetch_add(1, Ordering::Relaxed);
        let result = tokio::time::timeout(Duration::from_secs(5), insert(&mut client, port, row)).await;
        if result == Ok(Some(())) {
            shared.committed.lock().unwrap().push(row);
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
}

impl Writers {
    pub fn start(cluster: &Cluster) -> Self {
        cluster.nodes[cluster.leader().unwrap()].sql("CREATE TABLE t (n bigint)").unwrap();
        let writers = Self(Arc::default());
        for port in cluster.nodes.iter().map(|node| node.pg_port) {
            let shared = Arc::clone(&writers.0);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            std::thread::spawn(move || runtime.block_on(write(&shared, port)));
        }
        writers
    }

    pub fn wait_commits(&self, cluster: &Cluster) {
        let before = self.committed().len();
        cluster.wait("commits", 60, || self.committed().len() > before + 20);
    }

    pub fn committed(&self) -> Vec<u64> {
        self.0.committed.lock().unwrap().clone()
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.0.stops.store(true, Ordering::Relaxed);
    }
}

/// Fails the first request, and all while it is down.
pub struct Receiver {
    pub url: String,
    state: Arc<Mutex<Received>>,
}

#[derive(Default)]
struct Received {
    is_down: bool,
    is_silent: bool,
    accepted: Vec<Value>,
    refused: Vec<Value>,
}

fn receive(mut stream: &TcpStream, status: Option<u16>) -> Option<Value> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok())?;
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    if let Some(status) = status {
        write!(stream, "HTTP/1.1 {status} -\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").ok()?;
    }
    serde_json::from_slice(&body).ok().filter(|_| head[0].starts_with("POST /hook?token=secret "))
}

impl Receiver {
    pub fn start() -> Self {
        let (listener, state) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Received>>::default());
        let (url, kept) = (format!("http://{}/hook?token=secret", listener.local_addr().unwrap()), Arc::clone(&state));
        std::thread::spawn(move || {
            let mut unanswered = Vec::new();
            for (number, stream) in listener.incoming().flatten().enumerate() {
                let accepts = number > 0 && !kept.lock().unwrap().is_down;
                let status = if accepts { (!kept.lock().unwrap().is_silent).then_some(200) } else { Some(503) };
                let body = receive(&stream, status);
                unanswered.extend(status.is_none().then_some(stream));
                let kept = &mut *kept.lock().unwrap();
                if accepts { kept.accepted.extend(body) } else { kept.refused.extend(body) }
            }
        });
        Self { url, state }
    }

    pub fn set_down(&self, is_down: bool) {
        self.state.lock().unwrap().is_down = is_down;
    }

    /// While it is silent, it accepts messages but does not respond.
    pub fn set_silent(&self, is_silent: bool) {
        self.state.lock().unwrap().is_silent = is_silent;
    }

    /// The `id` of the first message of this type that was refused.
    pub fn refused_id(&self, kind: &str) -> Option<Value> {
        self.state.lock().unwrap().refused.iter().find(|body| body["type"] == kind).map(|body| body["id"].clone())
    }

    /// The contents of the messages of this type.
    pub fn received(&self, kind: &str) -> Vec<Value> {
        self.field(kind, kind)
    }

    pub fn field(&self, kind: &str, name: &str) -> Vec<Value> {
        let state = self.state.lock().unwrap();
        state.accepted.iter().filter(|body| body["type"] == kind).map(|body| body[name].clone()).collect()
    }
}
