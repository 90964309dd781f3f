//! The configuration section `kubernetes`.

use super::objects::Port;
use crate::config::loose::parse_int;
use crate::config::python::text;
use crate::config::{Section, Store, StoreKind};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;

pub const KIND: StoreKind = StoreKind { section: "kubernetes", check: |section| drop(Options::read(section)) };

const POSTGRESQL_PORT: u16 = 5432;

#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    pub namespace: String,
    /// The kubeconfig context.
    pub context: Option<String>,
    /// The API server's CA, for a client in a pod.
    pub cacert: Option<PathBuf>,
    /// Connect to the API servers directly instead of through their Service.
    pub bypass_api_service: bool,
    /// Status codes that are retried in addition to 408, 429 and 5xx.
    pub retried_codes: Vec<u16>,
    /// The labels of all of the cluster's objects and pods, apart from `scope_label`.
    pub labels: BTreeMap<String, String>,
    /// The label that holds the cluster name.
    pub scope_label: String,
    /// Use Endpoints instead of ConfigMaps.
    pub use_endpoints: bool,
    /// The leader writes the EndpointSlice of its Service.
    pub endpoint_slice: bool,
    /// The address of this member in Endpoints and the EndpointSlice.
    pub pod_ip: Option<String>,
    pub ports: Vec<Port>,
    pub roles: RoleLabels,
    /// The label of the pod or its node that names the site.
    pub site_label: Option<String>,
}

/// The pod labels that show the member's role.
#[derive(Clone, Debug, PartialEq)]
pub struct RoleLabels {
    pub role: String,
    pub leader: String,
    pub follower: String,
    pub standby_leader: String,
    /// A second role label, used while migrating the values of the first.
    pub tmp_role: Option<String>,
    /// Set only while the data directory is being created.
    pub bootstrap: BTreeMap<String, String>,
}

impl Options {
    #[must_use]
    pub fn of(store: &Store) -> Self {
        store.read(Self::read)
    }

    fn read(section: &Section<'_>) -> Self {
        if section.raw("labels").is_none() {
            section.missing("labels");
        }
        Self {
            namespace: section.text_or_default("namespace"),
            context: section.text("context"),
            cacert: section.path("cacert"),
            bypass_api_service: section.flag("bypass_api_service"),
            retried_codes: retried_codes(section),
            labels: labels(section, "labels"),
            scope_label: section.text_or_default("scope_label"),
            use_endpoints: section.truth("use_endpoints"),
            endpoint_slice: section.flag("endpoint_slice"),
            pod_ip: section.text("pod_ip"),
            ports: ports(section),
            site_label: section.text("site_label").filter(|label| !label.is_empty()),
            roles: RoleLabels {
                role: section.text_or_default("role_label"),
                leader: section.text_or_default("leader_label_value"),
                follower: section.text_or_default("follower_label_value"),
                standby_leader: section.text_or_default("standby_leader_label_value"),
                tmp_role: section.text("tmp_role_label"),
                bootstrap: labels(section, "bootstrap_labels"),
            },
        }
    }
}

/// A label may have an empty value.
fn labels(section: &Section<'_>, key: &str) -> BTreeMap<String, String> {
    let written = section.written(key).and_then(Value::as_object);
    let text = |value: &Value| if value.is_null() { String::new() } else { text(value) };
    // This call reports a value that is not a mapping.
    drop(section.section(key));
    written.into_iter().flatten().map(|(name, value)| (name.clone(), text(value))).collect()
}

/// Accepts a number, a list or a comma-separated string.
fn retried_codes(section: &Section<'_>) -> Vec<u16> {
    let key = "retriable_http_codes";
    let words: Vec<String> = match section.raw(key) {
        // Python treats a boolean as 0 or 1, which matches no status code.
        None | Some(Value::Bool(_)) => Vec::new(),
        Some(Value::Array(items)) => items.iter().map(text).collect(),
        Some(value) => text(value).split(',').map(str::to_owned).collect(),
    };
    let mut codes = Vec::new();
    for word in words.iter().map(|word| word.trim()).filter(|word| !word.is_empty()) {
        match word.parse() {
            Ok(code) => codes.push(code),
            Err(_) => section.problem(key, &format!("'{word}' is not an HTTP status code")),
        }
    }
    codes
}

fn ports(section: &Section<'_>) -> Vec<Port> {
    let Some(Value::Array(items)) = section.raw("ports") else {
        return vec![Port { port: POSTGRESQL_PORT, ..Port::default() }];
    };
    let word =
        |item: &Value, key: &str| item.get(key).and_then(Value::as_str).filter(|t| !t.is_empty()).map(str::to_owned);
    let port = |item: &Value| match item.get("port") {
        None | Some(Value::Null) => POSTGRESQL_PORT,
        Some(port) => parse_int(port, None).and_then(|port| u16::try_from(port).ok()).unwrap_or_else(|| {
            section.problem("ports", &format!("{port} is not a port"));
            POSTGRESQL_PORT
        }),
    };
    if items.len() > 1 && items.iter().any(|item| word(item, "name").is_none()) {
        section.problem("ports", "each of several ports needs a name");
    }
    items
        .iter()
        .map(|item| Port { name: word(item, "name"), port: port(item), protocol: word(item, "protocol") })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn read(section: &Value) -> Options {
        Options::of(&Store::new("kubernetes", section.as_object().cloned().unwrap()))
    }

    #[test]
    fn sections_are_read() {
        let options = read(&json!({"labels": {"application": "patroni", "batman": null}}));
        assert_eq!((options.namespace.as_str(), options.scope_label.as_str()), ("default", "cluster-name"));
        assert_eq!(options.labels.get("batman").map(String::as_str), Some(""));
        let roles = &options.roles;
        assert_eq!(
            [&roles.role, &roles.leader, &roles.follower, &roles.standby_leader],
            ["role", "primary", "replica", "primary"]
        );
        assert_eq!((options.ports, options.retried_codes), (vec![Port { port: 5432, ..Port::default() }], vec![]));
        for codes in [json!([401, "429"]), json!("401, 429")] {
            let section =
                json!({"labels": {"a": "b"}, "retriable_http_codes": codes, "ports": [{"name": "x", "port": "6432"}]});
            let options = read(&section);
            assert_eq!(options.retried_codes, [401, 429]);
            assert_eq!(options.ports, [Port { name: Some("x".into()), port: 6432, protocol: None }]);
        }
        assert_eq!(read(&json!({"labels": {"a": "b"}, "retriable_http_codes": 401})).retried_codes, [401]);
    }
}
