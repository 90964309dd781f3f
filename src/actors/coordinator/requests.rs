//! REST API requests that wait for a decision of the rules.

use crate::ha::{PendingRequest, Request, RequestId, Response, ResponseKind};
use crate::types::Mono;
use tokio::sync::oneshot;

/// Maximum number of open requests. Further ones are rejected.
const MOST: usize = 64;

/// Open requests, oldest first.
#[derive(Debug, Default)]
pub(super) struct Requests {
    last_id: u64,
    open: Vec<(PendingRequest, oneshot::Sender<Response>)>,
}

impl Requests {
    /// Queues a request. Returns `false` if it was rejected, in which case the response has been sent.
    pub(super) fn add(&mut self, request: Request, at: Mono, response: oneshot::Sender<Response>) -> bool {
        if self.open.len() >= MOST {
            let text = "too many requests are waiting".to_owned();
            send(response, Response { kind: ResponseKind::NotDone, text });
            return false;
        }
        self.last_id += 1;
        self.open.push((PendingRequest { id: RequestId(self.last_id), request, at }, response));
        true
    }

    pub(super) fn pending(&self) -> Vec<PendingRequest> {
        self.open.iter().map(|(request, _)| request.clone()).collect()
    }

    /// Sends the responses and removes their requests.
    pub(super) fn settle(&mut self, responses: Vec<(RequestId, Response)>) {
        for (id, response) in responses {
            if let Some(at) = self.open.iter().position(|(request, _)| request.id == id) {
                send(self.open.remove(at).1, response);
            }
        }
    }
}

fn send(channel: oneshot::Sender<Response>, response: Response) {
    if channel.send(response).is_err() {
        tracing::debug!("the REST request was abandoned before its response");
    }
}
