//! GET and POST /audit.

use super::{Call, Refusal, refusal};
use crate::api::Reply;
use crate::api::audit::Exchange;
use crate::api::call::Body;
use crate::reports::audit::{Entry, Report};
use actix_web::web::Payload;
use serde::Deserialize;
use serde_json::{Value, json};

/// The record, oldest first.
pub async fn get(call: &Call<'_>) -> Result<Reply, Refusal> {
    call.authorize().await?;
    Ok(Reply::json(200, &json!({"scope": call.snapshot.settings.scope, "entries": call.app.gateway.audit().entries()})))
}

/// Takes the report of a command, or exchanges entries with another member.
pub async fn post(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let body = Value::from(call.authorized_json(payload, Body::Required).await?);
    let (log, scope) = (call.app.gateway.audit(), &call.snapshot.settings.scope);
    if let Ok(Report { id, kind, action, detail, result, config }) = Report::deserialize(&body["report"]) {
        log.add(Entry { id, kind, result, ..call.entry(&action, detail) }, config);
        return Ok(Reply::json(200, &json!({"scope": scope})));
    }
    let theirs = Exchange::deserialize(body).ok().filter(|theirs| theirs.scope == *scope);
    let theirs = theirs.ok_or_else(|| refusal(400, "a report, or entries of this scope, are required"))?;
    log.merge(theirs.entries);
    Ok(Reply::json(200, &log.offer(scope, Some(&theirs.known))))
}
