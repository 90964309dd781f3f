//! `raft`: the embedded store.

use super::row::rule::{CONNECT, Check, Rule, TEXT, TEXTS};
use super::row::{Change, Key, key};

pub const KEYS: &[Key] = &[
    key(
        "self_addr",
        CONNECT,
        "address of this member's Raft node. If unset, the member is only a client of the other nodes. See [how to \
         change it](../operating/embedded-store.md#change-an-address)",
    )
    .env()
    .required()
    .values("HOST:PORT")
    .takes(Change::Agent),
    key(
        "bind_addr",
        Rule::Check(Check::Listen),
        "listen address of the node; `self_addr` if unset; the host `*` means all addresses",
    )
    .env()
    .checked()
    .values("HOST:PORT")
    .takes(Change::Agent),
    key("partner_addrs", Rule::Check(Check::StoreList), "`self_addr` of every other node; may include this node's")
        .env()
        .required()
        .values("a list of HOST:PORT, or a comma-separated string"),
    key("data_dir", TEXT, "directory for the node's file, `SELF_ADDR.redb`")
        .env()
        .checked()
        .default(".")
        .values("a path")
        .takes(Change::Agent),
    key("password", TEXT, "secret shared by all nodes; it authenticates peers and enables encryption")
        .env()
        .checked()
        .protects()
        .shared()
        .takes(Change::Agent),
    key("cacert", TEXT, "enables TLS; any certificate from this CA is accepted, regardless of its name")
        .env()
        .protects()
        .values("a PEM file"),
    key("cert", TEXT, "this node's client and server certificate; required with `cacert`")
        .env()
        .protects()
        .values("a PEM file"),
    key("key", TEXT, "private key, if it is not in `cert`").env().protects().values("a PEM file"),
    key("revoked_keys", TEXTS, "SHA-256 digests of public keys (DER) that this node rejects, also on open connections")
        .protects()
        .values("a list of hexadecimal strings"),
    key("spare_voters", TEXTS, "nodes that vote only while exactly two other nodes do; the same on all nodes")
        .values("a list of HOST:PORT"),
    key(
        "append_entries_period",
        Rule::Time,
        "heartbeat interval of the Raft leader. If all three timings have their defaults and no short lease is used, \
         this and `min_timeout` are 0.5 s longer",
    )
    .env()
    .default("0.5")
    .takes(Change::Agent),
    key("min_timeout", Rule::Time, "minimum election timeout after the Raft leader's last heartbeat")
        .env()
        .default("1.5")
        .values("seconds, at least 3 * `append_entries_period`")
        .takes(Change::Agent),
    key("max_timeout", Rule::Time, "maximum election timeout")
        .env()
        .default("2.5")
        .values("seconds, more than `min_timeout`")
        .takes(Change::Agent),
    key("connection_timeout", Rule::Time, "").env().no_effect().takes(Change::Agent),
    key("connection_retry_time", Rule::Time, "").env().no_effect().takes(Change::Agent),
    key("leader_fallback_timeout", Rule::Time, "").env().no_effect().takes(Change::Agent),
];
