//! A TCP proxy to a DCS that can drop responses.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[derive(Default)]
struct Shared {
    swallow: AtomicBool,
    /// The response to the next request that contains this string is dropped.
    marker: Mutex<Option<&'static str>>,
    /// All response bytes that were delivered to the client.
    responses: Mutex<Vec<u8>>,
}

pub struct Proxy {
    host: String,
    shared: Arc<Shared>,
}

impl Proxy {
    pub async fn start(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        let shared = Arc::new(Shared::default());
        let of_connections = Arc::clone(&shared);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let Ok(server) = TcpStream::connect(&target).await else { continue };
                tokio::spawn(carry(client, server, Arc::clone(&of_connections)));
            }
        });
        Self { host, shared }
    }

    pub fn host(&self) -> String {
        self.host.clone()
    }

    /// While on, requests are forwarded and responses are dropped.
    pub fn swallow(&self, on: bool) {
        self.shared.swallow.store(on, Ordering::SeqCst);
    }

    /// Forwards the next request that contains `text`, then closes the connection instead of responding.
    pub fn lose_response_to(&self, text: &'static str) {
        *self.shared.marker.lock().unwrap() = Some(text);
    }

    /// Whether that request has arrived.
    pub fn has_lost_it(&self) -> bool {
        self.shared.marker.lock().unwrap().is_none()
    }

    /// Whether a response contained `text`.
    pub fn has_carried(&self, text: &str) -> bool {
        self.times_carried(text) > 0
    }

    pub fn times_carried(&self, text: &str) -> usize {
        self.shared.responses.lock().unwrap().windows(text.len()).filter(|part| *part == text.as_bytes()).count()
    }
}

async fn carry(client: TcpStream, server: TcpStream, shared: Arc<Shared>) {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();
    let is_marked = AtomicBool::new(false);
    let there = async {
        let mut chunk = vec![0; 16384];
        while let Ok(n @ 1..) = from_client.read(&mut chunk).await {
            let is_in_chunk = |text: &mut &str| chunk[..n].windows(text.len()).any(|part| part == text.as_bytes());
            is_marked.fetch_or(shared.marker.lock().unwrap().take_if(is_in_chunk).is_some(), Ordering::SeqCst);
            if to_server.write_all(&chunk[..n]).await.is_err() {
                return;
            }
        }
    };
    let back = async {
        let mut chunk = vec![0; 16384];
        let mut broken = false;
        while let Ok(n) = from_server.read(&mut chunk).await {
            // A stream that has lost data is unusable.
            broken |= shared.swallow.load(Ordering::SeqCst);
            if n == 0 || is_marked.load(Ordering::SeqCst) || !broken && to_client.write_all(&chunk[..n]).await.is_err()
            {
                return;
            }
            if !broken {
                shared.responses.lock().unwrap().extend(&chunk[..n]);
            }
        }
    };
    tokio::select! { () = there => {}, () = back => {} }
}
