//! Checks the Kubernetes manifests and the Helm chart against the API types and against the agent's configuration parser.

mod chart;

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};
use patroni::config::{Config, Settings, yaml};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;

fn manifests() -> Vec<(String, Value)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/kubernetes");
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let text = std::fs::read_to_string(&path).unwrap();
        for document in text.split("\n---\n") {
            let value = yaml::load(document, "manifest").unwrap();
            found.push((format!("{}: {}", path.file_name().unwrap().display(), value["kind"]), value));
        }
    }
    found
}

/// Unknown fields would be lost in the round trip.
fn fits<T: DeserializeOwned + Serialize>(name: &str, manifest: &Value) {
    let typed: T = serde_json::from_value(manifest.clone()).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(lost("", manifest, &serde_json::to_value(typed).unwrap()), Vec::<String>::new(), "{name}");
}

/// The paths that are in `given` but not in `typed`.
fn lost(path: &str, given: &Value, typed: &Value) -> Vec<String> {
    let below = |key: &str, given: &Value, typed: Option<&Value>| {
        lost(&format!("{path}/{key}"), given, typed.unwrap_or(&Value::Null))
    };
    match given {
        Value::Object(fields) => fields.iter().flat_map(|(key, value)| below(key, value, typed.get(key))).collect(),
        Value::Array(items) => {
            items.iter().enumerate().flat_map(|(n, item)| below(&n.to_string(), item, typed.get(n))).collect()
        }
        value if value == typed => Vec::new(),
        value => vec![format!("{path}: {value}")],
    }
}

fn fits_its_kind(name: &str, manifest: &Value) {
    match manifest["kind"].as_str().unwrap() {
        "StatefulSet" => fits::<StatefulSet>(name, manifest),
        "Deployment" => fits::<Deployment>(name, manifest),
        "Service" => fits::<Service>(name, manifest),
        "ServiceAccount" => fits::<ServiceAccount>(name, manifest),
        "Secret" => fits::<Secret>(name, manifest),
        "ConfigMap" => fits::<ConfigMap>(name, manifest),
        "Role" => fits::<Role>(name, manifest),
        "RoleBinding" => fits::<RoleBinding>(name, manifest),
        "ClusterRole" => fits::<ClusterRole>(name, manifest),
        "ClusterRoleBinding" => fits::<ClusterRoleBinding>(name, manifest),
        "PodDisruptionBudget" => fits::<PodDisruptionBudget>(name, manifest),
        "NetworkPolicy" => fits::<NetworkPolicy>(name, manifest),
        "Job" => fits::<Job>(name, manifest),
        other => panic!("{name}: {other} is not checked"),
    }
}

#[apply(system_test)]
fn manifests_fit_the_types_of_the_api() {
    let all = manifests();
    assert!(all.len() > 10);
    for (name, manifest) in &all {
        if manifest["kind"] != "Kustomization" {
            fits_its_kind(name, manifest);
            continue;
        }
        for resource in manifest["resources"].as_array().unwrap() {
            assert!(all.iter().any(|(name, _)| name.starts_with(resource.as_str().unwrap())), "{resource}");
        }
    }
}

/// At each start the controller manager deletes Endpoints without a service. It overwrites those whose service has a
/// selector. The services of the state must not be among the manifests, or `kubectl delete -k` would delete the state.
#[apply(system_test)]
fn all_endpoints_of_the_cluster_have_a_service() {
    let all = manifests();
    let find = |kind: &str, name: &str| {
        all.iter().map(|(_, value)| value).find(|value| value["kind"] == kind && value["metadata"]["name"] == name)
    };
    assert!(find("Service", "demo").unwrap()["spec"]["selector"].is_null());
    for name in ["demo-config", "demo-sync", "demo-failover"] {
        assert!(find("Service", name).is_none(), "{name}");
    }
    assert!(find("Deployment", "demo-rollout").unwrap().to_string().contains("--state-services"));
}

