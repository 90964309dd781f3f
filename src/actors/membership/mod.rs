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
use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;

/// Runs before the configuration is read: repairs the derived files, and renews an expired certificate.
///
/// # Errors
/// The state cannot be read or written.
pub fn prepare(dir: &Path, clock: &Clock) -> Result<State, MembershipError> {
    let mut state = State::require(dir)?;
    if state.stage != Stage::Removed {
        check_address(&state.entry()?.address);
        state.stage = Stage::Started;
        state.renew_expired(clock.wall())?;
        state.save(dir)?;
    }
    Ok(state)
}

/// Only logs, because the network may still be starting.
fn check_address(address: &str) {
    let Ok(address) = address.parse::<IpAddr>() else { return };
    if UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
        tracing::error!(
            "This host does not have its address {address}. If that has changed, run `patroni set-address ADDRESS`"
        );
    }
}
