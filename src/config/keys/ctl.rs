//! `ctl`: how `patronictl` and the other members call the REST API.

use super::row::rule::{FLAG, Rule, TEXT, TEXTS};
use super::row::{Change, Key, key};

/// `ctl.authentication`.
const LOGIN: &[Key] = &[
    key("username", TEXT, "user for requests that modify state").env().shared().default_is("as `restapi`"),
    key("password", TEXT, "password of that user").env().shared().default_is("as `restapi`"),
];

pub const KEYS: &[Key] = &[
    key("authentication", Rule::Section(LOGIN), ""),
    key("auth", TEXT, "legacy form of `ctl.authentication`").default_is("as `restapi`").values("USER:PASSWORD"),
    key("insecure", FLAG, "do not verify REST API certificates").env().checked().default("false").lenient(),
    key("cacert", TEXT, "CA for REST API certificates")
        .env()
        .checked()
        .default_is("as `restapi.cafile`")
        .values("a PEM file"),
    key("certfile", TEXT, "client certificate").env().checked().values("a PEM file"),
    key("keyfile", TEXT, "private key of `certfile`").env().checked().values("a PEM file"),
    key("keyfile_password", TEXT, "password of the private key").env().checked(),
    key("url", TEXTS, "members through which `patronictl` works [without the DCS](../operating/logins.md#patronictl-from-another-machine)")
        .values("a list of `HOST`, `HOST:PORT` or URLs").takes(Change::Next),
    key("login", TEXT, "with `url`: the login that `patronictl` uses").takes(Change::Next),
    key("password_file", TEXT, "with `url`: the file with the password of that login").default_is("a prompt").takes(Change::Next),
];
