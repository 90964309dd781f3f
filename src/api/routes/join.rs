//! GET and POST /join, for `patroni join`. They exist only in a cluster that `patroni init` created. The token replaces
//! the API's login.

use super::operation::can_take_part;
use super::rights::Action;
use super::{Call, Refusal, info, refusal};
use crate::api::Reply;
use crate::api::call::{Body, read_json};
use crate::cluster::Cluster;
use crate::cluster::defaults::sizes_in;
use crate::cluster::membership::{Membership, WAL_LIMIT};
use crate::config::settings::WebhookFormat;
use crate::dcs::DcsError;
use crate::membership::join::{self, Applicant, Description, Reception, Request, Step};
use crate::membership::token::JoinToken;
use crate::membership::{self, MembershipError, State, pki};
use crate::reports::audit::Entry;
use crate::types::Mono;
use actix_web::web::Payload;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// The members change the key too, so a request is applied again after a conflict.
const TRIES: usize = 20;
/// The failed attempts that are allowed within [`WINDOW`], for one address and for all.
const PER_ADDRESS: usize = 5;
const IN_TOTAL: usize = 200;
const WINDOW: Duration = Duration::from_secs(60);

/// The recent attempts that have not shown a valid token.
#[derive(Default)]
pub struct Attempts(Mutex<VecDeque<(Option<IpAddr>, Mono)>>);

impl Attempts {
    /// Counts an attempt before its token is checked, so that concurrent requests cannot exceed the limit. Returns
    /// whether it is allowed.
    fn begin(&self, address: Option<IpAddr>, now: Mono) -> bool {
        let mut recent = self.0.lock();
        recent.retain(|(_, at)| now.since(*at) < WINDOW);
        let is_allowed =
            recent.len() < IN_TOTAL && recent.iter().filter(|(of, _)| *of == address).count() < PER_ADDRESS;
        if is_allowed {
            recent.push_back((address, now));
        }
        is_allowed
    }

    fn withdraw(&self, address: Option<IpAddr>, begun: Mono) {
        let mut recent = self.0.lock();
        if let Some(at) = recent.iter().position(|attempt| *attempt == (address, begun)) {
            recent.remove(at);
        }
    }
}

/// This member's state and the certificates of its CA file.
async fn files(call: &Call<'_>) -> Result<(State, String), Refusal> {
    let dir = call.snapshot.settings.membership.dir.clone().unwrap_or_default();
    let reading = tokio::task::spawn_blocking(move || {
        let state = State::require(&dir)?;
        let authorities = pki::certificates(&membership::read(&membership::authority_file(&state, &dir))?)?;
        Ok::<_, MembershipError>((state, authorities))
    });
    let reason = match tokio::time::timeout(DISK_TIMEOUT, reading).await {
        Ok(Ok(Ok(files))) => return Ok(files),
        Ok(Ok(Err(error))) => error.to_string(),
        _ => "timed out".to_owned(),
    };
    tracing::error!("The files for a join request cannot be read: {reason}");
    Err(refusal(503, "this member cannot read its files; see its log, or join through another member"))
}

pub async fn handle(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    if call.request.method() == "GET" {
        return Ok(Reply::json(200, &json!({"authorities": files(call).await?.1})));
    }
    call.check_origin()?;
    let address = call.request.peer_addr().map(|address| address.ip());
    let allowlist = &call.app.allowlist;
    if !allowlist.admits(address, &call.snapshot, crate::api::allowlist::MembersCount::AsConfigured).await {
        return Err(refusal(403, "this host is not in restapi.allowlist; add it there"));
    }
    let begun = call.now();
    if !call.app.join_attempts.begin(address, begun) {
        return Err(refusal(429, "too many failed attempts; try again in a minute"));
    }
    let request = read_json(call.request, payload, &call.app.uploads, Body::Required, &call.snapshot.settings.restapi);
    let request = serde_json::from_value::<Request>(request.await?.into());
    let request =
        request.map_err(|_| refusal(400, "the body is not a join request; use the same version of patroni"))?;
    let cluster = info::load(call).await.inspect_err(|_| call.app.join_attempts.withdraw(address, begun))?;
    let membership = authorized(call, &cluster, &request.token)?;
    call.app.join_attempts.withdraw(address, begun);
    let major = call.snapshot.server.facts.data_dir.major();
    let major = major.ok_or_else(|| refusal(503, "this member has no data yet; join through another member"))?;
    match &request.step {
        Step::Describe => Ok(Reply::json(200, &describe(call, &cluster, membership, major))),
        Step::Check { host } | Step::Join { host } => admit(call, &request, host, major).await.inspect_err(|reply| {
            tracing::warn!("Refused the join request from {}: {}", call.address_text(), reply.body);
        }),
    }
}

fn authorized<'c>(call: &Call<'_>, cluster: &'c Cluster, token: &str) -> Result<&'c Membership, Refusal> {
    let membership = cluster.enrolled().ok_or_else(|| refusal(503, "the cluster is not ready; try again"))?;
    let token = JoinToken::parse(token).ok_or("the token is malformed");
    token.and_then(|token| token.check(membership, call.app.gateway.clock().wall())).map_err(|reason| {
        tracing::warn!("Refused the join request from {}: {reason}", call.address_text());
        refusal(403, format!("{reason}; get a new one with `patronictl token create` on a member"))
    })?;
    Ok(membership)
}

