//! Reads a response line by line, while the server keeps it open.

use super::{HttpClient, HttpError, HttpRequest, Target};
use crate::net::full_text;
use bytes::BytesMut;
use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::codec::{Decoder, LinesCodec};

const LINE_LIMIT: usize = 1 << 20;

pub struct HttpLines {
    pub status: u16,
    pub content_type: String,
    host: String,
    body: Incoming,
    codec: LinesCodec,
    buffer: BytesMut,
}

impl HttpClient {
    /// Sends a GET request, and waits at most `time_limit` for the head of the response.
    ///
    /// # Errors
    /// See [`HttpError`]. An HTTP error status is not an error.
    pub async fn lines(&self, url: &str, time_limit: Duration) -> Result<HttpLines, HttpError> {
        let target = Target::parse(url)?;
        let message =
            self.message(&target, &HttpRequest { method: Method::GET, url, body: None, timeout: time_limit })?;
        let exchange = async {
            let (head, body) = self.request(&target, message).await?.into_parts();
            Ok(HttpLines {
                status: head.status.as_u16(),
                content_type: head.headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or_default().into(),
                host: target.shown.clone(),
                body,
                codec: LinesCodec::new_with_max_length(LINE_LIMIT),
                buffer: BytesMut::new(),
            })
        };
        let late = |_| HttpError::Timeout { host: target.shown.clone(), timeout: time_limit };
        timeout(time_limit, exchange).await.map_err(late)?
    }
}

impl HttpLines {
    /// The next line. The last one needs no line break.
    ///
    /// # Errors
    /// The response has ended or is broken, or no line has arrived within `time_limit`.
    pub async fn next(&mut self, time_limit: Duration) -> Result<String, HttpError> {
        match timeout(time_limit, self.read()).await {
            Ok(line) => {
                line.map_err(|error| HttpError::Exchange { host: self.host.clone(), error: full_text(&*error) })
            }
            Err(_) => Err(HttpError::Timeout { host: self.host.clone(), timeout: time_limit }),
        }
    }

    async fn read(&mut self) -> Result<String, Box<dyn std::error::Error>> {
        loop {
            if let Some(line) = self.codec.decode(&mut self.buffer)? {
                return Ok(line);
            }
            let Some(frame) = self.body.frame().await else {
                return Ok(self.codec.decode_eof(&mut self.buffer)?.ok_or("the response has ended")?);
            };
            self.buffer.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
    }
}
