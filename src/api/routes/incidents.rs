//! /incidents, and the note of who has asked for a change of the leader.

use super::table::Route;
use super::{Call, Refusal, refusal};
use crate::api::Reply;
use crate::api::call::Body;
use crate::diagnosis::incident::{Cause, Fact, Note, incidents, parse_notes};
use crate::types::Wall;
use actix_web::web::Payload;
use serde_json::json;

/// The incidents and their notes.
pub fn get(call: &Call<'_>) -> Reply {
    let notes = call.app.gateway.notes();
    Reply::json(200, &json!({"scope": call.snapshot.settings.scope, "incidents": incidents(&notes), "notes": notes}))
}

/// Adds the notes of another member, and then responds like GET.
pub async fn post(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let body = call.authorized_json(payload, Body::Required).await?;
    let notes = body.get("notes").filter(|_| body.get("scope") == Some(&json!(call.snapshot.settings.scope)));
    let notes = notes.ok_or_else(|| refusal(400, "notes of this scope are required"))?;
    call.app.gateway.add_notes(parse_notes(notes), false);
    Ok(get(call))
}

/// Notes a request that was carried out, scheduled, or may still take effect.
pub(super) fn note_request(call: &Call<'_>, route: Route, reply: &Reply, at: Wall) {
    let (snapshot, member) = (&call.snapshot, call.snapshot.settings.name.clone());
    let cause = match route {
        Route::Switchover => Cause::Switchover,
        Route::Failover => Cause::ManualFailover,
        Route::Restart if snapshot.lease_until.is_some() => Cause::Restart,
        _ => return,
    };
    if matches!(reply.code, 200 | 202 | 503) {
        call.app
            .gateway
            .add_notes(vec![Note { at, member, fact: Fact::Requested { cause, by: call.caller_text() } }], true);
    }
}
