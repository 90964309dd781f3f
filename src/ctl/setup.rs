//! Builds the command context from the configuration.

use super::CtlError;
use super::args::{Cli, Command};
use super::context::{ReadGroups, Setup, store_error, sudo_hint};
use super::groups::Extent;
use crate::clock::Clock;
use crate::config::Remote;
use crate::config::environment::{self, text_variables};
use crate::config::membership::{self, CONFIG_FILE};
use crate::config::{CtlConfig, Store, loose};
use crate::dcs::raft::{Nodes, RaftSettings};
use crate::dcs::{self, AllGroups};
use serde_json::Value;
use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// Reads the configuration file and the environment. Command-line options override both. The second result is set if the
/// members stand in for the DCS.
///
/// # Errors
/// The configuration is unreadable or invalid.
pub fn load(cli: &Cli) -> Result<(Setup, Option<Remote>), CtlError> {
    let variable = |name| std::env::var_os(name).filter(|text| !text.is_empty());
    let file = cli.config_file.clone().or_else(|| variable("PATRONICTL_CONFIG_FILE"));
    let url = cli.dcs_url.clone().or_else(|| variable("DCS_URL").and_then(|url| url.into_string().ok()));
    let is_configured = url.is_some()
        || cli.url.is_some()
        || variable(environment::CONFIGURATION).is_some()
        || CtlConfig::default_path(|name| std::env::var(name).ok()).is_some_and(|path| path.exists());
    // Only a file from `init` or `join` is used unasked. Any other could change the meaning of existing scripts.
    let file =
        file.or_else(|| (!is_configured && membership::is_in(Path::new(CONFIG_FILE))).then(|| CONFIG_FILE.into()));
    let config = CtlConfig::load(file.as_deref().map(Path::new), text_variables(), url.as_deref(), dcs::STORES);
    let mut config = config.map_err(|e| CtlError::message(e.to_string()))?;
    config.ctl.cacert = cli.ca_file.clone().or(config.ctl.cacert);
    let remote = remote(cli, &config.remote)?;
    let extent = extent(cli, config.citus.as_ref().map(|citus| citus.group));
    let file = file.map(Into::into).or_else(|| CtlConfig::default_path(|name| std::env::var(name).ok()));
    Ok((Setup { file, ..of_config(config, extent, cli.insecure) }, remote))
}

fn remote(cli: &Cli, configured: &Remote) -> Result<Option<Remote>, CtlError> {
    let usage = |text: &str| Err(CtlError::Usage(text.to_owned()));
    let urls = match (&cli.url, &cli.dcs_url) {
        (Some(_), Some(_)) => return usage("--url and --dcs-url exclude each other"),
        (Some(url), None) => vec![url.clone()],
        (None, Some(_)) => Vec::new(),
        (None, None) => configured.urls.clone(),
    };
    // The configured password belongs to the configured login.
    let is_configured_login = cli.login.is_none() || cli.login == configured.login || configured.login.is_none();
    let password_file = cli.password_file.clone().or(configured.password_file.clone().filter(|_| is_configured_login));
    let login = cli.login.clone().or(configured.login.clone());
    if login.as_ref().is_some_and(|login| login.contains(':')) {
        return usage(
            "--login takes only the name. The password comes from a prompt, --password-file or PATRONICTL_PASSWORD",
        );
    }
    if urls.is_empty() {
        let needs_url =
            cli.login.is_some() || cli.password_file.is_some() || (login.is_some() && cli.dcs_url.is_none());
        return if needs_url {
            usage("--login and --password-file need --url, and ctl.login needs ctl.url")
        } else {
            Ok(None)
        };
    }
    if login.is_none() && password_file.is_some() {
        return usage("a password file needs --login");
    }
    Ok(Some(Remote { urls, login, password_file }))
}

/// Reads the configuration of a second cluster. The environment describes the first, so it does not apply.
///
/// # Errors
/// The configuration is unreadable or invalid.
pub fn of_file(file: &Path, insecure: bool) -> Result<Setup, CtlError> {
    let config = CtlConfig::load(Some(file), [], None, dcs::STORES).map_err(|e| CtlError::message(e.to_string()))?;
    let extent = config.citus.as_ref().map_or(Extent::NoGroups, |citus| Extent::One(citus.group));
    Ok(of_config(config, extent, insecure))
}

