//! Requests for objects that hold no cluster state.

use super::caller::{BODY_LIMIT, Caller};
use super::exchange::{Failure, Request, Response, is_server_trouble, refusal};
use http_body_util::{BodyExt, Limited};
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::timeout;

impl Caller {
    /// Sends a request once. A failure is not logged and does not change the server that the lock's requests use.
    pub(super) async fn ask_once(&self, request: &Request, time: Duration) -> Result<Response, Failure> {
        let sent = self.clock().mono();
        let exchange = async {
            let (head, body) = self.send(request, &mut String::new()).await?.into_parts();
            let body = Limited::new(body, BODY_LIMIT).collect().await;
            Ok((head.status, body.map_err(|error| Failure::Lost(error.to_string()))?.to_bytes()))
        };
        let (status, body) = timeout(time, exchange).await.map_err(|_| Failure::Lost("timed out".to_owned()))??;
        match status.as_u16() {
            code if status.is_success() || matches!(code, 404 | 409) => {
                Ok(Response { code, body, sent, perhaps_done_before: false })
            }
            // A starting server may not know the token yet.
            code if is_server_trouble(code) || code == 401 => Err(Failure::Lost(refusal(code, &body))),
            code => Err(Failure::Refused(refusal(code, &body))),
        }
    }

    /// Reads an object with [`Caller::ask_once`]. `None` if it does not exist.
    pub(super) async fn fetch<T: DeserializeOwned>(&self, path: &str, time: Duration) -> Result<Option<T>, Failure> {
        let response = self.ask_once(&Request::get(path.to_owned()), time).await?;
        if response.code == 404 {
            return Ok(None);
        }
        response.read().map(Some).map_err(|error| Failure::Lost(error.to_string()))
    }
}
