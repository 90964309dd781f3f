//! POST /pgbouncer: the leader is about to stop, and asks this member to pause its pools.

use super::{Call, Refusal};
use crate::api::Reply;
use crate::api::call::Body;
use actix_web::web::Payload;

/// 200 when the pools are idle or there are none, else 503 with the reason.
pub async fn post(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let body = call.authorized_json(payload, Body::Required).await?;
    let leader = body.get("leader").and_then(|name| name.as_str());
    let Some(leader) = leader.filter(|name| !name.is_empty() && !name.contains(char::is_control)) else {
        return Ok(Reply::text(400, "leader must be the name of the member that stops"));
    };
    Ok(match call.app.gateway.pause_pools(leader.to_owned()).await {
        Ok(()) => Reply::text(200, "OK"),
        Err(reason) => Reply::text(503, reason),
    })
}