/// The settings of a new cluster's member, from the file of the ConfigMap and the variables of the StatefulSet. They
/// must cause no warning.
fn agent_settings(config_map: &Value, stateful_set: &Value) -> Arc<Settings> {
    let file = config_map["data"]["patroni.yml"].as_str().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("patroni.yml");
    std::fs::write(&path, file).unwrap();
    let pod = &stateful_set["spec"]["template"]["spec"];
    // The variables that Kubernetes and the image provide.
    let from_field = |entry: &Value| match entry["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
        Some("metadata.name") => "demo-0",
        Some("metadata.namespace") => "default",
        Some("status.podIP") => "10.0.0.1",
        _ => "secret",
    };
    let variables = pod["containers"][0]["env"].as_array().unwrap().iter().map(|entry| {
        let value = entry["value"].as_str().unwrap_or_else(|| from_field(entry));
        let value = value.replace("$(PATRONI_KUBERNETES_POD_IP)", "10.0.0.1");
        (entry["name"].as_str().unwrap().to_owned(), value)
    });
    let image = [
        ("PATRONI_POSTGRESQL_DATA_DIR", "/var/lib/postgresql/patroni/data"),
        ("PATRONI_POSTGRESQL_LISTEN", "0.0.0.0:5432"),
        ("PATRONI_RESTAPI_LISTEN", "0.0.0.0:8008"),
    ];
    let variables = variables.chain(image.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let (mut config, warnings) =
        Config::load(Some(&path), variables.collect::<Vec<_>>(), patroni::dcs::STORES).unwrap();
    assert_eq!(warnings, Vec::<String>::new());
    let dynamic = config.settings().bootstrap.clone().unwrap().dcs;
    assert_eq!(patroni::config::complaints(&dynamic), Vec::<String>::new());
    config.set_dynamic(&dynamic).unwrap();
    config.settings()
}

#[apply(system_test)]
fn the_agent_takes_the_configuration_of_the_manifests() {
    let all = manifests();
    let of_kind = |kind: &str| all.iter().map(|(_, value)| value).find(|value| value["kind"] == kind).unwrap();
    let settings = agent_settings(of_kind("ConfigMap"), of_kind("StatefulSet"));
    assert_eq!((settings.name.as_str(), settings.store.name()), ("demo-0", "kubernetes"));
    assert_eq!(settings.restapi.api_url(), "http://10.0.0.1:8008/patroni");
    assert!(settings.restapi.authentication.is_some() && settings.global.keeps_sync_names());
    assert!(all.iter().all(|(_, object)| object["kind"] != "Secret"), "a password in the repository is public");
}

#[apply(system_test)]
fn each_group_of_the_citus_variant_has_one_number() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/kubernetes-citus");
    let load = |folder: &Path| {
        yaml::load(&std::fs::read_to_string(folder.join("kustomization.yaml")).unwrap(), "kustomization").unwrap()
    };
    let top = load(&folder);
    let resources = top["resources"].as_array().unwrap().iter().map(|resource| folder.join(resource.as_str().unwrap()));
    let groups: Vec<_> = resources.filter(|path| path.is_dir()).collect();
    assert_eq!(groups.len(), 3);
    for (number, path) in groups.iter().enumerate() {
        let group = load(path);
        assert!(path.join(group["resources"][0].as_str().unwrap()).join("kustomization.yaml").exists());
        let patch = yaml::load(group["patches"][0]["patch"].as_str().unwrap(), "patch").unwrap();
        let variables = &patch["spec"]["template"]["spec"]["containers"][0]["env"];
        assert_eq!(group["nameSuffix"], format!("-{number}"));
        assert!(group["patches"][1]["patch"].as_str().unwrap().contains(&format!("demo-{number}")));
        assert_eq!(group["labels"][0]["pairs"]["citus-group"], number.to_string());
        assert_eq!(variables[0]["name"], "PATRONI_CITUS_GROUP");
        assert_eq!(variables[0]["value"], number.to_string());
    }
}
