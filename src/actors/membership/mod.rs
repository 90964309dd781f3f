//! The local work for a host's certificate, secrets and list of members, in a cluster that `patroni init` created.

mod actor;
mod agent;
mod host;
pub mod witness;
mod witness_cycle;

pub use actor::MembershipActor;
pub use agent::Agent;
pub use host::{Host, HostError, StateWork};

use crate::clock::Clock;
use crate::membership::{MembershipError, Stage, State};
use std::path::Path;

/// Runs before the configuration is read: repairs the derived files, and renews an expired certificate.
///
/// # Errors
/// The state cannot be read or written.
pub fn prepare(dir: &Path, clock: &Clock) -> Result<State, MembershipError> {
    let mut state = State::require(dir)?;
    if state.stage != Stage::Removed {
        state.stage = Stage::Started;
        state.renew_expired(clock.wall())?;
        state.save(dir)?;
    }
    Ok(state)
}
