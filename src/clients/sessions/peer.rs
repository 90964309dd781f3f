//! A connection to a client or a server. Its buffers exist only while they hold data.

use super::protocol::frames::{self, HEADER, Malformed};
use bytes::{Buf as _, Bytes, BytesMut};
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;

/// The size of a TLS record.
const CHUNK: usize = 16 * 1024;

pub trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// OpenSSL reads the header and the body of a record separately. With this, a short record takes one system call.
pub fn buffered(stream: TcpStream) -> BufReader<TcpStream> {
    BufReader::with_capacity(2048, stream)
}

impl From<Malformed> for io::Error {
    fn from(error: Malformed) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// No method loses data if its future is dropped.
pub struct Peer {
    stream: Box<dyn Stream>,
    pub inbox: BytesMut,
    pub outbox: BytesMut,
}

impl Peer {
    pub fn new(stream: Box<dyn Stream>) -> Self {
        Self { stream, inbox: BytesMut::new(), outbox: BytesMut::new() }
    }

    /// Appends to the inbox. The end of the stream is an error.
    pub fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut space = [const { MaybeUninit::uninit() }; CHUNK];
        let mut buffer = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
        self.inbox.extend_from_slice(buffer.filled());
        Poll::Ready(if buffer.filled().is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
    }

    pub fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.outbox.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.outbox))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count if count == self.outbox.len() => self.outbox = BytesMut::new(),
                count => self.outbox.advance(count),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Frees the descriptor.
    pub fn close(&mut self) {
        *self = Self::new(Box::new(tokio::io::empty()));
    }

    pub fn queue(&mut self, bytes: &[u8]) {
        self.outbox.extend_from_slice(bytes);
    }

    /// Sends the outbox and ends the stream.
    pub async fn finish(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_flush(context)).await?;
        poll_fn(|context| Pin::new(&mut self.stream).poll_shutdown(context)).await
    }

    /// The type and the body of the next message. Meanwhile the outbox is sent.
    pub async fn receive(&mut self, limit: usize) -> io::Result<(u8, Bytes)> {
        poll_fn(|context| {
            // A peer that has closed the connection may have said why, so only reading reports the failure.
            drop(self.poll_flush(context));
            loop {
                match frames::header(&self.inbox)? {
                    Some((_, size)) if size > limit => return Poll::Ready(Err(Malformed.into())),
                    Some((tag, size)) if self.inbox.len() >= HEADER + size => {
                        let body = self.inbox.split_to(HEADER + size).freeze().slice(HEADER..);
                        if self.inbox.is_empty() {
                            self.inbox = BytesMut::new();
                        }
                        return Poll::Ready(Ok((tag, body)));
                    }
                    _ => ready!(self.poll_fill(context))?,
                }
            }
        })
        .await
    }
}
