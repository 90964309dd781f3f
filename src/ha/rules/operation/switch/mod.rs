//! A switch between two clusters. docs/internals/stored-operations.md describes its steps.
//!
//! Only a compare-and-swap of the target's record leads to `Promote` or to `Revert`. The target chooses `Promote` only
//! after it has read `Stopped` from the source, and the source leaves `Stopped` for `Revert` only after it has read
//! `Revert` from the target. So at most one of the two has a primary.

mod saved;
mod source;
mod target;

pub(super) use saved::reconcile;

use super::{POLL, RETRY, demote_primary, keep_lock, set_slot, time_in, write_config};
use crate::cluster::Operation;
use crate::cluster::operation::{OperationKind, OperationState, Side, Switch, SwitchStep};
use crate::ha::Decision;
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::ServerClaim;
use std::time::Duration;

/// How often a leader checks the other cluster while clients wait.
const QUICK_POLL: Duration = Duration::from_millis(50);
/// For a checkpoint, and for the stop of the primary.
const LONG_TIMEOUT: Duration = Duration::from_mins(15);

/// The record as this cycle has read it.
#[derive(Clone, Copy)]
struct Record<'r> {
    operation: &'r Operation,
    switch: &'r Switch,
}

/// The record of the other cluster.
struct Other {
    switch: Switch,
    is_running: bool,
    error: Option<String>,
}

pub(super) fn advance(cycle: &mut Cycle<'_>, operation: &Operation, switch: &Switch) -> StageResult {
    let record = Record { operation, switch };
    if record.operation.holds_clients() {
        // The routes of every member depend on the step.
        cycle.wake_within(POLL);
    }
    match switch.side {
        Side::Source => source::rule(cycle, record),
        Side::Target => target::rule(cycle, record),
    }
}

impl Record<'_> {
    fn other_name(&self) -> &str {
        &self.switch.other.name
    }

    /// For how long this member has seen this step in this situation.
    fn elapsed(&self, cycle: &mut Cycle<'_>, situation: &str) -> Duration {
        time_in(cycle, &self.operation.id, &format!("{:?} {situation}", self.switch.step))
    }

    fn read_other(&self, cycle: &mut Cycle<'_>) -> Result<Result<Other, String>, EarlyExit> {
        let api_urls = self.switch.other.servers.iter().map(|server| server.api_url.clone()).collect();
        Ok(match cycle.ask(call::read_operation(self.operation.id.clone(), api_urls))? {
            Ok(found) => match found.switch().filter(|other| other.side != self.switch.side) {
                Some(switch) => {
                    Ok(Other { switch: switch.clone(), is_running: found.is_running(), error: found.error.clone() })
                }
                None => Err("its record is not that of the other side".to_owned()),
            },
            Err(failure) => Err(failure.to_string()),
        })
    }

    /// Writes the record with this change. Returns whether that succeeded.
    fn write(&self, cycle: &mut Cycle<'_>, change: impl FnOnce(&mut Switch)) -> Result<bool, EarlyExit> {
        self.write_as(cycle, Operation { error: None, ..self.operation.clone() }, change)
    }

    /// Records once that a step which can be neither skipped nor reverted has timed out. The step continues.
    fn report_delay(&self, cycle: &mut Cycle<'_>, error: String) -> Result<bool, EarlyExit> {
        let head = Operation { error: Some(error), ..self.operation.clone() };
        Ok(self.operation.error.is_none() && self.write_as(cycle, head, |_| ())?)
    }

    fn write_as(
        &self,
        cycle: &mut Cycle<'_>,
        head: Operation,
        change: impl FnOnce(&mut Switch),
    ) -> Result<bool, EarlyExit> {
        let mut next = self.switch.clone();
        change(&mut next);
        super::write(cycle, Operation { kind: OperationKind::Switch(Box::new(next)), ..head })
    }

    fn revert(&self, cycle: &mut Cycle<'_>, error: String) -> Result<bool, EarlyExit> {
        let head = Operation { error: Some(error), ..self.operation.clone() };
        self.write_as(cycle, head, |next| next.step = SwitchStep::Revert)
    }

    fn end(&self, cycle: &mut Cycle<'_>, error: Option<String>) -> Result<bool, EarlyExit> {
        let state = match self.switch.step {
            _ if error.is_some() => OperationState::Failed,
            SwitchStep::Revert => OperationState::Aborted,
            _ => OperationState::Done,
        };
        self.write_as(cycle, Operation { state, error, ..self.operation.clone() }, |_| ())
    }

    /// Ends the cycle without the normal rules, so no server is started or promoted and no election is held.
    fn hold(&self, cycle: &mut Cycle<'_>) -> StageResult {
        let mut demoted = keep_lock(cycle)?;
        if demoted.is_none() && matches!(self.switch.step, SwitchStep::Stopped | SwitchStep::Follow) {
            demoted = demote_primary(cycle)?;
        }
        Ok(demoted.or_else(|| Some(self.held(cycle))))
    }

    fn held(&self, cycle: &mut Cycle<'_>) -> Decision {
        cycle.memory.operation.claim(ServerClaim::Exclusive);
        Decision::Operation(cycle.cluster.operation.as_deref().unwrap_or(self.operation).summary())
    }
}

impl Other {
    /// Why the other cluster has gone back, if it has.
    fn refusal(&self, name: &str) -> Option<String> {
        let reason = self.error.as_deref().unwrap_or("it was aborted there");
        (self.switch.step == SwitchStep::Revert).then(|| format!("{name} has reverted the switch: {reason}"))
    }
}

/// For the steps after the primary has stopped.
fn result_timeout(cycle: &Cycle<'_>) -> Duration {
    cycle.view.global.primary_start_timeout.max(cycle.view.global.regular_ttl())
}
