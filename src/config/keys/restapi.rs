//! `restapi`: the REST API.

use super::row::rule::{
    CONNECT, Check, DICTIONARY, FLAG, Rule, TEXT, TEXTS, any_case, at_least, between, one_of, strictly,
};
use super::row::{Change, Key, key};

pub const KEYS: &[Key] = &[
    key("thread_pool_size", strictly(at_least(5)), "").checked().no_effect(),
    key("listen", Rule::Check(Check::Listen), "listen address; `*` or an empty host means all addresses")
        .env()
        .required()
        .values("HOST:PORT, required"),
    key("connect_address", CONNECT, "address that other members and `patronictl` use")
        .env()
        .required()
        .default_is("as `listen`")
        .values("HOST:PORT"),
    key("authentication", Rule::Section(LOGIN), "").checked().protects(),
    key("alternate_password", TEXT, "a second password that is accepted, while the members change theirs").checked(),
    key("auth", TEXT, "legacy form of `restapi.authentication`").values("USER:PASSWORD"),
    key("certfile", TEXT, "server certificate; if set, the API accepts only TLS")
        .env()
        .checked()
        .protects()
        .values("a PEM file"),
    key("keyfile", TEXT, "private key of `certfile`").env().checked().default_is("as `certfile`").values("a PEM file"),
    key("keyfile_password", TEXT, "password of the private key").env().checked(),
    key("cafile", TEXT, "CA for client certificates").env().checked().values("a PEM file"),
    key("ciphers", TEXT, "allowed ciphers").env().checked().protects().values("an OpenSSL cipher string"),
    key(
        "verify_client",
        one_of(&["none", "optional", "required"]),
        "client certificates. `none`: not requested; `optional`: required except for GET, HEAD and OPTIONS; \
         `required`: always required",
    )
    .env()
    .checked()
    .protects()
    .default("none"),
    key("allowlist", TEXTS, "clients that may send requests other than GET, HEAD and OPTIONS; any client if unset")
        .env()
        .checked()
        .protects()
        .values("addresses, networks, host names"),
    key(
        "allowlist_include_members",
        FLAG,
        "add the hosts in the members' `api_url` to the allowlist, except for POST /failsafe",
    )
    .env()
    .checked()
    .default("false"),
    key("http_extra_headers", DICTIONARY, "headers added to all responses").env().checked(),
    key("https_extra_headers", DICTIONARY, "headers added to responses over TLS").env().checked(),
    key("request_queue_size", strictly(between(0, 4096)), "listen backlog; values below 1024 count as 1024")
        .env()
        .checked()
        .default("5")
        .takes(Change::Agent)
        .lenient(),
    key("handshake_timeout", strictly(at_least(1)), "seconds for a client's TLS handshake")
        .env()
        .checked()
        .default("2")
        .lenient(),
    key(
        "request_timeout",
        strictly(at_least(1)),
        "seconds for a client to send the header of a request, and again for its body",
    )
    .env()
    .checked()
    .default("5")
    .lenient(),
    key(
        "max_request_body_size",
        strictly(between(1024, 16 << 20)),
        "bytes in the body of a request, including those of other members; a larger one gets status 413",
    )
    .env()
    .default("4194304")
    .lenient(),
    key(
        "server_tokens",
        any_case(&["minimal", "productonly", "original"]),
        "`Server` header. `productonly`: `Patroni`; `minimal`: with the version; `original`: no header",
    )
    .env()
    .checked()
    .default("original")
    .lenient(),
    key("ui", FLAG, "serve the `/ui` page and record its history").env().default("true"),
];

/// `restapi.authentication`.
const LOGIN: &[Key] = &[
    key("username", TEXT, "basic authentication user for requests other than GET, HEAD and OPTIONS")
        .env()
        .required()
        .shared(),
    key("password", TEXT, "password of that user").env().required().shared(),
];
