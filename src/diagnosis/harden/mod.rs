//! Decides which protections `patronictl harden` may give a running cluster, and whether one has taken effect. No I/O.
//!
//! The command takes one step at a time. Before each, it plans again from what the members report then, so a step that
//! relies on an earlier one is taken only when that is really in force.

mod effect;
mod obstacles;
#[cfg(test)]
mod tests;
pub mod text;

pub use effect::{Effect, effect, may_undo};

use super::doctor::MemberReport;
use crate::cluster::defaults::{self, Protection, REGULAR_TTL, Setting};
use crate::cluster::{Cluster, ClusterConfig};
use crate::config::DynamicConfig;
use crate::reports::{MemberProbe, Protections, Receipts};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The state of a cluster, or of one Citus group.
pub struct Survey<'a> {
    pub cluster: &'a Cluster,
    pub members: Vec<MemberReport<'a>>,
    /// By member: what it found when it contacted the others, or why it did not. Needed for [`needs_probes`] steps.
    pub probes: BTreeMap<String, Result<Vec<MemberProbe>, String>>,
    /// The leader's test of its standbys, or why it has made none.
    pub receipts: Result<Receipts, String>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    InForce,
    /// Writes these settings.
    Change(Vec<Setting>),
    /// The operator has not chosen it, but it could be taken.
    NotChosen,
    /// With the reason and the remedy.
    Skipped(String),
}

/// Whether the checks of a step use [`Survey::probes`].
#[must_use]
pub fn needs_probes(step: Protection) -> bool {
    matches!(step, Protection::Failsafe | Protection::Rewind | Protection::ShortLease)
}

/// The verdict on each step, if the `chosen` ones are taken in order.
///
/// # Errors
/// The reasons why no step can be taken, each with its remedy.
pub fn plan(survey: &Survey<'_>, chosen: &[Protection]) -> Result<Vec<(Protection, Verdict)>, Vec<String>> {
    let blockers = obstacles::blockers(survey);
    if !blockers.is_empty() {
        return Err(blockers);
    }
    let (mut planned, mut verdicts) = (survey.cluster.clone(), Vec::new());
    for step in Protection::all() {
        let verdict = if survey.lacking(step).next().is_none() {
            Verdict::InForce
        } else if let Some(reason) = obstacles::of(step, survey, &planned) {
            Verdict::Skipped(reason)
        } else if chosen.contains(&step) {
            let settings = settings(step, survey, &planned);
            planned = with(&planned, &settings);
            Verdict::Change(settings)
        } else {
            Verdict::NotChosen
        };
        verdicts.push((step, verdict));
    }
    Ok(verdicts)
}

/// The settings that restore the values which `settings` replace.
#[must_use]
pub fn reversed(before: &Map<String, Value>, settings: &[Setting]) -> Vec<Setting> {
    // A key can occur twice, and the last value counts.
    let last: indexmap::IndexMap<&String, &Value> = settings.iter().map(|(key, value)| (key, value)).collect();
    let former = last.into_iter().map(|(key, value)| (key.clone(), defaults::stored(before, key), value));
    former.filter(|(_, former, value)| former != value).map(|(key, former, _)| (key, former.clone())).collect()
}

/// The cluster after these settings were written.
fn with(cluster: &Cluster, settings: &[Setting]) -> Cluster {
    let mut cluster = cluster.clone();
    if let Some(ClusterConfig { data, .. }) = &mut cluster.config {
        crate::config::patch(Arc::make_mut(data), &defaults::tree(settings));
    }
    cluster
}

