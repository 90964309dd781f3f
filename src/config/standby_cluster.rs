//! `standby_cluster`: the remote cluster that this one follows.

use super::loose::{Text, Words};
use super::python;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The section of a standby cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyCluster {
    /// The remote primary; may be a comma-separated list.
    pub host: Option<String>,
    /// One port, or one per host.
    pub port: Option<String>,
    /// The slot on the remote server; `None`: no slot is used.
    pub primary_slot_name: Option<String>,
    /// The name under which the standby leader streams from the remote server; `None`: the member's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application_name: Option<String>,
    /// Empty: pg_basebackup.
    pub create_replica_methods: Vec<String>,
    pub restore_command: Option<String>,
    pub archive_cleanup_command: Option<String>,
    /// Applies to the standby leader only.
    pub recovery_min_apply_delay: Option<String>,
    /// The REST API of each host. With it, `proxy` and `pgbouncer` lead to the remote primary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub api_urls: Vec<String>,
}

impl StandbyCluster {
    /// Returns `None` if the section is not a mapping or has no `host`, `port` or `restore_command`. An invalid value
    /// is dropped with a warning and never promotes the cluster. If the host or the port is invalid, both are dropped.
    pub(super) fn read(section: &Value, warnings: &mut Vec<String>) -> Option<Self> {
        let section = section.as_object()?;
        let given = |key: &str| section.get(key).is_some_and(python::truth);
        if !["host", "port", "restore_command"].into_iter().any(given) {
            return None;
        }
        let mut text = |key: &str| text(section, key, warnings);
        let (host, port) = (text("host"), text("port"));
        let mut found = Self {
            primary_slot_name: text("primary_slot_name"),
            application_name: text("application_name"),
            restore_command: text("restore_command"),
            archive_cleanup_command: text("archive_cleanup_command"),
            recovery_min_apply_delay: text("recovery_min_apply_delay"),
            ..Self::default()
        };
        found.create_replica_methods = words(section, "create_replica_methods", warnings);
        let bad_host = given("host") && host.is_none();
        let bad_port = given("port") && port.as_deref().is_none_or(|ports| !are_ports(ports));
        if bad_port && port.is_some() {
            warn("port", section.get("port"), "a port number", warnings);
        }
        if !bad_host && !bad_port {
            (found.host, found.port) = (host, port);
        }
        found.api_urls = words(section, "api_urls", warnings);
        if !found.api_urls.is_empty() && found.api_urls.len() != found.addresses().len() {
            warn("api_urls", section.get("api_urls"), "a list with one URL for each host", warnings);
            found.api_urls.clear();
        }
        Some(found)
    }

    /// The host and port of each remote server.
    #[must_use]
    pub fn addresses(&self) -> Vec<(String, u16)> {
        let ports: Vec<u16> =
            self.port.iter().flat_map(|all| all.split(',')).flat_map(|it| it.trim().parse()).collect();
        let default = self.port.as_ref().map(|_| "localhost");
        let hosts = self.host.as_deref().or(default).into_iter().flat_map(|all| all.split(','));
        let port = |at: usize| ports.get(at).or(ports.first()).copied().unwrap_or(5432);
        hosts.enumerate().map(|(at, host)| (host.trim().to_owned(), port(at))).collect()
    }
}

pub(super) fn are_ports(text: &str) -> bool {
    text.split(',').all(|port| port.trim().parse::<u16>().is_ok_and(|number| number > 0))
}

/// An empty value counts as absent.
fn text(section: &Map<String, Value>, key: &str, warnings: &mut Vec<String>) -> Option<String> {
    let value = section.get(key).filter(|value| python::truth(value))?;
    match Text::deserialize(value) {
        Ok(text) => Some(text.0),
        Err(_) => {
            warn(key, Some(value), "a string", warnings);
            None
        }
    }
}

