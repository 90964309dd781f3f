//! The objects that hold a cluster, and the mapping of keys to their annotations.

use crate::cluster::compact_json;
use crate::dcs::key_value::WRITE_CHECK;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The API may send null for an empty value.
fn or_null<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// What this client reads of a pod, an Endpoints object or a ConfigMap.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Object {
    pub metadata: Metadata,
    /// Endpoints only.
    #[serde(deserialize_with = "or_null")]
    pub subsets: Vec<Subset>,
    /// Pods only.
    #[serde(deserialize_with = "or_null")]
    pub status: PodStatus,
    /// Pods only.
    #[serde(deserialize_with = "or_null")]
    pub spec: PodSpec,
    /// ConfigMaps only. Ours have none.
    #[serde(deserialize_with = "or_null")]
    pub data: BTreeMap<String, IgnoredAny>,
    #[serde(deserialize_with = "or_null")]
    pub binary_data: BTreeMap<String, IgnoredAny>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Metadata {
    pub name: String,
    pub resource_version: String,
    pub uid: String,
    #[serde(deserialize_with = "or_null")]
    pub labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_null")]
    pub annotations: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_null")]
    pub owner_references: Vec<Owner>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Owner {
    pub api_version: String,
    pub kind: String,
    pub name: String,
    pub uid: String,
    #[serde(deserialize_with = "or_null")]
    pub controller: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Subset {
    #[serde(deserialize_with = "or_null")]
    pub addresses: Vec<Address>,
    #[serde(deserialize_with = "or_null")]
    pub ports: Vec<Port>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Address {
    pub ip: String,
}

/// An Endpoints port, in the format of both the API and the configuration.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Port {
    pub name: Option<String>,
    pub port: u16,
    pub protocol: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct PodStatus {
    #[serde(rename = "podIP")]
    pub pod_ip: Option<String>,
    #[serde(deserialize_with = "or_null")]
    pub conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct Condition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: String,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct PodSpec {
    pub hostname: Option<String>,
    pub node_name: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct List {
    pub metadata: Metadata,
    #[serde(deserialize_with = "or_null")]
    pub items: Vec<Object>,
}

impl Metadata {
    /// The resource version as a number, so that versions can be ordered.
    pub(super) fn version(&self) -> u64 {
        self.resource_version.parse().unwrap_or(0)
    }
}

impl Object {
    pub(super) fn version(&self) -> u64 {
        self.metadata.version()
    }

    /// Whether a pod is ready. `None` if Kubernetes has not reported that.
    pub(super) fn readiness(&self) -> Option<bool> {
        self.status.conditions.iter().find(|it| it.kind == "Ready").map(|ready| ready.status == "True")
    }

    /// Whether this is another application's ConfigMap. A write would add our labels, by which it is deleted with the cluster.
    pub(super) fn is_foreign(&self, labels: &BTreeMap<String, String>) -> bool {
        let has_labels = labels.iter().all(|(name, value)| self.metadata.labels.get(name) == Some(value));
        !has_labels && !(self.data.is_empty() && self.binary_data.is_empty())
    }

    pub(super) fn annotation(&self, name: &str) -> Option<&str> {
        self.metadata.annotations.get(name).map(String::as_str)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ObjectKind {
    Leader,
    Config,
    Failover,
    Sync,
    /// Only for the write check. In any other object, the check would change the version that members compare and swap.
    WriteCheck,
}

impl ObjectKind {
    pub(super) const ALL: [Self; 5] = [Self::Leader, Self::Config, Self::Failover, Self::Sync, Self::WriteCheck];

    /// The object that stores this key.
    pub(super) fn of(key: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|place| place.keys().contains(&key))
    }

    /// The keys that this object stores.
    pub(super) const fn keys(self) -> &'static [&'static str] {
        match self {
            Self::Leader => &["leader", "status", "failsafe"],
            Self::Config => {
                &["initialize", "config", "history", "timeline", "operation", "membership", "backup", "logins"]
            }
            Self::Failover => &["failover"],
            Self::Sync => &["sync"],
            Self::WriteCheck => &[WRITE_CHECK],
        }
    }

    /// The object's name. The leader Endpoints have the cluster's name, to match the Service that clients use.
    pub(super) fn object(self, cluster: &str, use_endpoints: bool) -> String {
        let suffix = match self {
            Self::Leader if use_endpoints => return cluster.to_owned(),
            Self::Leader => "leader",
            Self::Config => "config",
            Self::Failover => "failover",
            Self::Sync => "sync",
            Self::WriteCheck => "write-check",
        };
        format!("{cluster}-{suffix}")
    }
}

/// The annotations that hold the fields of a key. Empty if the key is a single annotation.
const fn fields(key: &str) -> &'static [&'static str] {
    match key.as_bytes() {
        b"status" => &["optime", "slots", "retain_slots", "confirmed", "current_site", "archive", "logical"],
        b"failover" => &["leader", "member", "site", "scheduled_at"],
        b"sync" => &["leader", "sync_standby", "quorum"],
        _ => &[],
    }
}

/// The annotations that set a key to this value or remove it.
pub(super) fn annotations(key: &str, value: Option<&str>) -> Map<String, Value> {
    let fields = fields(key);
    if fields.is_empty() {
        return Map::from_iter([(key.to_owned(), Value::from(value))]);
    }
    let given: Map<String, Value> = value.and_then(|value| serde_json::from_str(value).ok()).unwrap_or_default();
    let text = |value: &Value| match value {
        Value::Null => Value::Null,
        Value::String(text) => Value::from(text.as_str()),
        other => Value::from(compact_json(other)),
    };
    fields.iter().map(|field| ((*field).to_owned(), given.get(*field).map_or(Value::Null, text))).collect()
}

/// The value of a key in the object that holds it.
pub(super) fn value(key: &str, object: &Object) -> Option<String> {
    let fields = fields(key);
    if fields.is_empty() {
        return object.annotation(key).filter(|text| key != "leader" || !text.is_empty()).map(str::to_owned);
    }
    let there = |field: &&&str| object.annotation(field).map(|text| ((**field).to_owned(), Value::from(text)));
    let given: Map<String, Value> = fields.iter().filter_map(|field| there(&field)).collect();
    // A failover request is emptied after use, not deleted.
    (key == "failover" || !given.is_empty()).then(|| compact_json(&Value::Object(given)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn objects_have_patronis_names() {
        let names = |endpoints| ObjectKind::ALL.map(|place| place.object("demo", endpoints)).join(" ");
        assert_eq!(names(true), "demo demo-config demo-failover demo-sync demo-write-check");
        assert_eq!(names(false), "demo-leader demo-config demo-failover demo-sync demo-write-check");
    }

    #[test]
    fn only_a_config_map_with_data_and_without_our_labels_is_foreign() {
        let labels = BTreeMap::from([("application".to_owned(), "patroni".to_owned())]);
        for (object, is_foreign) in [
            (json!({"data": {"DB_HOST": "db"}, "metadata": {"labels": {"application": "shop"}}}), true),
            (json!({"binaryData": {"a": "YQ=="}}), true),
            (json!({"data": {"a": "b"}, "metadata": {"labels": {"application": "patroni"}}}), false),
            (json!({"data": null}), false),
        ] {
            assert_eq!(
                serde_json::from_value::<Object>(object.clone()).unwrap().is_foreign(&labels),
                is_foreign,
                "{object}"
            );
        }
    }

    #[test]
    fn nulls_are_empty() {
        let object =
            json!({"metadata": {"name": "a", "annotations": null, "labels": null}, "subsets": null, "status": null});
        let object: Object = serde_json::from_value(object).unwrap();
        assert_eq!(
            object,
            Object { metadata: Metadata { name: "a".into(), ..Metadata::default() }, ..Object::default() }
        );
        let list: List = serde_json::from_value(json!({"metadata": {"resourceVersion": "5"}, "items": null})).unwrap();
        assert_eq!((list.metadata.version(), list.items.len()), (5, 0));
    }

    #[test]
    fn keys_are_spread_over_annotations_and_read_from_them() {
        let status = r#"{"optime":5,"slots":{"a":1},"retain_slots":["a"]}"#;
        let sync = r#"{"leader":"a","quorum":0,"sync_standby":null}"#;
        for (key, written, expected) in [
            (
                "status",
                status,
                json!({"optime": "5", "slots": "{\"a\":1}", "retain_slots": "[\"a\"]", "confirmed": null, "current_site": null, "archive": null, "logical": null}),
            ),
            (
                "status",
                r#"{"optime":5}"#,
                json!({"optime": "5", "slots": null, "retain_slots": null, "confirmed": null, "current_site": null, "archive": null, "logical": null}),
            ),
            ("sync", sync, json!({"leader": "a", "sync_standby": null, "quorum": "0"})),
            ("failover", "{}", json!({"leader": null, "member": null, "site": null, "scheduled_at": null})),
            ("config", r#"{"ttl":30}"#, json!({"config": "{\"ttl\":30}"})),
            ("initialize", "", json!({"initialize": ""})),
        ] {
            assert_eq!(Value::Object(annotations(key, Some(written))), expected, "{key}");
            let there = expected
                .as_object()
                .unwrap()
                .iter()
                .filter_map(|(name, v)| Some((name.clone(), v.as_str()?.to_owned())));
            let object = Object {
                metadata: Metadata { annotations: there.collect(), ..Metadata::default() },
                ..Object::default()
            };
            let read = value(key, &object).unwrap();
            assert_eq!(annotations(key, Some(&read)), annotations(key, Some(written)), "{read}");
        }
        assert_eq!(
            Value::Object(annotations("sync", None)),
            json!({"leader": null, "sync_standby": null, "quorum": null})
        );
        assert_eq!((value("sync", &Object::default()), value("leader", &Object::default())), (None, None));
    }
}
