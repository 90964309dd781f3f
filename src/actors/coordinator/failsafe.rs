//! Handles POST /failsafe, by which a primary without DCS access asks to remain the leader. A call is handled between
//! the steps of a cycle, so no attempt to acquire the lock can fall between accepting the call and recording it.

use super::Coordinator;
use crate::actors::messages::{HearPrimary, Verdict};
use crate::cluster::Role;
use crate::ha::Command;
use crate::ha::memory::FailsafeCaller;
use crate::reports::FailsafeCall;
use crate::types::Mono;
use actix::Handler;

/// The response of a leader to another primary.
const LEADS: &str = "Running as a leader";

impl Coordinator {
    /// Until when failsafe mode is reported as active, both on the primary and on the members that accepted its call.
    pub(super) fn shown_failsafe(&self) -> Option<Mono> {
        self.memory.shown_failsafe().max(self.caller.as_ref().map(|c| c.until))
    }

    /// Whether an accepted failsafe call is still binding.
    pub(super) fn left_another_in_the_lead(&self) -> bool {
        let now = self.clock.mono();
        self.caller.as_ref().is_some_and(|c| c.until > now)
    }

    /// The reason to reject the call, if any.
    fn objection(&self, call: &FailsafeCall, now: Mono) -> Option<String> {
        let leads = self.server.may_write
            || self.publisher.role() == Role::Primary && self.server.postmaster.is_some()
            || self.memory.leads_until().is_some_and(|until| until > now)
            || self.cycle.as_ref().is_some_and(|c| c.awaits(&Command::AcquireLeader));
        if leads {
            return Some(LEADS.to_owned());
        }
        if call.name == self.settings.name {
            return Some(format!("the caller has this member's own name, {}", call.name));
        }
        let other = |name: &&str| *name != call.name && *name != self.settings.name;
        let leader = self.publisher.leader(self.settings.global.loop_wait * 2, now);
        let leader = leader.as_deref().filter(|_| !self.store.is_unreachable).filter(other);
        leader.map(|name| format!("{name} has the leader lock"))
    }
}

impl Handler<HearPrimary> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: HearPrimary, _ctx: &mut Self::Context) {
        let now = self.clock.mono();
        let verdict = match self.objection(&msg.call, now) {
            Some(text) => Verdict::Refused(text),
            None => {
                // The caller counts from before its request and this member from now, so the promise outlasts the
                // caller's leadership.
                let ttl = self.settings.global.ttl;
                let until = now + msg.call.ttl.map_or(ttl, |theirs| theirs.max(ttl));
                // The previous caller may be a different member: leadership can change after a visible demotion while a
                // promise is still binding. The later expiry applies.
                let until = self.caller.as_ref().map_or(until, |c| c.until.max(until));
                self.caller = Some(FailsafeCaller { call: msg.call, until });
                self.publisher.failsafe(self.shown_failsafe());
                self.publisher.publish();
                Verdict::Accepted(self.server.position)
            }
        };
        if msg.response.send(verdict).is_err() {
            tracing::debug!("the failsafe call was abandoned before its response");
        }
    }
}
