//! /incidents, and the record of who has asked for a change.

use super::table::Route;
use super::{CLIENT_ADDRESS, Call, Refusal, refusal};
use crate::api::Reply;
use crate::api::allowlist::MembersCount;
use crate::api::call::Body;
use crate::diagnosis::incident::{Cause, Fact, Note, incidents, parse_notes};
use crate::types::Wall;
use actix_web::web::Payload;
use serde_json::json;
use std::net::IpAddr;

/// The endpoints that members call on each other. They change nothing that an operator has set.
const INTERNAL: [&str; 10] =
    ["wake", "wakeup", "failsafe", "pg_hba", "pgbouncer", "incidents", "parcel", "probe", "citus", "mpp"];

/// GET returns the incidents and their notes. POST first adds the notes of another member.
pub async fn handle(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let (gateway, scope) = (&call.app.gateway, &call.snapshot.settings.scope);
    if call.request.method() == "POST" {
        call.authorize(MembersCount::AsConfigured).await?;
        let body = call.json(payload, Body::Required).await?;
        let notes = body.get("notes").filter(|_| body.get("scope") == Some(&json!(scope)));
        gateway.add_notes(parse_notes(notes.ok_or_else(|| refusal(400, "notes of this scope are required"))?), false);
    }
    let notes = gateway.notes();
    Ok(Reply::json(200, &json!({"scope": scope, "incidents": incidents(&notes), "notes": notes})))
}

/// The login and the address of an authorized client.
fn caller(call: &Call<'_>) -> String {
    let login = call.snapshot.settings.restapi.authentication.as_ref();
    let login = login.map(|login| format!("{} from ", login.username)).unwrap_or_default();
    let viewer = call.header(CLIENT_ADDRESS).and_then(|address| address.parse::<IpAddr>().ok());
    let viewer = viewer.map(|address| format!(" for {address}")).unwrap_or_default();
    format!("{login}{}{viewer}", call.address_text())
}

/// Logs an authorized request once. Refused and malformed ones change nothing, and must not fill the log.
pub(super) fn log_caller(call: &Call<'_>) {
    let (method, endpoint) = (call.request.method(), call.target.endpoint());
    if INTERNAL.contains(&endpoint) || !call.is_authorized.get() || call.is_logged.replace(true) {
        return;
    }
    // The page names its action in a parameter.
    let action = call.target.parameter("endpoint").filter(|_| endpoint == "ui");
    let path = action.map_or(endpoint.to_owned(), |action| format!("ui ({})", action.escape_debug()));
    tracing::info!("{method} /{path} requested by {}", caller(call));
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
        call.app.gateway.add_notes(vec![Note { at, member, fact: Fact::Requested { cause, by: caller(call) } }], true);
    }
}
