//! The `consul` section.

use super::row::rule::{Check, FLAG, PORT, Rule, TEXT, TEXTS, one_of};
use super::row::{Change, Key, key};

pub const KEYS: &[Key] = &[
    key("host", Rule::Check(Check::ConsulHost), "local Consul agent; 127.0.0.1 if unset")
        .any_of()
        .env()
        .values("HOST:PORT")
        .takes(Change::Agent),
    key("url", TEXT, "URL of the Consul agent; overrides `host`, `port` and `scheme`")
        .any_of()
        .env()
        .values("http[s]://HOST:PORT")
        .takes(Change::Agent),
    key("port", PORT, "port of the Consul agent; overrides the port in `host`")
        .checked()
        .env()
        .default("8500")
        .takes(Change::Agent),
    key("scheme", TEXT, "`https` enables TLS")
        .checked()
        .protects()
        .env()
        .default("http")
        .values("one of http, https")
        .takes(Change::Agent),
    key("token", TEXT, "ACL token").checked().env(),
    key("verify", FLAG, "verify the Consul agent's certificate and host name; always on with `cacert`")
        .checked()
        .env()
        .default("true"),
    key("cacert", TEXT, "CA for the Consul agent's certificate")
        .checked()
        .protects()
        .env()
        .also(&["ca_cert"])
        .values("a PEM file"),
    key("cert", TEXT, "client certificate").checked().protects().env().values("a PEM file"),
    key("key", TEXT, "private key of `cert`").checked().protects().env().values("a PEM file"),
    key("dc", TEXT, "datacenter that stores the keys; that of the Consul agent if unset")
        .checked()
        .env()
        .takes(Change::Agent),
    key(
        "checks",
        TEXTS,
        "Consul health checks that the session depends on. If one turns critical, the leader lock is lost at once, \
         and another member may be promoted before this one has stopped",
    )
    .checked()
    .env()
    .values("a list of check IDs")
    .takes(Change::Agent),
    key("register_service", FLAG, "register a service named after `scope` and tagged with the role")
        .checked()
        .env()
        .default("false")
        .lenient(),
    key("service_tags", TEXTS, "additional service tags").checked().env().values("a list of strings").lenient(),
    key("service_check_interval", TEXT, "how often Consul checks the role through the REST API")
        .checked()
        .env()
        .default("5s")
        .values("a duration with a unit"),
    key("service_check_tls_server_name", TEXT, "server name that Consul expects in the REST API's certificate")
        .checked()
        .env(),
    key(
        "consistency",
        one_of(&["default", "consistent", "stale"]),
        "read mode. `default`: the Consul leader responds; `consistent`: it first confirms with a majority; `stale`: \
         any server responds",
    )
    .checked()
    .env()
    .default("consistent"),
];
