//! `patronictl backup`. The members do the work; patronictl writes requests to the `backup` key and reads the results.

mod enable;
mod list;

pub(super) use enable::old_agent;
pub(super) use list::archive_line;

use super::operation::confirm;
use crate::cluster::Cluster;
use crate::cluster::backup::{BackupState, Job, Request};
use crate::config::backup::{DISCARD, Policy};
use crate::ctl::CtlError;
use crate::ctl::backup_args::{Backup, BackupAction, Enable};
use crate::ctl::context::{Context, QUICK, store_error};
use crate::dcs::DcsError;
use crate::diagnosis::backups::{BackupStatus, STOPPED, STOPPED_ADVICE};
use hyper::Method;
use serde_json::{Map, Value, json};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(200);
const TRIES: usize = 20;
/// How long no member may be working on a request, as during a failover.
const IDLE_TIMEOUT: Duration = Duration::from_mins(3);

pub async fn run(context: &mut Context<'_>, args: &Backup) -> Result<(), CtlError> {
    if args.action != BackupAction::Enable && args.enable != Enable::default() {
        return Err(CtlError::Usage("These options belong to patronictl backup enable".to_owned()));
    }
    if args.action != BackupAction::Now && args.full {
        return Err(CtlError::Usage("--full belongs to patronictl backup now".to_owned()));
    }
    if matches!(args.action, BackupAction::Now | BackupAction::Verify) {
        context.console.set_format(args.format);
    }
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let cluster = context.load(&name).await?;
    let has_stopped = BackupStatus::of(&cluster, context.clock.wall()).stopped;
    match args.action {
        BackupAction::Enable => enable::run(context, &name, &cluster, &args.enable).await,
        BackupAction::Disable if has_stopped => forget(context, &name).await,
        _ if has_stopped => Err(CtlError::message(format!("{STOPPED}. {STOPPED_ADVICE}"))),
        _ if section(&cluster).is_none() => {
            Err(CtlError::message(format!("{name} has no backups; run patronictl backup enable --repo URL")))
        }
        BackupAction::List => list::run(context, &name, &cluster, args.format).await,
        BackupAction::Now => request(context, &name, &cluster, if args.full { Job::Full } else { Job::Diff }).await,
        BackupAction::Verify => request(context, &name, &cluster, Job::Verify).await,
        BackupAction::Disable => disable(context, &name, &cluster, args.force).await,
    }
}

fn section(cluster: &Cluster) -> Option<&Map<String, Value>> {
    let config = &cluster.config.as_ref()?.data;
    Policy::of_dynamic(config, "").and(config.get("backup")?.as_object())
}

fn new_id() -> String {
    format!("{:016x}", fastrand::u64(..))
}

/// Applies a change to the `backup` key, and returns the result.
async fn update(
    context: &mut Context<'_>,
    name: &str,
    change: impl Fn(&mut BackupState),
) -> Result<BackupState, CtlError> {
    for _ in 0..TRIES {
        let before = context.load(name).await?.backup.unwrap_or_default();
        let mut next = BackupState::clone(&before);
        change(&mut next);
        if next == *before {
            return Ok(next);
        }
        match context.store(name)?.write_backup(&next, context.time_limit()).await {
            Err(DcsError::Conflict(_)) => {}
            result => return result.map(|_| next).map_err(store_error),
        }
    }
    Err(CtlError::message("the backup key keeps changing; try again"))
}

/// Sets or removes the section. `archive_mode` stays on without it, so the WAL must still have a command that takes it.
async fn write_section(
    context: &mut Context<'_>,
    name: &str,
    section: Option<&Map<String, Value>>,
) -> Result<(), CtlError> {
    for _ in 0..TRIES {
        let config = context.load(name).await?.config.ok_or_else(|| CtlError::message("the config key is missing"))?;
        let mut data = Map::clone(&config.data);
        let command = data.get("postgresql").and_then(|it| it.pointer("/parameters/archive_command")?.as_str());
        let command = command.filter(|command| !command.trim().is_empty()).unwrap_or(DISCARD);
        let change =
            json!({"backup": null, "postgresql": {"parameters": {"archive_mode": "on", "archive_command": command}}});
        crate::config::patch(&mut data, change.as_object().unwrap_or(&Map::new()));
        data.extend(section.map(|section| ("backup".to_owned(), Value::Object(section.clone()))));
        match context.store(name)?.write_config(&data, Some(config.revision), context.time_limit()).await {
            Err(DcsError::Conflict(_)) => {}
            result => return result.map(drop).map_err(store_error),
        }
    }
    Err(CtlError::message("the configuration keeps changing; try again"))
}

