//! The root of the local configuration.

use super::row::rule::{FLAG, Rule, Spelling, TEXT, at_least, strictly};
use super::row::{Change, Form, Key, key};
use super::{
    bootstrap, citus, consul, ctl, dynamic, etcd, exhibitor, kubernetes, log, membership, pgbouncer, postgresql, proxy,
    raft, restapi, tags, watchdog, zookeeper,
};

/// Bytes, in steps of 64 KiB.
const STACK: Rule = Rule::Number {
    min: Some(65_536),
    max: None,
    unit: Some("B"),
    multiple_of: Some(65_536),
    spelling: Spelling::Integer,
};

/// The local configuration, in the order in which Patroni validates it.
pub const ROOT: &[Key] = &[
    key("name", TEXT, "member name, unique in the cluster")
        .env()
        .required()
        .shared()
        .values("a string, required")
        .takes(Change::Agent),
    key("scope", TEXT, "cluster name, the same on all members")
        .env()
        .required()
        .shared()
        .values("a string, required")
        .takes(Change::Agent),
    key("namespace", TEXT, "key prefix in the DCS; keys are `/NAMESPACE/SCOPE/...`")
        .env()
        .shared()
        .default("service")
        .takes(Change::Agent),
    key("site", TEXT, "the data centre or zone of this member; see [Sites](../operating/sites.md)")
        .env()
        .checked()
        .takes(Change::Agent),
    key(
        "reload_certificates",
        FLAG,
        "reload when the certificate of the REST API or of PostgreSQL changes, once it matches its key",
    )
    .env()
    .checked()
    .default("false"),
    key("thread_pool_size", strictly(at_least(5)), "").checked().env_as(Form::Text).no_effect(),
    key("thread_stack_size", STACK, "").checked().env_as(Form::Text).no_effect(),
    dynamic::STRICT_PLACEHOLDER.env_as(Form::Text),
    key("log", Rule::Section(log::KEYS), "").checked(),
    key("ctl", Rule::Section(ctl::KEYS), "").checked(),
    key("restapi", Rule::Section(restapi::KEYS), "").required(),
    key("bootstrap", Rule::Section(bootstrap::KEYS), "").checked(),
    key("consul", Rule::Section(consul::KEYS), "").any_of(),
    key("etcd", Rule::Section(etcd::KEYS), "").any_of(),
    key("etcd3", Rule::Section(etcd::KEYS), "").any_of(),
    key("exhibitor", Rule::Section(exhibitor::KEYS), "").any_of(),
    key("kubernetes", Rule::Section(kubernetes::KEYS), "").any_of(),
    key("raft", Rule::Section(raft::KEYS), "").any_of(),
    key("zookeeper", Rule::Section(zookeeper::KEYS), "").any_of(),
    key("citus", Rule::Section(citus::KEYS), "").checked().takes(Change::Agent),
    key("postgresql", Rule::Section(postgresql::KEYS), "").required(),
    key("watchdog", Rule::Section(watchdog::KEYS), "").checked().protects(),
    key("proxy", Rule::Section(proxy::KEYS), "").checked(),
    key("vip", Rule::Section(super::vip::KEYS), "").checked(),
    key("pgbouncer", Rule::Section(pgbouncer::KEYS), "").checked(),
    key("pgbackrest", Rule::Section(super::backup::LOCAL), "").checked(),
    key("webhook", Rule::Section(super::webhook::KEYS), "").checked(),
    key("membership", Rule::Section(membership::KEYS), "").checked().protects(),
    key("tags", Rule::Open(tags::KEYS), "").checked(),
];
