//! gRPC requests over one HTTP/2 connection, sent by the task that asks.
//!
//! tonic's transport passes a request through four more tasks, and writes its head and its body apart. Here a request is one write,
//! and one that was given up is not left in a queue.

use bytes::Bytes;
use etcd_client::Channel;
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use hyper::body::{Body as _, Frame};
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::ConnectError;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service, ServiceExt};

/// The keys of a large cluster arrive without a wait for window updates.
const STREAM_WINDOW: u32 = 2 << 20;
const CONNECTION_WINDOW: u32 = 5 << 20;

struct Connection<C> {
    connector: C,
    origin: Uri,
    connect_timeout: Duration,
    sender: Mutex<Option<SendRequest<Bytes>>>,
}

/// Connects with the first request, and again with the first one after the connection has ended. Only a [`ConnectError`] means that
/// nothing was sent. A request stream advances while its response is awaited.
pub(super) fn channel<C>(connector: C, origin: Uri, connect_timeout: Duration) -> Channel
where
    C: Service<Uri, Future: Send, Error: Into<BoxError>> + Clone + Send + Sync + 'static,
    C::Response: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
{
    let connection = Arc::new(Connection { connector, origin, connect_timeout, sender: Mutex::default() });
    Channel::Custom(BoxCloneSyncService::new(tower::service_fn(move |request| {
        let connection = Arc::clone(&connection);
        async move {
            let sender = connection.sender().await.map_err(ConnectError)?;
            send(sender, &connection.origin, request).await
        }
    })))
}

impl<C> Connection<C>
where
    C: Service<Uri, Error: Into<BoxError>> + Clone,
    C::Response: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
{
    async fn sender(&self) -> Result<SendRequest<Bytes>, BoxError> {
        let mut kept = self.sender.lock().await;
        if let Some(sender) = kept.clone()
            && let Ok(sender) = sender.ready().await
        {
            return Ok(sender);
        }
        // Boxed, because every request would have the size of a TLS handshake.
        let connecting = Box::pin(timeout(self.connect_timeout, self.connect()));
        let sender = connecting.await.map_err(|_| "connection timed out")??;
        Ok(kept.insert(sender).clone())
    }

    async fn connect(&self) -> Result<SendRequest<Bytes>, BoxError> {
        let stream = self.connector.clone().oneshot(self.origin.clone()).await.map_err(Into::into)?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW).enable_push(false);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
        // It ends with the last sender and stream.
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!("a connection to etcd has ended: {error}");
            }
        });
        Ok(sender)
    }
}

async fn send(
    mut sender: SendRequest<Bytes>,
    origin: &Uri,
    request: Request<Body>,
) -> Result<Response<Body>, BoxError> {
    let (mut head, body) = request.into_parts();
    let mut uri = origin.clone().into_parts();
    uri.path_and_query = head.uri.into_parts().path_and_query;
    head.uri = Uri::from_parts(uri)?;
    let (mut response, stream) = sender.send_request(Request::from_parts(head, ()), false)?;
    let mut upload = Upload(Some((body, stream)));
    let response = poll_fn(|cx| {
        upload.advance(cx);
        Pin::new(&mut response).poll(cx)
    });
    Ok(response.await?.map(|stream| Body::new(Download { stream, upload })))
}

/// What is left to send of a request.
struct Upload(Option<(Body, SendStream<Bytes>)>);

impl Upload {
    /// Sends what is ready. A failure shows in the response.
    fn advance(&mut self, cx: &mut Context<'_>) {
        while let Some((body, stream)) = &mut self.0
            && let Poll::Ready(frame) = Pin::new(body).poll_frame(cx)
        {
            let is_last = frame.is_none();
            match frame.map_or(Ok(Bytes::new()), |frame| frame.map(|frame| frame.into_data().unwrap_or_default())) {
                Ok(data) if !is_last && data.is_empty() => continue,
                Ok(data) => {
                    if stream.send_data(data, is_last).is_ok() && !is_last {
                        continue;
                    }
                }
                Err(_) => stream.send_reset(h2::Reason::INTERNAL_ERROR),
            }
            self.0 = None;
        }
    }
}

/// The body of a response. Dropping it cancels the call.
struct Download {
    stream: RecvStream,
    upload: Upload,
}

impl hyper::body::Body for Download {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        self.upload.advance(cx);
        if let Some(data) = ready!(self.stream.poll_data(cx)?) {
            self.stream.flow_control().release_capacity(data.len())?;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        self.stream.poll_trailers(cx).map(|trailers| trailers.map(|found| found.map(Frame::trailers)).transpose())
    }
}

#[cfg(test)]
#[path = "http2_tests.rs"]
mod tests;
