//! Decides when replication slots are synchronized and copied. `slot_plan` decides which slots should exist.

use super::logical::{self, copies};
use crate::cluster::{Role, SlotPlan, SlotProof, SlotReport, WantedSlot};
use crate::config::python::repr;
use crate::config::settings::SynchronousMode;
use crate::ha::call::{self, Call};
use crate::ha::cycle::{Cycle, EarlyExit, Step};
use crate::ha::facts::Facts;
use crate::ha::failsafe;
use crate::ha::memory::StartEvent;
use crate::ha::slot_plan::{self, Node};
use crate::ha::{Command, Decision, Job, JobKind, Level, upstream};
use serde_json::Value;
use std::sync::Arc;

/// Synchronizes the slots, unless this cycle already has or the server cannot be queried.
pub fn synchronize(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let call = due_call(cycle);
    if let Some(Ok(report)) = cycle.ask(call)? {
        found(cycle, report);
    }
    crate::ha::rules::lead::retention::publish(cycle);
    Ok(())
}

/// The command that synchronizes the slots. It is issued once per cycle, if the server responds and no job other than a
/// promotion is running.
pub fn due_call(cycle: &mut Cycle<'_>) -> Option<Call<SlotReport>> {
    if cycle.view.cluster.is_ok() { pass(cycle) } else { None }
}

/// In failsafe mode, slots are maintained without the DCS, from the last state that had a leader and the failsafe
/// messages since. No slots are copied.
pub fn without_store(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    if !cycle.view.global.failsafe_mode {
        return Ok(());
    }
    let Some(last) = cycle.memory.last_led.clone() else { return Ok(()) };
    let known = Arc::new(failsafe::without_store(cycle.view, &cycle.memory.failsafe, &last));
    let facts = Facts::new(cycle.view, &known, cycle.role);
    let cluster = std::mem::replace(&mut cycle.cluster, known);
    let facts = std::mem::replace(&mut cycle.facts, facts);
    let call = pass(cycle);
    (cycle.cluster, cycle.facts) = (cluster, facts);
    if let Some(Ok(report)) = cycle.ask(call)? {
        found(cycle, report);
    }
    cycle.slots_to_copy.clear();
    Ok(())
}

fn pass(cycle: &mut Cycle<'_>) -> Option<Call<SlotReport>> {
    let promoting = cycle.has_promotion_job();
    let begins_promotion = promoting && cycle.view.server.job.is_none();
    let free = cycle.job.is_none() || begins_promotion;
    let busy = cycle.view.server.job.as_ref().is_some_and(|j| j.job.kind() != JobKind::Promote);
    let ready = cycle.facts.running && !cycle.facts.starting && cycle.view.status.is_some();
    let quiet = !cycle.memory.demotion.is_under_way() && cycle.memory.process_end.is_none() && cycle.exit.is_none();
    let known = cycle.cluster.config.is_some();
    let wanted = ready && free && !busy && quiet && known && cycle.facts.version_at_least(90_400);
    if cycle.slots_done || !wanted || cycle.memory.bootstrap.is_running() {
        return None;
    }
    cycle.slots_done = true;
    let plan = plan(cycle);
    cycle.slots_to_copy = plan.logical().cloned().collect();
    Some(call::sync_slots(plan))
}

/// Records which slots exist and which must be copied.
pub fn found(cycle: &mut Cycle<'_>, report: SlotReport) {
    cycle.slots_to_copy.retain(|slot| report.copy.contains(&slot.name));
    cycle.memory.slots.observe(report.slots, report.unproven);
    cycle.logical_slots = report.changed;
    cycle.memory.logical.observe_copies(report.copies);
    copies::hurry(cycle);
}

