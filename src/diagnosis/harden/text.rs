//! The gain and the cost of each step, and what holds in the end.

use super::{STRICT, Survey};
use crate::cluster::GuardState;
use crate::cluster::defaults::Protection;
use crate::config::settings::SynchronousMode;
use crate::diagnosis::doctor::MemberReport;
use crate::diagnosis::succession::successor;
use crate::ha::forecast::Succession;
use crate::ha::short_leases::ttl_in_force;

#[must_use]
pub fn gain(step: Protection, survey: &Survey<'_>) -> String {
    match step {
        Protection::Keepalives => "The sessions of a lost client host release their locks within 15 s.",
        Protection::StrictFailover => {
            "Maintenance mode and a manual failover cause no second primary, and lose no commit that a standby has."
        }
        Protection::Failsafe => "The primary keeps running while the DCS is down, if it reaches all members.",
        Protection::Quorum => "A failover loses no commit that was acknowledged while a standby was connected.",
        Protection::Strict => "Every acknowledged commit is on two hosts.",
        Protection::CrashRecovery => "A standby takes over if a crashed primary would have to replay much more WAL.",
        Protection::Rewind => "A former primary returns as a standby by itself, without a new copy.",
        Protection::ShortLease => {
            let present = ttl_in_force(survey.cluster, &survey.global()).as_secs();
            return format!("A lost primary is replaced after about {} s instead of {present} s.", survey.ttl());
        }
        Protection::LogicalSlots => "The consumers of all logical slots continue after a change of the primary.",
        Protection::MissingWal => "A standby whose WAL has been removed is copied again by itself.",
        Protection::Subscriptions => "A failover loses no row that a subscription of this cluster has received.",
    }
    .to_owned()
}

#[must_use]
pub fn cost(step: Protection, survey: &Survey<'_>) -> String {
    match step {
        Protection::Keepalives => "A session ends if its client's network is down for more than 11 s.",
        Protection::StrictFailover => {
            "If the primary is lost in maintenance mode, you must confirm with --primary-is-off that it is off."
        }
        Protection::Failsafe => "A member that was absent when the primary failed is not promoted automatically.",
        Protection::Quorum => return quorum_cost(survey),
        Protection::Strict => "Commits wait while no standby is left. It stays on if the cluster shrinks.",
        Protection::CrashRecovery => "Such a failover can lose transactions with synchronous_commit off or local.",
        Protection::Rewind if survey.global().remove_data_directory_on_rewind_failure => {
            "The commits that only the former primary has are discarded. If pg_rewind fails, your \
             remove_data_directory_on_rewind_failure deletes its data directory."
        }
        Protection::Rewind => "The commits that only the former primary has are discarded.",
        Protection::ShortLease => {
            return format!(
                "A primary whose host or network stalls for about {} s is replaced too, and the DCS gets more writes.",
                survey.ttl() / 2
            );
        }
        Protection::LogicalSlots => {
            "Standbys are restarted, one at a time, to get their copies; from PostgreSQL 16 on, mostly not."
        }
        Protection::MissingWal => "The data directory of such a standby is replaced.",
        Protection::Subscriptions => "The subscriptions are altered, and apply their changes more slowly.",
    }
    .to_owned()
}

fn quorum_cost(survey: &Survey<'_>) -> String {
    let global = survey.global();
    let probes = survey.leader().and_then(|leader| survey.probes.get(leader.name())?.as_ref().ok());
    let confirms = |name: &str| survey.confirming_standbys().any(|it| it.name() == name);
    let probes = probes.into_iter().flatten().filter(|it| confirms(&it.name));
    let mut trips: Vec<f64> = probes.filter_map(|it| it.round_trip_seconds).collect();
    trips.sort_by(f64::total_cmp);
    trips.truncate(global.synchronous_node_count as usize);
    let trip = trips.last().map(|seconds| format!(" of about {:.1} ms", seconds * 1000.0)).unwrap_or_default();
    let standbys = match global.synchronous_node_count {
        1 => "a standby".to_owned(),
        count => format!("{count} standbys (synchronous_node_count)"),
    };
    let applies = survey.leader().and_then(|it| it.setting("synchronous_commit")) == Some("remote_apply");
    let work = if applies { "its replay (synchronous_commit is remote_apply)" } else { "a write to its disk" };
    let mut text = format!("Each commit waits for {standbys}: a round trip{trip}, and {work}.");
    if global.synchronous_mode_strict {
        text += &format!(" Your {STRICT} is dormant, and could then block commits. It is off until the step strict.");
    }
    text
}

/// What holds for the cluster as it is, not only by its settings. `succession` is the forecast for the loss of its leader.
#[must_use]
pub fn guarantees(survey: &Survey<'_>, succession: &Succession) -> Vec<String> {
    let ttl = ttl_in_force(survey.cluster, &survey.global()).as_secs();
    let failover = match succession.standstill {
        None => format!("A lost primary is replaced after about {ttl} s."),
        Some(_) => format!("A lost primary would not be replaced now: {}", successor(succession)),
    };
    let others = [Protection::StrictFailover, Protection::Failsafe, Protection::Rewind, Protection::Keepalives];
    let others = others.into_iter().chain(Protection::all().filter(|it| it.is_optional()));
    let others = others.filter(|step| survey.lacking(*step).next().is_none());
    let others = others.map(|step| pending(step, survey).unwrap_or_else(|| gain(step, survey)));
    [commits(survey), failover].into_iter().chain(others).collect()
}

