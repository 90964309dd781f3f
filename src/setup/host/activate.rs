//! The steps that each run of `init` and `join` repeats.

use super::machine::Machine;
use super::service::Service;
use super::{default_server, mounts, vip};
use crate::membership::State;
use anyhow::Result;

/// Selects the server for `psql` and starts the services. Returns whether that changed the host.
pub fn run(machine: &Machine<'_>, state: &State, service: &Service) -> Result<bool> {
    default_server::warn_of_red_hat_units();
    let prepared = default_server::select(machine, state) | mounts::require(machine, service)?;
    Ok([prepared, service.start()?, vip::start(machine, service)?].contains(&true))
}
