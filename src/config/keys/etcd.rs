//! `etcd3`; `etcd` has the same keys.

use super::row::rule::{FLAG, INTEGER, STORE, STORES, TEXT};
use super::row::{Change, Key, key};

pub const KEYS: &[Key] = &[
    key("host", STORE, "one endpoint").env().any_of().values("HOST:PORT, or http[s]://HOST:PORT").takes(Change::Agent),
    key("hosts", STORES, "endpoints; overrides `host`")
        .env()
        .any_of()
        .values("a list of endpoints, or a comma-separated string")
        .takes(Change::Agent),
    key("srv", TEXT, "discover endpoints from the domain's `_etcd-client-ssl` and `_etcd-client` SRV records")
        .env()
        .any_of()
        .also(&["discovery_srv", "srv_domain"])
        .values("a domain")
        .takes(Change::Agent),
    key("srv_suffix", TEXT, "query `_etcd-client-SUFFIX` instead").env().any_of().takes(Change::Agent),
    key("url", TEXT, "one endpoint; overrides `hosts`")
        .env()
        .any_of()
        .values("http[s]://HOST:PORT")
        .takes(Change::Agent),
    key(
        "proxy",
        TEXT,
        "proxy in front of etcd; for `etcd3` it must pass HTTP/2 (gRPC) or TCP. Overrides `url` and disables member \
         discovery",
    )
    .env()
    .any_of()
    .values("http[s]://HOST:PORT")
    .takes(Change::Agent),
    key("port", INTEGER, "port for hosts that do not specify one")
        .env()
        .default("2379")
        .values("a port")
        .takes(Change::Agent),
    key("use_proxies", FLAG, "treat `hosts` as proxies, which disables member discovery")
        .env()
        .default("false")
        .takes(Change::Agent),
    key("protocol", TEXT, "`https` enables TLS")
        .env()
        .checked()
        .protects()
        .default("http")
        .values("one of http, https")
        .takes(Change::Agent),
    key("username", TEXT, "etcd user").env().checked(),
    key("password", TEXT, "password of that user").env().checked(),
    key("cacert", TEXT, "CA for etcd's certificates").env().checked().protects().values("a PEM file"),
    key("verify", FLAG, "verify etcd's certificate; `false` lets anybody on the network pose as etcd")
        .env()
        .checked()
        .default("true"),
    key("verify_hostname", FLAG, "check that the certificate names the host; `false` checks only the CA")
        .env()
        .checked()
        .default("true"),
    key(
        "hostname_checks_common_name",
        FLAG,
        "accept a certificate without DNS names in `subjectAltName` if its common name is the host's name",
    )
    .env()
    .checked()
    .default("true"),
    key("cert", TEXT, "client certificate").env().checked().protects().values("a PEM file"),
    key("key", TEXT, "private key of `cert`").env().checked().protects().values("a PEM file"),
];
