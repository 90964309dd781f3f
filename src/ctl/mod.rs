//! `patronictl`: the administration tool. It uses the members' REST APIs and, without `--url`, the DCS. Each command has a file in
//! `commands`; the other modules render the results.

mod args;
mod ask;
mod backup_args;
mod commands;
mod complete;
mod config_check;
mod console;
mod context;
mod diff;
mod edit;
mod error;
mod groups;
mod harden_args;
mod hba_check;
mod help;
mod log;
mod login_args;
mod member_args;
mod operation_args;
mod output;
mod pairs;
mod progress;
mod query_args;
mod remote;
mod report_args;
mod rows;
mod select;
mod setup;
mod sql_value;
mod table;
mod topology;
mod usage;
mod watch;

#[cfg(test)]
mod manual_tests;

pub use error::CtlError;

use crate::cluster::Cluster;
use crate::sys::terminal::obey_interrupts;
use args::{Cli, Command};
use clap::error::ErrorKind;
use console::Console;
use context::Context;
use std::ffi::OsString;

/// The members of a cluster in a table that fits 80 columns, with notes below it.
#[must_use]
pub fn member_table(cluster: &Cluster, name: &str) -> String {
    rows::brief(cluster, name)
}

/// Runs the tool with the arguments of this process; returns its exit code.
#[must_use]
pub fn main() -> u8 {
    let mut console = Console::standard();
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let texts: Vec<String> = arguments.iter().map(|a| a.to_string_lossy().into_owned()).collect();
    let mut definition = Cli::definition();
    let cli = match Cli::read(&mut definition, arguments) {
        Ok(cli) => cli,
        Err(error) => return wrong_arguments(&mut console, &error, &definition, &texts),
    };
    log::start();
    obey_interrupts();
    match run(&cli, &mut console) {
        Ok(()) => 0,
        Err(CtlError::Verdict(code)) => code,
        Err(error) if let Command::Doctor(args) = &cli.command => {
            commands::doctor::unexamined(&mut console, args, &error)
        }
        Err(CtlError::Usage(message)) => {
            console.complain(&usage::complaint(&definition, &texts, &message));
            2
        }
        Err(error) => {
            if let Some(text) = error.complaint() {
                console.complain(&text);
            }
            error.exit_code()
        }
    }
}

/// Requested help goes to standard output and is not an error.
fn wrong_arguments(console: &mut Console, error: &clap::Error, definition: &clap::Command, texts: &[String]) -> u8 {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            console.write(&error.render().to_string());
            return 0;
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => console.complain(error.render().to_string().trim_end()),
        _ => console.complain(&usage::text(error, definition, texts)),
    }
    2
}

fn run(cli: &Cli, console: &mut Console) -> Result<(), CtlError> {
    if let Command::Completion(args) = &cli.command {
        console.write(&complete::script(args.shell, Cli::definition()));
        return Ok(());
    }
    console.is_strict = cli.strict || strict_by_default()?;
    let (setup, remote) = setup::load(cli)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| CtlError::message(format!("the runtime cannot be started: {e}")))?;
    let setup = match remote {
        Some(remote) => runtime.block_on(remote::connect(cli, setup, &remote, console))?,
        None => setup,
    };
    let is_recoverable = setup.is_recoverable;
    let result = runtime.block_on(commands::run(&cli.command, &mut Context::new(setup, console)));
    result.map_err(|error| if is_recoverable { with_recovery_hint(error) } else { error })?;
    console.verdict()
}

fn with_recovery_hint(error: CtlError) -> CtlError {
    match error {
        CtlError::StoreSilent(text) => CtlError::Message(format!(
            "{text}\nThe embedded store needs a majority of the hosts. If that is lost for good, see `patroni recover`."
        )),
        other => other,
    }
}

fn strict_by_default() -> Result<bool, CtlError> {
    let Some(text) = std::env::var_os("PATRONICTL_STRICT").filter(|text| !text.is_empty()) else { return Ok(false) };
    let value = crate::types::quantity::parse_bool(text.to_string_lossy().trim());
    value.ok_or_else(|| CtlError::Usage("PATRONICTL_STRICT must be true or false".to_owned()))
}
