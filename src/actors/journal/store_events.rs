//! What a cycle reports to a DCS that has an event log. No I/O.

use super::Record;
use crate::cluster::operation::OperationState;
use crate::dcs::StoreEvent;
use crate::ha::explanation::Explanation;
use crate::ha::{Event, View};
use crate::types::Mono;
use std::time::Duration;

/// An event that keeps recurring, such as a failed start, is reported at this interval.
const REPEAT_AFTER: Duration = Duration::from_mins(10);

#[derive(Debug, Default)]
pub(super) struct StoreEvents {
    last: Option<(StoreEvent, Mono)>,
    /// The ID of the operation that was last seen running.
    running: Option<String>,
}

impl StoreEvents {
    pub(super) fn of_cycle(&mut self, record: &Record) -> Vec<StoreEvent> {
        let now = record.view.now;
        let is_new = |event: &StoreEvent| {
            self.last.as_ref().is_none_or(|(last, at)| last != event || now.since(*at) >= REPEAT_AFTER)
        };
        let decided = decision(record).filter(is_new);
        if let Some(event) = &decided {
            self.last = Some((event.clone(), now));
        }
        decided.into_iter().chain(self.operation(&record.view)).collect()
    }

    /// All members see that an operation has ended. The leader reports it.
    fn operation(&mut self, view: &View) -> Option<StoreEvent> {
        let cluster = view.cluster.as_ref().ok()?;
        let operation = cluster.operation.as_ref()?;
        if operation.is_running() {
            self.running = Some(operation.id.clone());
            return None;
        }
        let leader = cluster.leader_name()?;
        if self.running.take()? != operation.id || leader.as_str() != view.me.name {
            return None;
        }
        let is_done = operation.state == OperationState::Done;
        let message =
            format!("{} requested by {}: {}", operation.title(), operation.requested_by, operation.progress());
        Some(StoreEvent {
            reason: if is_done { "OperationDone" } else { "OperationFailed" },
            is_warning: !is_done,
            message,
        })
    }
}

pub(super) fn fenced(member: &str) -> StoreEvent {
    let message = format!("{member} has stopped PostgreSQL immediately: the leader lease was not renewed in time");
    StoreEvent { reason: "Fenced", is_warning: true, message }
}

fn decision(record: &Record) -> Option<StoreEvent> {
    let Record { view, finish, .. } = record;
    // The message explains the last decision.
    let (reason, is_warning) = finish.events.iter().rev().find_map(reason)?;
    let Explanation { doing, why, .. } = Explanation::new(view, finish, Vec::new(), false);
    let failure = view.server.facts.start_failure.as_ref().filter(|_| finish.events.contains(&Event::StartFailed));
    let detail = failure.map(|failure| format!(": {failure}")).unwrap_or_default();
    Some(StoreEvent { reason, is_warning, message: format!("{} {doing}: {why}{detail}", view.me.name) })
}

/// The reason, and whether it is a warning.
fn reason(event: &Event) -> Option<(&'static str, bool)> {
    match event {
        Event::Promoting => Some(("Promoting", false)),
        Event::PromotionFailed => Some(("PromotionFailed", true)),
        Event::Demoting(cause) => Some(("Demoting", !cause.is_planned())),
        Event::Resigned => Some(("Demoting", true)),
        Event::StartFailed => Some(("StartFailed", true)),
        Event::RestartingPrimary => Some(("Restarting", true)),
        Event::Failsafe => Some(("Failsafe", true)),
        Event::LockAcquired | Event::Elected(_) | Event::Leading | Event::LockEndedInPause => None,
        Event::DcsUnreachable | Event::Stopping(_) | Event::Starting | Event::Repairing | Event::Blocked => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::journal::replay::tests::record;
    use crate::api_fixture as fixture;
    use crate::cluster::{Operation, Revision};
    use crate::ha::{Decision, Outcome, StoreFailure, testing};
    use std::sync::Arc;

    fn decided(rule: Decision) -> Record {
        let mut record = record(1, Outcome::Ok);
        record.view.me.name = "a".into();
        record.finish.events.extend(Event::of_rule(&rule));
        record.finish.rule = rule;
        record
    }

    fn texts(store_events: &mut StoreEvents, record: &Record) -> Vec<String> {
        store_events.of_cycle(record).iter().map(|found| format!("{}: {}", found.reason, found.message)).collect()
    }

    #[test]
    fn a_change_of_role_is_reported_with_its_reason() {
        let mut store_events = StoreEvents::default();
        let run = |view: View| Record { finish: testing::finish(&view), view, rounds: Vec::new() };
        let (standby, primary) = (testing::view().leader("b"), testing::view().primary().leader("a"));
        assert_eq!(texts(&mut store_events, &run(View { stopping: true, ..standby })), [""; 0], "a standby stops");
        let stopping = run(View { stopping: true, ..primary.clone() });
        assert!(texts(&mut store_events, &stopping)[0].starts_with("Demoting: a is shutting down: "));
        let cluster = Err(StoreFailure { reason: "removed".to_owned(), is_revoked: true });
        assert_eq!(texts(&mut store_events, &decided(Decision::Leader)), [""; 0]);
        assert_eq!(
            texts(&mut store_events, &run(View { cluster, ..primary })),
            ["Demoting: a is being demoted: the DCS is unreachable, so its leader lock may expire"]
        );
    }

    #[test]
    fn a_recurring_failure_is_reported_every_ten_minutes() {
        let (mut store_events, mut failed) = (StoreEvents::default(), decided(Decision::FailedStart));
        failed.view.server.facts.start_failure = Some("no space left".into());
        let text = "StartFailed: a will retry starting PostgreSQL: PostgreSQL could not be started: no space left";
        assert_eq!(texts(&mut store_events, &failed), [text]);
        assert_eq!(texts(&mut store_events, &decided(Decision::StartingSecondary)), [""; 0]);
        assert_eq!(texts(&mut store_events, &failed), [""; 0]);
        failed.view.now = failed.view.now + REPEAT_AFTER;
        assert_eq!(texts(&mut store_events, &failed), [text]);
    }

    #[test]
    fn the_leader_reports_the_end_of_an_operation_once() {
        let seen = |member: &str, state| {
            let mut record = decided(Decision::Leader);
            let operation = Operation { state, requested_by: "me".into(), ..Operation::parse(Revision(1), b"") };
            let mut cluster = fixture::cluster();
            cluster.operation = Some(operation.into());
            record.view.cluster = Ok(Arc::new(cluster));
            record.view.me.name = member.into();
            record
        };
        for (member, expected) in [("a", 1), ("b", 0)] {
            let mut store_events = StoreEvents::default();
            assert_eq!(texts(&mut store_events, &seen(member, OperationState::Done)), [""; 0], "an old operation");
            assert_eq!(texts(&mut store_events, &seen(member, OperationState::Running)), [""; 0]);
            let done = vec!["OperationDone: operation of an unknown kind requested by me: done"; expected];
            assert_eq!(texts(&mut store_events, &seen(member, OperationState::Done)), done);
            assert_eq!(texts(&mut store_events, &seen(member, OperationState::Done)), [""; 0]);
        }
    }
}
