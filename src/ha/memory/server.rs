//! The state of jobs, starts and callbacks.

use crate::cluster::{Postmaster, Role, ScheduledRestartData};
use crate::config::DynamicConfig;
use crate::ha::{JobId, RequestId};
use crate::types::Wall;
use serde::{Deserialize, Serialize};

/// The running job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobMemory {
    /// The current job and its name in the log.
    pub action: Option<(JobId, String)>,
    /// Requests that get their response when a job ends.
    pub waiting: Vec<(JobId, RequestId)>,
}

/// The bootstrap of a new cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BootstrapMemory {
    /// This process is bootstrapping the cluster.
    #[serde(rename = "bootstrapping")]
    pub is_running: bool,
    /// The bootstrap failed: the data directory is being moved aside.
    #[serde(rename = "bootstrap_failed")]
    pub has_failed: bool,
    /// `post_bootstrap` succeeded, and the DCS keys have not been written yet.
    pub post_bootstrap_done: bool,
}

/// Maintenance mode.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PauseMemory {
    /// The previous cycle saw the cluster paused.
    pub was_paused: bool,
    /// The server was stopped for a switchover during the current pause, so it may be rewound and started.
    #[serde(rename = "switched_over_in_pause")]
    pub has_switched_over: bool,
    /// The server has been down since a cycle of the pause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_left_stopped: bool,
    #[serde(rename = "pause_fence", default, skip_serializing_if = "super::is_default")]
    pub fence: PauseFence,
}

/// Whether maintenance mode may disarm the fence under `strict_failover`. Only `rules::every_cycle::unfenced` sets this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PauseFence {
    /// Other members may still rely on the fence.
    #[default]
    Kept,
    /// Nobody relies on it: the server is no primary, or has become one without a lease.
    Dropped,
    /// The `timeline` key records this server as unfenced.
    Recorded,
}

impl PauseMemory {
    /// Whether maintenance mode lets the server accept writes after its lease has expired.
    #[must_use]
    pub fn drops_fence(&self, global: &DynamicConfig) -> bool {
        global.pause && !(global.has_strict_failover() && self.fence == PauseFence::Kept)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduledRestart {
    pub at: Wall,
    /// As shown in the member key.
    pub data: ScheduledRestartData,
}

/// The callbacks that are due, or have run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CallbackMemory {
    /// This process has seen a running server or has run a callback for one.
    pub joined: bool,
    /// The callback to run once the server is up.
    pub start_event: Option<StartEvent>,
    /// The `on_stop` callback to run when a job has stopped this server.
    pub stop_event: Option<StopEvent>,
    /// The promotion for which `on_role_change` has run.
    pub announced_promotion: Option<JobId>,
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
