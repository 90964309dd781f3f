//! `tags` that the agent interprets. Other tags are published unchanged.

use super::row::rule::{FLAG, TEXT, at_least, strictly};
use super::row::{Key, key};

pub const KEYS: &[Key] = &[
    key("nofailover", FLAG, "the member is not a failover candidate; same as `failover_priority: 0`").at_most_one(),
    key(
        "failover_priority",
        strictly(at_least(0)),
        "among members at the same WAL position, the highest priority is promoted; 1 if unset",
    )
    .at_most_one(),
    key("clonefrom", FLAG, "new replicas prefer this member as their clone source").checked(),
    key("noloadbalance", FLAG, "`/replica` returns 503, and the proxy's replica port skips the member").checked(),
    key("replicatefrom", TEXT, "stream from this member instead of the leader").checked().values("a member name"),
    key("nosync", FLAG, "the member is never a synchronous standby; same as `sync_priority: 0`").at_most_one(),
    key("sync_priority", strictly(at_least(0)), "the highest priority becomes a synchronous standby first; 1 if unset")
        .at_most_one(),
    key(
        "nostream",
        FLAG,
        "get WAL only from the archive, without a slot. The member can still be promoted; set `nofailover` to prevent \
         that",
    )
    .checked(),
];
