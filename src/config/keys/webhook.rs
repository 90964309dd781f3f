//! `webhook`: where incidents and critical findings are posted.

use super::row::rule::TEXT;
use super::row::{Key, key};

pub const KEYS: &[Key] = &[
    key("url", TEXT, "receives each incident and each critical finding; may contain `USER:PASSWORD@`")
        .env()
        .checked()
        .values("an http or https URL"),
    key("cacert", TEXT, "CA certificates for it; those of the system if unset").env().checked().values("a path"),
];