/// The table's settings, without those that would replace a better value. Empty if the agents have yet to apply them.
fn settings(step: Protection, survey: &Survey<'_>, planned: &Cluster) -> Vec<Setting> {
    let (global, ttl) = (planned.global().0, survey.ttl());
    let mut settings = step.settings(ttl);
    match step {
        Protection::Keepalives => settings.retain(|(path, most)| {
            let name = path.rsplit('.').next().unwrap_or_default();
            !survey.members.iter().all(|member| has_at_most(member, name, most))
        }),
        // Strict mode would begin together with this mode, before any standby confirms commits.
        Protection::Quorum if with(planned, &settings).global().0.synchronous_mode_strict => {
            settings.push((STRICT.to_owned(), false.into()));
        }
        // The default follows the number of members.
        Protection::Strict if planned.is_strict_by_default() => settings = vec![(STRICT.to_owned(), Value::Null)],
        Protection::Strict if survey.has_placeholder_setting() => settings.truncate(1),
        Protection::ShortLease => settings.retain(|(key, value)| match key.as_str() {
            "loop_wait" => value.as_u64() < Some(global.loop_wait.as_secs()),
            "retry_timeout" => value.as_u64() < Some(global.retry_timeout.as_secs()) || ttl < REGULAR_TTL,
            _ => *value != false,
        }),
        _ => {}
    }
    settings.retain(|(key, value)| stored(planned, key) != value);
    settings
}

const STRICT: &str = "synchronous_mode_strict";

fn stored<'a>(cluster: &'a Cluster, path: &str) -> &'a Value {
    cluster.config.as_ref().map_or(&Value::Null, |config| defaults::stored(&config.data, path))
}

impl<'a> Survey<'a> {
    /// The lease that suits the cluster's DCS.
    #[must_use]
    pub fn ttl(&self) -> u32 {
        let store = self.members.iter().find_map(|member| member.checkup.as_ref()?.store.as_deref());
        defaults::ttl_on(store.unwrap_or_default())
    }

    fn global(&self) -> DynamicConfig {
        self.cluster.global().0
    }

    fn leader(&self) -> Option<&MemberReport<'a>> {
        self.members.iter().find(|it| self.cluster.leader_name() == Some(&it.member.name))
    }

    /// The members on which the step is not in force.
    fn lacking(&self, step: Protection) -> impl Iterator<Item = &MemberReport<'a>> {
        let name = step.to_string();
        self.members.iter().filter(move |it| protections(it).is_none_or(|it| !it.in_force.contains(&name)))
    }

    /// The members that may be synchronous standbys, including the leader if it may become one.
    fn confirming(&self) -> impl Iterator<Item = &MemberReport<'a>> {
        self.members.iter().filter(|it| it.member.data.tags.may_confirm() && !it.member.is_delayed())
    }

    fn confirming_standbys(&self) -> impl Iterator<Item = &MemberReport<'a>> {
        self.confirming().filter(|it| self.cluster.leader_name() != Some(&it.member.name))
    }

    /// Whether the primary waits for a standby that confirms its WAL, and the `sync` key says so.
    fn standbys_confirm(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let rows = leader.status.iter().flat_map(|status| status.replication.iter().flatten());
        let synchronous = rows.filter(|row| matches!(row.sync_state.as_deref(), Some("sync" | "quorum"))).count();
        let key = &self.cluster.sync;
        let do_confirm = self.receipts.as_ref().is_ok_and(|it| !it.commits_hang);
        do_confirm && synchronous > 0 && key.leader_matches(leader.name()) && !key.sync_standby.is_empty()
    }

    fn has_placeholder_setting(&self) -> bool {
        self.members.iter().filter_map(|it| it.checkup.as_ref()).any(|it| it.server.has_placeholder_setting)
    }
}

/// Whether the server has a keepalive parameter that is as good as the table's.
fn has_at_most(member: &MemberReport<'_>, name: &str, most: &Value) -> bool {
    let value = member.setting(name).and_then(|text| text.parse::<u64>().ok());
    value.is_some_and(|value| value > 0 && Some(value) <= most.as_u64())
}

fn protections<'r>(member: &'r MemberReport<'_>) -> Option<&'r Protections> {
    member.checkup.as_ref()?.server.protections.as_ref()
}
