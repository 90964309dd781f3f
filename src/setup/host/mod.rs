//! `patroni init` and `patroni join`. Both check everything first and write the configuration file last. If that file
//! exists, an earlier run got that far, and they only start the agent and wait. Errors are messages for the operator.

mod activate;
mod adopt;
mod args;
mod connect;
mod default_server;
mod files;
mod from_backup;
mod init;
mod join;
mod machine;
mod mounts;
mod network;
mod old_service;
mod originals;
mod output;
mod pending;
mod programs;
mod release;
pub mod repair;
mod repeat;
mod service;
mod sizing;
mod standby;
mod stream;
mod template;
mod tls;
mod vip;
mod wait;
mod wal_limit;

use super::{block_on, finish};
use anyhow::Context as _;
pub use args::{InitArguments, JoinArguments};
use output::say;

/// Runs `patroni init` and returns the exit code.
#[must_use]
pub fn init(arguments: &InitArguments) -> u8 {
    let result = output::report(arguments.host.format, || init::run(arguments));
    finish(result.context("patroni init"))
}

/// Runs `patroni join` and returns the exit code.
#[must_use]
pub fn join(arguments: &JoinArguments) -> u8 {
    let result = output::report(arguments.host.format, || join::run(arguments));
    finish(result.context("patroni join"))
}

/// Runs `patroni connect`, or installs its service, and returns the exit code.
#[must_use]
pub fn connect(arguments: &crate::clients::connect::ConnectArguments) -> u8 {
    let result = if arguments.install { connect::install(arguments) } else { arguments.run() };
    finish(result.context("patroni connect"))
}
