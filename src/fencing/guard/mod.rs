//! The guard: a small separate process that enforces the lease deadline, as an alternative to a watchdog device. It
//! stops PostgreSQL if the agent is frozen or has exited when the deadline passes.
//!
//! The guard is the `patroni-guard` binary in the agent's directory. If that is missing, the agent's own binary is
//! used, which is too large to be locked in memory under the default limit. Agent and guard communicate over a socket
//! pair.

mod line;
mod message;
mod plan;
mod process;
mod spec;

pub use line::{GuardEvent, GuardLine, Guarded, Listener};
pub use process::{run, stop_others};
pub use spec::{GuardProgram, GuardSpec};

use std::time::Duration;

/// The subcommand that runs the guard.
pub const GUARD_COMMAND: &str = "guard";
/// The subcommand that releases the leader key for an agent that has exited.
pub const RELEASE_COMMAND: &str = "release-leader";
/// The subcommand that records a stop by the guard in the event log of the DCS.
pub const REPORT_COMMAND: &str = "report-fencing";
/// This environment variable is set if the DCS has an event log.
const HAS_EVENTS: &str = "GUARDED_AGENT_EVENTS";
/// Environment variables with the agent's binary and configuration file. They are not arguments, so that killing
/// processes by that file name does not match the guard.
const AGENT_PROGRAM: &str = "GUARDED_AGENT_PROGRAM";
const AGENT_CONFIG: &str = "GUARDED_AGENT_CONFIG";
/// The name of the process. It does not contain "patroni", so that `pkill patroni` does not match it.
const TITLE: &std::ffi::CStr = c"pg-lease-guard";

/// How long before the lease expires the guard acts. The fence acts first and has the first quarter of the margin.
fn margin(ttl: Duration) -> Duration {
    super::margin(ttl) * 3 / 4
}
