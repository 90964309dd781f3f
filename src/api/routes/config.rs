//! The dynamic configuration: GET, PATCH and PUT /config.

use super::rights::Action;
use super::{Call, Refusal, info, refusal};
use crate::api::Reply;
use crate::api::call::Body;
use crate::cluster::logins::LoginRole;
use crate::cluster::{Cluster, PgState};
use crate::config;
use crate::config::hba::{Change, Unlisted};
use crate::config::masked::{masked, unmask};
use crate::dcs::DcsError;
use crate::ha::backup::keep_secrets;
use crate::reports::audit::ConfigChange;
use actix_web::web::Payload;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for the first configuration of a new cluster, and how often it checks.
const INITIALIZATION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

/// GET: returns the configuration, or 502 if the DCS has none. Only a caller who may change it sees its secrets.
pub async fn get(call: &Call<'_>) -> Result<Reply, Refusal> {
    let cluster = initialized(call, info::latest(call).await?).await?;
    let Some(config) = &cluster.config else { return Ok(Reply::error(502)) };
    let may_change = call.authenticate().await.is_ok_and(|caller| caller.role == LoginRole::Admin);
    Ok(if may_change { Reply::json(200, &config.data) } else { Reply::json(200, &masked(&config.data)) })
}

/// PATCH: merges objects, and null removes a key. 409 on a concurrent change.
pub async fn patch(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let mut request = call.authorized_json(payload, Body::Required).await?;
    let cluster = initialized(call, info::load(call).await?).await?;
    let Some(config) = &cluster.config else { return Ok(Reply::error(503)) };
    unmask(&mut request, &config.data).map_err(|reason| refusal(400, reason))?;
    let mut data = (*config.data).clone();
    if config::patch(&mut data, &request) {
        keep_secrets(&cluster, &mut data);
        check_rules(call, &cluster, &data).await?;
        note_change(call, &config.data, &data);
        let written = call.app.gateway.write_config(data.clone(), Some(config.revision)).await;
        if let Err(error) = written {
            return Ok(not_written(&error, 409));
        }
    } else {
        call.drop_entry();
    }
    call.wake();
    Ok(Reply::json(200, &data))
}

/// PUT: replaces the configuration unconditionally.
pub async fn put(call: &Call<'_>, payload: Payload) -> Result<Reply, Refusal> {
    let mut request = call.authorized_json(payload, Body::Required).await?;
    let cluster = initialized(call, info::load(call).await?).await?;
    let stored = cluster.config.as_ref().map(|config| Arc::clone(&config.data)).unwrap_or_default();
    unmask(&mut request, &stored).map_err(|reason| refusal(400, reason))?;
    keep_secrets(&cluster, &mut request);
    let same = cluster.config.as_ref().is_some_and(|config| config::same(&request, &config.data));
    if same {
        call.drop_entry();
    } else {
        check_rules(call, &cluster, &request).await?;
        note_change(call, &stored, &request);
        if let Err(error) = call.app.gateway.write_config(request.clone(), None).await {
            return Ok(not_written(&error, 502));
        }
        call.wake();
    }
    Ok(Reply::json(200, &request))
}

fn note_change(call: &Call<'_>, before: &Map<String, Value>, after: &Map<String, Value>) {
    let ConfigChange { detail, transition } = ConfigChange::between(before, after);
    call.amend_entry(|pending| {
        // A pause needs no details.
        if pending.entry.action == Action::EditConfig.name() {
            pending.entry.detail = detail;
        }
        pending.config = Some(transition);
    });
}

/// Refuses invalid parameter names, and pg_hba rules that are invalid or would open this member's proxy to clients
/// that they do not admit.
async fn check_rules(call: &Call<'_>, cluster: &Cluster, after: &Map<String, Value>) -> Result<(), Refusal> {
    let before = cluster.config.as_ref().map(|config| Arc::clone(&config.data)).unwrap_or_default();
    config::parameters::check_new_names(&before, after).map_err(|reason| refusal(400, reason))?;
    let Some(mut change) =
        Change::between(&before, after, call.snapshot.server.version).map_err(|reason| refusal(400, reason))?
    else {
        return Ok(());
    };
    if call.snapshot.settings.proxy.client_check() != Some(Unlisted::Auto) {
        return Ok(());
    }
    change.resolve(cluster.server_hosts(), crate::net::Names::addresses_of).await;
    // A long file must not delay health checks.
    let review = tokio::task::spawn_blocking(move || change.check_auto()).await;
    review.map_err(|error| refusal(500, error.to_string()))?.map_err(|reason| refusal(400, reason))
}

/// A bootstrapped or adopted server is reported as running shortly before its agent writes the cluster's keys. Waits for
/// them, so that a client can configure the cluster as soon as it sees that state.
async fn initialized(call: &Call<'_>, cluster: Arc<Cluster>) -> Result<Arc<Cluster>, Refusal> {
    let is_pending = |cluster: &Cluster| cluster.config.is_none() || cluster.initialize.as_deref() == Some("");
    if call.snapshot.server.state != PgState::Running || !cluster.is_without_past() || !is_pending(&cluster) {
        return Ok(cluster);
    }
    // An agent that adopts a server writes the configuration in the cycle after it has taken the lock.
    call.wake();
    let written = async {
        loop {
            tokio::time::sleep(POLL).await;
            let cluster = info::load(call).await?;
            if !is_pending(&cluster) {
                return Ok(cluster);
            }
        }
    };
    match tokio::time::timeout(INITIALIZATION_TIMEOUT, written).await {
        Ok(result) => result,
        Err(_) => Ok(cluster),
    }
}

fn not_written(error: &DcsError, code: u16) -> Reply {
    tracing::warn!("the configuration was not written: {error}");
    match error {
        DcsError::TooLarge(reason) => Reply::bad_body(reason),
        _ => Reply::error(code),
    }
}
