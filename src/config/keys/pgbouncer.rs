//! `pgbouncer`: this member's PgBouncer.

use super::row::rule::{DICTIONARY, Rule, TEXT, TEXTS, between};
use super::row::{Form, Key, key};

pub const KEYS: &[Key] = &[
    key(
        "databases",
        DICTIONARY,
        "PgBouncer databases that follow the primary, each with its options except `host` and `port`",
    )
    .env()
    .checked(),
    key("databases_file", TEXT, "file to which the agent writes these databases; include it in pgbouncer.ini")
        .env()
        .checked()
        .values("a path"),
    key("host", Rule::Either(&[TEXT, TEXTS]), "admin console address; with `so_reuseport`, one per process")
        .env_as(Form::Text)
        .checked()
        .default("127.0.0.1")
        .values("socket directories, HOST or HOST:PORT, as a list or comma-separated"),
    key("port", between(1, 65_535), "port for hosts that do not specify one").env().checked().default("6432"),
    key("username", TEXT, "one of PgBouncer's `admin_users`").env().checked().default("pgbouncer"),
    key("password", TEXT, "password of that user").env().checked(),
    key("pause_timeout", between(1, 3600), "seconds that a planned stop of the primary waits for open transactions")
        .env()
        .checked()
        .default("3"),
    key(
        "resume_timeout",
        between(1, 3600),
        "seconds after `pause_timeout` at which pools are resumed even without a primary",
    )
    .env()
    .checked()
    .default("30"),
];
