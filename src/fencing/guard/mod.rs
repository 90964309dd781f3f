//! The guard: a small process of its own that keeps the lease's deadline in the place of a watchdog device. When the agent
//! is frozen, killed or gone as the deadline passes, the guard stops PostgreSQL.
//!
//! It is the small program `patroni-guard` that lies beside the agent's; where that is missing, the agent's own program is
//! executed again, which is too large to be locked in memory under the usual limit. The agent talks to it over a socket pair.

mod line;
mod message;
mod plan;
mod process;
mod spec;

pub use line::{GuardLine, Guarded, Heard, Listener};
pub use process::{run, stop_others};
pub use spec::{GuardProgram, GuardSpec};

use std::time::Duration;

/// The first argument of the program as a guard.
pub const GUARD_COMMAND: &str = "guard";
/// The first argument of the program as it gives the leader key up for an agent that is gone.
pub const RELEASE_COMMAND: &str = "release-leader";
/// The variables with the agent's program and configuration file. They are no arguments: whoever kills all processes that were started
/// with that file must not find the guard by it.
const AGENT_PROGRAM: &str = "GUARDED_AGENT_PROGRAM";
const AGENT_CONFIG: &str = "GUARDED_AGENT_CONFIG";
/// The name of the process. It does not contain "patroni", so that `pkill patroni` does not match it.
const TITLE: &std::ffi::CStr = c"pg-lease-guard";
/// The title of guards of earlier versions, whose arguments are not escaped.
const FORMER_TITLE: &str = "patroni: guard";

/// The guard acts this long before the end of a lease: after the fence, which has the first quarter of the margin.
fn margin(ttl: Duration) -> Duration {
    super::margin(ttl) * 3 / 4
}
