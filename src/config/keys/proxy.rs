//! `proxy`: the agent's own endpoint for clients.

use super::row::rule::{Check, DICTIONARY, FLAG, Rule, Spelling, TEXTS, between, bytes, one_of, spelled};
use super::row::{Form, Key, key};

const LISTEN: Rule = Rule::Check(Check::Listen);

pub const KEYS: &[Key] = &[
    key("primary_listen", LISTEN, "address that forwards to the primary").env().checked().values("HOST:PORT"),
    key("replica_listen", LISTEN, "address that balances over the replicas").env().checked().values("HOST:PORT"),
    key("session_listen", LISTEN, "address whose sessions continue on the next primary")
        .env()
        .checked()
        .values("HOST:PORT"),
    key("hold_timeout", between(1, 120), "seconds that a planned stop waits for transactions on the session port")
        .env()
        .checked()
        .default("5"),
    key("session_settings", DICTIONARY, "for each database, a list of the custom settings whose names it computes")
        .env()
        .checked(),
    key("move_listeners", FLAG, "sessions with LISTEN continue on the next primary, and can miss notifications")
        .env()
        .checked()
        .default("false"),
    key("max_connections", between(1, 1_000_000), "client limit for all ports together, including waiting clients")
        .env()
        .checked()
        .default("1000"),
    key("wait_timeout", between(0, 3600), "seconds that a new connection waits for an available server")
        .env()
        .checked()
        .default("30"),
    key("connect_timeout", between(1, 3600), "seconds allowed for one connection attempt to a server")
        .env()
        .checked()
        .default("3"),
    key("agent_timeout", between(0, 86_400), "seconds for which the proxy keeps running without an agent")
        .env()
        .checked()
        .default("60"),
    key("max_lag", spelled(bytes(0), Spelling::Unit), "a replica with more replay lag receives no new connections")
        .env_as(Form::Text)
        .checked()
        .default_is("no limit"),
    key("replica_tags", DICTIONARY, "tags and values that a replica must have").env().checked(),
    key(
        "balance",
        one_of(&["least_connections", "source"]),
        "`least_connections`: the replica with the fewest connections; `source`: the same replica for each client \
         address",
    )
    .env()
    .checked()
    .default("least_connections"),
    key(
        "prefer_own_site",
        FLAG,
        "the replica port uses replicas of other sites only while none of this site qualifies",
    )
    .env()
    .checked()
    .default("false"),
    key("fallback_to_primary", FLAG, "the replica port forwards to the primary while no replica qualifies")
        .env()
        .checked()
        .default("false"),
    key("allowlist", TEXTS, "clients that may use the proxy; any client if unset")
        .env()
        .checked()
        .protects()
        .values("addresses, networks"),
    key(
        "unlisted_clients",
        one_of(&["auto", "admit", "refuse", "strict"]),
        "whether a client that no `pg_hba` rule names may use the members' rules; `auto`: if only members have rules; \
         `strict` also refuses a client that could evade a rule",
    )
    .env()
    .checked()
    .default("auto"),
    key("allow_loopback", FLAG, "allow remote clients to reach a server over loopback, which `pg_hba` often trusts")
        .env()
        .checked()
        .default("false"),
    key("use_proxy_address", FLAG, "connect to each member's `postgresql.proxy_address` instead of its server")
        .env()
        .checked()
        .default("false"),
    key(
        "proxy_protocol",
        one_of(&["none", "v1", "v2"]),
        "send a PROXY header with the client's address; needs `use_proxy_address`",
    )
    .env()
    .checked()
    .default("none"),
];
