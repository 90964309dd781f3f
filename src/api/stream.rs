//! A client's connection, with or without TLS.

use super::lenient;
use super::tls::Secured;
use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_openssl::SslStream;

/// The permit that a connection holds until it is closed.
pub(super) type Slot = Rc<RefCell<OwnedSemaphorePermit>>;

#[derive(Debug)]
pub(super) struct Stream {
    slot: Slot,
    socket: Socket,
    /// [`super::tls::Tls::generation`] when the connection was accepted.
    generation: u64,
    /// Nothing has been passed to the parser yet.
    fresh: bool,
    /// The start of the first request, which is held back until it can be rewritten.
    held: Vec<u8>,
}

#[derive(Debug)]
pub(super) enum Socket {
    Plain(TcpStream),
    Tls(Box<SslStream<TcpStream>>),
}

impl Stream {
    pub(super) fn new(socket: Socket, generation: u64, slot: Slot) -> Self {
        Self { slot, socket, generation, fresh: true, held: Vec::new() }
    }

    pub(super) fn slot(&self) -> Slot {
        Rc::clone(&self.slot)
    }

    fn poll_first_request(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        while lenient::needs_more(&self.held) {
            let mut space = [0; lenient::LONGEST_HEAD];
            let mut read = ReadBuf::new(&mut space);
            ready!(self.socket.poll_read(cx, &mut read))?;
            if read.filled().is_empty() {
                // For Patroni, the end of the input also ends the header.
                if self.held.ends_with(b"\n") {
                    self.held.extend_from_slice(b"\r\n");
                }
                break;
            }
            self.held.extend_from_slice(read.filled());
        }
        if let Some(valid) = lenient::rewrite(&self.held) {
            self.held = valid;
        }
        forgive_missing_length(&mut self.held);
        forgive_missing_host(&mut self.held);
        Poll::Ready(Ok(()))
    }

    /// The TLS details for handlers.
    pub(super) fn secured(&self) -> Secured {
        Secured { certificate: self.socket.is_verified(), generation: self.generation }
    }
}

impl Socket {
    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        match self {
            Self::Plain(tcp) => Pin::new(tcp).poll_read(cx, buf),
            Self::Tls(tls) => Pin::new(tls.as_mut()).poll_read(cx, buf),
        }
    }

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

/// Rewrites an HTTP/1.1 request without a `Host` header to HTTP/1.0, which needs none. Handwritten requests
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
/// is still rejected.
fn forgive_missing_length(read: &mut Vec<u8>) {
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
    let minor = line.len() - 1;
    read.splice(minor..=minor, [b"1", host, close].concat());
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        let this = self.get_mut();
        if this.fresh {
            ready!(this.poll_first_request(cx))?;
            this.fresh = false;
        }
        if this.held.is_empty() {
            return this.socket.poll_read(cx, buf);
        }
        let count = this.held.len().min(buf.remaining());
        buf.put_slice(this.held.drain(..count).as_slice());
        Poll::Ready(Ok(()))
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
