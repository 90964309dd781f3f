//! `raft`: the embedded store.

use super::row::rule::{CONNECT, Check, Rule, TEXT};
use super::row::{Change, Key, key};

/// `raft`.
pub const KEYS: &[Key] = &[
    key(
        "self_addr",
        CONNECT,
        "where the others reach this member's node; without it the member asks the others and keeps no \
         part of the store; [how to change it](install.md#without-etcd)",
    )
    .env()
    .required()
    .values("HOST:PORT")
    .takes(Change::Agent),
    key(
        "bind_addr",
        Rule::Check(Check::Listen),
        "where the node listens; `self_addr` by default; `*` as host: every address",
    )
    .env()
    .checked()
    .values("HOST:PORT")
    .takes(Change::Agent),
    key("partner_addrs", Rule::Check(Check::StoreList), "`self_addr` of all others; the own one may be among them")
        .env()
        .required()
        .values("a list of HOST:PORT, or a text with commas")
        .takes(Change::Agent),
    key("data_dir", TEXT, "folder of the node's file, `SELF_ADDR.redb`")
        .env()
        .checked()
        .default(".")
        .values("a path")
        .takes(Change::Agent),
    key("password", TEXT, "the same for all: connections are encrypted, and whoever does not know it is not let in")
        .env()
        .checked()
        .protects()
        .shared()
        .takes(Change::Agent),
    key("cacert", TEXT, "whoever has a certificate of this CA is let in, whatever its name; connections are encrypted")
        .env()
        .protects()
        .values("a PEM file"),
    key("cert", TEXT, "the own certificate, for client and server; needed with `cacert`")
        .env()
        .protects()
        .values("a PEM file"),
    key("key", TEXT, "its key, if it does not stand in `cert`").env().protects().values("a PEM file"),
    key(
        "append_entries_period",
        Rule::Time,
        "between two signs of life of the leading node; \
         with all three times at their defaults and no short lease, this and `min_timeout` are 0.5 s longer",
    )
    .env()
    .default("0.5")
    .takes(Change::Agent),
    key("min_timeout", Rule::Time, "a leading node that is silent is replaced after this at the earliest")
        .env()
        .default("1.5")
        .values("seconds, at least 3 * `append_entries_period`")
        .takes(Change::Agent),
    key("max_timeout", Rule::Time, "and after this at the latest")
        .env()
        .default("2.5")
        .values("seconds, more than `min_timeout`")
        .takes(Change::Agent),
    key("connection_timeout", Rule::Time, "").env().no_effect().takes(Change::Agent),
    key("connection_retry_time", Rule::Time, "").env().no_effect().takes(Change::Agent),
    key("leader_fallback_timeout", Rule::Time, "").env().no_effect().takes(Change::Agent),
];
