//! The callbacks that are due, or have run.
//!
//! A callback can move an address or a route, so each must run once, and only when its event has happened. The rule that
//! starts a job knows what the job means, and [expects](CallbackMemory::expect) the event. The cycle that sees the result
//! takes the event, and runs the callback. A later job replaces an event that has not happened.

use crate::cluster::{Postmaster, Role};
use crate::ha::JobId;
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CallbackMemory {
    /// This process has seen a running server or has run a callback for one.
    joined: bool,
    /// The callback to run once the server is up.
    start_event: Option<StartEvent>,
    /// The `on_stop` callback to run when a job has stopped this server.
    stop_event: Option<StopEvent>,
    /// The promotion for which `on_role_change` has run.
    announced_promotion: Option<JobId>,
}

impl CallbackMemory {
    /// A callback has run for a server.
    pub fn join(&mut self) {
        self.joined = true;
    }

    /// A job has begun that starts the server.
    pub fn expect(&mut self, event: StartEvent) {
        self.start_event = Some(event);
    }

    /// The server is not going to start, or the caller runs the callback itself.
    pub fn cancel_start(&mut self) {
        self.start_event = None;
    }

    /// A restart has ended before it stopped the server.
    pub fn cancel_restart(&mut self) {
        self.start_event.take_if(|event| *event == StartEvent::Restart);
    }

    /// The server is up.
    pub fn take_start(&mut self) -> Option<StartEvent> {
        self.start_event.take()
    }

    /// The job has ended. A new role is announced even if the server has not started.
    pub fn take_role_change(&mut self) -> Option<Role> {
        let Some(StartEvent::RoleChange(role)) = self.start_event else { return None };
        self.start_event = None;
        Some(role)
    }

    /// A job has begun that stops this server, if one is running.
    pub fn expect_stop(&mut self, job: JobId, server: Option<Postmaster>, role: Role) {
        self.stop_event = server.map(|postmaster| StopEvent { job, postmaster, role });
    }

    /// The role for `on_stop`, once that server has exited. A job that ends before that cancels the event.
    pub fn take_stop(&mut self, server: Option<Postmaster>, job: Option<JobId>) -> Option<Role> {
        let event = self.stop_event.take_if(|event| server != Some(event.postmaster) || job != Some(event.job))?;
        (server != Some(event.postmaster)).then_some(event.role)
    }

    /// Whether this promotion has not been announced before.
    pub fn announce_promotion(&mut self, job: JobId) -> bool {
        self.announced_promotion.replace(job) != Some(job)
    }

    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.joined
    }

    #[must_use]
    pub fn expects_start(&self) -> bool {
        self.start_event.is_some()
    }
}

/// The callback to run once the server is up. A role change replaces `on_start` and `on_restart`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartEvent {
    /// `on_start`.
    Start,
    /// `on_restart`.
    Restart,
    /// `on_role_change`, as soon as the start has finished, even if it failed.
    RoleChange(Role),
}

impl StartEvent {
    /// The event for a start as a standby. It is a role change if callbacks have already seen the server (`joined`) in
    /// another role.
    #[must_use]
    pub fn of_standby(before: Role, role: Role, joined: bool) -> Self {
        let standbys = [Role::Replica, Role::StandbyLeader];
        let is_other_standby_role = before != role && standbys.contains(&before) && standbys.contains(&role);
        let change = matches!(before, Role::Primary | Role::Promoted | Role::Demoted) || is_other_standby_role;
        if change && joined { Self::RoleChange(role) } else { Self::Start }
    }
}

/// A server that a job is about to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopEvent {
    pub job: JobId,
    pub postmaster: Postmaster,
    /// The role to pass to `on_stop`.
    pub role: Role,
}
