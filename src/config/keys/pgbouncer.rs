//! `pgbouncer`: the PgBouncer beside this member.

use super::row::rule::{DICTIONARY, TEXT, between};
use super::row::{Key, key};

/// `pgbouncer`.
pub const KEYS: &[Key] = &[
    key(
        "databases",
        DICTIONARY,
        "PgBouncer's databases that follow the primary, each with its options other than `host` and `port`",
    )
    .env()
    .checked(),
    key("databases_file", TEXT, "the file that the agent writes them to, and that pgbouncer.ini includes")
        .env()
        .checked()
        .values("a path"),
    key("host", TEXT, "host or socket directory of the admin console").env().checked().default("127.0.0.1"),
    key("port", between(1, 65_535), "its port").env().checked().default("6432"),
    key("username", TEXT, "one of PgBouncer's `admin_users`").env().checked().default("pgbouncer"),
    key("password", TEXT, "its password").env().checked(),
    key("pause_timeout", between(1, 3600), "seconds that a planned stop of the primary waits for open transactions")
        .env()
        .checked()
        .default("3"),
    key("resume_timeout", between(1, 3600), "seconds after `pause_timeout` until pools are resumed without a primary")
        .env()
        .checked()
        .default("30"),
];
