//! `patronictl backup`. The members do the work; patronictl writes requests to the `backup` key and reads the results.

mod enable;
mod kept;
mod list;

pub(super) use list::archive_line;

use super::operation::confirm;
use crate::cluster::Cluster;
use crate::cluster::backup::{self, BackupState, Job, Request, RunEnd, WalPoint};
use crate::config::backup::{DISCARD, Policy};
use crate::ctl::backup_args::{Backup, BackupAction, Enable};
use crate::ctl::context::{Context, LONG, QUICK, store_error};
use crate::ctl::{CtlError, ask};
use crate::dcs::DcsError;
use crate::diagnosis::backups::{BackupStatus, STOPPED, STOPPED_ADVICE, addressed, foreign_timeline};
use crate::reports::audit::{Report, fields};
use hyper::Method;
use serde_json::{Map, Value, json};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(200);
const TRIES: usize = 20;
/// How long no member may be working on a request, as during a failover.
const IDLE_TIMEOUT: Duration = Duration::from_mins(3);

/// One repository of a cluster.
#[derive(Clone, Copy)]
struct Place<'a> {
    cluster: &'a str,
    /// `None`: the first.
    repository: Option<&'a str>,
}

impl Place<'_> {
    fn section(self, cluster: &Cluster) -> Option<&Map<String, Value>> {
        Policy::section(&cluster.config.as_ref()?.data, self.repository)
    }

    fn state(self, cluster: &Cluster) -> BackupState {
        cluster.backup.as_ref().map(|all| all.of(self.repository)).unwrap_or_default()
    }

    fn first(self) -> Self {
        Self { repository: None, ..self }
    }
}

pub async fn run(context: &mut Context<'_>, args: &Backup) -> Result<(), CtlError> {
    let usage = |text: &str| Err(CtlError::Usage(text.to_owned()));
    if args.action != BackupAction::Enable && args.enable != Enable::default() {
        return usage("These options belong to patronictl backup enable");
    }
    if args.action != BackupAction::Now && (args.full || args.keep.is_some()) {
        return usage("--full and --keep belong to patronictl backup now");
    }
    if args.action != BackupAction::Verify && args.backup.is_some() {
        return usage("--backup belongs to patronictl backup verify");
    }
    if args.action != BackupAction::List && args.verifications {
        return usage("--verifications belongs to patronictl backup list");
    }
    let (name, released) = match (args.action, args.words.as_slice()) {
        (BackupAction::Release, []) => return usage("Give the name of the kept backup"),
        (BackupAction::Release, [cluster @ .., kept]) => (cluster.first(), kept.as_str()),
        (_, [_, _, ..]) => return usage("Give only one cluster name"),
        (_, words) => (words.first(), ""),
    };
    if matches!(args.action, BackupAction::Now | BackupAction::Verify) {
        context.console.set_format(args.format);
    }
    let name = context.cluster_name(name)?;
    let (cluster, place) = (context.load(&name).await?, Place { cluster: &name, repository: args.name.as_deref() });
    let status = BackupStatus::of(&cluster, context.clock.wall());
    let has_stopped = status.all().any(|(name, it)| name == place.repository && it.stopped);
    match (args.action, place.repository) {
        (BackupAction::Enable, _) => enable::run(context, place, &cluster, &args.enable).await,
        (BackupAction::Disable, _) if has_stopped => forget(context, place).await,
        (_, None) if has_stopped => Err(CtlError::message(format!("{STOPPED}. {STOPPED_ADVICE}"))),
        _ if !status.enabled => {
            Err(CtlError::message(format!("{name} has no backups; run patronictl backup enable --repo URL")))
        }
        (_, Some(other)) if place.section(&cluster).is_none() => {
            Err(CtlError::message(format!("{name} has no repository {other}; see patronictl backup list")))
        }
        (BackupAction::List, _) => list::run(context, place, &cluster, args.format, args.verifications).await,
        (BackupAction::Now, _) => match &args.keep {
            Some(name) => kept::take(context, place, &cluster, name).await,
            None => take(context, place, &cluster, if args.full { Job::Full } else { Job::Diff }).await,
        },
        (BackupAction::Verify, _) => verify(context, place, &cluster, args.backup.as_deref()).await,
        (BackupAction::Release, _) => kept::release(context, place, &cluster, released, args.force).await,
        (BackupAction::Disable, _) => disable(context, place, &cluster, args.force).await,
    }
}

