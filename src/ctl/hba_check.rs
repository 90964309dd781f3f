//! Reviews a change of pg_hba under the settings of the members' proxies.

use super::context::Context;
use super::{CtlError, ask};
use crate::cluster::Cluster;
use crate::config::hba::{Change, Review, Unlisted};
use crate::net::Names;
use crate::reports::Checkup;
use crate::types::PgVersion;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Fails for a change that must not be written. The members' `proxy.allowlist` is not known here.
pub async fn review(
    context: &Context<'_>,
    cluster: &Cluster,
    before: &Map<String, Value>,
    after: &Map<String, Value>,
    version: Option<PgVersion>,
) -> Result<Review, CtlError> {
    let refusal = |reason| CtlError::message(format!("The configuration was not changed: {reason}"));
    let mut all = Review::default();
    let Some(mut change) = Change::between(before, after, version).map_err(refusal)? else { return Ok(all) };
    if let Some(membership) = cluster.enrolled().filter(|membership| membership.adopted) {
        all.gaps.extend(Change::agent_lockout(before, after, &membership.superuser));
    }
    let responses = ask::all(context, &cluster.members.iter().collect::<Vec<_>>(), "doctor", ask::LOOK_TIMEOUT).await;
    let servers: Vec<_> = responses.iter().filter_map(|response| Some(response.read::<Checkup>()?.server)).collect();
    let mut settings: BTreeSet<_> = servers.iter().filter_map(|it| it.proxy_unlisted_clients).collect();
    // A cluster from `patroni init` has proxies, even if no agent responds.
    if servers.is_empty() && cluster.enrolled().is_some() {
        settings.insert(Unlisted::Auto);
    }
    if !settings.is_empty() {
        change.resolve(cluster.server_hosts(), Names::addresses_of).await;
    }
    let lacks_tls =
        !servers.is_empty() && servers.iter().all(|it| it.settings.get("ssl").is_some_and(|ssl| ssl == "off"));
    for unlisted in settings {
        let review = change.review(unlisted).map_err(refusal)?;
        all.effects.extend(review.effects);
        all.gaps.extend(review.gaps.into_iter().filter(|gap| !(gap.needs_tls && lacks_tls)));
    }
    Ok(all)
}
