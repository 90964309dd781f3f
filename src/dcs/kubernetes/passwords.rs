//! `patroni rollout` generates the chart's Secrets in the cluster. A rendered Secret would
//! get new passwords from each render without access to the cluster, and former ones from `helm rollback`.

use super::caller::Caller;
use super::exchange::{Request, refusal};
use super::segment;
use crate::types::digest::random_hex;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::io::{Error, Result};
use std::time::Duration;

const LIBPQ_OPTIONS: &str = "target_session_attrs=read-write&connect_timeout=2&keepalives_idle=5&keepalives_interval=2\
    &keepalives_count=3&tcp_user_timeout=10000";
const JDBC_OPTIONS: &str = "targetServerType=primary&connectTimeout=2&tcpKeepAlive=true&socketTimeout=60";
const USERS: [&str; 4] = ["superuser", "replication", "rewind", "restapi"];
/// The Secret is not among the rendered objects, so Argo CD and Flux would prune one that an earlier chart rendered.
pub(super) const KEEP: [(&str, &str); 4] = [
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
    /// The keys that also replace those of an existing Secret.
    updates: Map<String, Value>,
    /// The data has passwords, which a database that exists would not accept.
    needs_new_cluster: bool,
}

/// The text of each key of a Secret.
pub type Files = BTreeMap<String, String>;

impl Wanted {
    pub(super) fn for_agents(cluster: &str) -> Result<Self> {
        let password = |user| Ok((format!("{user}-password"), json!(random_hex::<16>()?)));
        let data = USERS.into_iter().map(password).collect::<Result<_>>()?;
        Ok(Self { name: cluster.to_owned(), data, updates: Map::new(), needs_new_cluster: true })
    }

    /// `issue` gets the stored files, and returns those that are to be written.
    pub(super) async fn for_tls(
        caller: &Caller,
        (namespace, cluster): (&str, &str),
        issue: impl FnOnce(&Files) -> Result<Files>,
        timeout: Duration,
    ) -> Result<Self> {
        let name = format!("{cluster}-generated-tls");
        let path = format!("/api/v1/namespaces/{}/secrets/{}", segment(namespace), segment(&name));
        let secret = caller.fetch::<Value>(&path, timeout).await.map_err(Error::other)?.unwrap_or_default();
        let text = |value: &Value| String::from_utf8(STANDARD.decode(value.as_str()?).ok()?).ok();
        let stored = secret["data"].as_object().into_iter().flatten();
        let files = issue(&stored.filter_map(|(key, value)| Some((key.clone(), text(value)?))).collect())?;
        let data: Map<_, _> = files.into_iter().map(|(key, pem)| (key, pem.into())).collect();
        Ok(Self { name, updates: data.clone(), data, needs_new_cluster: false })
    }

    /// The strings have the timeouts without which a client hangs after the loss of a node.
    pub(super) fn for_application(
        cluster: &str,
        namespace: &str,
        database: &str,
        owner: &str,
        authority: Option<String>,
    ) -> Result<Self> {
        let (password, host) = (random_hex::<16>()?, format!("{cluster}.{namespace}.svc"));
        let (user, path) = (segment(owner), segment(database));
        let uri = format!("postgresql://{user}:{password}@{host}:5432/{path}?{LIBPQ_OPTIONS}");
        let jdbc = format!("jdbc:postgresql://{host}:5432/{path}?user={user}&password={password}&{JDBC_OPTIONS}");
        let data = json!({"host": host, "port": "5432", "dbname": database, "username": owner, "password": password});
        let mut data = data.as_object().cloned().unwrap_or_default();
        for (key, text) in [("uri", uri), ("jdbc-uri", jdbc)] {
            if authority.is_some() {
                let verified = format!("{text}&sslmode=verify-full&sslrootcert=/etc/{cluster}-app/ca.crt");
                data.insert(format!("verified-{key}"), verified.into());
            }
            // These must work without a mounted file.
            data.insert(key.to_owned(), (text + if authority.is_some() { "&sslmode=require" } else { "" }).into());
        }
        let updates: Map<_, _> = authority.into_iter().map(|pem| ("ca.crt".to_owned(), pem.into())).collect();
        data.extend(updates.clone());
        Ok(Self { name: format!("{cluster}-app"), data, updates, needs_new_cluster: true })
    }
}

/// Creates a Secret of a new cluster, or protects an existing one from pruning. Returns what was done.
pub(super) async fn ensure(
    caller: &Caller,
    (namespace, cluster): (&str, &str),
    wanted: Wanted,
    timeout: Duration,
) -> Result<String> {
    let (namespace, id, Wanted { name, data, updates, needs_new_cluster }) =
        (segment(namespace), segment(cluster), wanted);
    let (core, labels) =
        (format!("/api/v1/namespaces/{namespace}"), json!({"application": "patroni", "cluster-name": cluster}));
    let mut annotations: Map<_, _> = KEEP.into_iter().map(|(key, value)| (key.to_owned(), json!(value))).collect();
    let metadata = async |path: String| {
        let object = caller.fetch::<Value>(&path, timeout).await.map_err(Error::other)?;
        Result::Ok(object.and_then(|object| object.get("metadata").cloned()).unwrap_or_default())
    };
    let path = format!("{core}/secrets/{}", segment(&name));
    let present = metadata(path.clone()).await?;
    let is_used = async || {
        let volume = metadata(format!("{core}/persistentvolumeclaims/data-{id}-0")).await?;
        let set = metadata(format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{id}")).await?;
        let config = [
            metadata(format!("{core}/configmaps/{id}-config")).await?,
            metadata(format!("{core}/endpoints/{id}-config")).await?,
        ];
        Result::Ok(has_data(&volume, &set, &config))
    };
    let (request, done) = if present.is_null() {
        if needs_new_cluster && is_used().await? {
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
        let done = if updates.contains_key("tls.crt") { "Renewed the certificate in" } else { "Kept" };
        let mut patch = json!({"metadata": {"annotations": annotations}});
        if !updates.is_empty() {
            patch["stringData"] = updates.into();
        }
        (Request::patch(path, patch), done)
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
    fn with_an_authority_the_strings_use_tls_and_only_it_is_ever_replaced() {
        let [plain, secure] =
            [None, Some("PEM".to_owned())].map(|ca| Wanted::for_application("db", "ns", "d", "u", ca).unwrap());
        assert!(plain.updates.is_empty() && !json!(plain.data).to_string().contains("ssl"));
        assert_eq!(json!(secure.updates), json!({"ca.crt": "PEM"}));
        assert!(secure.data["uri"].as_str().unwrap().ends_with("&sslmode=require"));
        assert!(
            secure.data["verified-jdbc-uri"].as_str().unwrap().ends_with("verify-full&sslrootcert=/etc/db-app/ca.crt")
        );
    }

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
