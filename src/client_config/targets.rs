//! The members as targets for Prometheus.

use crate::cluster::Cluster;
use crate::types::address::{UrlParts, join};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The scheme and the address of each member's REST API, by name. Enrolled servers are listed while they are off too,
/// so that Prometheus reports them as down.
fn endpoints(cluster: &Cluster) -> BTreeMap<&str, (String, String)> {
    let enrolled = cluster.enrolled().into_iter().flat_map(|membership| membership.servers());
    let enrolled =
        enrolled.filter_map(|(name, it)| Some((name.as_str(), ("https".to_owned(), join(&it.address, it.ports.api?)))));
    let running = cluster.members.iter().filter_map(|member| {
        let url = UrlParts::of(member.data.api_url.as_deref()?)?;
        Some((member.name.as_str(), (url.scheme, url.address.to_owned())))
    });
    enrolled.chain(running).collect()
}

/// The response to GET /targets, in the format of Prometheus's HTTP service discovery.
#[must_use]
pub fn targets(cluster: &Cluster, scope: &str) -> Vec<Value> {
    let entry = |(name, (scheme, address)): (&str, (String, String))| {
        target((&scheme, &address), scope, name, cluster.is_reporting(name))
    };
    endpoints(cluster).into_iter().map(entry).collect()
}

/// One member of that response.
#[must_use]
pub fn target((scheme, address): (&str, &str), scope: &str, name: &str, is_reporting: bool) -> Value {
    let role = if is_reporting { "reporting" } else { "standby" };
    json!({"targets": [address], "labels": {"__scheme__": scheme, "__meta_patroni_scope": scope,
        "__meta_patroni_name": name, "__meta_patroni_role": role}})
}

/// A part of prometheus.yml that asks every member for the targets. Prometheus merges the equal responses.
#[must_use]
pub fn scrape_config(cluster: &Cluster, ca_file: &str) -> String {
    let endpoints = endpoints(cluster);
    let uses_tls = endpoints.values().any(|(scheme, _)| *scheme == "https");
    let tls = uses_tls.then(|| format!("tls_config: {{ca_file: {}}}", json!(ca_file)));
    let source = |(scheme, address): &(String, String)| {
        let tls = tls.as_ref().map(|tls| format!(", {tls}")).unwrap_or_default();
        format!("      - {{url: {}{tls}}}\n", json!(format!("{scheme}://{address}/targets")))
    };
    let sources: String = endpoints.values().map(source).collect();
    let tls = tls.as_ref().map(|tls| format!("    {tls}\n")).unwrap_or_default();
    format!(
        "# Part of prometheus.yml, as `patronictl dsn --prometheus` prints it. Members that join later are found too.
scrape_configs:
  - job_name: patroni
{tls}    http_sd_configs:
{sources}    relabel_configs:
      - {{source_labels: [__meta_patroni_role], regex: reporting, target_label: member_role, replacement: reporting}}
rule_files:
  - patroni.rules.yml
"
    )
}
