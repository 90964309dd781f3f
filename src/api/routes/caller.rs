//! Who sends a request, whether that caller may, and the entry that it leaves in the audit record.

use super::rights::Action;
use super::table::Route;
use super::{CLIENT_ADDRESS, CLIENT_CERTIFICATE, Call, Refusal, headers, refusal};
use crate::api::Reply;
use crate::api::access::{self, Client};
use crate::api::allowlist::MembersCount;
use crate::api::call::{self, Body};
use crate::api::tls::Secured;
use crate::api::ui::origin;
use crate::cluster::logins::LoginRole;
use crate::cluster::operation::abridged;
use crate::cluster::{Cluster, json_text};
use crate::config::masked::masked_value;
use crate::reports::audit::{Entry, Kind, Transition, USER_HEADER, decode_user};
use crate::types::secrets;
use actix_web::http::header;
use actix_web::web::Payload;
use serde_json::{Map, Value};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long the check of a named login waits for the DCS, with and without a recent view of it.
const READ_TIMEOUT: Duration = Duration::from_millis(500);
const ONLY_READ_TIMEOUT: Duration = Duration::from_secs(2);
const NO_DCS: &str = "this member has not read the DCS for longer than ttl, so it accepts only the cluster's own \
                      password; try another member";

const MAX_VALUE_BYTES: usize = 500;

/// The values of a request reach the log, the DCS and other people's terminals. Only an admin could write there anyway.
fn is_plain(value: &Value) -> bool {
    match value {
        Value::String(text) => text.len() <= MAX_VALUE_BYTES && !text.contains(char::is_control),
        Value::Array(_) | Value::Object(_) => false,
        Value::Null | Value::Bool(_) | Value::Number(_) => true,
    }
}

/// A client that has passed the checks of the address, the certificate and the password.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    /// `None`: this member needs no password.
    pub login: Option<String>,
    pub role: LoginRole,
    /// It is not the cluster's own login.
    pub is_named: bool,
}

/// The entry of a request that has not ended.
pub(super) struct Pending {
    pub entry: Entry,
    pub config: Option<Transition>,
}

