//! One file per command.

mod all_clusters;
mod audit;
mod backup;
mod candidate;
mod cluster_role;
mod config;
pub mod doctor;
mod dry_run;
mod dsn;
mod explain;
mod flush;
mod harden;
mod incidents;
mod list;
mod login;
mod member;
mod member_set;
mod operation;
mod pause;
mod probe;
mod promotion;
mod query;
mod raft;
mod reinit;
mod reload;
mod remove;
mod restart;
mod restore;
mod sessions;
mod switch_cluster;
mod switchover;
mod switchover_result;
mod token;
mod upgrade;
mod version;
mod wait;

use super::args::Command;
use super::context::Context;
use super::{CtlError, rows};
use crate::net::http::HttpResponse;

/// Runs a command.
///
/// # Errors
/// The command failed.
pub async fn run(command: &Command, context: &mut Context<'_>) -> Result<(), CtlError> {
    match command {
        Command::Audit(args) => audit::run(context, args).await,
        Command::Backup(args) => backup::run(context, args).await,
        Command::Dsn(args) => dsn::run(context, args).await,
        Command::EditConfig(args) => config::edit(context, args).await,
        Command::Doctor(args) if args.all_clusters => all_clusters::doctor(context, args).await,
        Command::Doctor(args) => doctor::run(context, args).await,
        Command::Explain(args) => explain::run(context, args).await,
        Command::Failover(args) => switchover::failover(context, args).await,
        Command::Flush(args) => flush::run(context, args).await,
        Command::Harden(args) => harden::run(context, args).await,
        Command::History(args) => {
            let name = context.cluster_name(args.cluster_name.as_ref())?;
            let text = rows::history(&context.load(&name).await?, args.format);
            context.console.line(&text);
            Ok(())
        }
        Command::Incidents(args) => incidents::run(context, args).await,
        Command::List(args) if args.all_clusters => all_clusters::list(context, args).await,
        Command::List(args) => list::list(context, args).await,
        Command::Login(args) => login::run(context, args).await,
        Command::Member(args) => member::run(context, args).await,
        Command::Rotate(args) => member::rotate(context, args).await,
        Command::Token(args) => token::run(context, args).await,
        Command::Operation(args) => operation::run(context, args).await,
        Command::Pause(args) => pause::pause(context, args).await,
        Command::Query(args) => query::run(context, args).await,
        Command::Raft(args) => raft::run(context, args).await,
        // Handled before the configuration is loaded.
        Command::Completion(_) => Ok(()),
        Command::DemoteCluster(args) => cluster_role::demote(context, args).await,
        Command::PromoteCluster(args) => cluster_role::promote(context, args).await,
        Command::Reinit(args) => reinit::run(context, args).await,
        Command::Reload(args) => reload::run(context, args).await,
        Command::Remove(args) => remove::run(context, args).await,
        Command::Restart(args) => restart::run(context, args).await,
        Command::Restore(args) => restore::run(context, args).await,
        Command::Resume(args) => pause::resume(context, args).await,
        Command::Sessions(args) => sessions::run(context, args).await,
        Command::ShowConfig(args) => config::show(context, args).await,
        Command::SwitchCluster(args) => switch_cluster::run(context, args).await,
        Command::Switchover(args) => switchover::switchover(context, args).await,
        Command::Topology(args) => list::topology(context, args).await,
        Command::Upgrade(args) => upgrade::run(context, args).await,
        Command::Version(args) => version::run(context, args).await,
        Command::Wait(args) => wait::run(context, args).await,
    }
}

/// Refuses a site that no member has.
fn require_site(exists: bool, site: &str, cluster: &str) -> Result<(), CtlError> {
    exists.then_some(()).ok_or_else(|| CtlError::message(format!("Site {site} does not exist in cluster {cluster}")))
}

/// Prints the result of a request to a member and returns whether it was accepted.
fn report(context: &mut Context<'_>, response: &HttpResponse, member: &str, action: &str, quiet: bool) -> bool {
    if response.status >= 400 {
        let (status, text) = (response.status, response.text());
        context.console.line(&format!("Failed: {action} for member {member}, status code={status}, ({text})"));
        return false;
    }
    if !quiet {
        context.console.line(&format!("Success: {action} for member {member}"));
    }
    true
}

#[cfg(test)]
#[path = "../commands_tests.rs"]
mod tests;

#[cfg(test)]
#[path = "../insight_tests.rs"]
mod insight_tests;

#[cfg(test)]
#[path = "../groups_tests.rs"]
mod groups_tests;

#[cfg(test)]
#[path = "../fleet_tests.rs"]
mod fleet_tests;
