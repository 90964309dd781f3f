//! `patronictl restore`.

mod copy;

use super::backup::archive_line;
use super::operation::{self, confirm};
use crate::cluster::Operation;
use crate::cluster::backup::{TableName, Target, utc};
use crate::cluster::operation::{Restore, RestoreStep};
use crate::config::backup::names;
use crate::ctl::context::Context;
use crate::ctl::{CtlError, backup_args};
use crate::diagnosis::backups::BackupStatus;
use hyper::Method;
use serde_json::json;

const USAGE: &str = "Give one of --to, --to-lsn, --to-name, --before-drop, --confirm, --finish and --rollback, or the \
    name of a kept backup with --backup. The other options need a target, and --copy excludes --member and --no-rollback";

pub async fn run(context: &mut Context<'_>, args: &backup_args::Restore) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let time = args.to.as_deref().map(|text| Target::parse_time(text, &context.local_now())).transpose();
    let lsn = args.to_lsn.as_deref().map(|text| text.trim().parse().map(Target::Lsn)).transpose();
    let table = args.before_drop.as_deref().map(TableName::parse).transpose();
    let targets = [
        time.map_err(CtlError::Message)?,
        lsn.map_err(|_| CtlError::Usage("--to-lsn: expected an LSN, such as 0/3000060".to_owned()))?,
        args.to_name.clone().map(Target::Name),
        table.map_err(|reason| CtlError::Usage(format!("--before-drop: {reason}")))?.map(Target::BeforeDrop),
    ];
    let mut targets: Vec<Target> = targets.into_iter().flatten().collect();
    let is_kept = names::kept_or_label(args.backup.as_deref()).0.is_some();
    if is_kept && targets.is_empty() {
        targets.push(Target::Latest);
    }
    let is_in_place = args.member.is_some() || args.no_rollback;
    let has_options =
        is_in_place || args.copy.is_some() || args.timeline.is_some() || args.backup.is_some() || args.name.is_some();
    match (targets.as_slice(), args.confirm, args.finish, args.rollback) {
        ([target], false, false, false) if args.copy.is_none() || !is_in_place => {
            if let Target::Time(time) = target {
                let local = time.to_zoned_datetime(context.local_now().time_zone().clone());
                context.console.line(&format!("The target is {}.", local.strftime("%Y-%m-%d %H:%M:%S%.f %Z (%:z)")));
            }
            if target.depends_on_end() && !is_kept {
                describe_archives(context, &name, target).await?;
            }
            match &args.copy {
                Some(dir) => copy::run(context, &name, target, args, dir).await,
                None => begin(context, &name, target, args).await,
            }
        }
        ([], true, false, false) if !has_options => {
            let current = current(context, &name).await?;
            current
                .restore()
                .iter()
                .flat_map(|it| &it.warnings)
                .for_each(|it| context.console.line(&format!("WARNING: {it}")));
            complete(context, &name, current, args).await
        }
        ([], false, true, false) if !has_options => finish(context, &name, args.force).await,
        ([], false, false, true) if !has_options => rollback(context, &name, args).await,
        _ => Err(CtlError::Usage(USAGE.to_owned())),
    }
}

/// Says how recent the WAL of each repository is.
async fn describe_archives(context: &mut Context<'_>, name: &str, target: &Target) -> Result<(), CtlError> {
    let status = BackupStatus::of(&context.load(name).await?, context.clock.wall());
    if status.enabled && *target == Target::Latest {
        context.console.line(&archive_line(&status));
    }
    for (name, status) in &status.repositories {
        let end = status.windows.last().map(|window| utc(window.to));
        end.iter()
            .for_each(|end| context.console.line(&format!("The repository {name} has the WAL until {end} at least.")));
    }
    Ok(())
}

async fn current(context: &mut Context<'_>, name: &str) -> Result<Operation, CtlError> {
    let running = context.load(name).await?.running_operation().filter(|it| it.restore().is_some()).cloned();
    running.ok_or_else(|| CtlError::message("no restore is under way"))
}

/// The ID makes sure that an answer to a prompt does not apply to a later operation.
async fn act(
    context: &mut Context<'_>,
    name: &str,
    about: &Operation,
    action: &str,
    commit_alone: bool,
) -> Result<Operation, CtlError> {
    let request = json!({"action": action, "id": about.id, "commit_alone": commit_alone});
    operation::send(context, name, Method::PATCH, Some(&request)).await
}

