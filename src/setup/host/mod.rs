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

pub use args::{InitArguments, JoinArguments};
use output::say;

/// Runs `patroni init` and returns the exit code.
#[must_use]
pub fn init(arguments: &InitArguments) -> u8 {
    let result = output::report(arguments.host.format, || init::run(arguments));
    super::finish(result.map_err(|error| format!("patroni init: {error}")))
}

/// Runs `patroni join` and returns the exit code.
#[must_use]
pub fn join(arguments: &JoinArguments) -> u8 {
    let result = output::report(arguments.host.format, || join::run(arguments));
    super::finish(result.map_err(|error| format!("patroni join: {error}")))
}

/// Runs `patroni connect`, or installs its service, and returns the exit code.
#[must_use]
pub fn connect(arguments: &crate::clients::connect::ConnectArguments) -> u8 {
    let result =
        if arguments.install { connect::install(arguments) } else { arguments.run().map_err(|it| format!("{it:#}")) };
    super::finish(result.map_err(|error| format!("patroni connect: {error}")))
}

pub(super) fn block_on<T>(work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(text)?;
    let result = runtime.block_on(work);
    // Do not wait for a hung name lookup.
    runtime.shutdown_background();
    result
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