/// A rollback reads the repository.
fn refuse_during_restore(cluster: &Cluster) -> Result<(), CtlError> {
    match cluster.running_operation().filter(|operation| operation.restore().is_some()) {
        Some(operation) => Err(CtlError::message(format!("a restore needs the repository ({})", operation.summary()))),
        None => Ok(()),
    }
}

fn primary(cluster: &Cluster) -> Result<String, CtlError> {
    let primary = cluster.leader_member().filter(|leader| leader.is_primary() && leader.is_running());
    let missing = || CtlError::message("backups need a running primary; see patronictl list");
    primary.map(|leader| leader.name.to_string()).ok_or_else(missing)
}

pub(super) async fn archive_last_wal(context: &mut Context<'_>, cluster: &Cluster) {
    let response = match cluster.leader_member() {
        Some(leader) => {
            context.request(leader, Method::POST, "backup", Some(&json!({"action": "archive"})), QUICK).await.ok()
        }
        None => None,
    };
    if response.and_then(|response| response.json()?.get("archived")?.as_bool()) != Some(true) {
        context.console.line("WARNING: the most recent WAL is not archived, so the last commits cannot be restored");
    }
}

async fn disable(context: &mut Context<'_>, name: &str, cluster: &Cluster, force: bool) -> Result<(), CtlError> {
    refuse_during_restore(cluster)?;
    confirm(context, force, &format!("Stop the backups and the WAL archiving of {name}? The repository is kept."))?;
    archive_last_wal(context, cluster).await;
    update(context, name, |state| state.disabled = section(cluster).cloned()).await?;
    write_section(context, name, None).await?;
    forget(context, name).await
}

async fn forget(context: &mut Context<'_>, name: &str) -> Result<(), CtlError> {
    let clear = |state: &mut BackupState| {
        *state = BackupState { revision: state.revision, disabled: state.disabled.take(), ..BackupState::default() };
    };
    update(context, name, clear).await?;
    context.console.line("Backups are disabled. patronictl backup enable continues with the same repository.");
    Ok(())
}

async fn request(context: &mut Context<'_>, name: &str, cluster: &Cluster, job: Job) -> Result<(), CtlError> {
    let (leader, request) = (primary(cluster)?, Request { id: new_id(), job });
    let add = |state: &mut BackupState| {
        state.request.get_or_insert_with(|| request.clone());
        // The operator may just have repaired it, so the leader looks again.
        state.problems.remove(&leader);
    };
    match update(context, name, add).await?.request {
        Some(other) if other != request => Err(CtlError::message(format!(
            "a requested {} has not ended; see patronictl backup list",
            other.job.title()
        ))),
        _ => watch(context, name, &request).await,
    }
}

/// Prints the progress of a request until it has ended.
async fn watch(context: &mut Context<'_>, name: &str, request: &Request) -> Result<(), CtlError> {
    let (mut shown, mut busy_at) = (String::new(), context.clock.mono());
    while context.clock.mono().since(busy_at) < IDLE_TIMEOUT {
        tokio::time::sleep(POLL).await;
        let Ok(cluster) = context.store(name)?.load_now(context.time_limit()).await else { continue };
        let state = cluster.backup.clone().unwrap_or_default();
        if let Some(end) = state.last(request.job).filter(|end| end.id == request.id) {
            let text = match (&end.error, state.catalog.as_ref().and_then(|catalog| catalog.backups.last())) {
                (Some(error), _) => return Err(CtlError::message(format!("{}: {error}", end.member))),
                (None, Some(backup)) if request.job != Job::Verify => list::taken(backup, end.seconds),
                (None, _) => {
                    format!("The test restore on {} took {:.1} s and passed all checks.", end.member, end.seconds)
                }
            };
            context.console.line(&text);
            let backup = state.catalog.as_ref().and_then(|it| it.backups.last()).filter(|_| request.job != Job::Verify);
            context.console.result(&json!({"member": end.member, "seconds": end.seconds, "backup": backup}));
            return Ok(());
        }
        if state.request.as_ref() != Some(request) {
            let refusal = state.refusal.clone().filter(|(id, _)| *id == request.id).map(|(_, reason)| reason);
            return Err(CtlError::message(refusal.unwrap_or_else(|| "the request was withdrawn".to_owned())));
        }
        let Some(run) = state.run.as_ref().filter(|run| cluster.member(&run.member).is_some()) else { continue };
        busy_at = context.clock.mono();
        let line = format!("{}{}", if run.id == request.id { "" } else { "waiting for the " }, list::running(run));
        if line != shown && !run.activity.is_empty() {
            let time = context.timestamp(false);
            context.console.line(&format!("{time} {line}"));
            shown = line;
        }
    }
    Err(CtlError::message("no member is working on the request. It stays until one does; see patronictl doctor"))
}
