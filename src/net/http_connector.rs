//! Opens the connections of an [`HttpClient`](super::HttpClient). hyper-openssl's connector would load the system's CAs for
//! each client, and hyper-util's reports the error of a host's first address instead of the most informative one.

use super::{HttpError, Target};
use crate::net::{HttpProxy, Names, Verify, connect, tls_client};
use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use openssl::ssl::SslContext;
use openssl::x509::X509VerifyResult;
use rustix::net::sockopt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

#[derive(Clone, Default)]
pub(super) struct Connector {
    pub names: Option<Names>,
    pub proxy: Option<HttpProxy>,
    /// Set for HTTPS.
    pub tls: Option<(Result<SslContext, String>, Verify)>,
}

impl tower::Service<Uri> for Connector {
    type Response = Stream;
    type Error = HttpError;
    type Future = BoxFuture<'static, Result<Stream, HttpError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), HttpError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.open(&Target::parse(&uri.to_string())?).await })
    }
}

impl Connector {
    async fn open(&self, target: &Target) -> Result<Stream, HttpError> {
        let failed = |error: io::Error| HttpError::Connect { host: target.shown.clone(), error: error.into() };
        let tcp = self.connect(target).await.map_err(failed)?;
        tcp.set_nodelay(true).and_then(|()| keep_alive(&tcp)).map_err(failed)?;
        let io: Box<dyn Io> = match self.tls.clone() {
            Some((context, verify)) => {
                Box::new(handshake(target, tcp, &context.map_err(HttpError::Tls)?, verify).await?)
            }
            None => Box::new(tcp),
        };
        Ok(Stream { io: TokioIo::new(io), is_proxy: self.proxy.is_some() && !target.https })
    }

    async fn connect(&self, target: &Target) -> io::Result<TcpStream> {
        if let Some(proxy) = &self.proxy {
            return proxy.connect(&target.uri).await;
        }
        let Some(names) = self.names.clone().filter(|_| target.host.parse::<std::net::IpAddr>().is_err()) else {
            return connect((target.host.as_str(), target.port)).await;
        };
        let mut addresses = names.resolve(target.host.clone()).await?;
        addresses.iter_mut().for_each(|address| address.set_port(target.port));
        connect(addresses.as_slice()).await
    }
}

async fn handshake(
    target: &Target,
    tcp: TcpStream,
    context: &SslContext,
    verify: Verify,
) -> Result<SslStream<TcpStream>, HttpError> {
    let failed = |error: String| HttpError::Handshake { host: target.shown.clone(), error };
    let ssl = tls_client::session(context, &target.host, !matches!(verify, Verify::None | Verify::Chain))
        .map_err(|e| failed(e.to_string()))?;
    let mut stream = SslStream::new(ssl, tcp).map_err(|e| failed(e.to_string()))?;
    match Pin::new(&mut stream).connect().await {
        Ok(()) => Ok(stream),
        Err(error) => {
            let reason = stream.ssl().verify_result();
            let untrusted = reason != X509VerifyResult::OK && verify != Verify::None;
            Err(failed(if untrusted { reason.to_string() } else { error.to_string() }))
        }
    }
}

/// Some requests, such as a switchover, have a long timeout. They end about 30 s after the server's host is lost.
fn keep_alive(tcp: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(tcp, true)?;
    sockopt::set_tcp_keepidle(tcp, Duration::from_secs(10))?;
    sockopt::set_tcp_keepintvl(tcp, Duration::from_secs(5))?;
    Ok(sockopt::set_tcp_keepcnt(tcp, 4)?)
}

trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

pub(super) struct Stream {
    io: TokioIo<Box<dyn Io>>,
    /// The peer is a proxy, and needs the whole URL in the request line.
    is_proxy: bool,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxy)
    }
}

impl Read for Stream {
    fn poll_read(mut self: Pin<&mut Self>, task: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(task, buffer)
    }
}

impl Write for Stream {
    fn poll_write(mut self: Pin<&mut Self>, task: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(task, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(task)
    }
}