fn words(section: &Map<String, Value>, key: &str, warnings: &mut Vec<String>) -> Vec<String> {
    let Some(value) = section.get(key).filter(|value| python::truth(value)) else { return Vec::new() };
    Words::deserialize(value).map(|words| words.0).unwrap_or_else(|_| {
        warn(key, Some(value), "a list of strings", warnings);
        Vec::new()
    })
}

fn warn(key: &str, value: Option<&Value>, wanted: &str, warnings: &mut Vec<String>) {
    let value = python::repr(value.unwrap_or(&Value::Null));
    warnings.push(format!("standby_cluster.{key}={value} is not {wanted}, it is ignored"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(value: Value) -> (Option<StandbyCluster>, Vec<String>) {
        let mut warnings = Vec::new();
        (StandbyCluster::read(&value, &mut warnings), warnings)
    }

    #[test]
    fn host_port_or_restore_command_make_a_standby_cluster() {
        for value in [
            json!(null),
            json!("x"),
            json!({}),
            json!({"host": "", "port": "", "restore_command": ""}),
            json!({"host": null, "primary_slot_name": "s", "archive_cleanup_command": "x"}),
        ] {
            assert_eq!(read(value.clone()), (None, vec![]), "{value}");
        }
        let text = |text: &str| Some(text.to_owned());
        let all = json!({"host": "a,b", "port": 5433, "primary_slot_name": "s", "application_name": "dr", "create_replica_methods": ["x", "basebackup"],
            "restore_command": "cp %f %p", "archive_cleanup_command": "clean %r", "recovery_min_apply_delay": "5min"});
        let expected = StandbyCluster {
            host: text("a,b"),
            port: text("5433"),
            primary_slot_name: text("s"),
            application_name: text("dr"),
            create_replica_methods: vec!["x".to_owned(), "basebackup".to_owned()],
            restore_command: text("cp %f %p"),
            archive_cleanup_command: text("clean %r"),
            recovery_min_apply_delay: text("5min"),
            api_urls: Vec::new(),
        };
        assert_eq!(read(all), (Some(expected), vec![]));
        let port = StandbyCluster { port: text("1,2"), ..StandbyCluster::default() };
        assert_eq!(read(json!({"port": "1,2"})), (Some(port), vec![]));
        let archive = StandbyCluster { restore_command: text("x"), ..StandbyCluster::default() };
        assert_eq!(read(json!({"restore_command": "x", "host": ""})), (Some(archive), vec![]));
    }

    #[test]
    fn api_urls_must_match_the_hosts() {
        let (found, warnings) = read(json!({"host": "a, b", "port": 5433, "api_urls": ["http://a", "http://b"]}));
        let found = found.unwrap();
        assert_eq!(found.addresses(), [("a".to_owned(), 5433), ("b".to_owned(), 5433)]);
        assert_eq!((found.api_urls.len(), warnings.len()), (2, 0));
        let (found, warnings) = read(json!({"host": "a,b", "api_urls": ["http://a"]}));
        assert_eq!((found.unwrap().api_urls.len(), warnings.len()), (0, 1));
    }

    #[test]
    fn what_cannot_be_used_leaves_a_standby_cluster_without_address() {
        for (value, warning) in [
            (json!({"host": ["a"]}), "standby_cluster.host=['a'] is not a string, it is ignored"),
            (json!({"host": "a", "port": 0.5}), "standby_cluster.port=0.5 is not a port number, it is ignored"),
            (
                json!({"host": "a", "port": "5432,x"}),
                "standby_cluster.port='5432,x' is not a port number, it is ignored",
            ),
            (json!({"port": 99999}), "standby_cluster.port=99999 is not a port number, it is ignored"),
            (json!({"port": true}), "standby_cluster.port=True is not a string, it is ignored"),
        ] {
            assert_eq!(read(value.clone()), (Some(StandbyCluster::default()), vec![warning.to_owned()]), "{value}");
        }
        let (found, warnings) =
            read(json!({"host": "a", "create_replica_methods": {"x": 1}, "primary_slot_name": [1]}));
        assert_eq!(found.unwrap().host.as_deref(), Some("a"));
        assert_eq!(warnings.len(), 2);
    }
}
