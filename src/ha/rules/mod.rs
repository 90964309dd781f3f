//! The rules and their order. The directories follow the life of a member: `start`, `follow`, `elect`, `promote`, `lead`
//! and `replicate`, then `fail` or `step_down`, and `repair` before it follows again. `operation` and `every_cycle` apply
//! at any time.

mod elect;
mod every_cycle;
mod fail;
mod follow;
mod lead;
mod operation;
mod promote;
mod repair;
mod replicate;
mod start;
mod step_down;

use super::cycle::{Cycle, EarlyExit, StageResult, Step};
use super::invariant::Violation;
use super::{Cause, Decision, Level, Round, View};
use elect::race;
use every_cycle::{jobs, long_action, member_key, pause, requests};
use fail::dcs_unreachable;
use follow::{archive, replica};
use lead::{leader, lock};
use promote::by_hand;
use repair::diverged;
use replicate::{logical, slots};
use start::{bootstrap, data_dir, recover, restored, starting};
use step_down::{demote, restart, stop};

/// A stage of the cycle. The first stage that returns a rule ends the cycle.
struct Stage {
    /// The stage's name in the diagram.
    name: &'static str,
    /// The stage's description in the diagram.
    summary: &'static str,
    run: fn(&mut Cycle<'_>) -> StageResult,
}

/// The order of precedence. The diagram in `docs/internals/rules.md` is generated from this list.
const STAGES: [Stage; 20] = [
    Stage {
        name: "ended jobs",
        summary: "process finished jobs and requests that do not need the DCS",
        run: jobs::settle,
    },
    Stage {
        name: "process end",
        summary: "on SIGTERM or a fatal error, stop PostgreSQL, release the lock, exit",
        run: stop::rule,
    },
    Stage {
        name: "store silent",
        summary: "the DCS is unreachable; demote a primary unless its lease or failsafe mode covers it",
        run: dcs_unreachable::rule,
    },
    Stage { name: "pause", summary: "handle entering and leaving maintenance mode", run: pause::bookkeeping },
    Stage {
        name: "members",
        summary: "a newly started agent that sees no other member delays the leader race",
        run: race::await_members,
    },
    Stage { name: "archive", summary: "set which files restore_command may fetch", run: archive::limit },
    Stage {
        name: "lock deadline",
        summary: "give up a lock whose holder neither serves clients nor makes progress",
        run: lock::enforce,
    },
    Stage { name: "operation", summary: "do this member's part of a stored operation", run: operation::rule },
    Stage {
        name: "demotion",
        summary: "continue a demotion (stop, release the lock, wait, follow)",
        run: demote::rule,
    },
    Stage {
        name: "job in progress",
        summary: "renew the lock, or stop a job that is unsafe without it",
        run: long_action::rule,
    },
    Stage {
        name: "starting",
        summary: "wait for the leader's PostgreSQL to start, up to the timeout",
        run: starting::rule,
    },
    Stage {
        name: "bootstrap in progress",
        summary: "run post_bootstrap, then write the cluster's keys",
        run: bootstrap::progress,
    },
    Stage {
        name: "after a start",
        summary: "check whether a start after a failure succeeded",
        run: recover::look_back,
    },
    Stage {
        name: "data directory",
        summary: "bootstrap or clone if it is empty; exit if it belongs to another cluster",
        run: data_dir::rule,
    },
    Stage {
        name: "recovery target",
        summary: "leave a restored data directory alone until its recovery has ended",
        run: restored::pending_target,
    },
    Stage { name: "stopped, paused", summary: "leave PostgreSQL stopped, release the lock", run: pause::stopped },
    Stage { name: "stopped", summary: "run crash recovery or pg_rewind, start PostgreSQL", run: recover::rule },
    Stage { name: "no leader", summary: "run the leader race, promote the winner", run: race::rule },
    Stage {
        name: "my lock",
        summary: "renew the lock, handle a switchover, promote, update the history",
        run: leader::rule,
    },
    Stage { name: "another's lock", summary: "follow the leader, demote a primary", run: replica::rule },
];

/// Runs one pass through the stages.
pub(super) fn walk(view: &View) -> Round {
    let mut cycle = Cycle::new(view);
    jobs::forget_standby_timeline(&mut cycle);
    let step = match stages(&mut cycle) {
        Err(EarlyExit::DcsUnreachable) => dcs_unreachable::step_down(&mut cycle),
        Err(EarlyExit::Refused(violation)) => refuse(&mut cycle, violation),
        other => other,
    };
    let rule = match step {
        Ok(rule) => rule,
        Err(EarlyExit::Need(commands)) => return cycle.into_need(commands),
        Err(EarlyExit::End(rule)) => *rule,
        // A second DCS failure in this cycle needs no further action.
        Err(EarlyExit::DcsUnreachable) => Decision::StoreSilent,
        Err(EarlyExit::Bug(text)) => {
            cycle.log(Level::Error, text);
            Decision::Bug
        }
        Err(EarlyExit::Refused(violation)) => {
            cycle.refused = Some(violation);
            Decision::Bug
        }
    };
    lock::record(&mut cycle, &rule);
    requests::refuse_rest(&mut cycle);
    diverged::note_fault(&mut cycle);
    by_hand::record(&mut cycle);
    let member_key = member_key::command(&mut cycle, &rule);
    cycle.into_finish(rule, member_key)
}

/// Ends a cycle whose job was refused. A standby that must not be promoted leaves the lock to the others.
fn refuse(cycle: &mut Cycle<'_>, violation: Violation) -> Step {
    let must_resign = violation.invariant.forbids_promotion() && !cycle.view.writes().are_possible();
    cycle.refused = Some(violation);
    if must_resign {
        cycle.memory.takeover.end();
        cycle.memory.candidacy.abstain(cycle.view.now + cycle.view.global.regular_ttl());
        demote::resign(cycle, None, Cause::LockLost)?;
        cycle.disable_watchdog();
    }
    Ok(Decision::Bug)
}

pub(super) fn walk_as_witness(view: &View) -> Round {
    let mut cycle = Cycle::new(view);
    if super::membership::operation(&cycle.cluster).is_none() {
        cycle.memory.operation.forget_step();
    }
    match operation::members::advance(&mut cycle) {
        Ok(()) => cycle.into_finish(Decision::Operation("witness".to_owned()), None),
        Err(EarlyExit::Need(commands)) => cycle.into_need(commands),
        Err(other) => {
            cycle.log(Level::Error, format!("{other:?}"));
            cycle.into_finish(Decision::Bug, None)
        }
    }
}

fn stages(cycle: &mut Cycle<'_>) -> Step {
    slots::enforce_feedback(cycle);
    logical::bookkeeping(cycle);
    let rule = first(cycle)?;
    let rule = requests::act(cycle, rule)?;
    let rule = restart::scheduled(cycle, rule)?;
    slots::synchronize(cycle)?;
    let rule = slots::copy(cycle, rule)?;
    jobs::announce_first_start(cycle);
    operation::members::advance(cycle)?;
    Ok(rule)
}

fn first(cycle: &mut Cycle<'_>) -> Step {
    for stage in &STAGES {
        match (stage.run)(cycle) {
            Ok(None) => {}
            Ok(Some(rule)) => return Ok(rule),
            Err(EarlyExit::End(rule)) => return Ok(*rule),
            Err(other) => return Err(other),
        }
    }
    Err(EarlyExit::Bug("no stage of the cycle returned a rule".to_owned()))
}

/// The name and description of each stage, in order.
pub(super) fn precedence() -> impl Iterator<Item = (&'static str, &'static str)> {
    STAGES.iter().map(|stage| (stage.name, stage.summary))
}

#[cfg(test)]
mod docs_tests;
#[cfg(test)]
mod refusal_tests;
