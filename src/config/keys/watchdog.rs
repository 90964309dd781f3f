//! The `watchdog` section.

use super::row::rule::{Check, Rule, TEXT, at_least, strictly};
use super::row::{Key, key};

pub const KEYS: &[Key] = &[
    key(
        "mode",
        Rule::Check(Check::WatchdogMode),
        "`automatic`: use the device if there is one, otherwise the guard; `required`: a member without a watchdog \
         cannot be the leader; `off`: use neither",
    )
    .env()
    .checked()
    .protects()
    .default("automatic"),
    key("device", TEXT, "watchdog device").env().checked().default("/dev/watchdog").values("a path"),
    key(
        "driver",
        TEXT,
        "`guard`: use the guard process instead of a device, which also satisfies `required`; `testing` is for \
         Patroni's tests",
    )
    .env()
    .default("default")
    .values("`default`, `testing`, `guard`"),
    key(
        "safety_margin",
        strictly(at_least(-1)),
        "seconds by which the watchdog fires before the lease expires; -1: it fires after half of `ttl`. The \
         resulting timeout must exceed `loop_wait` by a fifth and by at least 2 seconds",
    )
    .env()
    .checked()
    .default("5")
    .lenient(),
];
