//! REST API requests that wait for a decision of the rules.

use crate::ha::{Answer, AnswerKind, PendingRequest, Request, RequestId};
use crate::types::Mono;
use tokio::sync::oneshot;

/// Maximum number of open requests. Further ones are rejected.
const MOST: usize = 64;

/// Open requests, oldest first.
#[derive(Debug, Default)]
pub(super) struct Requests {
    last_id: u64,
    open: Vec<(PendingRequest, oneshot::Sender<Answer>)>,
}

impl Requests {
    /// Queues a request. Returns `false` if it was rejected, in which case the response has been sent.
    pub(super) fn add(&mut self, request: Request, at: Mono, answer: oneshot::Sender<Answer>) -> bool {
        if self.open.len() >= MOST {
            let text = "too many requests are waiting".to_owned();
            send(answer, Answer { kind: AnswerKind::NotDone, text });
            return false;
        }
        self.last_id += 1;
        self.open.push((PendingRequest { id: RequestId(self.last_id), request, at }, answer));
        true
    }

    pub(super) fn pending(&self) -> Vec<PendingRequest> {
        self.open.iter().map(|(request, _)| request.clone()).collect()
    }

    /// Sends the responses and removes their requests.
    pub(super) fn settle(&mut self, answers: Vec<(RequestId, Answer)>) {
        for (id, answer) in answers {
            if let Some(at) = self.open.iter().position(|(request, _)| request.id == id) {
                send(self.open.remove(at).1, answer);
            }
        }
    }
}

fn send(channel: oneshot::Sender<Answer>, answer: Answer) {
    if channel.send(answer).is_err() {
        tracing::debug!("the REST request was abandoned before its response");
    }
}
