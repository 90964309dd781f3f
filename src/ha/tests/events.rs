//! The events that the rules emit.

use crate::ha::testing::*;
use crate::ha::{Cause, Event, Outcome};

#[test]
fn the_rule_that_stops_a_primary_names_the_cause() {
    let leading = || view().primary().member("b", 1000).leader("a");
    for (view, expected) in [
        (leading(), None),
        (leading().failover(Some("a"), None), Some(Event::Demoting(Cause::Switchover))),
        (leading().failover(None, Some("b")), Some(Event::Demoting(Cause::ManualFailover))),
        (leading().standby_cluster(), Some(Event::Demoting(Cause::Demotion))),
        (leading().without_dcs().lease(1), Some(Event::Demoting(Cause::DcsUnreachable))),
        (view().primary().leader("b"), Some(Event::Demoting(Cause::LockLost))),
        (leading().change(|v| v.stopping = true), Some(Event::Demoting(Cause::Shutdown))),
        (leading().request(restart_request()), Some(Event::Stopping(Cause::Restart))),
    ] {
        assert_eq!(run(&view, &world().peer(peer("b", 1000))).finish.events, expected.as_slice());
    }
}

#[test]
fn only_the_member_that_gets_the_lock_is_elected() {
    let won = run(&view(), &world()).finish.events;
    assert!(matches!(won[..], [Event::LockAcquired, Event::Elected(_), Event::Promoting]), "{won:?}");
    assert_eq!(run(&view(), &world().change(|w| w.acquire = Some(Outcome::Conflict))).finish.events, []);
}
