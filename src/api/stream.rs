//! A client's connection, with or without TLS.

use super::tls::Secured;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) socket: Socket,
    /// [`super::tls::Tls::generation`] when the connection was accepted.
    pub(super) generation: u64,
    /// Nothing has been read yet.
    pub(super) fresh: bool,
}

#[derive(Debug)]
pub(super) enum Socket {
    Plain(TcpStream),
    Tls(Box<SslStream<TcpStream>>),
}

impl Stream {
    /// The TLS details for handlers.
    pub(super) fn secured(&self) -> Secured {
        Secured { certificate: self.socket.is_verified(), generation: self.generation }
    }
}

impl Socket {
    /// Whether the client presented a certificate that chains to `restapi.cafile`.
    fn is_verified(&self) -> bool {
        match self {
            Self::Plain(_) => false,
            Self::Tls(tls) => {
                let ssl = tls.ssl();
                ssl.peer_certificate().is_some() && ssl.verify_result() == openssl::x509::X509VerifyResult::OK
            }
        }
    }
}

/// Rewrites an HTTP/1.1 request without a `Host` header to HTTP/1.0, which needs none. Handwritten load balancer checks
/// often omit it. This applies only if the complete header has arrived.
fn forgive_missing_host(read: &mut [u8]) {
    const VERSION: &[u8] = b" HTTP/1.1";
    let Some(end) = read.windows(4).position(|bytes| bytes == b"\r\n\r\n") else { return };
    let mut lines = read.get(..end).unwrap_or_default().split(|byte| *byte == b'\n');
    let line = lines.next().unwrap_or_default().trim_ascii_end();
    let minor = line.len().saturating_sub(1);
    let named = lines.any(|line| line.get(..5).is_some_and(|name| name.eq_ignore_ascii_case(b"host:")));
    if line.ends_with(VERSION)
        && !named
        && let Some(version) = read.get_mut(minor)
    {
        *version = b'0';
    }
}

/// Rewrites an HTTP/1.0 POST without a content length, as old clients send it, to HTTP/1.1. The library would reject
/// it, but the handlers know whether they need a body. If data follows the header, it might be a body, and the request
/// is still rejected. `before` is the offset of the header in `buf`.
fn forgive_missing_length(buf: &mut ReadBuf<'_>, before: usize) {
    let read = buf.filled().get(before..).unwrap_or_default();
    let Some(end) = read.windows(4).position(|bytes| bytes == b"\r\n\r\n").filter(|end| end + 4 == read.len()) else {
        return;
    };
    let mut lines = read.get(..end).unwrap_or_default().split(|byte| *byte == b'\n');
    let line = lines.next().unwrap_or_default().trim_ascii_end();
    let names: Vec<&[u8]> = lines.filter_map(|line| line.split(|byte| *byte == b':').next()).collect();
    let has = |name: &[u8]| names.iter().any(|given| given.eq_ignore_ascii_case(name));
    let is_old = line.ends_with(b" HTTP/1.0");
    let is_without_length = !has(b"content-length") && !has(b"transfer-encoding");
    if !line.starts_with(b"POST ") || !is_without_length || !(is_old || line.ends_with(b" HTTP/1.1")) {
        return;
    }
    let host: &[u8] = if has(b"host") { b"" } else { b"\r\nHost: -" };
    let close: &[u8] = if !is_old || has(b"connection") { b"" } else { b"\r\nConnection: close" };
    let (at, added) = (before + line.len(), [host, close].concat());
    if buf.remaining() < added.len() {
        return;
    }
    buf.put_slice(&added);
    if let Some(rest) = buf.filled_mut().get_mut(at..) {
        rest.rotate_right(added.len());
    }
    if let Some(minor) = buf.filled_mut().get_mut(at - 1) {
        *minor = b'1';
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let polled = match &mut this.socket {
            Socket::Plain(tcp) => Pin::new(tcp).poll_read(cx, buf),
            Socket::Tls(tls) => Pin::new(tls.as_mut()).poll_read(cx, buf),
        };
        if this.fresh && buf.filled().len() > before {
            this.fresh = false;
            forgive_missing_length(buf, before);
            forgive_missing_host(buf.filled_mut().get_mut(before..).unwrap_or_default());
        }
        polled
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        match &mut self.get_mut().socket {
            Socket::Plain(tcp) => Pin::new(tcp).poll_write(cx, buf),
            Socket::Tls(tls) => Pin::new(tls.as_mut()).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        match &mut self.get_mut().socket {
            Socket::Plain(tcp) => Pin::new(tcp).poll_flush(cx),
            Socket::Tls(tls) => Pin::new(tls.as_mut()).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        match &mut self.get_mut().socket {
            Socket::Plain(tcp) => Pin::new(tcp).poll_shutdown(cx),
            Socket::Tls(tls) => Pin::new(tls.as_mut()).poll_shutdown(cx),
        }
    }
}