impl Call<'_> {
    pub(super) fn client(&self) -> Client {
        let authorization = self.request.headers().get(header::AUTHORIZATION);
        Client {
            address: self.request.peer_addr().map(|a| a.ip()),
            certificate: self.request.conn_data::<Secured>().is_some_and(|s| s.certificate),
            authorization: authorization.map(|v| String::from_utf8_lossy(v.as_bytes()).into_owned()),
        }
    }

    /// A form on any page can make a browser send a POST, with the browser's address, certificate and stored login.
    pub(super) fn check_origin(&self) -> Result<(), Refusal> {
        let (extra, _) = headers(&self.snapshot.settings.restapi);
        let allowed = extra.iter().rfind(|(name, _)| name.eq_ignore_ascii_case("access-control-allow-origin"));
        if !origin::is_foreign_page(|name| self.header(name), allowed.map(|(_, origin)| origin.as_str())) {
            return Ok(());
        }
        let text = "a page of another origin sent this request: to allow that, name the origin as \
                    Access-Control-Allow-Origin in restapi.http_extra_headers";
        Err(Box::new(Reply::text(403, text)))
    }

    /// Admits a request whose body is ignored.
    pub(super) async fn authorize(&self) -> Result<(), Refusal> {
        self.authenticate().await?;
        self.permit(Action::of(self.route.get(), &self.target, &Map::new()), &Map::new())
    }

    /// Admits a request, and returns its body. The rights depend on that.
    pub(super) async fn authorized_json(&self, payload: Payload, body: Body) -> Result<Map<String, Value>, Refusal> {
        self.authenticate().await?;
        let body =
            call::read_json(self.request, payload, &self.app.uploads, body, &self.snapshot.settings.restapi).await?;
        self.permit(Action::of(self.route.get(), &self.target, &body), &body)?;
        Ok(body)
    }

    /// Finds out who the caller is. That permits nothing yet.
    pub(super) async fn authenticate(&self) -> Result<&Caller, Refusal> {
        if let Some(caller) = self.caller.get() {
            return Ok(caller);
        }
        self.check_origin()?;
        // `allowlist_include_members` does not apply to failsafe calls. Members send the password like any other client.
        let members =
            if self.route.get() == Route::Failsafe { MembersCount::Never } else { MembersCount::AsConfigured };
        let client = self.client();
        access::check_host(&client, &self.app.allowlist, &self.snapshot, members).await?;
        if let Some(address) = self.header(CLIENT_ADDRESS) {
            let certificate = self.header(CLIENT_CERTIFICATE) == Some("true");
            let viewer = Client { address: address.parse().ok(), certificate, authorization: None };
            access::check_host(&viewer, &self.app.allowlist, &self.snapshot, members).await?;
        }
        let caller = self.check_password(client.authorization.as_deref()).await.map_err(|reason| {
            // Many clients try without a password first. The user name is left out, because it can be a password.
            if ![access::MISSING, NO_DCS].contains(&reason) {
                let (who, result) = (self.address_text(), "refused".to_owned());
                let entry = Entry { kind: Kind::FailedLogin, who, result, ..self.entry("login", String::new()) };
                self.app.gateway.audit().add(entry, None);
            }
            access::challenge(reason)
        })?;
        Ok(self.caller.get_or_init(|| caller))
    }

    async fn check_password(&self, header: Option<&str>) -> Result<Caller, &'static str> {
        let (settings, gateway) = (&self.snapshot.settings, &self.app.gateway);
        let admin = |login| Caller { login, role: LoginRole::Admin, is_named: false };
        let Some(own) = &settings.restapi.authentication else { return Ok(admin(None)) };
        let Err(reason) = access::authenticate(own, settings.restapi.alternate_password.as_ref(), header) else {
            return Ok(admin(Some(own.username.clone())));
        };
        let (name, password) = header.and_then(access::named_login).ok_or(reason)?;
        let cluster = self.recent_cluster().await.ok_or(NO_DCS)?;
        let role = gateway.logins().check((&name, &password), (settings, &cluster), gateway.clock().wall())?;
        Ok(Caller { login: Some(name), role, is_named: true })
    }

    /// A new read if the DCS responds, so that a login works and stops working at once. Otherwise one within `ttl`.
    async fn recent_cluster(&self) -> Option<Arc<Cluster>> {
        let recent = || {
            let snapshot = self.app.gateway.snapshot();
            let (cluster, at) = snapshot.cluster.as_ref()?;
            (self.now().since(*at) < snapshot.settings.global.ttl).then(|| Arc::clone(cluster))
        };
        let timeout = if recent().is_some() { READ_TIMEOUT } else { ONLY_READ_TIMEOUT };
        let read = tokio::time::timeout(timeout, self.app.gateway.load_cluster()).await;
        read.ok().and_then(Result::ok).or_else(recent)
    }

    /// Refuses an action that the caller's role does not cover.
    pub(super) fn permit(&self, action: Action, body: &Map<String, Value>) -> Result<(), Refusal> {
        let caller = self.caller.get().ok_or_else(|| access::challenge(access::MISSING))?;
        let (needed, field) = action.needs(body);
        let is_permitted = caller.role >= needed;
        if action.is_change() || !is_permitted {
            let detail = match action {
                Action::Internal => format!("{} /{}", self.request.method(), self.target.endpoint()),
                _ => action.detail(body, self.addressee()),
            };
            let is_first = self.begin_entry(self.entry(action.name(), detail));
            if is_first && is_permitted {
                self.log_request();
            }
        }
        if is_permitted {
            return match body.iter().find(|(_, value)| caller.role < LoginRole::Admin && !is_plain(value)) {
                Some((name, _)) => Err(refusal(
                    400,
                    format!(
                        "{name} must be a single value of up to {MAX_VALUE_BYTES} bytes, without control characters"
                    ),
                )),
                None => Ok(()),
            };
        }
        let field = field.map(|name| format!(" with {}", abridged(name))).unwrap_or_default();
        let (login, role) = (caller.login.as_deref().unwrap_or_default(), caller.role.name());
        Err(refusal(
            403,
            format!("{}{field} needs the role {}, and {login} has the role {role}", action.name(), needed.name()),
        ))
    }

    /// The member that the request is for. An action of the page can name another one.
    pub(super) fn addressee(&self) -> &str {
        let named = self.target.parameter("member").filter(|_| self.target.endpoint() == "ui");
        named.unwrap_or(&self.snapshot.settings.name)
    }

    /// At its beginning, because the entry is logged only at its end.
    fn log_request(&self) {
        let (method, endpoint) = (self.request.method(), self.target.endpoint());
        // The page names its action in a parameter.
        let action = self.target.parameter("endpoint").filter(|_| endpoint == "ui");
        let path = action.map_or(endpoint.to_owned(), |action| format!("ui ({})", action.escape_debug()));
        tracing::info!("{method} /{path} requested by {}", self.caller_text());
    }

    /// The login and the address of the caller.
    pub(super) fn caller_text(&self) -> String {
        let login = self.caller.get().and_then(|caller| caller.login.as_ref());
        let login = login.map(|login| format!("{login} from ")).unwrap_or_default();
        let viewer = self.header(CLIENT_ADDRESS).and_then(|address| address.parse::<IpAddr>().ok());
        let viewer = viewer.map(|address| format!(" for {address}")).unwrap_or_default();
        format!("{login}{}{viewer}", self.address_text())
    }

    /// An entry for this caller, without a result.
    pub(super) fn entry(&self, action: &str, detail: String) -> Entry {
        let caller = self.caller.get();
        // Everybody shares the cluster's own login, so the client's word is better than none. A named login cannot claim to
        // be somebody else.
        let user = self.header(USER_HEADER).filter(|_| caller.is_some_and(|it| !it.is_named)).map(decode_user);
        Entry {
            at: self.app.gateway.clock().wall(),
            who: user.unwrap_or_else(|| self.caller_text()),
            login: caller.and_then(|caller| caller.login.clone()),
            address: Some(self.address_text()),
            member: self.snapshot.settings.name.clone(),
            action: action.to_owned(),
            detail,
            ..Entry::default()
        }
    }

    /// The entry is recorded when the request ends. Returns whether it replaces none.
    pub(super) fn begin_entry(&self, entry: Entry) -> bool {
        self.pending.replace(Some(Pending { entry, config: None })).is_none()
    }

    /// Lets a handler add what only it knows.
    pub(super) fn amend_entry(&self, amend: impl FnOnce(&mut Pending)) {
        if let Some(pending) = self.pending.borrow_mut().as_mut() {
            amend(pending);
        }
    }

    /// For a request that has changed nothing, or that another member records.
    pub(super) fn drop_entry(&self) {
        self.pending.take();
    }

    /// Records the result, and masks the secrets in the reply for every role but `admin`.
    pub(super) fn conclude(&self, mut reply: Reply) -> Reply {
        if let Some(Pending { entry, config }) = self.pending.take() {
            let entry = entry.answered(reply.code, &reply.body);
            let config = config.filter(|_| entry.kind == Kind::Change);
            self.app.gateway.audit().add(entry, config);
        }
        if self.caller.get().is_some_and(|caller| caller.role < LoginRole::Admin) {
            // Not by the content type, which a forwarded reply has lost.
            reply.body = match serde_json::from_str(&reply.body) {
                Ok(value) => json_text(&masked_value(&value)),
                Err(_) => secrets::mask(&reply.body).into_owned(),
            };
        }
        reply
    }
}

/// A client must not evade the record by closing its connection.
impl Drop for Call<'_> {
    fn drop(&mut self) {
        if let Some(Pending { entry, config }) = self.pending.take() {
            let result = "unknown: the connection was closed".to_owned();
            self.app.gateway.audit().add(Entry { result, ..entry }, config);
        }
    }
}