/// Fails unless the agent of each member has this field in GET /backup. One that ignores the section `backup` would
/// discard the WAL as a primary, and one that knows only the first repository would neglect the others.
async fn require_agents(context: &Context<'_>, cluster: &Cluster, field: &str) -> Result<(), CtlError> {
    let members: Vec<_> = cluster.members.iter().collect();
    for (member, response) in members.iter().zip(ask::all(context, &members, "backup", ask::TIMEOUT).await) {
        let reason = match response.result {
            Ok(response) if response.json().is_some_and(|body| body.get(field).is_some()) => continue,
            Ok(_) => "runs Python Patroni or an older agent; replace its agent first".to_owned(),
            Err(error) => format!("does not respond ({error}); start it, or wait until it has left patronictl list"),
        };
        return Err(CtlError::message(format!("{} {reason}", member.name)));
    }
    Ok(())
}

fn new_id() -> String {
    format!("{:016x}", fastrand::u64(..))
}

/// Applies a change to the state of a repository, and returns the result.
async fn update(
    context: &mut Context<'_>,
    place: Place<'_>,
    change: impl Fn(&mut BackupState),
) -> Result<BackupState, CtlError> {
    update_key(context, place.cluster, |all| all.changed(place.repository, &change))
        .await
        .map(|all| all.of(place.repository))
}

