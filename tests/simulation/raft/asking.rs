//! Which node an agent's client sends its requests to.

use async_trait::async_trait;
use patroni::clock::Clock;
use patroni::dcs::failover::Retries;
use patroni::dcs::raft::protocol::{Envelope, Failure, Request, Response};
use patroni::dcs::raft::{Client, Service, Transport, TransportError};
use std::sync::Arc;
use std::time::Duration;

/// The local node, whose disk is full.
struct Still;

#[async_trait]
impl Service for Still {
    async fn serve(&self, _: Envelope) -> Response {
        Response::Failed(Failure::NotDone("it stands still".to_owned()))
    }
}

/// A partner that works.
struct Partner;

#[async_trait]
impl Transport for Partner {
    async fn ask(&self, _: &str, _: &Envelope) -> Result<Response, TransportError> {
        Ok(Response::Done)
    }
}

#[tokio::test]
async fn a_node_that_stands_still_does_not_use_up_the_only_try() {
    let client = Client::new(Some(Arc::new(Still)), Arc::new(Partner), vec!["b".to_owned()], 0, Clock::system());
    let time_limit = Duration::from_millis(900);
    let response = client.ask(Request::Status, Retries::OneRound, time_limit).await;
    assert!(matches!(response, Ok(Response::Done)), "{response:?}");
}
