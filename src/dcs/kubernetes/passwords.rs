//! `patroni rollout --passwords` and `--application` generate the chart's Secrets in the cluster. A rendered Secret would
//! get new passwords from each render without access to the cluster, and former ones from `helm rollback`.

use super::caller::Caller;
use super::exchange::{Request, refusal};
use super::segment;
use crate::types::digest::random_hex;
use serde_json::{Map, Value, json};
use std::io::{Error, Result};
use std::time::Duration;

const LIBPQ_OPTIONS: &str = "target_session_attrs=read-write&connect_timeout=2&keepalives_idle=5&keepalives_interval=2\
    &keepalives_count=3&tcp_user_timeout=10000";
const JDBC_OPTIONS: &str = "targetServerType=primary&connectTimeout=2&tcpKeepAlive=true&socketTimeout=60";
const USERS: [&str; 4] = ["superuser", "replication", "rewind", "restapi"];
/// The Secret is not among the rendered objects, so Argo CD and Flux would prune one that an earlier chart rendered.
const KEEP: [(&str, &str); 4] = [
    ("helm.sh/resource-policy", "keep"),
    ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
    ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
];
/// `kubectl apply --prune` deletes only objects with this annotation.
const APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Helm's marks of ownership. With them, the chart would put the Secret into its revisions again.
const OF_HELM: [&str; 2] = ["meta.helm.sh/release-name", "meta.helm.sh/release-namespace"];

/// The name and the content of a Secret that is generated.
pub(super) struct Wanted {
    name: String,
    data: Map<String, Value>,
}

impl Wanted {
    pub(super) fn for_agents(cluster: &str) -> Result<Self> {
        let password = |user| Ok((format!("{user}-password"), json!(random_hex::<16>()?)));
        Ok(Self { name: cluster.to_owned(), data: USERS.into_iter().map(password).collect::<Result<_>>()? })
    }

    /// The strings have the timeouts without which a client hangs after the loss of a node.
    pub(super) fn for_application(cluster: &str, namespace: &str, database: &str, owner: &str) -> Result<Self> {
        let (password, host) = (random_hex::<16>()?, format!("{cluster}.{namespace}.svc"));
        let (user, path) = (segment(owner), segment(database));
        let data = json!({
            "host": host, "port": "5432", "dbname": database, "username": owner, "password": password,
            "uri": format!("postgresql://{user}:{password}@{host}:5432/{path}?{LIBPQ_OPTIONS}"),
            "jdbc-uri": format!("jdbc:postgresql://{host}:5432/{path}?user={user}&password={password}&{JDBC_OPTIONS}"),
        });
        Ok(Self { name: format!("{cluster}-app"), data: data.as_object().cloned().unwrap_or_default() })
    }
}

/// Creates a Secret of a new cluster, or protects an existing one from pruning. Returns what was done.
pub(super) async fn ensure(
    caller: &Caller,
    (namespace, cluster): (&str, &str),
    wanted: Wanted,
    timeout: Duration,
) -> Result<String> {
    let (namespace, id, Wanted { name, data }) = (segment(namespace), segment(cluster), wanted);
    let (core, labels) =
        (format!("/api/v1/namespaces/{namespace}"), json!({"application": "patroni", "cluster-name": cluster}));
    let mut annotations: Map<_, _> = KEEP.into_iter().map(|(key, value)| (key.to_owned(), json!(value))).collect();
    let metadata = async |path: String| {
        let object = caller.fetch::<Value>(&path, timeout).await.map_err(Error::other)?;
        Result::Ok(object.and_then(|object| object.get("metadata").cloned()).unwrap_or_default())
    };
    let path = format!("{core}/secrets/{}", segment(&name));
    let present = metadata(path.clone()).await?;
    let (request, done) = if present.is_null() {
        let volume = metadata(format!("{core}/persistentvolumeclaims/data-{id}-0")).await?;
        let set = metadata(format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{id}")).await?;
        let config = [
            metadata(format!("{core}/configmaps/{id}-config")).await?,
            metadata(format!("{core}/endpoints/{id}-config")).await?,
        ];
        if has_data(&volume, &set, &config) {
            let advice = match name == cluster {
                true => "set passwords.existingSecret, or delete the volumes",
                false => "or remove the values under application, which apply only to a new cluster",
            };
            return Err(Error::other(format!(
                "the cluster has volumes but no secret {name}, and new passwords would not match its data: restore \
                 the secret, {advice}"
            )));
        }
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "stringData": data,
            "metadata": {"name": name, "labels": labels, "annotations": annotations},
        });
        (Request::post(format!("{core}/secrets"), secret), "Created")
    } else if ["application", "cluster-name"].iter().any(|label| present["labels"][label] != labels[label]) {
        return Err(Error::other(format!(
            "the secret {name} belongs to another application, because it lacks the labels application=patroni and \
             cluster-name={cluster}. Rename it, or choose another release name. If it is this cluster's, add the labels"
        )));
    } else {
        annotations.extend(OF_HELM.into_iter().chain([APPLIED]).map(|key| (key.to_owned(), Value::Null)));
        (Request::patch(path, json!({"metadata": {"annotations": annotations}})), "Kept")
    };
    let response = caller.ask_once(&request, timeout).await.map_err(Error::other)?;
    if response.code >= 400 {
        return Err(Error::other(refusal(response.code, &response.body)));
    }
    Ok(format!("{done} the secret {name}"))
}

/// Takes the objects' metadata. `kubectl apply` runs no hook first, so a new StatefulSet may already have empty volumes.
fn has_data(volume: &Value, set: &Value, config: &[Value]) -> bool {
    let Some(created) = volume["creationTimestamp"].as_str() else { return false };
    set["creationTimestamp"].as_str().is_none_or(|set| created < set)
        || config.iter().any(|object| object["annotations"]["initialize"].is_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_volumes_of_a_new_cluster_count_as_empty() {
        let at = |second: u8| json!({"creationTimestamp": format!("2026-01-01T00:00:0{second}Z")});
        let initialized = [Value::Null, json!({"annotations": {"initialize": "7"}})];
        assert!(!has_data(&Value::Null, &Value::Null, &[]));
        assert!(!has_data(&at(1), &at(1), &[at(1)]));
        assert!(has_data(&at(1), &Value::Null, &[]));
        assert!(has_data(&at(1), &at(2), &[]));
        assert!(has_data(&at(1), &at(1), &initialized));
    }
}
