//! The `citus` section.

use super::row::rule::{TEXT, at_least, strictly};
use super::row::{Change, Key, key};

pub const KEYS: &[Key] = &[
    key("database", TEXT, "database for the Citus extension; created in a new cluster")
        .required()
        .env()
        .takes(Change::Agent),
    key("group", strictly(at_least(0)), "this member's group number; 0 is the coordinator")
        .required()
        .env()
        .takes(Change::Agent),
];
