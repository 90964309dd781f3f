//! The configuration of `patronictl`: the DCS and the REST client settings. The agent's other sections are optional.

use super::environment::{self, Setting};
use super::error::ConfigError;
use super::layers::Local;
use super::reader::{Problems, Section};
use super::settings::{Citus, Ctl};
use super::store::{Store, StoreKind};
use super::{sections, store, yaml};
use crate::types::address::{UrlParts, is_one_host, join, split_host_port};
use serde_json::{Map, Value, json};
use std::path::{Path, PathBuf};

/// The schemes that `-d` accepts, with their default ports. Without a scheme, the first entry with a matching port is
/// used.
const SCHEMES: [(&str, u16); 6] =
    [("zookeeper", 2181), ("exhibitor", 8181), ("consul", 8500), ("etcd3", 2379), ("etcd", 2379), ("raft", 2222)];

#[derive(Clone)]
pub struct CtlConfig {
    /// The default cluster name.
    pub scope: Option<String>,
    pub namespace: String,
    /// `ctl`, with defaults from `restapi`.
    pub ctl: Ctl,
    pub remote: Remote,
    pub citus: Option<Citus>,
    /// An error here affects only the commands that use the DCS.
    pub store: Result<Store, ConfigError>,
    /// The complete local configuration.
    pub tree: Map<String, Value>,
    pub warnings: Vec<String>,
}

/// The keys of `ctl` with which `patronictl` works without the DCS.
#[derive(Clone, Debug, Default)]
pub struct Remote {
    /// Empty: it uses the DCS. An entry can be a comma-separated list.
    pub urls: Vec<String>,
    pub login: Option<String>,
    pub password_file: Option<PathBuf>,
}

impl Remote {
    fn read(section: &Section<'_>) -> Self {
        let urls = match section.raw("url") {
            Some(Value::Array(items)) => items.iter().map(super::python::text).collect(),
            _ => section.text("url").into_iter().collect(),
        };
        Self { urls, login: section.text("login"), password_file: section.path("password_file") }
    }
}

/// Omits the values, which include passwords.
impl std::fmt::Debug for CtlConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CtlConfig").field("scope", &self.scope).finish_non_exhaustive()
    }
}

impl CtlConfig {
    /// `patroni/patronictl.yaml` in the user's configuration directory.
    #[must_use]
    pub fn default_path(variable: impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
        let non_empty = |name: &str| variable(name).filter(|text| !text.is_empty()).map(PathBuf::from);
        let folder = non_empty("XDG_CONFIG_HOME").or_else(|| Some(non_empty("HOME")?.join(".config")))?;
        Some(folder.join("patroni").join("patronictl.yaml"))
    }

    /// Reads the file (`-c` or `PATRONICTL_CONFIG_FILE`; `None`: the default path, which may be missing) and applies
    /// the environment on top. `dcs_url` (`-d`, `DCS_URL`) replaces the configured DCS. `stores` lists the available
    /// back ends.
    ///
    /// # Errors
    /// The given file is missing, a source is unreadable, or the URL has an unknown scheme.
    pub fn load<I>(
        path: Option<&Path>,
        environment: I,
        dcs_url: Option<&str>,
        stores: &[StoreKind],
    ) -> Result<Self, ConfigError>
    where
        I: IntoIterator<Item = (String, String)>,
    {
        let variables: Vec<(String, String)> = environment.into_iter().collect();
        let variable = |name: &str| variables.iter().find(|(key, _)| key == name).map(|(_, text)| text.clone());
        if let Some(path) = path.filter(|path| std::fs::File::open(path).is_err()) {
            return Err(ConfigError::NoCtlFile(path.to_owned()));
        }
        let path = path.map(Path::to_owned).or_else(|| Self::default_path(variable).filter(|path| path.exists()));
        let inline = variable(environment::CONFIGURATION).filter(|text| !text.is_empty());
        let (settings, warnings): (Vec<Setting>, _) = environment::read(variables.clone());
        let mut local = match (path, inline) {
            (Some(path), _) => Local::from_path(&path, &settings)?,
            (None, Some(text)) => Local::from_text(&text, environment::CONFIGURATION)?,
            (None, None) => Local::from_environment(&settings),
        };
        if let Some(url) = dcs_url {
            replace_store(&mut local.tree, url)?;
        }
        Self::build(&local, warnings, stores)
    }

