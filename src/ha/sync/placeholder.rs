//! Finds clusters that may rely on `*`, which strict mode falls back to in Patroni 4. Their operators would otherwise
//! notice the placeholder only when commits block.

use super::appearance::Changed;
use crate::cluster::{Cluster, Member};
use crate::config::DynamicConfig;
use crate::config::settings::SynchronousMode;
use crate::types::PgVersion;

pub const ADVICE: &str = "Choose with `patronictl edit-config -s synchronous_mode_strict_placeholder=true`, or with false \
    to let any WAL receiver confirm commits while no synchronous standby is left. Commits that only such a receiver has \
    confirmed can be lost in a failover.";

/// Why the operator should set `synchronous_mode_strict_placeholder`. `receivers` are the `application_name`s of the
/// primary's WAL senders.
pub fn doubt<'a>(
    cluster: &'a Cluster,
    global: &DynamicConfig,
    version: Option<PgVersion>,
    receivers: impl IntoIterator<Item = &'a str>,
) -> Option<String> {
    let is_strict = global.synchronous_mode != SynchronousMode::Off && global.standby_cluster.is_none();
    let is_strict = is_strict && global.synchronous_mode_strict && !global.strict_is_unset;
    let never_had_star = global.synchronous_cross_site.is_exclusive() || cluster.is_strict_by_default();
    if !is_strict || !global.placeholder_is_unset || never_had_star {
        return None;
    }
    let renamed = Changed::of(cluster, version);
    let is_member = |name: &str| cluster.members.iter().any(|it| it.name.as_str().eq_ignore_ascii_case(name));
    let is_foreign = |name: &&'a str| *name != "pg_basebackup" && !is_member(renamed.member(name));
    let is_nosync = |it: &&Member| it.data.tags.nosync() && it.is_running() && !it.is_primary();
    let is_older = |it: &&Member| it.version().is_some_and(|version| version < vec![5]);
    let reason = if let Some(member) = cluster.members.iter().find(is_nosync) {
        format!("the nosync member {} does not confirm them", member.name)
    } else if let Some(name) = receivers.into_iter().find(is_foreign) {
        format!("the WAL receiver {name:?} does not confirm them")
    } else {
        let member = cluster.members.iter().find(is_older)?;
        format!("{} has a version before 5.0, and as the primary would accept any WAL receiver instead", member.name)
    };
    Some(format!("synchronous_mode_strict_placeholder is not set, so commits wait for a synchronous standby: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ha::testing::{member, tags};
    use serde_json::{Value, json};

    fn reason(mut dynamic: Value, change: fn(&mut Member), receiver: &str) -> String {
        let mut cluster = Cluster { members: ["a", "b"].map(|name| member(name, 0)).into(), ..Cluster::default() };
        cluster.members.iter_mut().for_each(|it| it.data.version = Some("5.0.0".to_owned()));
        change(&mut cluster.members[1]);
        dynamic["synchronous_mode"] = true.into();
        let global = DynamicConfig::of_dynamic(dynamic.as_object().unwrap()).0;
        doubt(&cluster, &global, None, ["b", receiver]).unwrap_or_default()
    }

    #[test]
    fn only_a_cluster_that_can_tell_the_difference_is_warned() {
        let strict = || json!({"synchronous_mode_strict": true});
        assert!(DynamicConfig::of_dynamic(strict().as_object().unwrap()).0.keeps_sync_names());
        assert_eq!(reason(strict(), |_| (), "pg_basebackup"), "");
        assert!(reason(strict(), |_| (), "barman").contains("receiver \"barman\""));
        assert!(reason(strict(), |it| it.data.tags = tags(json!({"nosync": true})), "b").contains("nosync member b"));
        assert!(reason(strict(), |it| it.data.version = Some("4.1.6".to_owned()), "b").contains("b has a version"));
        for chosen in [true, false] {
            let dynamic = json!({"synchronous_mode_strict": true, "synchronous_mode_strict_placeholder": chosen});
            assert_eq!(reason(dynamic, |_| (), "barman"), "");
        }
        assert_eq!(reason(json!({}), |_| (), "barman"), "");
    }
}
