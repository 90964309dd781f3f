//! The `kubernetes` section.

use super::row::rule::{Check, DICTIONARY, FLAG, INTEGER, PORT, Rule, TEXT};
use super::row::{Change, Form, Key, key};

pub const KEYS: &[Key] = &[
    key("labels", Rule::Open(&[]), "labels common to all pods and objects of the cluster")
        .required()
        .env()
        .values("a mapping of strings")
        .takes(Change::Agent),
    key("bypass_api_service", FLAG, "connect to the API servers directly instead of through their service")
        .checked()
        .env()
        .default("false")
        .lenient(),
    key("namespace", TEXT, "namespace of the pods").checked().env().default("default").takes(Change::Agent),
    key("context", TEXT, "kubeconfig context, used outside a pod")
        .env()
        .default_is("`kind-kind` if there is one, else the current one"),
    key("scope_label", TEXT, "label that holds the cluster name")
        .checked()
        .env()
        .default("cluster-name")
        .takes(Change::Agent),
    key("role_label", TEXT, "pod label that holds the member's role")
        .checked()
        .env()
        .default("role")
        .takes(Change::Agent),
    key("leader_label_value", TEXT, "value of `role_label` for the leader")
        .checked()
        .env()
        .default("primary")
        .takes(Change::Agent),
    key("follower_label_value", TEXT, "value of `role_label` for a replica")
        .checked()
        .env()
        .default("replica")
        .takes(Change::Agent),
    key("standby_leader_label_value", TEXT, "value of `role_label` for a standby leader")
        .checked()
        .env()
        .default("primary")
        .takes(Change::Agent),
    key(
        "tmp_role_label",
        TEXT,
        "second role label with the standard values (`primary` for the leader), for use while you change the values \
         above",
    )
    .checked()
    .env()
    .takes(Change::Agent),
    key("site_label", TEXT, "label of the pod, or else of its node, whose value is the default of `site`")
        .checked()
        .env()
        .takes(Change::Agent),
    key("use_endpoints", FLAG, "store the cluster state in Endpoints instead of ConfigMaps")
        .checked()
        .env()
        .default("false")
        .takes(Change::Agent),
    key(
        "endpoint_slice",
        FLAG,
        "the leader writes its service's [EndpointSlice](../getting-started/kubernetes.md#the-leaders-service)",
    )
    .checked()
    .env()
    .default("false")
    .takes(Change::Agent),
    key(
        "pod_ip",
        Rule::Either(&[Rule::Check(Check::Ipv4), Rule::Check(Check::Ipv6)]),
        "pod address for the leader Endpoints and EndpointSlice",
    )
    .checked()
    .env_as(Form::Text)
    .values("an address")
    .default_is("the pod's IP address from the API")
    .takes(Change::Agent),
    key("ports", Rule::Each(&Rule::Section(PORTS)), "ports for the same objects; they must match the service")
        .checked()
        .env()
        .values("a list of `name`, `port`, `protocol`")
        .default_is("one port 5432 without a name")
        .takes(Change::Agent),
    key("cacert", TEXT, "CA for the API server's certificate, used inside a pod")
        .checked()
        .env()
        .values("a PEM file")
        .default_is("the service account's CA"),
    key(
        "retriable_http_codes",
        Rule::Either(&[INTEGER, Rule::Each(&INTEGER)]),
        "status codes to retry in addition to 408, 429 and 5xx",
    )
    .checked()
    .env()
    .values("an integer, or a list")
    .lenient(),
    key("bootstrap_labels", DICTIONARY, "labels that a pod has only while its member bootstraps or clones")
        .checked()
        .env()
        .values("a mapping of strings")
        .takes(Change::Agent),
];

/// An item of `kubernetes.ports`.
const PORTS: &[Key] = &[key("name", TEXT, "").required(), key("port", PORT, "").required()];
