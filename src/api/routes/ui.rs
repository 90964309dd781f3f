//! The page at /ui, its data, and the actions of its buttons.

use super::caller::Caller;
use super::rights::Action;
use super::table::{Route, Ui};
use super::{CLIENT_ADDRESS, CLIENT_CERTIFICATE, Call, Refusal};
use crate::api::call::Body;
use crate::api::ui::collect::{Destination, own_status};
use crate::api::ui::history::{Event, Kind};
use crate::api::ui::{origin, page};
use crate::api::{MemberRequest, Reply};
use crate::cluster::{Member, MemberId};
use crate::reports::audit::Entry;
use actix_web::web::Payload;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// After this timeout the other member still continues the action.
const ACTION_TIMEOUT: Duration = Duration::from_secs(120);

/// The endpoints that the page may call, with their methods.
const ACTIONS: [(&str, &str, Route); 4] = [
    ("switchover", "POST", Route::Switchover),
    ("restart", "POST", Route::Restart),
    ("reinitialize", "POST", Route::Reinitialize),
    ("config", "PATCH", Route::PatchConfig),
];

/// The buttons of the page.
const BUTTONS: [(&str, Action); 5] = [
    ("switchover", Action::Switchover),
    ("restart", Action::Restart),
    ("reinitialize", Action::Reinitialize),
    ("pause", Action::Pause),
    ("resume", Action::Resume),
];
/// The page shows the newest entries of the audit record.
const SHOWN_ENTRIES: usize = 100;

/// Handles a request under /ui.
pub async fn handle(call: &Call<'_>, route: Ui, payload: Payload) -> Reply {
    let result = match route {
        Ui::Page => Ok(page::reply(&call.snapshot)),
        Ui::Member => Ok(Reply::json(200, &own_status(call.app.gateway.as_ref()).await)),
        Ui::State => state(call).await,
        Ui::History => history(call).await,
        Ui::Login => login(call).await,
        Ui::Action => action(call, payload).await,
    };
    let mut reply = result.unwrap_or_else(|refusal| *refusal);
    // Messages may contain member names, so they must not be rendered as HTML.
    if reply.content_type == Some("text/html") {
        reply.content_type = Some("text/plain; charset=utf-8");
    }
    // After a challenge the browser would store the password, and add it to requests that other sites make.
    reply.headers.retain(|(name, _)| *name != "WWW-Authenticate");
    let headers = [
        ("Cache-Control", "no-store"),
        ("X-Content-Type-Options", "nosniff"),
        ("Cross-Origin-Resource-Policy", "same-origin"),
    ];
    reply.headers.extend(headers.map(|(name, value)| (name, value.to_owned())));
    reply
}

/// Records an authorized request that failed in the history.
pub fn record_refusal(call: &Call<'_>, route: Route, reply: &Reply) {
    let what = match route {
        Route::Switchover => "could not do a switchover",
        Route::Failover => "could not do a failover",
        Route::Restart => "could not do a restart",
        Route::Reinitialize => "could not reinitialize",
        _ => return,
    };
    if reply.code >= 400 {
        let gateway = &call.app.gateway;
        gateway.record(Event::new(
            gateway.clock().wall(),
            Kind::Refusal,
            &call.snapshot.settings.name,
            what,
            &reply.body,
        ));
    }
}

fn refuse(code: u16, text: impl Into<String>) -> Refusal {
    Box::new(Reply::text(code, text))
}

fn busy() -> Refusal {
    refuse(429, "too many viewers: try again, or open the page of another member")
}

fn json_reply(body: String) -> Reply {
    Reply { content_type: Some("application/json"), ..Reply::text(200, body) }
}

async fn state(call: &Call<'_>) -> Result<Reply, Refusal> {
    let _permit = call.app.ui.admit().ok_or_else(busy)?;
    call.app.ui.overview().await.map(json_reply).ok_or_else(busy)
}

async fn history(call: &Call<'_>) -> Result<Reply, Refusal> {
    let _permit = call.app.ui.admit().ok_or_else(busy)?;
    match call.app.ui.history(destination(call).await?).await.map(|response| response.result) {
        Some(Ok(response)) if response.status == 200 => Ok(json_reply(response.text())),
        _ => Err(refuse(502, "that member does not respond or keeps no history")),
    }
}