fn commits(survey: &Survey<'_>) -> String {
    let (global, leader) = (survey.global(), survey.leader());
    let waits = !matches!(leader.and_then(|it| it.setting("synchronous_commit")), Some("off" | "local"));
    let promise = match () {
        () if global.standby_cluster.is_some() => {
            return "This standby cluster lacks the latest commits of its source.".into();
        }
        () if global.synchronous_mode == SynchronousMode::Off || !waits => {
            return "A failover can lose acknowledged commits.".into();
        }
        () if !survey.standbys_confirm() => {
            return "No standby is known to confirm commits now. See `patronictl doctor`.".into();
        }
        () if global.synchronous_mode_strict && global.strict_placeholder => {
            "Every acknowledged commit is on two hosts, and a failover loses none"
        }
        () => "While a standby is left, every acknowledged commit is on two hosts, and a failover loses none",
    };
    match asynchronous_defaults(survey) {
        Some(names) => format!("{promise}, EXCEPT for the commits of {names}."),
        None => format!("{promise}, unless its session has turned synchronous_commit off."),
    }
}

fn asynchronous_defaults(survey: &Survey<'_>) -> Option<String> {
    let names = &survey.leader()?.checkup.as_ref()?.server.service.asynchronous_defaults;
    // Users of the database choose these names.
    (!names.is_empty()).then(|| names.join(", ").replace(char::is_control, " "))
}

/// The work that the agents have yet to do for a setting that they use.
fn pending(step: Protection, survey: &Survey<'_>) -> Option<String> {
    let leader = survey.leader()?;
    let server = &leader.checkup.as_ref()?.server;
    let missing = match step {
        Protection::LogicalSlots => {
            let standbys =
                || survey.members.iter().filter(|it| it.name() != leader.name() && !it.member.data.tags.nofailover());
            let mut slots = server.slots.iter().filter(|slot| slot.kind == "logical");
            slots.find_map(|slot| {
                let standby = standbys().find(|it| !it.member.has_copy_of(&slot.name))?;
                Some(format!(
                    "a failover can still lose the logical slot {}, of which {} has no copy",
                    slot.name,
                    standby.name()
                ))
            })
        }
        Protection::Subscriptions => {
            let subscription = server.subscriptions.iter().find(|it| it.is_asynchronous)?;
            Some(format!("a failover can still lose rows of the subscription {}", subscription.name.escape_debug()))
        }
        _ => None,
    };
    Some(format!("NOT YET: {}. `patronictl doctor` shows when that has changed.", missing?))
}

/// What no dynamic setting can change.
#[must_use]
pub fn advice(survey: &Survey<'_>) -> Vec<String> {
    let those = |applies: &dyn Fn(&MemberReport<'_>) -> bool| {
        let names: Vec<&str> = survey.members.iter().filter(|it| applies(it)).map(MemberReport::name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let ttl = ttl_in_force(survey.cluster, &survey.global()).as_secs();
    let open = those(&|it| it.checkup.as_ref().is_some_and(|it| !it.server.api_is_private));
    let unfenced = those(&|it| {
        let has_device = it.checkup.as_ref().is_some_and(|it| it.watchdog_required);
        !has_device && !matches!(it.member.data.guard, Some(GuardState::Idle | GuardState::Armed))
    });
    let impatient = those(&|it| matches!(it.setting("synchronous_commit"), Some("off" | "local")));
    let volatile = those(&|it| it.setting("fsync") == Some("off"));
    let slow = those(&|it| it.checkup.as_ref().and_then(|it| it.server.service.restart_seconds) > Some(ttl / 2));
    let balancer = "A load balancer adds its check interval to every failover: HAProxy with `inter 3s fall 3 rise 2` adds \
                    up to 9 s. `patronictl dsn --haproxy` prints faster checks.";
    [
        open.map(|it| format!("The REST API of {it} has no password. Set restapi.authentication in the files.")),
        unfenced.map(|it| {
            format!(
                "Unless it has a watchdog device, a primary on {it} outlives a dead agent. Set watchdog.driver: guard."
            )
        }),
        impatient.map(|it| format!("synchronous_commit on {it} lets commits return without a standby. Set it to on.")),
        asynchronous_defaults(survey).map(|it| {
            format!("synchronous_commit is off or local for {it}. Reset it with ALTER ROLE or ALTER DATABASE.")
        }),
        volatile.map(|it| format!("fsync is off on {it}, so a power loss can corrupt the data. Turn it on.")),
        slow.map(|it| format!("systemd restarts a failed agent on {it} too late. Set RestartSec=1 in its unit.")),
        Some(balancer.to_owned()),
    ]
    .into_iter()
    .flatten()
    .collect()
}
