//! The checks before a switch between two clusters, and its first record. The steps are in `rules::operation::switch`.

use crate::cluster::operation::{OperationState, OtherCluster, Side, Switch, SwitchStep};
use crate::cluster::{Cluster, NodeStatus, SlotKind, slot_name};
use crate::config::DynamicConfig;
use crate::config::settings::SynchronousMode;
use crate::ha::permanent_slots::{fits_cluster, is_valid_name, kind};
use crate::ha::refusal::SwitchRefusal;
use crate::reports::ServerProbe;

/// The most WAL that the target may have left to replay. Writes stop for as long as that takes.
const MAX_LAG: u64 = 16 << 20;

/// The request to one of the two clusters.
#[derive(Clone, Debug, PartialEq)]
pub struct SwitchRequest {
    pub side: Side,
    pub other: OtherCluster,
    pub slot: Option<String>,
    /// The `id` of the target's record, for the source.
    pub id: Option<String>,
    pub check_only: bool,
}

/// The first record.
///
/// # Errors
/// This cluster cannot take that side.
pub(super) fn plan(
    cluster: &Cluster,
    global: &DynamicConfig,
    leader: &str,
    requested: &SwitchRequest,
) -> Result<Switch, SwitchRefusal> {
    let remote = global.standby_cluster.as_ref();
    match (requested.side, remote) {
        (Side::Source, Some(_)) => {
            return Err(SwitchRefusal::SourceIsStandby);
        }
        (Side::Target, None) => return Err(SwitchRefusal::TargetIsPrimary),
        (_, Some(section)) if section.recovery_min_apply_delay.is_some() => {
            return Err(SwitchRefusal::Delayed);
        }
        _ => {}
    }
    let is_strict = global.synchronous_mode != SynchronousMode::Off && global.synchronous_mode_strict;
    if remote.is_some() && is_strict && cluster.members.len() < 2 {
        return Err(SwitchRefusal::NoStandby);
    }
    if let Some(slot) = &requested.slot {
        check_slot(cluster, global, requested.side, slot)?;
    }
    Ok(Switch {
        side: requested.side,
        step: SwitchStep::Prepare,
        other: requested.other.clone(),
        leader: leader.to_owned(),
        slot: requested.slot.clone(),
        adds_slot: remote.is_some() && requested.slot.as_ref().is_some_and(|slot| !global.slots.contains_key(slot)),
        old_slot: if global.use_slots {
            remote.and_then(|it| it.primary_slot_name.as_deref()).map(slot_name)
        } else {
            None
        },
        position: None,
        stop: None,
    })
}

/// Once the source has stopped, only the target can decide to go back. The source then stays a standby cluster.
pub(super) fn abort(cluster: &Cluster, switch: &mut Switch) -> Result<OperationState, SwitchRefusal> {
    use SwitchStep::{Follow, Promote, Stopped};
    let is_standby_cluster = cluster.config.as_ref().is_some_and(|config| config.data.contains_key("standby_cluster"));
    match switch.step {
        Stopped | Follow if !is_standby_cluster => Err(SwitchRefusal::SectionMissing),
        Stopped | Follow | Promote => Ok(OperationState::Aborted),
        _ => {
            switch.step = SwitchStep::Revert;
            Ok(OperationState::Running)
        }
    }
}

fn check_slot(cluster: &Cluster, global: &DynamicConfig, side: Side, slot: &str) -> Result<(), SwitchRefusal> {
    let is_of_member = cluster.members.iter().any(|member| slot_name(member.name.as_str()) == slot);
    let is_unfit = |value| kind(value) != Some(SlotKind::Physical) || !fits_cluster(value, false);
    let is_in_use = is_of_member || global.slots.get(slot).is_some_and(is_unfit);
    if !global.use_slots {
        Err(SwitchRefusal::SlotsOff)
    } else if !is_valid_name(slot) {
        Err(SwitchRefusal::InvalidSlot)
    } else if side == Side::Target && is_in_use {
        Err(SwitchRefusal::SlotInUse(slot.to_owned()))
    } else {
        Ok(())
    }
}

/// What the leader has found on its own server and on those of the other cluster.
#[derive(Clone, Copy, Debug)]
pub struct SwitchFacts<'a> {
    pub system_id: Option<&'a str>,
    pub status: Option<&'a NodeStatus>,
    pub probes: &'a [ServerProbe],
    /// The rules will log in as the rewind user.
    pub checks_divergence: bool,
}

/// The reasons against the switch, each with its remedy.
#[must_use]
pub fn obstacles(side: Side, switch_facts: SwitchFacts<'_>) -> Vec<String> {
    let of_server = |probe: &ServerProbe| {
        let address = probe.address();
        let error = probe.error.as_deref().unwrap_or_default();
        let advice = "check the network, pg_hba.conf and the password";
        match &probe.identity {
            None => Some(format!("the replication user cannot log in to {address} ({error}); {advice}")),
            Some(found) if Some(found.system_id.as_str()) != switch_facts.system_id => Some(format!(
                "{address} has the system identifier {}, not {}, so it is no copy of this cluster",
                found.system_id,
                switch_facts.system_id.unwrap_or("none")
            )),
            _ if probe.state.is_none() && switch_facts.checks_divergence => {
                Some(format!("the rewind user cannot log in to {address} ({error}); {advice}"))
            }
            _ if side == Side::Source && probe.accepts_writes() => {
                Some(format!("{address} accepts writes too; decide which data to keep, and use demote-cluster"))
            }
            _ => None,
        }
    };
    let found: Vec<String> = switch_facts.probes.iter().filter_map(of_server).collect();
    if found.is_empty() { of_own_server(side, switch_facts).into_iter().collect() } else { found }
}

fn of_own_server(side: Side, switch_facts: SwitchFacts<'_>) -> Option<String> {
    let Some(status) = switch_facts.status else {
        return Some(
            "PostgreSQL on its leader did not respond in time; try again, or see patronictl explain".to_owned(),
        );
    };
    if status.in_recovery != (side == Side::Target) {
        return Some("its leader does not run in its role; see patronictl explain".to_owned());
    }
    let newest = switch_facts.probes.iter().filter_map(|probe| Some(probe.identity.as_ref()?.lsn)).max();
    let lag = newest.unwrap_or_default().ahead_of(status.replay_lsn.unwrap_or_default());
    if side == Side::Source {
        None
    } else if !status.is_streaming() {
        Some("its leader does not stream; check standby_cluster.host and primary_slot_name".to_owned())
    } else if status.replay_paused {
        Some("its leader has paused replay; run SELECT pg_wal_replay_resume() there".to_owned())
    } else {
        (lag > MAX_LAG).then(|| format!("its leader is {} MB behind; wait until it has caught up", lag >> 20))
    }
}

/// The logical slots of the source, as the target has found them. They do not exist on the target.
#[must_use]
pub fn lost_slots(side: Side, probes: &[ServerProbe]) -> Vec<String> {
    let of_primary = probes.iter().filter(|probe| side == Side::Target && probe.accepts_writes());
    of_primary.flat_map(|probe| probe.state.iter().flat_map(|state| state.logical_slots.clone())).collect()
}
