//! The `zookeeper` section.

use super::row::rule::{DICTIONARY, FLAG, STORES, TEXT};
use super::row::{Change, Form, Key, key};

pub const KEYS: &[Key] = &[
    key("hosts", STORES, "servers; the last one may be followed by a chroot path (`/NODE`)")
        .required()
        .env()
        .values("a list of HOST:PORT, or a comma-separated string")
        .takes(Change::Agent),
    key("use_ssl", FLAG, "use TLS").checked().protects().env_as(Form::Text).default("false").takes(Change::Agent),
    key("cacert", TEXT, "CA for the servers' certificates").checked().protects().env().values("a PEM file"),
    key("cert", TEXT, "client certificate").checked().protects().env().values("a PEM file"),
    key("key", TEXT, "private key of `cert`").checked().protects().env().values("a PEM file"),
    key("key_password", TEXT, "password of the private key").checked().env(),
    key("verify", FLAG, "verify the server's certificate against the CA; the host name is not checked")
        .checked()
        .env()
        .default("true"),
    key("set_acls", DICTIONARY, "ACLs for the nodes that members create; unrestricted if unset")
        .checked()
        .env()
        .values("a mapping from x509 principals, or SCHEME:ID, to lists of read, write, create, delete, admin, all")
        .takes(Change::Agent),
    key("auth_data", DICTIONARY, "credentials; the `sasl` scheme takes USER:PASSWORD and uses DIGEST-MD5")
        .checked()
        .env()
        .values("a mapping from schemes to credentials"),
    key("exhibitor", DICTIONARY, "legacy location of the `exhibitor` section").takes(Change::Agent),
];
