//! The `citus` section.

use super::row::rule::{TEXT, TEXTS, at_least, strictly};
use super::row::{Change, Key, key};

pub const KEYS: &[Key] = &[
    key("database", TEXT, "database for the Citus extension; the primary creates it if it is missing")
        .exactly_one()
        .env()
        .takes(Change::Agent),
    key("databases", TEXTS, "several such databases, instead of `database`")
        .exactly_one()
        .env()
        .values("a list of names")
        .takes(Change::Agent),
    key("group", strictly(at_least(0)), "this member's group number; 0 is the coordinator")
        .required()
        .env()
        .takes(Change::Agent),
];
