//! The `exhibitor` section.

use super::row::rule::{PORT, TEXTS, at_least, strictly};
use super::row::{Change, Key, key};

pub const KEYS: &[Key] = &[
    key("hosts", TEXTS, "Exhibitor servers").required().env().values("a list of hosts").takes(Change::Agent),
    key("port", PORT, "Exhibitor port").required().env().takes(Change::Agent),
    key("poll_interval", strictly(at_least(1)), "seconds between refreshes of the ZooKeeper server list")
        .checked()
        .default("300")
        .takes(Change::Agent)
        .lenient(),
];