    fn build(local: &Local, mut warnings: Vec<String>, stores: &[StoreKind]) -> Result<Self, ConfigError> {
        let problems = Problems::default();
        let root = Section::root(&local.tree, local, &problems).with_written(&local.written);
        let store = store::read(&root, stores);
        let ctl = sections::ctl(&root.section("ctl"), &root.section("restapi"));
        let (scope, remote) = (root.text("scope"), Remote::read(&root.section("ctl")));
        let namespace = root.text_or_default("namespace");
        let ignore = |remedy: &&str| root.warn(format!("citus is ignored: {remedy}"));
        let citus = sections::citus(&root.section("citus")).inspect_err(ignore).unwrap_or_default();
        let errors = problems.errors.into_inner();
        if !errors.is_empty() {
            return Err(ConfigError::Invalid(errors));
        }
        warnings.extend(problems.warnings.into_inner());
        Ok(Self { scope, namespace, ctl, remote, citus, store, tree: local.tree.clone(), warnings })
    }
}

/// Replaces all DCS sections with the one in a URL such as `etcd3://host:port,host:port/namespace`. Every part of the
/// URL is optional.
fn replace_store(tree: &mut Map<String, Value>, url: &str) -> Result<(), ConfigError> {
    if let Some(meant) = with_slashes(url) {
        return Err(ConfigError::DcsUrl { given: url.to_owned(), meant });
    }
    let full = if url.contains("//") { url.to_owned() } else { format!("//{url}") };
    let unknown = || ConfigError::DcsScheme(url.to_owned());
    let parsed = UrlParts::of(&full).ok_or_else(unknown)?;
    let named = parsed.address.split(',').map(|text| split_host_port(text, 0)).collect::<Option<Vec<_>>>();
    let named = named.filter(|all| all.iter().all(|(host, _)| host.is_empty() || is_one_host(host)));
    let named = named.ok_or_else(unknown)?;
    let (scheme, default_port) = if parsed.scheme.is_empty() {
        let by_port = SCHEMES.iter().find(|(_, port)| named.iter().any(|(_, named)| named == port));
        by_port.copied().unwrap_or(("etcd3", 2379))
    } else {
        let known = SCHEMES.iter().find(|(name, _)| *name == parsed.scheme);
        known.copied().ok_or_else(|| ConfigError::DcsScheme(parsed.scheme.clone()))?
    };
    let host_of = |host: &str| if host.is_empty() { "localhost".to_owned() } else { host.to_owned() };
    let port_of = |port: u16| if port == 0 { default_port } else { port };
    let addresses: Vec<String> = named.iter().map(|(host, port)| join(&host_of(host), port_of(*port))).collect();
    // A URL cannot carry the password and certificates of the embedded store, so they are kept.
    let mut raft = tree.get("raft").and_then(Value::as_object).cloned().unwrap_or_default();
    for (name, _) in SCHEMES {
        tree.shift_remove(name);
    }
    let section = match scheme {
        "exhibitor" => {
            let hosts: Vec<String> = named.iter().map(|(host, _)| host_of(host)).collect();
            json!({"hosts": hosts, "port": port_of(named.first().map_or(0, |(_, port)| *port))})
        }
        "consul" => json!({"host": addresses.first()}),
        "raft" => {
            raft.shift_remove("self_addr");
            raft.insert("partner_addrs".into(), json!(addresses));
            Value::Object(raft)
        }
        _ => json!({"hosts": addresses}),
    };
    tree.insert(scheme.to_owned(), section);
    let namespace = parsed.path.trim();
    if !namespace.is_empty() && namespace != "/" {
        tree.insert("namespace".into(), json!(namespace));
    }
    Ok(())
}

/// The URL that `etcd3:HOST:PORT` probably means. `etcd3:2379` is a host named `etcd3`.
fn with_slashes(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once(':').filter(|_| !url.contains("//"))?;
    let is_port = rest.split([',', '/']).next().is_some_and(|port| port.parse::<u16>().is_ok());
    let is_scheme = SCHEMES.iter().any(|(name, _)| *name == scheme);
    (is_scheme && !is_port).then(|| format!("{scheme}://{}", rest.trim_start_matches('/')))
}

/// The dynamic configuration as `patronictl edit-config` shows it and reads it back.
#[must_use]
pub fn for_editing(dynamic: &Map<String, Value>) -> String {
    yaml::dump(&Value::Object(dynamic.clone()), true)
}