fn describe(call: &Call<'_>, cluster: &Cluster, membership: &Membership, major: u32) -> Description {
    let settings = &call.snapshot.settings;
    let running = membership.servers().filter(|(name, _)| cluster.member(name).is_some_and(|it| it.is_running()));
    let mut sizes = cluster.config.as_ref().map(|config| sizes_in(&config.data)).unwrap_or_default();
    Description {
        wal_limit: sizes.remove(WAL_LIMIT),
        sizes,
        adoption: join::Adoption::of(cluster, membership),
        session_port: settings.proxy.session_listen.as_ref().map(|(_, port)| *port),
        unlisted_clients: settings.proxy.unlisted_clients,
        vip: membership.vip,
        knows_roles: true,
        scope: settings.scope.clone(),
        namespace: settings.namespace.clone(),
        major,
        superuser: membership.superuser.clone(),
        adopted: membership.adopted,
        own_certificates: membership.authority.is_none(),
        dcs: (settings.store.name() != "raft").then(|| (settings.store.name().to_owned(), settings.store.as_written())),
        members: running.map(|(name, member)| (name.clone(), member.address.clone(), member.ports)).collect(),
    }
}

/// Any server may become the leader, and must then post the incidents.
async fn webhook(call: &Call<'_>) -> Option<join::Webhook> {
    let own = &call.snapshot.settings.webhook;
    let format = match own.format {
        WebhookFormat::Json => "json",
        WebhookFormat::Slack => "slack",
        WebhookFormat::Alertmanager => "alertmanager",
    };
    let headers = own.headers.iter().map(|(name, value)| (name.as_str(), String::from_utf8_lossy(value.as_bytes())));
    let headers: BTreeMap<_, _> = headers.collect();
    let section =
        json!({"url": own.url.as_ref()?.reveal(), "format": format, "headers": headers, "use_proxy": own.use_proxy});
    let authorities = match &own.cacert {
        Some(file) => {
            let text = tokio::time::timeout(DISK_TIMEOUT, tokio::fs::read_to_string(file)).await.ok()?.ok()?;
            // The file can have a private key too.
            Some(pki::certificates(&text).ok()?)
        }
        None => None,
    };
    Some(join::Webhook { section, authorities })
}

async fn admit(call: &Call<'_>, request: &Request, host: &Applicant, major: u32) -> Result<Reply, Refusal> {
    let now = call.app.gateway.clock().wall();
    for _ in 0..TRIES {
        let cluster = info::load(call).await?;
        let membership = authorized(call, &cluster, &request.token)?;
        // Read after the key, so that the secrets are at least as new.
        let (state, authorities) = files(call).await?;
        let reception =
            Reception { cluster: &cluster, membership, state: &state, authorities: &authorities, major, now };
        let mut welcome = reception.admit(host).map_err(|reason| refusal(412, reason))?;
        if !host.purpose.is_default() {
            // An older agent would drop the role from the key.
            let others = cluster.members.iter().filter(|member| member.name != state.name.as_str());
            let asked = others
                .map(|it| can_take_part(call, it.name.as_str(), it.data.api_url.as_deref().unwrap_or_default(), "set"));
            join_all(asked).await.into_iter().collect::<Result<(), _>>().map_err(|reason| refusal(412, reason))?;
        }
        if matches!(request.step, Step::Check { .. }) {
            let closed = |reason| refusal(412, format!("{} {reason}; open that port in the firewall", state.name));
            return join::reach(&host.address, &host.ports)
                .await
                .map(|()| Reply::json(200, &json!({})))
                .map_err(closed);
        }
        match call.app.gateway.write_membership(welcome.membership.clone()).await {
            Ok(()) => {
                let id = request.token.split('.').next().unwrap_or_default().trim();
                tracing::info!(
                    "{} ({}) has joined with token {id}, from {}",
                    host.name,
                    host.address,
                    call.address_text()
                );
                let entry = call.entry(Action::Join.name(), format!("{} ({})", host.name, host.address));
                call.begin_entry(Entry { who: format!("token {id} from {}", call.address_text()), ..entry });
                call.wake();
                welcome.membership.tokens.clear();
                welcome.webhook = if host.ports.postgres.is_some() { webhook(call).await } else { None };
                return Ok(Reply::json(200, &welcome));
            }
            Err(DcsError::Conflict(_)) => {}
            Err(error) => {
                return Err(refusal(503, format!("the DCS has not confirmed the request ({error}); try again")));
            }
        }
    }
    Err(refusal(409, "the list of members keeps changing; try again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failed_attempts_are_limited_and_only_for_a_minute() {
        let (attempts, at) = (Attempts::default(), |seconds| Mono(Duration::from_secs(seconds)));
        let address = |number: u32| Some(IpAddr::from(number.to_be_bytes()));
        for _ in 0..20 {
            assert!(attempts.begin(address(1), at(0)));
            attempts.withdraw(address(1), at(0));
        }
        assert_eq!((0..20).filter(|_| attempts.begin(address(1), at(1))).count(), PER_ADDRESS);
        assert_eq!((2..1000).filter(|n| attempts.begin(address(*n), at(2))).count(), IN_TOTAL - PER_ADDRESS);
        assert!(!attempts.begin(address(1), at(60)) && attempts.begin(address(1), at(61)));
    }
}
