//! A minimal HTTP client with one request per connection.

use serde_json::Value;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

#[derive(Debug)]
pub struct Reply {
    pub code: u16,
    pub body: String,
}

impl Reply {
    /// The body as JSON, or null if it is not valid JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or(Value::Null)
    }
}

/// Sends a request to a local port. `None` if no complete response arrives in time.
pub fn request(port: u16, method: &str, path: &str, body: Option<&Value>) -> Option<Reply> {
    // Generous for a busy machine. A switchover responds only when it is complete.
    let time_limit = Duration::from_secs(if method == "GET" { 30 } else { 60 });
    request_at(SocketAddr::from(([127, 0, 0, 1], port)), method, path, body, time_limit)
}

/// Like [`request`], for any address. `time_limit` applies to each read.
pub fn request_at(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: Option<&Value>,
    time_limit: Duration,
) -> Option<Reply> {
    request_with_headers(address, method, path, "", body, time_limit)
}

/// Like [`request_at`]. Each line of `headers` ends with CRLF.
pub fn request_with_headers(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
    body: Option<&Value>,
    time_limit: Duration,
) -> Option<Reply> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(2)).ok()?;
    stream.set_read_timeout(Some(time_limit)).ok()?;
    let body = body.map(Value::to_string).unwrap_or_default();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\n{headers}Connection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).ok()?;
    stream.write_all(body.as_bytes()).ok()?;
    let mut raw = Vec::new();
    stream.read_to_end(&mut raw).ok()?;
    let text = String::from_utf8_lossy(&raw);
    let (head, body) = text.split_once("\r\n\r\n")?;
    let code = head.split_whitespace().nth(1)?.parse().ok()?;
    let chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
    Some(Reply { code, body: if chunked { unchunk(body)? } else { body.to_owned() } })
}

fn unchunk(mut rest: &str) -> Option<String> {
    let mut body = String::new();
    loop {
        let (size, after) = rest.split_once("\r\n")?;
        let size = usize::from_str_radix(size.trim(), 16).ok()?;
        if size == 0 {
            return Some(body);
        }
        body += after.get(..size)?;
        rest = after.get(size + 2..)?;
    }
}
