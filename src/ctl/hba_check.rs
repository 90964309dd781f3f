//! Finds the new pg_hba rules that would not hold for clients of the proxy.

use super::ask;
use super::context::Context;
use crate::cluster::{Checkup, Cluster};
use crate::config::hba::{self, Address, Gap, Policy, Unlisted};
use crate::config::loose::Lines;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::net::IpAddr;

const KEYS: [&str; 4] = ["pg_hba", "pg_hba_primary", "pg_hba_replica", "pg_hba_standby_leader"];

/// The members' local settings, such as `proxy.allowlist`, are not known here.
pub async fn problems(
    context: &Context<'_>,
    cluster: &Cluster,
    before: &Map<String, Value>,
    after: &Map<String, Value>,
) -> Vec<String> {
    let (before, after) = (texts(before), texts(after));
    if before == after {
        return Vec::new();
    }
    let mut members = BTreeSet::new();
    for host in cluster.server_hosts() {
        members.extend(resolve(&host).await.unwrap_or_default());
    }
    let mut new = &gaps(&after, &members).await - &gaps(&before, &members).await;
    // A cluster from `patroni init` has both the proxy and TLS.
    if !new.is_empty() && cluster.enrolled().is_none() {
        let answers = ask::all(context, &cluster.members.iter().collect::<Vec<_>>(), "doctor", ask::TIMEOUT).await;
        let servers = answers.iter().filter_map(|answer| Some(answer.read::<Checkup>()?.server));
        let proxies: Vec<_> = servers.filter(|server| server.proxy_hba_gaps.is_some()).collect();
        let has_tls = proxies.iter().any(|server| server.settings.get("ssl").is_none_or(|ssl| ssl != "off"));
        new.retain(|gap| !proxies.is_empty() && (has_tls || !gap.needs_tls));
    }
    new.into_iter().map(|gap| format!("pg_hba: {}", gap.text)).collect()
}

fn texts(data: &Map<String, Value>) -> Vec<String> {
    let text = |key| Some(Lines::deserialize(data.get("postgresql")?.get(key)?).ok()?.0.join("\n"));
    KEYS.into_iter().filter_map(text).collect()
}

async fn gaps(texts: &[String], members: &BTreeSet<IpAddr>) -> BTreeSet<Gap> {
    let mut gaps = BTreeSet::new();
    for text in texts {
        let mut rules = hba::rules(text).unwrap_or_else(|error| {
            gaps.insert(Gap {
                text: format!("{error}, so the proxy would not load the rules"),
                needs_tls: false,
                advice: None,
            });
            Vec::new()
        });
        for rule in &mut rules {
            if let Address::Host(name, addresses) = &mut rule.address {
                *addresses = resolve(name).await;
            }
        }
        let policy = Policy::new(rules, Unlisted::Auto, members);
        gaps.extend(members.iter().flat_map(|member| policy.gaps(*member, &[])));
    }
    gaps
}

async fn resolve(host: &str) -> Option<Vec<IpAddr>> {
    let found = tokio::time::timeout(ask::TIMEOUT, tokio::net::lookup_host((host, 0))).await.ok()?.ok()?;
    Some(found.map(|address| address.ip()).collect())
}