async fn begin(
    context: &mut Context<'_>,
    name: &str,
    target: &Target,
    args: &backup_args::Restore,
) -> Result<(), CtlError> {
    let (key, value) = match target {
        Target::Time(time) => ("to", time.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()),
        Target::Latest => ("to", "latest".to_owned()),
        Target::Lsn(lsn) | Target::SegmentsBefore(lsn) => ("to_lsn", lsn.to_string()),
        Target::Name(name) => ("to_name", name.clone()),
        Target::BeforeDrop(table) => ("before_drop", table.to_string()),
    };
    let mut body = json!({"kind": "restore", key: value, "timeline": args.timeline, "member": args.member,
        "backup": args.backup, "confirmed": args.force, "no_rollback": args.no_rollback});
    if let Some(repository) = &args.name {
        body["repository"] = json!(repository);
    }
    if args.commit_alone {
        body["commit_alone"] = json!(true);
    }
    let begun = operation::begin(context, name, body).await?;
    begun.restore().iter().flat_map(|it| &it.warnings).for_each(|it| context.console.line(&format!("WARNING: {it}")));
    complete(context, name, begun, args).await
}

/// Follows the restore, and asks when the data is recovered.
async fn complete(
    context: &mut Context<'_>,
    name: &str,
    mut record: Operation,
    args: &backup_args::Restore,
) -> Result<(), CtlError> {
    loop {
        record = operation::watch(context, name, record).await?;
        operation::verdict(&record)?;
        let Some(restore) = record.restore() else { return Ok(()) };
        let point = restore.plan.as_ref().map(|plan| plan.description.as_str()).unwrap_or_default();
        if restore.step != RestoreStep::Confirm {
            let rollback = if restore.way_back.is_some() { ", or --rollback to return" } else { "" };
            context.console.line(&format!("{name} is restored to {point}."));
            context.console.line(&format!("Check the data. Then run patronictl restore --finish{rollback}."));
            return Ok(());
        }
        context.console.line(&consequences(restore, point));
        if let Err(declined) = confirm(context, args.force, &format!("Restore {name} now?")) {
            act(context, name, &record, "decline", false).await?;
            return Err(declined);
        }
        let mut commit_alone = args.commit_alone || record.commit_alone;
        if !commit_alone && restore.recovered_standby().is_none() && context.load(name).await?.needs_standby() {
            commit_alone = operation::offer_commit_alone(context, args.force)?;
        }
        record = act(context, name, &record, "confirm", commit_alone).await?;
    }
}

fn consequences(restore: &Restore, point: &str) -> String {
    let (member, timeline) = (&restore.member, restore.plan.as_ref().map(|plan| plan.timeline).unwrap_or_default());
    let is_discarded = restore.marker.is_some_and(|marker| marker.timeline != timeline);
    let branch = if is_discarded { format!(", on the history of timeline {timeline}") } else { String::new() };
    let rollback = match restore.way_back {
        Some(_) => {
            "Until --finish, patronictl restore --rollback undoes this. Unlogged tables stay empty, as after a failover."
        }
        None => "This cannot be undone.",
    };
    let standbys = match restore.recovered_standby() {
        Some(second) => {
            format!("{second} has recovered the same data, and is its standby at once. Other members are copied again.")
        }
        None => {
            "The other members are copied again, which can take hours. Until then no failover is possible.".to_owned()
        }
    };
    format!(
        "{member} has recovered a copy to {point}{branch}.\n\
         The restore DISCARDS ALL LATER COMMITS IN ALL DATABASES, also those made from now on.\n\
         All sessions are closed, and {member} becomes the primary.\n{standbys}\n{rollback}"
    )
}

async fn finish(context: &mut Context<'_>, name: &str, force: bool) -> Result<(), CtlError> {
    let current = current(context, name).await?;
    confirm(context, force, &format!("Finish the {}? No rollback is possible afterwards.", current.title()))?;
    act(context, name, &current, "finish", false).await?;
    context.console.line("The restore is finished.");
    Ok(())
}

async fn rollback(context: &mut Context<'_>, name: &str, args: &backup_args::Restore) -> Result<(), CtlError> {
    let current = current(context, name).await?;
    if current.restore().is_some_and(Restore::can_be_undone) {
        return Err(CtlError::message(format!("{}. To stop it, run patronictl operation --abort", current.summary())));
    }
    let began = utc(current.started_at);
    confirm(
        context,
        args.force,
        &format!("Discard all commits since the restore of {began}, and return to the state before it?"),
    )?;
    let begun = act(context, name, &current, "rollback", args.commit_alone).await?;
    let ended = operation::watch(context, name, begun).await?;
    operation::verdict(&ended)?;
    if ended.is_running() {
        return Err(CtlError::Message(ended.error.unwrap_or_else(|| "the rollback was aborted".to_owned())));
    }
    context.console.line(&format!("{name} has the data from before the restore again."));
    Ok(())
}
