//! Loads this member's pg_hba rules for its proxy, which applies them beside those that each server reports.

mod files;
mod server;

pub use server::ServerRules;

use crate::api::Snapshot;
use crate::clock::Clock;
use crate::config::hba::{Address, Gap, Policy, Review, Rule, Unlisted, effects_of_setting};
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

/// The arguments of [`gaps`].
type Subject = (Arc<Policies>, Vec<IpAddr>, Proxy);

/// Keeps `access` current. New rules do not wait for the analysis of the previous ones.
pub async fn follow(clock: Clock, snapshots: watch::Receiver<Arc<Snapshot>>, access: watch::Sender<Access>) {
    let (subject, mut subjects) = watch::channel(None::<Subject>);
    let analyze = async {
        while subjects.changed().await.is_ok() {
            let Some((policies, own, proxy)) = subjects.borrow_and_update().clone() else { continue };
            let gaps = spawn_blocking(move || gaps(&policies, &own, &proxy)).await.unwrap_or_default();
            access.send_modify(|access| access.gaps = gaps);
        }
    };
    tokio::join!(follow_rules(clock, snapshots, &access, subject), analyze);
}

/// While a disk hangs, the last rules stay in effect and no further thread is blocked.
async fn follow_rules(
    clock: Clock,
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    access: &watch::Sender<Access>,
    subject: watch::Sender<Option<Subject>>,
) {
    let names = Names::system(clock);
    // Members that are down are remembered.
    let mut hosts = BTreeSet::new();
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
            if subject.borrow().as_ref() != Some(&inputs) {
                access.send_modify(|access| access.policies = Some(policies));
                subject.send_replace(Some(inputs));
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

/// What another value of `proxy.unlisted_clients` would change for this member's proxy. `hosts` are the members.
///
/// # Errors
/// The rules cannot be read, or the member's address cannot be resolved.
pub async fn review_unlisted(
    before: Arc<Settings>,
    hosts: &BTreeSet<String>,
    unlisted: Unlisted,
) -> Result<Review, String> {
    let proxy = Proxy { unlisted_clients: unlisted, ..before.proxy.clone() };
    let (after, names) = (Arc::new(Settings { proxy, ..Settings::clone(&before) }), Names::system(Clock::system()));
    if before.proxy.client_check().is_none() {
        return Ok(Review::default());
    }
    let host = bare(split_port(&before.postgresql.connect_address).0);
    let own = resolve(&names, host).await.ok_or_else(|| format!("{host} cannot be resolved"))?;
    let (old, new) = (load(&before, hosts, &names).await?, load(&after, hosts, &names).await?);
    let mut pairs = vec![[&old.leader, &new.leader], [&old.replica, &new.replica]];
    pairs.dedup();
    let sources = own.iter().copied().collect();
    let effects = pairs.into_iter().flat_map(|pair| effects_of_setting(pair, &sources, &before.proxy.allowlist));
    let (former, mut gaps) = (gaps(&old, &own, &before.proxy), gaps(&new, &own, &after.proxy));
    gaps.retain(|gap| former.iter().all(|known| known.text != gap.text));
    Ok(Review { effects: effects.collect(), gaps })
}

/// Whom the proxy at these addresses treats differently from the server.
fn gaps(policies: &Policies, own: &[IpAddr], proxy: &Proxy) -> BTreeSet<Gap> {
    let mut gaps = BTreeSet::new();
    let mut distinct = vec![&policies.leader, &policies.replica];
    distinct.dedup();
    for policy in distinct {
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