/// The member named by the `member` and `group` parameters; this member by default.
async fn destination(call: &Call<'_>) -> Result<Destination, Refusal> {
    let unknown = || refuse(404, "no such member: check the parameters member and group");
    let group = call.target.parameter("group").map(str::parse).transpose().map_err(|_| unknown())?;
    call.app.ui.find(group, call.addressee()).await.ok_or_else(unknown)
}

/// The page repeats this request while it is logged in, so it has all that depends on the login.
async fn login(call: &Call<'_>) -> Result<Reply, Refusal> {
    let caller = authenticate(call).await?;
    call.authorize().await?;
    let permitted = BUTTONS.iter().filter(|(_, action)| action.needs(&Map::new()).0 <= caller.role);
    let entries = call.app.gateway.audit().entries();
    let shown = |entry: &Entry| json!({"id": entry.id, "at": entry.at, "kind": entry.kind, "who": entry.who, "what": entry.what(), "result": entry.outcome()});
    let may = Vec::from_iter(permitted.map(|(button, _)| button));
    let audit = Vec::from_iter(entries.iter().rev().take(SHOWN_ENTRIES).map(shown));
    Ok(Reply::json(200, &json!({"login": caller.login, "role": caller.role, "may": may, "audit": audit})))
}

async fn authenticate<'c>(call: &'c Call<'_>) -> Result<&'c Caller, Refusal> {
    if call.snapshot.settings.restapi.authentication.is_none() {
        return Err(refuse(403, "the page is read-only: set restapi.authentication to allow actions"));
    }
    if !origin::is_own_page(|name| call.header(name)) {
        return Err(refuse(403, "only this member's own page may send this request; a proxy must pass Host on"));
    }
    call.authenticate().await
}

async fn action(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    authenticate(call).await?;
    let known = ACTIONS.into_iter().find(|(endpoint, ..)| call.target.parameter("endpoint") == Some(endpoint));
    let (endpoint, method, route) =
        known.ok_or_else(|| refuse(400, "endpoint must be switchover, restart, reinitialize or config"))?;
    let origin = match destination(call).await? {
        Destination::Local => return call.handle(route, payload).await,
        Destination::Remote(origin) => {
            origin.ok_or_else(|| refuse(502, "the DCS has no usable api_url for that member"))?
        }
    };
    // The other member may need no password, so the role is checked here too.
    call.route.set(route);
    let body = Value::Object(call.authorized_json(payload, Body::Optional).await?).to_string();
    let member = call.snapshot.cluster.as_ref().and_then(|(cluster, _)| cluster.member(call.addressee()));
    if !member.is_some_and(Member::runs_python) {
        call.drop_entry();
    }
    // The other member checks the viewer's password, address and certificate against its own settings.
    let client = call.client();
    let mut headers = vec![
        ("Authorization", client.authorization.unwrap_or_default()),
        ("Content-Type", "application/json".to_owned()),
        (CLIENT_ADDRESS, call.address_text()),
        (CLIENT_CERTIFICATE, client.certificate.to_string()),
    ];
    headers.extend(MemberId::new(call.addressee(), Some(&call.snapshot.settings.scope)).headers());
    let url = format!("{origin}/{endpoint}");
    tracing::info!("forwarding {method} {url} for {}", call.address_text());
    match call.app.gateway.ask_member(MemberRequest { method, url, headers, body, timeout: ACTION_TIMEOUT }).await {
        Ok(response) if response.status == 401 && call.caller.get().is_some_and(|caller| caller.is_named) => {
            let (name, reason) = (call.addressee(), response.text());
            Err(refuse(
                403,
                format!(
                    "{name} refused this login ({reason}); Python Patroni and agents before 0.8 accept only the cluster's own"
                ),
            ))
        }
        Ok(response) if matches!(response.status, 401 | 403) => {
            Err(refuse(403, format!("that member refused the request ({}): log in at {origin}/ui", response.text())))
        }
        Ok(response) => Ok(Reply::text(response.status, response.text())),
        Err(reason) => Err(refuse(502, format!("{reason}; check the state of that member before you try again"))),
    }
}