fn of_config(config: CtlConfig, extent: Extent, insecure: bool) -> Setup {
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let seconds = |key: &str| {
        let value = config.tree.get(key).and_then(|v| loose::parse_int(v, Some("s")));
        let value = value.and_then(|v| u64::try_from(v).ok()).filter(|v| *v > 0);
        Duration::from_secs(value.unwrap_or(10))
    };
    let mut ctl = config.ctl.clone();
    ctl.insecure |= insecure;
    let (time_limit, loop_wait) = (seconds("retry_timeout"), seconds("loop_wait"));
    let config = Rc::new(config);
    let (of_groups, of_clusters, of_nodes) = (Rc::clone(&config), Rc::clone(&config), Rc::clone(&config));
    Setup {
        file: None,
        is_remote: false,
        started: Clock::system().mono(),
        extent,
        is_recoverable: config.tree.contains_key("membership")
            && config.store.as_ref().is_ok_and(|it| it.name() == "raft"),
        has_proxy: config.tree.get("proxy").and_then(Value::as_object).is_some_and(|section| !section.is_empty()),
        scope: config.tree.get("scope").filter(|v| !v.is_null()).map(scope_text),
        name: config.tree.get("name").filter(|v| !v.is_null()).map(scope_text),
        ctl,
        time_limit,
        loop_wait,
        open: Box::new(move |scope, group| {
            let opened = dcs::connect_for_ctl(store(&config)?, &config.namespace, scope, group, Clock::system());
            opened.map_err(|e| CtlError::message(e.to_string()))
        }),
        groups: read_groups(of_groups, time_limit),
        clusters: Box::new(move |scope| {
            let (config, scope) = (Rc::clone(&of_clusters), scope.to_owned());
            Box::pin(async move {
                dcs::read_clusters(store(&config)?, &config.namespace, &scope, time_limit).await.map_err(store_error)
            })
        }),
        nodes: Box::new(move || match store(&of_nodes)? {
            raft if raft.name() == "raft" => {
                Nodes::new(&RaftSettings::of(raft), &Clock::system()).map_err(|e| CtlError::message(e.to_string()))
            }
            other => Err(CtlError::message(format!("The configured DCS is {}, not raft", other.name()))),
        }),
    }
}

/// `--group` implies a Citus cluster, even without a `citus` section.
#[must_use]
pub fn extent(cli: &Cli, configured: Option<u32>) -> Extent {
    // Each group has its own history and configuration.
    let is_for_one = matches!(
        cli.command,
        Command::Pause(_)
            | Command::Resume(_)
            | Command::EditConfig(_)
            | Command::ShowConfig(_)
            | Command::History(_)
            | Command::Incidents(_)
            | Command::Backup(_)
            | Command::Login(_)
            | Command::Audit(_)
            | Command::Restore(_)
    );
    match (cli.group, configured) {
        (Some(group), _) => Extent::One(group),
        (None, Some(group)) if is_for_one => Extent::One(group),
        (None, Some(_)) => Extent::All,
        (None, None) => Extent::NoGroups,
    }
}

/// Caches the DCS connection per cluster, because `--watch` repeats the read.
fn read_groups(config: Rc<CtlConfig>, time_limit: Duration) -> ReadGroups {
    let connect = move |scope: &str| {
        let opened = dcs::connect_to_groups(store(&config)?, &config.namespace, scope, &Clock::system());
        opened.map(Rc::new).map_err(|e| CtlError::message(e.to_string()))
    };
    let opened: RefCell<HashMap<String, Rc<AllGroups>>> = RefCell::default();
    Box::new(move |scope| {
        let known = opened.borrow().get(scope).cloned();
        let groups = known.map_or_else(|| connect(scope), Ok);
        if let Ok(groups) = &groups {
            opened.borrow_mut().insert(scope.to_owned(), Rc::clone(groups));
        }
        Box::pin(async move { groups?.load(time_limit).await.map_err(store_error) })
    })
}

fn store(config: &CtlConfig) -> Result<&Store, CtlError> {
    config.store.as_ref().map_err(|error| CtlError::message(format!("{error}{}", sudo_hint())))
}

fn scope_text(value: &Value) -> String {
    crate::config::python::text(value)
}

#[cfg(test)]
mod tests {
    #[test]
    fn recover_is_suggested_only_for_the_embedded_store_of_patroni_init() {
        let (raft, membership) = ("raft: {partner_addrs: ['127.0.0.1:1']}\n", "membership: {}\n");
        let etcd = "etcd3: {host: '127.0.0.1:1'}\n";
        for (sections, is_recoverable) in [([raft, membership], true), ([etcd, membership], false), ([raft, ""], false)]
        {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, sections.concat()).unwrap();
            assert_eq!(super::of_file(file.path(), false).unwrap().is_recoverable, is_recoverable, "{sections:?}");
        }
    }
}
