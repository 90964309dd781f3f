//! A receiver for the webhook.

use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// Fails the first request, and all while it is down.
pub struct Receiver {
    pub url: String,
    state: Arc<Mutex<Received>>,
}

#[derive(Default)]
struct Received {
    is_down: bool,
    is_unresponsive: bool,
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
            let mut without_response = Vec::new();
            for (number, stream) in listener.incoming().flatten().enumerate() {
                let accepts = number > 0 && !kept.lock().unwrap().is_down;
                let status = if accepts { (!kept.lock().unwrap().is_unresponsive).then_some(200) } else { Some(503) };
                let body = receive(&stream, status);
                without_response.extend(status.is_none().then_some(stream));
                let kept = &mut *kept.lock().unwrap();
                if accepts { kept.accepted.extend(body) } else { kept.refused.extend(body) }
            }
        });
        Self { url, state }
    }

    pub fn set_down(&self, is_down: bool) {
        self.state.lock().unwrap().is_down = is_down;
    }

    /// While it is unresponsive, it accepts messages but does not respond.
    pub fn set_unresponsive(&self, is_unresponsive: bool) {
        self.state.lock().unwrap().is_unresponsive = is_unresponsive;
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
