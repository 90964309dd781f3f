//! The dynamic configuration.

use super::postgresql;
use super::row::rule::{Check, DICTIONARY, FLAG, PORT, Rule, Spelling, TEXT, TEXTS, at_least, bytes, seconds, spelled};
use super::row::{Change, Key, key};

/// The dynamic configuration.
pub const KEYS: &[Key] = &[
    key(
        "ttl",
        seconds(20),
        "seconds that the leader key and member keys live without renewal; the time until a failover \
         begins",
    )
    .checked()
    .default("30"),
    key("loop_wait", seconds(1), "seconds between two cycles").checked().default("10"),
    key(
        "retry_timeout",
        seconds(3),
        "seconds that a question to the store or to PostgreSQL is tried again. A leader steps down when \
         its lease is about to end, in fail-safe mode and with a watchdog device when this time is over. \
         `loop_wait + 2 * retry_timeout` is at most `ttl`, else the two are lowered",
    )
    .checked()
    .default("10"),
    key(
        SHORT_LEASES,
        FLAG,
        "lets `ttl` go down to 3 and `retry_timeout` to 1, while all members support it: see \
         [short leases](operate.md#short-leases)",
    )
    .checked()
    .default("false"),
    key("maximum_lag_on_failover", bytes(0), "bytes that a standby may be behind and still take over")
        .checked()
        .default("1048576"),
    key(
        "maximum_lag_on_syncnode",
        bytes(-1),
        "bytes by which a synchronous standby may be behind another one before it is replaced; -1 and 0: \
         off",
    )
    .checked()
    .default("-1"),
    key("max_timelines_history", at_least(0), "lines kept in `history`; 0: all").default("0"),
    key(
        "member_slots_ttl",
        spelled(seconds(0), Spelling::Unit),
        "seconds that the slot of a member is kept after its key has gone",
    )
    .checked()
    .default("1800"),
    key("postgresql", Rule::Section(postgresql::DYNAMIC), "").checked(),
    key(
        "primary_start_timeout",
        seconds(0),
        "seconds a crashed primary has to recover before another one takes over; 0: a failover at once if \
         somebody can take over",
    )
    .checked()
    .also(&["master_start_timeout"])
    .default("300"),
    key(
        "primary_stop_timeout",
        seconds(0),
        "seconds for an orderly stop in a synchronous mode before an immediate stop; 0: no limit",
    )
    .checked()
    .also(&["master_stop_timeout"])
    .default("0"),
    key("check_timeline", FLAG, "a member that cannot tell that it is on the newest timeline does not take over")
        .default("false"),
    key("pause", FLAG, "maintenance mode; set by `patronictl pause`").default("false"),
    key("failsafe_mode", FLAG, "a primary without a store goes on as long as all other members agree").default("false"),
    key("standby_cluster", Rule::Section(STANDBY_CLUSTER), "makes this a standby cluster")
        .checked()
        .values("a mapping with any of the next three keys"),
    key(
        "synchronous_mode",
        Rule::Check(Check::SynchronousMode),
        "see [operate.md](operate.md#synchronous-replication)",
    )
    .checked()
    .default("off"),
    key("synchronous_mode_strict", FLAG, "without a synchronous standby commits wait").checked().default("false"),
    STRICT_PLACEHOLDER,
    key("synchronous_node_count", at_least(1), "synchronous standbys that are wanted").checked().default("1"),
    key(
        "primary_race_backoff",
        seconds(0),
        "seconds that standbys leave a lost leader key alone while they still receive WAL from the \
         primary",
    )
    .default("0"),
    key("slots", DICTIONARY, "slots that outlive a failover")
        .also(&["permanent_replication_slots", "permanent_slots"])
        .values("a mapping, see [permanent slots](#permanent-slots)"),
    key("ignore_slots", TEXTS, "slots that are left alone: those that agree with all that an item says")
        .values("a list of mappings with `name`, `type`, `database`, `plugin`"),
];

/// The key that lowers the bounds of the timing.
pub const SHORT_LEASES: &str = "short_leases";

/// The rule of a row where [`SHORT_LEASES`] is on.
#[must_use]
pub fn with_short_leases(row: &Key) -> Rule {
    match row.name {
        "ttl" => seconds(3),
        "retry_timeout" => seconds(1),
        _ => row.rule,
    }
}

/// Dynamic, local or in the environment.
pub const STRICT_PLACEHOLDER: Key = key(
    "synchronous_mode_strict_placeholder",
    FLAG,
    "in strict mode a name that no member has stands in place of `*`. A local value counts as long as \
     the dynamic configuration has none",
)
.default("false");

/// `standby_cluster`.
const STANDBY_CLUSTER: &[Key] = &[
    key("host", TEXT, "server of the remote cluster").any_of().values("a text, several with commas"),
    key("port", PORT, "its port; 5432 without").any_of().values("from 1 to 65535, one or one for each host"),
    key("restore_command", TEXT, "gets WAL from the archive of the remote cluster").any_of(),
    key("primary_slot_name", TEXT, "slot on the remote server; it must exist there").checked(),
    key("create_replica_methods", TEXTS, "how the standby leader is copied; `basebackup` without")
        .checked()
        .takes(Change::Next),
    key("archive_cleanup_command", TEXT, "as in PostgreSQL").checked(),
    key("recovery_min_apply_delay", TEXT, "as in PostgreSQL, on the standby leader alone").checked(),
];
