//! `membership`: clusters that `patroni init` created.

use super::row::rule::{TEXT, TEXTS, at_least, one_of};
use super::row::{Change, Key, key};

pub const KEYS: &[Key] = &[
    key(
        "dir",
        TEXT,
        "directory with this host's certificate and secrets; its `settings.yml` is the lowest local layer",
    )
    .checked()
    .values("a path")
    .takes(Change::Agent),
    key("version", at_least(0), "set by the agent: the version of the list of members").checked(),
    key(
        "role",
        one_of(&["standby", "reporting"]),
        "set by the agent: the [role](../operating/replicas.md) of this member",
    )
    .checked(),
    key("delay", at_least(0), "set by the agent: the seconds by which this member delays its replay").checked(),
    key("pg_hba", TEXTS, "set by the agent: lines before those of `postgresql.pg_hba`, if that is set")
        .checked()
        .values("a list of lines"),
    key("pg_ident", TEXTS, "set by the agent: lines before those of `postgresql.pg_ident`")
        .checked()
        .values("a list of lines"),
];
