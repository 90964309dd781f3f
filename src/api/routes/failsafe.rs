//! Failsafe mode: GET and POST /failsafe.

use super::{Call, Refusal};
use crate::api::call::Body;
use crate::api::{Reply, Verdict};
use crate::reports::{FailsafeCall, MemberProbe};
use actix_web::web::Payload;

/// GET: the members that a primary without DCS access must call, as last read from the DCS. 502 without a `failsafe`
/// key.
pub fn get(call: &Call<'_>) -> Reply {
    let failsafe = call.snapshot.cluster.as_ref().and_then(|(c, _)| c.failsafe.as_ref());
    failsafe.map_or_else(|| Reply::error(502), |map| Reply::json(200, map))
}

/// POST: a primary without DCS access asks to remain the leader. 502 if failsafe mode is off, 500 with the reason if
/// this member rejects the call.
pub async fn post(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    call.authorize().await?;
    if call.target.parameter(MemberProbe::REHEARSAL).is_some() {
        call.authorized_json(payload, Body::Optional).await?;
        return Ok(Reply::text(200, MemberProbe::ADMITTED));
    }
    if !call.snapshot.settings.global.failsafe_mode {
        return Ok(Reply::error(502));
    }
    let body = call.authorized_json(payload, Body::Required).await?;
    let asked = match FailsafeCall::parse(&body) {
        Ok(asked) => asked,
        Err(error) => return Ok(Reply::text(400, error.to_string())),
    };
    Ok(match call.app.gateway.hear_primary(asked).await {
        Verdict::Accepted(position) => {
            let lsn = position.map(|lsn| ("lsn", lsn.0.to_string()));
            Reply { headers: lsn.into_iter().collect(), ..Reply::text(200, "Accepted") }
        }
        Verdict::Refused(reason) => Reply::text(500, reason),
    })
}