async fn update_key(
    context: &mut Context<'_>,
    name: &str,
    changed: impl Fn(&BackupState) -> BackupState,
) -> Result<BackupState, CtlError> {
    for _ in 0..TRIES {
        let before = context.load(name).await?.backup.unwrap_or_default();
        let next = changed(&before);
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

/// The dynamic configuration after a repository's section is set or removed.
fn with_section(
    data: &Map<String, Value>,
    repository: Option<&str>,
    section: Option<&Map<String, Value>>,
) -> Map<String, Value> {
    let (mut data, mut section) = (data.clone(), section.cloned());
    let mut first = Policy::section(&data, None).cloned();
    let others = first.as_mut().and_then(|first| first.shift_remove("repositories"));
    let mut others = others.and_then(|it| it.as_object().cloned()).unwrap_or_default();
    match (repository, &mut section) {
        (Some(name), None) => _ = others.shift_remove(name),
        (Some(name), Some(own)) => _ = others.insert(name.to_owned(), own.clone().into()),
        (None, own) => {
            // The section that `disable` has saved brings its further repositories back.
            if let (Some(own), Some(_)) = (own.as_mut(), &first) {
                own.shift_remove("repositories");
            }
            first = own.take();
        }
    }
    // `archive_mode` stays on without the section, so the WAL must still have a command that takes it.
    let command = data.get("postgresql").and_then(|it| it.pointer("/parameters/archive_command")?.as_str());
    let command = command.filter(|command| !command.trim().is_empty()).unwrap_or(DISCARD);
    let change =
        json!({"backup": null, "postgresql": {"parameters": {"archive_mode": "on", "archive_command": command}}});
    crate::config::patch(&mut data, change.as_object().unwrap_or(&Map::new()));
    if let Some(mut first) = first {
        first.extend((!others.is_empty()).then(|| ("repositories".to_owned(), others.into())));
        data.insert("backup".to_owned(), first.into());
    }
    data
}

async fn write_section(
    context: &mut Context<'_>,
    place: Place<'_>,
    section: Option<&Map<String, Value>>,
) -> Result<(), CtlError> {
    for _ in 0..TRIES {
        let (cluster, store) = (context.load(place.cluster).await?, context.store(place.cluster)?);
        let config = cluster.config.as_ref().ok_or_else(|| CtlError::message("the config key is missing"))?;
        let data = with_section(&config.data, place.repository, section);
        let action = if section.is_some() { "backup enable" } else { "backup disable" };
        match context.write_config(action, (&*store, &cluster), &data).await {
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

/// Returns the position of a commit that is archived.
pub(super) async fn archive_last_wal(context: &mut Context<'_>, cluster: &Cluster) -> Option<WalPoint> {
    let response = match cluster.leader_member() {
        Some(leader) => {
            context.console.line("Waiting until the current WAL is archived");
            context.request(leader, Method::POST, "backup", Some(&json!({"action": "archive"})), QUICK).await.ok()
        }
        None => None,
    };
    let body = response.and_then(|response| response.json()).unwrap_or_default();
    if body["archived"] != true {
        context.console.line("WARNING: the most recent WAL is not archived, so the last commits cannot be restored");
    }
    serde_json::from_value(body["marker"].clone()).ok()
}

async fn disable(context: &mut Context<'_>, place: Place<'_>, cluster: &Cluster, force: bool) -> Result<(), CtlError> {
    refuse_during_restore(cluster)?;
    let has_others = cluster.config.as_ref().is_some_and(|config| !Policy::names(&config.data).is_empty());
    let prompt = match (place.repository, place.cluster) {
        (Some(name), _) => format!("Stop the backups and the copying of WAL to {name}? The repository is kept."),
        (None, name) if has_others => {
            format!("Stop the backups and the WAL archiving of {name}, in all its repositories? They are kept.")
        }
        (None, name) => format!("Stop the backups and the WAL archiving of {name}? The repository is kept."),
    };
    confirm(context, force, &prompt)?;
    if place.repository.is_none() {
        archive_last_wal(context, cluster).await;
    }
    let section = place.section(cluster);
    let policy = |section: &Map<String, Value>| Policy::parse(section, place.cluster);
    let save = |state: &mut BackupState| {
        state.is_untried =
            !state.used().zip(section).is_some_and(|(used, own)| policy(used).is_same_place(&policy(own)));
        state.disabled = section.cloned();
    };
    update(context, place, save).await?;
    write_section(context, place, None).await?;
    forget(context, place).await
}

async fn forget(context: &mut Context<'_>, place: Place<'_>) -> Result<(), CtlError> {
    let clear = |state: &mut BackupState| *state = state.lasting();
    let cleared = |all: &BackupState| {
        let mut next = all.changed(place.repository, clear);
        next.repositories.values_mut().filter(|_| place.repository.is_none()).for_each(clear);
        next
    };
    update_key(context, place.cluster, cleared).await?;
    let start = place.repository.map_or("Backups".to_owned(), |name| format!("Backups to {name}"));
    let advice = addressed("patronictl backup enable continues with the same repository", place.repository);
    context.console.line(&format!("{start} are disabled. {advice}."));
    Ok(())
}

async fn take(context: &mut Context<'_>, place: Place<'_>, cluster: &Cluster, job: Job) -> Result<(), CtlError> {
    let request = submit(context, place, cluster, Request::new(new_id(), job)).await?;
    watch_backup(context, place, &request).await
}

async fn watch_backup(context: &mut Context<'_>, place: Place<'_>, request: &Request) -> Result<(), CtlError> {
    let (end, state) = watch(context, place, request).await?;
    report(context, &end, state.catalog.as_ref().and_then(|catalog| catalog.backups.last()));
    Ok(())
}

fn report(context: &mut Context<'_>, end: &RunEnd, backup: Option<&backup::Backup>) {
    backup.iter().for_each(|backup| context.console.line(&list::taken(backup, end.seconds)));
    context.console.result(&json!({"member": end.member, "seconds": end.seconds, "backup": backup}));
}

async fn verify(
    context: &mut Context<'_>,
    place: Place<'_>,
    cluster: &Cluster,
    backup: Option<&str>,
) -> Result<(), CtlError> {
    if let Some(backup) = backup {
        require_agents(context, cluster, "expiry_suspended").await?;
        list::read(context, place, cluster).await.and_then(|it| it.require(backup)).map_err(CtlError::Message)?;
    }
    let request = Request { backup: backup.map(str::to_owned), ..Request::new(new_id(), Job::Verify) };
    let request = submit(context, place, cluster, request).await?;
    let (end, _) = watch(context, place, &request).await?;
    let (member, seconds, tested) = (&end.member, end.seconds, &end.tested);
    context.console.line(&format!("The test restore on {member} took {seconds:.1} s and passed all checks."));
    let commit = tested.last_commit.map(|at| format!(", up to the commit at {}", backup::utc(at))).unwrap_or_default();
    tested.backup.iter().for_each(|label| context.console.line(&format!("It has restored {label}{commit}.")));
    let foreign = tested.foreign_timeline.map(|timeline| format!("WARNING: {}", foreign_timeline(timeline)));
    foreign.iter().for_each(|warning| context.console.line(warning));
    context.console.result(&json!({"member": member, "seconds": seconds, "backup": null, "verification": end}));
    Ok(())
}

async fn submit(
    context: &mut Context<'_>,
    place: Place<'_>,
    cluster: &Cluster,
    request: Request,
) -> Result<Request, CtlError> {
    let leader = primary(cluster)?;
    let action = if request.job == Job::Verify { "verify" } else { "now" };
    let body = json!({"action": action, "repository": place.repository, "full": (request.job == Job::Full).then_some(true),
        "keep": request.keep, "backup": request.backup});
    if context.is_remote() {
        return send(context, cluster, &body).await;
    }
    let mut entered = update(context, place, |state| drop(state.submit(&request, &leader))).await?;
    entered.submit(&request, &leader).map_err(CtlError::Message)?;
    let detail = body.as_object().map(|body| fields(body, &["action"])).unwrap_or_default().join(" ");
    let report = Report { result: "accepted".to_owned(), ..Report::done(&format!("backup {action}"), detail) };
    context.record(cluster, report).await;
    Ok(request)
}

/// Lets the leader enter the request, and returns it with the ID that it has got.
async fn send(context: &Context<'_>, cluster: &Cluster, body: &Value) -> Result<Request, CtlError> {
    let leader = cluster.leader_member().ok_or_else(|| CtlError::message("the cluster has no leader"))?;
    let response = context.call(leader, Method::POST, "backup", Some(body), LONG).await?;
    let request = response.json().and_then(|reply| serde_json::from_value(reply["request"].clone()).ok());
    request.ok_or_else(|| CtlError::message(format!("{}: {}", leader.name, response.text())))
}

/// Prints the progress of a request until it has ended. Returns its success, and the repository's state at that time.
async fn watch(
    context: &mut Context<'_>,
    place: Place<'_>,
    request: &Request,
) -> Result<(RunEnd, BackupState), CtlError> {
    let (mut shown, mut busy_at) = (String::new(), context.clock.mono());
    while context.clock.mono().since(busy_at) < IDLE_TIMEOUT {
        tokio::time::sleep(POLL).await;
        let Ok(cluster) = context.store(place.cluster)?.load_now(context.time_limit()).await else { continue };
        let state = place.state(&cluster);
        if let Some(end) = state.last(request.job, request.backup.is_some()).filter(|end| end.id == request.id).cloned()
        {
            return match &end.error {
                Some(error) => Err(CtlError::message(format!("{}: {error}", end.member))),
                None => Ok((end, state)),
            };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_one_repository_leaves_the_others_as_they_are() {
        let after = |before: Value, repository, section: Value| {
            let data = json!({"backup": before});
            with_section(data.as_object().unwrap(), repository, section.as_object()).get("backup").cloned()
        };
        let with = |repo: &str, others: Value| json!({"repo": repo, "repositories": others});
        let (a, b) = (json!({"a": {"repo": "/a"}}), json!({"b": {"repo": "/b"}}));
        assert_eq!(after(with("/1", a.clone()), None, with("/2", b.clone())), Some(with("/2", a.clone())));
        assert_eq!(after(Value::Null, None, with("/2", b.clone())), Some(with("/2", b.clone())));
        assert_eq!(after(json!({"repo": "/1"}), Some("b"), b["b"].clone()), Some(with("/1", b)));
        assert_eq!(after(with("/1", a.clone()), Some("a"), Value::Null), Some(json!({"repo": "/1"})));
        assert_eq!(after(with("/1", a), None, Value::Null), None);
    }
}
