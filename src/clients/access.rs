//! Loads the pg_hba rules for the proxy. This member's rules stand for those of all servers.

use crate::api::Snapshot;
use crate::clock::Clock;
use crate::config::hba::{self, Address, Entry, Gap, Policy, Rule};
use crate::config::settings::Postgresql;
use crate::config::{PgRole, Settings};
use crate::net::Names;
use crate::postgres::configuration::parameters;
use crate::types::address::{bare, split_port};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Files and host names change without notice.
const REREAD: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// As in PostgreSQL.
const DEEPEST_INCLUDE: usize = 10;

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
            let inputs = (Arc::clone(&policies), own.unwrap_or_default(), settings.proxy.allowlist.clone());
            if examined.as_ref() != Some(&inputs) {
                access.send_modify(|access| access.policies = Some(policies));
                let (policies, own, allowlist) = examined.insert(inputs).clone();
                let gaps = spawn_blocking(move || {
                    let of =
                        |source| &policies.leader.gaps(source, &allowlist) | &policies.replica.gaps(source, &allowlist);
                    own.into_iter().flat_map(of).collect()
                });
                let gaps = gaps.await.unwrap_or_default();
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

async fn load(settings: &Arc<Settings>, hosts: &BTreeSet<String>, names: &Names) -> Result<Policies, String> {
    let members = join_all(hosts.iter().map(|host| resolve(names, host))).await;
    let members = members.into_iter().flatten().flatten().collect();
    let policy = async |role| {
        let own = settings.in_role(Some(role));
        let mut rules = spawn_blocking(move || rules(&own.postgresql)).await.map_err(|error| error.to_string())??;
        let lookups = rules.iter_mut().map(|rule| async {
            if let Address::Host(name, addresses) = &mut rule.address {
                *addresses = resolve(names, name).await;
            }
        });
        join_all(lookups).await;
        Ok::<_, String>(Policy::new(rules, settings.proxy.unlisted_clients, &members))
    };
    let leads_standbys = settings.global.standby_cluster.as_ref().is_some_and(|it| it.api_urls.is_empty());
    let leader = policy(if leads_standbys { PgRole::StandbyLeader } else { PgRole::Primary }).await?;
    Ok(Policies { leader, replica: policy(PgRole::Replica).await? })
}

async fn resolve(names: &Names, host: &str) -> Option<Vec<IpAddr>> {
    if let Ok(address) = host.parse() {
        return Some(vec![address]);
    }
    let found = timeout(LOOKUP_TIMEOUT, names.clone().resolve(host.to_owned())).await.ok()?.ok()?;
    Some(found.iter().map(|address| address.ip().to_canonical()).collect())
}

/// The configured lines if the agent writes the file, else the content of the file.
fn rules(postgresql: &Postgresql) -> Result<Vec<Rule>, String> {
    let directory =
        if postgresql.config_dir.as_os_str().is_empty() { &postgresql.data_dir } else { &postgresql.config_dir };
    let own = directory.join("pg_hba.conf");
    let file = parameters::get(&postgresql.parameters, "hba_file").map_or_else(|| own.clone(), |it| directory.join(it));
    match postgresql.pg_hba.as_ref().filter(|lines| !lines.is_empty() && file == own) {
        Some(lines) => expand(&lines.join("\n"), directory, 0).map_err(|error| format!("postgresql.pg_hba: {error}")),
        None => read(&file, 0),
    }
}

fn read(file: &Path, depth: usize) -> Result<Vec<Rule>, String> {
    let bytes = std::fs::read(file).map_err(|error| error.to_string());
    let rules = bytes.and_then(|bytes| expand(&String::from_utf8_lossy(&bytes), file.parent().unwrap_or(file), depth));
    rules.map_err(|error| format!("{}: {error}", file.display()))
}

fn expand(text: &str, directory: &Path, depth: usize) -> Result<Vec<Rule>, String> {
    if depth > DEEPEST_INCLUDE {
        return Err("the includes are nested too deeply".to_owned());
    }
    let mut rules = Vec::new();
    for entry in hba::entries(text)? {
        match entry {
            Entry::Rule(rule) => rules.push(rule),
            Entry::IncludeIfExists(path) if !directory.join(&path).exists() => {}
            Entry::Include(path) | Entry::IncludeIfExists(path) => {
                rules.extend(read(&directory.join(path), depth + 1)?)
            }
            Entry::IncludeDir(path) => {
                let listed = std::fs::read_dir(directory.join(&path)).map_err(|error| format!("{path}: {error}"))?;
                let visible = listed.flatten().filter(|it| !it.file_name().to_string_lossy().starts_with('.'));
                let files: BTreeSet<_> = visible.map(|it| it.path()).collect();
                for file in files.iter().filter(|it| it.extension().is_some_and(|end| end == "conf") && !it.is_dir()) {
                    rules.extend(read(file, depth + 1)?);
                }
            }
        }
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_the_operator_is_read_with_its_includes() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        let settings = crate::test_settings::settings(|it| it.postgresql.config_dir = dir.path().to_owned());
        assert!(rules(&settings.postgresql).is_err());
        std::fs::create_dir(dir.path().join("d")).unwrap();
        write("pg_hba.conf", "include_if_exists none\ninclude_dir d\nhost all all all md5");
        write("d/1.conf", "include other");
        write("d/other", "host all all all reject");
        let methods: Vec<_> = rules(&settings.postgresql).unwrap().into_iter().map(|rule| rule.method).collect();
        assert_eq!(methods, ["reject", "md5"]);
        write("d/other", "include other");
        assert!(rules(&settings.postgresql).unwrap_err().contains("too deeply"));
    }
}
