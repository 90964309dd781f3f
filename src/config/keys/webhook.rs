//! `webhook`: where incidents and critical findings are posted.

use super::row::rule::{DICTIONARY, FLAG, TEXT, one_of};
use super::row::{Key, key};

pub const KEYS: &[Key] = &[
    key("url", TEXT, "receives each incident and each critical finding; may contain `USER:PASSWORD@`")
        .env()
        .checked()
        .values("an http or https URL"),
    key("format", one_of(&["json", "slack", "alertmanager"]), "the form of the body").default("json").env().checked(),
    key("headers", DICTIONARY, "headers of each post, such as `Authorization`").env().checked(),
    key("cacert", TEXT, "CA certificates for it; those of the system if unset").env().checked().values("a path"),
    key("use_proxy", FLAG, "obey `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`")
        .default("false")
        .env()
        .checked(),
];
