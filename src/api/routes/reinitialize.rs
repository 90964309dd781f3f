//! POST /reinitialize.

use super::{Call, NOTE_TIMEOUT, Refusal, reply_of};
use crate::api::Reply;
use crate::api::call::Body;
use crate::config::loose::parse_bool;
use crate::ha::Request;
use actix_web::web::Payload;
use serde_json::{Map, Value};

/// Forwards the request to the coordinator, which starts the reinitialization or returns the reason why it cannot.
pub async fn post(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let body = call.authorized_json(payload, Body::Optional).await?;
    tracing::debug!("received reinitialize request: {body:?}");
    Ok(reply_of(call.ask(reinitialization(&body), NOTE_TIMEOUT * 6).await?))
}

/// Parses the body. An invalid flag counts as false.
#[must_use]
pub fn reinitialization(body: &Map<String, Value>) -> Request {
    let flag = |name: &str| body.get(name).and_then(parse_bool).unwrap_or(false);
    // Patroni's manual spells it with a dash.
    let from_leader = flag("from_leader") || flag("from-leader");
    Request::Reinitialize { force: flag("force"), from_leader }
}
