//! Why a step must be skipped. Each reason ends with its remedy.

use super::{Survey, has_at_most, protections, stored};
use crate::cluster::defaults::{Protection, REGULAR_TTL};
use crate::cluster::{Cluster, GuardState};
use crate::config::DynamicConfig;
use crate::config::parameters::SECTIONS;
use crate::config::settings::SynchronousMode;
use crate::diagnosis::doctor::{MemberReport, absent, least_ttl};
use crate::diagnosis::units::bytes;
use crate::ha::operation::is_in_service;
use crate::ha::sync::appearance::Changed;
use crate::reports::MemberProbe;

const STANDBY_NAMES: &str = "synchronous_standby_names";
/// With `synchronous_commit = remote_apply`, which any session can set, a commit waits for this replay.
const MAX_REPLAY_LAG: u64 = 16 << 20;
const ACCESS: &str = "Check that patronictl has access to its REST API";
const AFTER_PROMOTION: &str = "this is a standby cluster. Repeat the command after `patronictl promote-cluster`";

/// Why no step may be taken: only a healthy cluster shows whether a step has harmed it.
#[must_use]
pub fn blockers(survey: &Survey<'_>) -> Vec<String> {
    let cluster = survey.cluster;
    let mut found = Vec::new();
    if cluster.config.is_none() || survey.leader().is_none() {
        found.push("the cluster has no leader. See `patronictl explain`".to_owned());
    }
    if survey.global().pause {
        found.push("the cluster is in maintenance mode. Run `patronictl resume`".to_owned());
    }
    if let Some(operation) = cluster.running_operation() {
        found.push(format!("an operation is under way ({}). See `patronictl operation`", operation.summary()));
    }
    if cluster.failover.as_ref().is_some_and(|it| it.scheduled_at.is_none() && !it.is_empty()) {
        found.push("a switchover is under way. Wait until it has ended".to_owned());
    }
    let enrolled = cluster.enrolled().into_iter().flat_map(|membership| membership.servers());
    let mut down: Vec<String> =
        enrolled.map(|(name, _)| name.clone()).filter(|it| cluster.member(it).is_none()).collect();
    if cluster.enrolled().is_none() {
        down.extend(absent(cluster).into_keys());
    }
    let remedy = "Start its agent. A member that was removed is forgotten after member_slots_ttl";
    found.extend(down.iter().map(|name| format!("{name} is down. {remedy}")));
    found.extend(
        survey.members.iter().filter_map(|member| Some(format!("{} {}", member.name(), fault(cluster, member)?))),
    );
    found
}

fn fault(cluster: &Cluster, member: &MemberReport<'_>) -> Option<String> {
    Some(match (&member.status, &member.checkup) {
        _ if member.member.runs_python() => "runs Python Patroni. Migrate it first".to_owned(),
        (Err(error), _) => format!("is down, or does not respond: {error}. See `patronictl doctor`"),
        _ if member.state() != Some("running") || !is_in_service(cluster, member.member) => {
            "is down, or does not stream. See `patronictl explain`".to_owned()
        }
        (_, Some(checkup)) if checkup.server.protections.is_none() => "runs an older agent. Upgrade it".to_owned(),
        (_, Some(checkup)) if checkup.store_seconds.is_none() => {
            "cannot read the DCS. See `patronictl doctor`".to_owned()
        }
        _ if member.setting(STANDBY_NAMES).is_none() => "cannot examine its server. See `patronictl doctor`".to_owned(),
        _ => return None,
    })
}

/// `planned` has the settings of the earlier steps.
pub(super) fn of(step: Protection, survey: &Survey<'_>, planned: &Cluster) -> Option<String> {
    let global = &planned.global().0;
    let is_synchronous = global.synchronous_mode != SynchronousMode::Off;
    overridden(step, survey).or_else(|| match step {
        Protection::Quorum
        | Protection::Strict
        | Protection::CrashRecovery
        | Protection::LogicalSlots
        | Protection::Subscriptions
            if global.standby_cluster.is_some() =>
        {
            Some(AFTER_PROMOTION.to_owned())
        }
        Protection::Strict | Protection::CrashRecovery | Protection::Subscriptions if !is_synchronous => {
            Some("standbys do not confirm commits yet. It needs the step quorum".to_owned())
        }
        Protection::LogicalSlots if !global.use_slots => Some("postgresql.use_slots is off. Turn it on".to_owned()),
        Protection::Quorum => quorum(survey, global),
        Protection::Strict => strict(survey, global),
        Protection::Failsafe => failsafe(survey),
        Protection::Rewind => rewind(survey),
        Protection::ShortLease => lease(survey, global),
        _ => None,
    })
}

