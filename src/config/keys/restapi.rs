//! `restapi`: the REST API.

use super::row::rule::{
    CONNECT, Check, DICTIONARY, FLAG, Rule, TEXT, TEXTS, any_case, at_least, between, one_of, strictly,
};
use super::row::{Change, Key, key};

/// `restapi`.
pub const KEYS: &[Key] = &[
    key("thread_pool_size", strictly(at_least(5)), "").checked().no_effect(),
    key("listen", Rule::Check(Check::Listen), "where the API listens; `*` and an empty host: everywhere")
        .env()
        .required()
        .values("HOST:PORT, needed"),
    key("connect_address", CONNECT, "where other members and `patronictl` find it")
        .env()
        .required()
        .default_is("as `listen`")
        .values("HOST:PORT"),
    key("authentication", Rule::Section(LOGIN), "").checked().protects(),
    key("auth", TEXT, "old form of `restapi.authentication`").values("USER:PASSWORD"),
    key("certfile", TEXT, "certificate; with it the API speaks TLS only")
        .env()
        .checked()
        .protects()
        .values("a PEM file"),
    key("keyfile", TEXT, "its key").env().checked().protects().default_is("as `certfile`").values("a PEM file"),
    key("keyfile_password", TEXT, "password of the key").env().checked(),
    key("cafile", TEXT, "CA of client certificates").env().checked().protects().values("a PEM file"),
    key("ciphers", TEXT, "ciphers that are allowed").env().checked().protects().values("an OpenSSL cipher text"),
    key(
        "verify_client",
        one_of(&["none", "optional", "required"]),
        "client certificates: not asked for; needed for all but GET, HEAD and OPTIONS; needed always",
    )
    .env()
    .checked()
    .protects()
    .default("none"),
    key("allowlist", TEXTS, "who may send other requests than GET, HEAD and OPTIONS; without: everybody")
        .env()
        .checked()
        .protects()
        .values("addresses, networks, host names"),
    key("allowlist_include_members", FLAG, "the hosts of the members' `api_url` belong to the list")
        .env()
        .checked()
        .default("false"),
    key("http_extra_headers", DICTIONARY, "headers added to all answers").env().checked(),
    key("https_extra_headers", DICTIONARY, "headers added to answers over TLS").env().checked(),
    key("request_queue_size", strictly(between(0, 4096)), "least length of the listener's queue; never under 1024")
        .env()
        .checked()
        .default("5")
        .takes(Change::Agent),
    key(
        "server_tokens",
        any_case(&["minimal", "productonly", "original"]),
        "the `Server` header: `Patroni` (`productonly`), with the version (`minimal`), none (`original`)",
    )
    .env()
    .checked()
    .default("original"),
    key("ui", FLAG, "serve the page at `/ui` and keep its history").env().default("true"),
];

/// `restapi.authentication`.
const LOGIN: &[Key] = &[
    key("username", TEXT, "basic authentication for all but GET, HEAD and OPTIONS").env().required().shared(),
    key("password", TEXT, "its password").env().required().shared(),
];
