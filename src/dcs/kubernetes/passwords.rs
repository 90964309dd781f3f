//! `patroni rollout --passwords`: generates the chart's Secret in the cluster, because a render without access to the
//! cluster would produce new passwords each time.

use super::caller::Caller;
use super::exchange::{Request, refusal};
use super::segment;
use crate::types::digest::random_hex;
use serde_json::{Map, Value, json};
use std::io::{Error, Result};
use std::time::Duration;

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

/// Creates the Secret of a new cluster, or protects an existing one from pruning. Returns what was done.
pub(super) async fn ensure(caller: &Caller, namespace: &str, name: &str, timeout: Duration) -> Result<String> {
    let (namespace, id) = (segment(namespace), segment(name));
    let core = format!("/api/v1/namespaces/{namespace}");
    let mut annotations: Map<_, _> = KEEP.into_iter().map(|(key, value)| (key.to_owned(), json!(value))).collect();
    let metadata = async |path: String| {
        let object = caller.fetch::<Value>(&path, timeout).await.map_err(Error::other)?;
        Result::Ok(object.and_then(|object| object.get("metadata").cloned()).unwrap_or_default())
    };
    let (request, done) = if metadata(format!("{core}/secrets/{id}")).await?.is_null() {
        let volume = metadata(format!("{core}/persistentvolumeclaims/data-{id}-0")).await?;
        let set = metadata(format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{id}")).await?;
        let config = [
            metadata(format!("{core}/configmaps/{id}-config")).await?,
            metadata(format!("{core}/endpoints/{id}-config")).await?,
        ];
        if has_data(&volume, &set, &config) {
            return Err(Error::other(format!(
                "the cluster has volumes but no secret {name}, and new passwords would not match its data: restore \
                 the secret, set passwords.existingSecret, or delete the volumes"
            )));
        }
        let password = |user| Ok((format!("{user}-password"), json!(random_hex::<16>()?)));
        let passwords: Map<_, _> = USERS.into_iter().map(password).collect::<Result<_>>()?;
        let labels = json!({"application": "patroni", "cluster-name": name});
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "stringData": passwords,
            "metadata": {"name": name, "labels": labels, "annotations": annotations},
        });
        (Request::post(format!("{core}/secrets"), secret), "Created")
    } else {
        annotations.insert(APPLIED.to_owned(), Value::Null);
        (Request::patch(format!("{core}/secrets/{id}"), json!({"metadata": {"annotations": annotations}})), "Kept")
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