/// A setting that the dynamic configuration could not change.
fn overridden(step: Protection, survey: &Survey<'_>) -> Option<String> {
    let settings = step.settings(survey.ttl());
    settings.iter().find_map(|(path, value)| {
        let (_, name) = path.rsplit_once('.')?;
        let mut lacking = survey.lacking(step).filter(|member| !has_at_most(member, name, value));
        let source = lacking.find_map(|member| own_source(member, name));
        let source = source.or_else(|| role_section(survey.cluster, name))?;
        Some(format!("{source} overrides {name}. Remove it there"))
    })
}

fn own_source(member: &MemberReport<'_>, name: &str) -> Option<String> {
    let is_altered = member.checkup.as_ref()?.server.host.as_ref().is_some_and(|it| it.altered.contains_key(name));
    let is_local = protections(member)?.local.contains(name);
    let source = if is_altered { "ALTER SYSTEM on" } else { "the configuration file of" };
    (is_altered || is_local).then(|| format!("{source} {}", member.name()))
}

fn role_section(cluster: &Cluster, name: &str) -> Option<String> {
    let mut sections = SECTIONS.iter().filter(|it| it.starts_with("parameters_")).map(|it| format!("postgresql.{it}"));
    sections.find(|section| !stored(cluster, section)[name].is_null())
}

fn quorum(survey: &Survey<'_>, global: &DynamicConfig) -> Option<String> {
    let has_list = |it: &&MemberReport<'_>| it.setting(STANDBY_NAMES).is_some_and(|list| !list.is_empty());
    let list = survey.members.iter().find_map(|member| own_source(member, STANDBY_NAMES));
    let list = list.or_else(|| role_section(survey.cluster, STANDBY_NAMES));
    let is_off = global.synchronous_mode == SynchronousMode::Off;
    let list = list.or_else(|| survey.members.iter().find(has_list).filter(|_| is_off).map(|it| it.name().to_owned()));
    if let Some(source) = list {
        return Some(format!(
            "{source} has a {STANDBY_NAMES} of your own, which the agents would replace. Remove it if they should"
        ));
    }
    if survey.confirming_standbys().next().is_none() {
        return Some(
            "no standby can confirm commits. Add one without a delay and the tags nosync, nostream and replicatefrom"
                .to_owned(),
        );
    }
    // The agents would list such a standby.
    let delayed = survey.members.iter().find(|it| it.member.is_delayed() && it.member.data.tags.may_confirm());
    if let Some(delayed) = delayed {
        return Some(format!("{} replays with a delay, so it lags. Give it the tag nosync", delayed.name()));
    }
    lag(survey)
}

fn lag(survey: &Survey<'_>) -> Option<String> {
    let confirmed = match &survey.receipts {
        Ok(receipts) => &receipts.confirmed,
        Err(reason) => return Some(format!("the leader has not tested its standbys: {reason}. {ACCESS}")),
    };
    let leader = survey.leader()?.status.as_ref().ok()?;
    let renamed = Changed::of(survey.cluster, leader.server_version.flatten());
    survey.confirming_standbys().find_map(|member| {
        let xlog = member.status.as_ref().ok()?.xlog.clone().unwrap_or_default();
        let behind =
            leader.location().unwrap_or_default().0.saturating_sub(xlog.replayed_location.unwrap_or_default().0);
        let lag = match () {
            () if !confirmed.iter().any(|it| renamed.member(it).eq_ignore_ascii_case(member.name())) => {
                "lags: it has not confirmed new WAL within 2 s".to_owned()
            }
            () if xlog.paused == Some(true) => "has paused its replay".to_owned(),
            () if behind > MAX_REPLAY_LAG => format!("lags by {}", bytes(behind)),
            () => return None,
        };
        Some(format!(
            "{} {lag}, and commits could wait for it. Let it catch up, or give it the tag nosync",
            member.name()
        ))
    })
}

