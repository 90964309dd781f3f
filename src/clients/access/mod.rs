//! Loads this member's pg_hba rules for its proxy, which applies them beside those that each server reports.

mod files;
mod server;

pub use server::ServerRules;

use crate::api::Snapshot;
use crate::clock::Clock;
use crate::config::hba::{Address, Gap, Policy, Rule, Unlisted};
use crate::config::settings::Proxy;
use crate::config::{PgRole, Settings};
use crate::net::Names;
use crate::postgres::configuration::parameters::Parameters;
use crate::types::address::{bare, split_port};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Files and host names change without notice.
const REREAD: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policies {
    pub leader: Policy,
    pub replica: Policy,
}

#[derive(Default)]
pub struct Access {
    /// The last rules that were valid. The server also keeps those.
    pub policies: Option<Arc<Policies>>,
    pub gaps: BTreeSet<Gap>,
    /// Why the present rules cannot be used.
    pub error: Option<String>,
    /// Why this member's server does not use the rules of its file.
    pub server_problem: Option<Gap>,
    /// The TLS parameters of this member's server, from whichever file.
    pub tls: Parameters,
}

/// Keeps `access` current. While a disk hangs, the last rules stay in effect and no further thread is blocked.
pub async fn follow(clock: Clock, mut snapshots: watch::Receiver<Arc<Snapshot>>, access: watch::Sender<Access>) {
    let names = Names::system(clock);
    // Members that are down are remembered.
    let mut hosts = BTreeSet::new();
    let mut examined = None;
    loop {
        // The rules can come from the dynamic configuration.
        let wanted = snapshots.wait_for(|now| now.settings.proxy.is_on() && now.cluster.is_some());
        let Ok(snapshot) = wanted.await.map(|now| Arc::clone(&now)) else { return };
        let settings = &snapshot.settings;
        hosts.extend(snapshot.cluster.iter().flat_map(|(cluster, _)| cluster.server_hosts()));
        let loaded = load(settings, &hosts, &names).await.map(Arc::new);
        let error = loaded.as_ref().err().cloned();
        if let Ok(policies) = loaded {
            let own = resolve(&names, bare(split_port(&settings.postgresql.connect_address).0)).await;
            let inputs = (Arc::clone(&policies), own.unwrap_or_default(), settings.proxy.clone());
            if examined.as_ref() != Some(&inputs) {
                access.send_modify(|access| access.policies = Some(policies));
                let (policies, own, proxy) = examined.insert(inputs).clone();
                let gaps = spawn_blocking(move || gaps(&policies, &own, &proxy)).await.unwrap_or_default();
                access.send_modify(|access| access.gaps = gaps);
            }
        }
        let pause = if error.is_some() { RETRY } else { REREAD };
        if error != access.borrow().error {
            access.send_modify(|access| access.error = error);
        }
        let changed =
            |now: &Arc<Snapshot>| !Arc::ptr_eq(&now.settings, settings) || now.server.state != snapshot.server.state;
        if timeout(pause, snapshots.wait_for(changed)).await.is_ok() {
            names.doubt();
        }
    }
}

/// Whom the proxy at these addresses treats differently from the server.
fn gaps(policies: &Policies, own: &[IpAddr], proxy: &Proxy) -> BTreeSet<Gap> {
    let mut gaps = BTreeSet::new();
    for policy in [&policies.leader, &policies.replica] {
        if proxy.session_listen.is_some() {
            gaps.extend(policy.session_gaps());
        }
        for source in own.iter().filter(|_| proxy.passes_through() && !proxy.use_proxy_address) {
            gaps.extend(policy.differences(proxy.unlisted_clients, *source, &proxy.allowlist));
            if proxy.unlisted_clients == Unlisted::Auto {
                gaps.extend(policy.unrecognized(*source));
            }
        }
    }
    gaps
}

async fn load(settings: &Arc<Settings>, hosts: &BTreeSet<String>, names: &Names) -> Result<Policies, String> {
    let policy = async |role| {
        let own = settings.in_role(Some(role));
        let rules =
            spawn_blocking(move || files::rules(&own.postgresql)).await.map_err(|error| error.to_string())??;
        Ok::<_, String>(policy(rules, settings.proxy.unlisted_clients, hosts, names).await)
    };
    let leads_standbys = settings.global.standby_cluster.as_ref().is_some_and(|it| it.api_urls.is_empty());
    let leader = policy(if leads_standbys { PgRole::StandbyLeader } else { PgRole::Primary }).await?;
    Ok(Policies { leader, replica: policy(PgRole::Replica).await? })
}

/// Resolves the host names of the rules and of the members.
async fn policy(mut rules: Vec<Rule>, unlisted: Unlisted, hosts: &BTreeSet<String>, names: &Names) -> Policy {
    let lookups = rules.iter_mut().map(|rule| async {
        if let Address::Host(name, addresses) = &mut rule.address {
            *addresses = resolve(names, name).await;
        }
    });
    let (_, members) = tokio::join!(join_all(lookups), join_all(hosts.iter().map(|host| resolve(names, host))));
    Policy::new(rules, unlisted, &members.into_iter().flatten().flatten().collect())
}

async fn resolve(names: &Names, host: &str) -> Option<Vec<IpAddr>> {
    if let Ok(address) = host.parse() {
        return Some(vec![address]);
    }
    let found = timeout(LOOKUP_TIMEOUT, names.clone().resolve(host.to_owned())).await.ok()?.ok()?;
    Some(found.iter().map(|address| address.ip().to_canonical()).collect())
}
