//! The dynamic configuration.

use super::postgresql;
use super::row::rule::{
    Check, DICTIONARY, FLAG, Rule, Spelling, TEXT, TEXTS, at_least, bytes, one_of, seconds, spelled,
};
use super::row::{Change, Key, key};

pub const KEYS: &[Key] = &[
    key(
        "ttl",
        seconds(20),
        "lifetime of the leader and member keys without renewal, in seconds; the longest wait before a failover \
         starts",
    )
    .checked()
    .default("30"),
    key("loop_wait", seconds(1), "seconds between HA cycles").checked().default("10"),
    key(
        "retry_timeout",
        seconds(3),
        "seconds for which a DCS or PostgreSQL request is retried. A leader without the DCS demotes shortly before \
         its lease expires; in failsafe mode or with a watchdog device, after this timeout. If `loop_wait + 2 * \
         retry_timeout` exceeds `ttl`, `loop_wait` is lowered first, then `retry_timeout`",
    )
    .checked()
    .default("10"),
    key(
        SHORT_LEASES,
        FLAG,
        "lowers the minimum of `ttl` to 3 and of `retry_timeout` to 1 while all members support it; see [short \
         leases](../operating/failover.md#short-leases)",
    )
    .checked()
    .default("false"),
    key("maximum_lag_on_failover", bytes(0), "maximum lag, in bytes, of a standby that may be promoted")
        .checked()
        .default("1048576"),
    key(
        "maximum_lag_on_syncnode",
        bytes(-1),
        "bytes by which a synchronous standby may lag behind another standby before it is replaced; -1 or 0: no limit",
    )
    .checked()
    .default("-1"),
    key("max_timelines_history", at_least(0), "entries kept in the `history` key; 0: all").default("0"),
    key(
        "member_slots_ttl",
        spelled(seconds(0), Spelling::Unit),
        "seconds for which a member's slot is kept after its member key disappears",
    )
    .checked()
    .default("1800"),
    key("postgresql", Rule::Section(postgresql::DYNAMIC), "").checked(),
    key(
        "primary_start_timeout",
        seconds(0),
        "seconds that a crashed primary may take to recover before a failover; 0: fail over at once if there is a \
         candidate",
    )
    .checked()
    .also(&["master_start_timeout"])
    .default("300"),
    key(
        "primary_stop_timeout",
        seconds(0),
        "in synchronous mode, seconds allowed for a clean shutdown before an immediate one; 0: no limit",
    )
    .checked()
    .also(&["master_stop_timeout"])
    .default("0"),
    key(
        "primary_stop_client_timeout",
        seconds(-1),
        "seconds that a service stop waits for replication clients that are no members, and any planned stop for a \
         stalled logical client; 0: the agent disconnects none without a permanent slot; \
         -1: `ttl` - `loop_wait` (at least 20), but no limit for a logical client without a copy of its slot, and 60",
    )
    .default("-1"),
    key(
        "primary_stall_timeout",
        seconds(-1),
        "seconds without a WAL flush before the primary is replaced, at least 5; 0: never; -1: `ttl` - `loop_wait`",
    )
    .default("-1"),
    key(
        "maximum_wal_on_crash_recovery",
        bytes(0),
        "in a synchronous mode, fail over if a crashed primary has this much more WAL to replay than its standbys, \
         such as 256MB; 0: never",
    )
    .default("0"),
    key("check_timeline", FLAG, "promote a member only if it is known to be on the latest timeline").default("false"),
    key("pause", FLAG, "maintenance mode; set by `patronictl pause`").default("false"),
    key(
        "failsafe_mode",
        FLAG,
        "the primary keeps running during a DCS outage as long as all other members acknowledge it",
    )
    .default("false"),
    key(
        "strict_failover",
        FLAG,
        "maintenance mode and a manual failover keep the protections of an automatic failover; see \
         [Strict failover](../operating/failover.md#strict-failover)",
    )
    .default_is("on in a cluster from `patroni init`, otherwise off"),
    key("backup", Rule::Section(super::backup::DYNAMIC), "").checked(),
    key("standby_cluster", Rule::Section(STANDBY_CLUSTER), "makes this a standby cluster")
        .checked()
        .values("a mapping with any of the next three keys"),
    key(
        "synchronous_mode",
        Rule::Check(Check::SynchronousMode),
        "see [Synchronous replication](../operating/synchronous.md)",
    )
    .checked()
    .default("off"),
    key("synchronous_mode_strict", FLAG, "block commits while there is no synchronous standby")
        .checked()
        .default_is("on with [three servers](../operating/synchronous.md#strict-mode) from `patroni init`, otherwise off"),
    STRICT_PLACEHOLDER,
    key("synchronous_node_count", at_least(1), "desired number of synchronous standbys").checked().default("1"),
    key(
        "synchronous_cross_site",
        one_of(&["any", "local_only", "remote_only", "prefer_local", "prefer_remote", "balanced"]),
        "the sites that synchronous standbys are chosen from; see \
         [Sites](../operating/sites.md#synchronous-standbys)",
    )
    .checked()
    .default("any"),
    key(
        "manage_synchronized_standby_slots",
        FLAG,
        "PostgreSQL 17 and later: set `synchronized_standby_slots` to the slots of the synchronous standbys; see \
         [Replication slots](../operating/slots.md#failover-slots)",
    )
    .default("false"),
    key(
        "primary_race_backoff",
        seconds(0),
        "seconds that standbys wait before competing for a free leader lock while they still receive WAL from the \
         primary",
    )
    .default("0"),
    key("slots", DICTIONARY, "replication slots that survive a failover")
        .also(&["permanent_replication_slots", "permanent_slots"])
        .values("a mapping, see [permanent slots](#permanent-slots)"),
    key(
        "keep_logical_slots",
        FLAG,
        "every logical slot on the primary survives restarts and failovers, and a lost one is not created again; on by \
         default in a cluster from `patroni init`; see [Logical replication](../operating/logical-replication.md)",
    ),
    key(
        "durable_subscriptions",
        FLAG,
        "in a synchronous mode, set `synchronous_commit = on` for each subscription that has it off; `patroni init` and \
         the Helm chart turn it on for a new cluster; see \
         [A cluster that subscribes](../operating/logical-replication.md#a-cluster-that-subscribes)",
    )
    .default("false"),
    key("ignore_slots", TEXTS, "slots that the agent does not manage; a slot must match every field of one item")
        .values("a list of mappings with `name`, `type`, `database`, `plugin`"),
];

