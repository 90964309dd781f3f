//! `vip`: one address for all clients.

use super::row::rule::TEXT;
use super::row::{Key, key};

pub const KEYS: &[Key] = &[
    key("address", TEXT, "the virtual IP address; the proxy also listens on it")
        .env()
        .checked()
        .values("an IP address"),
    key("interface", TEXT, "the network interface that gets the address").env().checked(),
];