fn strict(survey: &Survey<'_>, global: &DynamicConfig) -> Option<String> {
    // The primary, the synchronous standbys and a spare one.
    let (needed, present) = (global.synchronous_node_count as usize + 2, survey.confirming().count());
    if present < needed {
        return Some(format!(
            "only {present} of the members can confirm commits, so the loss of one would block them. It needs {needed}"
        ));
    }
    if global.synchronous_cross_site.is_exclusive() {
        return Some(
            "synchronous_cross_site excludes some standbys, so commits could wait although they run. Decide that with \
             `patronictl edit-config -s synchronous_mode_strict=true`"
                .to_owned(),
        );
    }
    let is_planned = survey.global().synchronous_mode == SynchronousMode::Off;
    let waits = "standbys do not confirm commits yet. See `patronictl explain`, and repeat the command";
    lag(survey).or_else(|| (!is_planned && !survey.standbys_confirm()).then(|| waits.to_owned()))
}

/// The first pair of members for which `error` has a reason. Any member can become the leader.
fn failed_pair(
    survey: &Survey<'_>,
    error: impl Fn(&MemberProbe) -> Option<&String>,
    describe: impl Fn(&str, &str, &str) -> String,
) -> Option<String> {
    survey.members.iter().map(MemberReport::name).find_map(|name| match survey.probes.get(name) {
        Some(Ok(found)) => found.iter().find_map(|it| Some(describe(name, &it.name, error(it)?))),
        failed => {
            let reason = failed.and_then(|it| it.as_ref().err()).map_or("it was not asked", String::as_str);
            Some(format!("{name} has not tested the other members: {reason}. {ACCESS}"))
        }
    })
}

fn failsafe(survey: &Survey<'_>) -> Option<String> {
    failed_pair(
        survey,
        |it| it.failsafe_error.as_ref(),
        |from, to, error| {
            format!(
                "{to} does not admit the requests of {from}: {error}. Give the members the same restapi.authentication, and \
             list them in restapi.allowlist; allowlist_include_members does not apply to failsafe mode"
            )
        },
    )
}

fn rewind(survey: &Survey<'_>) -> Option<String> {
    let lacks =
        |it: &&MemberReport<'_>| ["data_checksums", "wal_log_hints"].iter().all(|name| it.setting(name) != Some("on"));
    if let Some(member) = survey.members.iter().find(lacks) {
        return Some(format!(
            "{} has neither data checksums nor wal_log_hints. Run `patronictl edit-config -p wal_log_hints=on`, and \
             restart the members",
            member.name()
        ));
    }
    failed_pair(
        survey,
        |it| it.rewind_error.as_ref(),
        |from, to, error| {
            format!(
                "{from} cannot log in to {to} for a rewind: {error}. Let pg_hba admit the user of \
             postgresql.authentication.rewind, or else the superuser, from the other members. That user must be \
             allowed to execute pg_ls_dir, pg_stat_file and pg_read_binary_file"
            )
        },
    )
}

fn lease(survey: &Survey<'_>, global: &DynamicConfig) -> Option<String> {
    let ttl = survey.ttl();
    let has_guard = |it: &&MemberReport<'_>| matches!(it.member.data.guard, Some(GuardState::Idle | GuardState::Armed));
    if let Some(member) = survey.members.iter().find(|it| ttl < REGULAR_TTL && !has_guard(it)) {
        return Some(format!(
            "{} has no guard, which stops a primary whose agent has died. Set watchdog.driver: guard and watchdog.mode: \
             automatic in its file, and keep patroni-guard beside the agent",
            member.name()
        ));
    }
    let is_planned = !survey.global().failsafe_mode;
    if !global.failsafe_mode || failsafe(survey).is_some() || !is_planned && unlisted(survey).is_some() {
        return Some(
            "no failsafe round has succeeded, so a short outage of the DCS would stop the primary. It needs the step \
             failsafe, and members that admit each other's requests"
                .to_owned(),
        );
    }
    let checkups = survey.members.iter().filter_map(|member| member.checkup.as_ref());
    let slowest =
        checkups.flat_map(|it| it.store_slowest_seconds.into_iter().chain(it.store_seconds)).reduce(f64::max)?;
    (least_ttl(slowest) > ttl.into()).then(|| {
        format!(
            "the DCS is slow: a request of the last two hours took {slowest:.1} s, which needs a ttl of {} or more. Find \
             the cause, or choose a ttl with `patronictl edit-config`",
            least_ttl(slowest)
        )
    })
}

/// A member that the leader has yet to write into the `failsafe` key.
pub(super) fn unlisted<'s>(survey: &'s Survey<'_>) -> Option<&'s str> {
    let is_listed = |name: &str| survey.cluster.failsafe.as_ref().is_some_and(|map| map.contains_key(name));
    survey.members.iter().map(MemberReport::name).find(|name| !is_listed(name) && !survey.cluster.is_reporting(name))
}