/// The key that lowers the timing bounds.
pub const SHORT_LEASES: &str = "short_leases";

/// The rule of a row when [`SHORT_LEASES`] is on.
#[must_use]
pub fn with_short_leases(row: &Key) -> Rule {
    match row.name {
        "ttl" => seconds(3),
        "retry_timeout" => seconds(1),
        _ => row.rule,
    }
}

/// Can be set dynamically, locally or in the environment.
pub const STRICT_PLACEHOLDER: Key = key(
    "synchronous_mode_strict_placeholder",
    FLAG,
    "in strict mode, use a placeholder standby name instead of `*`. A local value applies unless the dynamic \
         configuration sets one",
)
.default_is("true");

const STANDBY_CLUSTER: &[Key] = &[
    key("host", TEXT, "host of the remote cluster").any_of().values("one host, or several separated by commas"),
    key("port", Rule::Check(Check::Ports), "port of the remote cluster; 5432 if unset")
        .any_of()
        .values("from 1 to 65535, one value or one per host"),
    key("restore_command", TEXT, "fetches WAL from the remote cluster's archive").any_of(),
    key("primary_slot_name", TEXT, "slot on the remote server; it must already exist").checked(),
    key("application_name", TEXT, "name of the standby leader's connection to the remote server")
        .checked()
        .default_is("the member's name"),
    key("create_replica_methods", TEXTS, "how the standby leader is cloned; `basebackup` if unset")
        .checked()
        .takes(Change::Next),
    key("api_urls", TEXTS, "the REST API of each host; `proxy` and `pgbouncer` then lead to the remote primary")
        .checked(),
    key("archive_cleanup_command", TEXT, "as in PostgreSQL").checked(),
    key("recovery_min_apply_delay", TEXT, "as in PostgreSQL; applies to the standby leader only").checked(),
];