fn plan(cycle: &mut Cycle<'_>) -> SlotPlan {
    let cluster = Arc::clone(&cycle.cluster);
    let view = cycle.view;
    let wanted = slot_plan::wanted(Node {
        view,
        cluster: &cluster,
        facts: &cycle.facts,
        name: cycle.me(),
        tags: &view.me.tags,
        role: cycle.role,
    });
    for error in wanted.errors {
        cycle.log(Level::Error, error);
    }
    let primary = cycle.facts.is_primary;
    let awaits_promotion = cycle.facts.has_lock && !primary;
    let leads = !cycle.facts.unlocked && !awaits_promotion;
    let follows = !primary && wanted.slots.iter().any(WantedSlot::is_logical);
    let leader = if follows { upstream::to_leader(view, &cluster).map(|(_, leader)| Box::new(leader)) } else { None };
    let slot = slot_plan::slot_on_primary(&cluster, cycle.me(), &view.me.tags);
    SlotPlan {
        kept: logical::plan(cycle, &wanted.declared),
        slots: wanted.slots,
        drop_unknown: !cycle.facts.paused,
        drop_xmin: leads,
        primary,
        follows_primary: follows_primary(cycle),
        replay: if primary { None } else { view.status.as_ref().and_then(|s| s.replay_lsn) },
        ignore: slot_plan::ignored(view),
        durable_subscriptions: primary
            && cycle.facts.has_lock
            && view.global.durable_subscriptions
            && view.global.synchronous_mode != SynchronousMode::Off,
        proof: leader.map(|leader| SlotProof { leader, slot }),
    }
}

/// Until the successor is a primary and this server streams, a former primary may lead again and needs its slots.
fn follows_primary(cycle: &Cycle<'_>) -> bool {
    let receiver = cycle.view.status.as_ref().and_then(|status| status.receiver.as_ref());
    let streams = receiver.is_some_and(|receiver| receiver.status == "streaming");
    let is_primary = cycle.cluster.leader_member().is_some_and(|leader| leader.data.role == Some(Role::Primary));
    streams && is_primary && !cycle.facts.has_lock && !cycle.facts.paused
}

/// Starts the copy of logical slots that are missing here, which restarts the server.
pub fn copy(cycle: &mut Cycle<'_>, rule: Decision) -> Step {
    let slots = std::mem::take(&mut cycle.slots_to_copy);
    let reloads = cycle.will(|c| matches!(c, Command::ReloadRecovery { .. }));
    let free = cycle.job.is_none() && cycle.view.server.job.is_none() && cycle.exit.is_none() && !reloads;
    let standby = !cycle.facts.is_primary && !cycle.facts.is_leader && !cycle.facts.has_lock;
    // A primary in failsafe mode is not burdened with copies.
    if slots.is_empty() || !free || !standby || failsafe::caller(cycle.view).is_some() {
        return Ok(rule);
    }
    let Some((_, leader)) = upstream::to_leader(cycle.view, &cycle.cluster) else { return Ok(rule) };
    let takes_turns = cycle.view.global.keeps_logical_slots() && cycle.cluster.status.logical.is_some();
    let may_restart = if takes_turns { copies::begin(cycle, &slots) } else { !cycle.facts.paused };
    if !may_restart {
        return Ok(rule);
    }
    let names = slots.iter().map(|slot| slot.name.clone()).collect();
    let job = Job::CopySlots { upstream: Box::new(leader), slots };
    if cycle.start("copy_logical_slots", job)?.is_err() {
        return Ok(rule);
    }
    cycle.memory.callbacks.expect(StartEvent::Start);
    Ok(Decision::CopyingSlots(names))
}

/// Warns at the start of a promotion that consumers of these slots may miss changes.
pub fn warn_of_unproven(cycle: &mut Cycle<'_>) {
    let names = cycle.memory.slots.take_unproven();
    if !names.is_empty() {
        let names: Vec<String> = names.into_iter().map(|name| repr(&Value::from(name))).collect();
        let names = names.join(", ");
        cycle.warn(format!("Logical replication slots that might be unsafe to use after promote: {{{names}}}"));
    }
}

/// Forces `hot_standby_feedback` on if logical slots depend on it.
pub fn enforce_feedback(cycle: &mut Cycle<'_>) {
    if cycle.view.cluster.is_err() || cycle.cluster.config.is_none() {
        return;
    }
    let view = cycle.view;
    let node = Node {
        view,
        cluster: &cycle.cluster,
        facts: &cycle.facts,
        name: cycle.me(),
        tags: &view.me.tags,
        role: Role::Replica,
    };
    let wanted = slot_plan::needs_feedback(node);
    if cycle.memory.slots.enforce_feedback(wanted) {
        cycle.defer(Command::EnforceFeedback(wanted));
    }
}
