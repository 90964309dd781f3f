//! `patronictl backup enable`: all members check the repository, and only then the configuration changes.

use super::{
    POLL, Place, list, new_id, primary, refuse_during_restore, require_agents, update, watch_backup, with_section,
    write_section,
};
use crate::cluster::Cluster;
use crate::cluster::backup::{BackupState, Check, CheckResult, Job, Request};
use crate::config::backup::{Policy, Secrets, add_options};
use crate::ctl::CtlError;
use crate::ctl::backup_args::Enable;
use crate::ctl::context::Context;
use crate::diagnosis::backups::addressed;
use crate::diagnosis::units::span;
use crate::ha::backup::is_expiry_suspended;
use crate::membership::sealed::Message;
use crate::types::digest::random_hex;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

const CHECK_TIMEOUT: Duration = Duration::from_mins(3);
const KEPT: &str = "repo1-retention-full";
const KEPT_UNIT: &str = "repo1-retention-full-type";

pub(super) async fn run(
    context: &mut Context<'_>,
    place: Place<'_>,
    cluster: &Cluster,
    args: &Enable,
) -> Result<(), CtlError> {
    let (current, state, id) = (place.section(cluster), place.state(cluster), new_id());
    let before = current.or(state.disabled.as_ref());
    let earlier = before.map(|section| Policy::parse(section, place.cluster));
    let mut next = next_section(before, args, &id)?;
    let policy = validate(place, cluster, &mut next, args)?;
    let retention = retention(&policy, args).map_err(CtlError::Usage)?;
    let is_same_place = earlier.as_ref().is_some_and(|earlier| earlier.place() == policy.place());
    if !is_same_place {
        refuse_during_restore(cluster)?;
    }
    let was_used = state.used().is_some_and(|it| Policy::parse(it, place.cluster).is_same_place(&policy));
    let inherits = !was_used || earlier.as_ref().is_some_and(|earlier| is_expiry_suspended(&state, earlier));
    let same_repo = earlier.filter(|earlier| earlier.repo == policy.repo);
    let (is_new_repo, is_first_ever) = (same_repo.is_none(), before.is_none() && place.repository.is_none());
    let (message, generated) = secrets(&policy, same_repo, args)?;
    if let Some(warning) =
        Secrets::comment_warning(message.secrets.0.iter().map(|(name, it)| (name.as_str(), it.as_str())))
    {
        context.console.line(&format!("WARNING: {warning}."));
    }
    let (first, reuses_stanza) = (primary(cluster)?, is_same_place || args.reuse);
    let field = if place.repository.is_some() { "repositories" } else { "enabled" };
    require_agents(context, cluster, if inherits && args.reuse { "expiry_suspended" } else { field }).await?;
    // Configuration management repeats the command. That must not cause a backup each time.
    let is_repeated = current.is_some_and(|current| has_same_settings(current, &next))
        && is_working(cluster, &state)
        && list::read(context, place, cluster).await.is_ok_and(|catalog| catalog.open_window().is_some());
    let is_retention_change = current.is_some() && sets_only_retention(args);
    let skips_check = !inherits && (is_retention_change || is_repeated && message.secrets.0.is_empty());
    let mut needs_restart = false;
    if skips_check {
        // The check writes to the repository, which may be full.
        next.shift_remove("secrets_id");
        next.extend(message.base.map(|id| ("secrets_id".to_owned(), id.into())));
    } else {
        context.console.line(&format!("Checking {} from all members", policy.place()));
        let (section, is_read_only, expects_stanza) =
            (next.clone(), sets_only_retention(args), was_used && !args.start_anew);
        let (results, expiring) = Default::default();
        let check =
            Check { id, section, first, reuses_stanza, is_read_only, expects_stanza, inherits, results, expiring };
        needs_restart = run_check(context, place, cluster, &check, &message).await?;
    }
    if !is_repeated {
        // This comes first, so that no interruption leaves a repository whose passphrase the operator has not seen.
        context.console.line(&advice(&policy, generated.as_deref()));
    }
    if current != Some(&next) {
        write_section(context, place, Some(&next)).await?;
    }
    if is_new_repo || args.keep_secrets {
        // A passphrase from a file can be the one that a removed host has.
        let is_safe = args.keep_secrets || generated.is_some() || is_first_ever;
        let removed = cluster.enrolled().into_iter().filter(|_| is_safe).flat_map(|it| it.exposed_backups.values());
        let removed: BTreeSet<String> = removed.cloned().collect();
        update(context, place, |state| state.safe_from.clone_from(&removed)).await?;
    }
    if !is_repeated {
        if is_retention_change {
            context.console.line("The retention is changed. Older backups expire with the next backup.");
        }
        begin(context, place, (is_same_place && current.is_some() && !args.start_anew, skips_check), needs_restart)
            .await?;
    }
    summarize(context, place, &policy, &retention, is_repeated);
    Ok(())
}

fn summarize(context: &mut Context<'_>, place: Place<'_>, policy: &Policy, retention: &str, is_repeated: bool) {
    let name = place.cluster;
    if policy.verify_every.is_none() && !is_repeated {
        let advice = format!(
            "No test restore is scheduled. It needs space for a second copy of the database. Run one, or schedule it:\n  \
             patronictl backup verify {name}\n  patronictl backup enable {name} --verify-every 7d"
        );
        context.console.line(&addressed(&advice, place.repository));
    }
    let start = place.repository.map_or("Backups".to_owned(), |name| format!("Backups to {name}"));
    let (every, full, already) =
        (span(policy.every), span(policy.full_every), if is_repeated { " already" } else { "" });
    context
        .console
        .line(&format!("{start} are enabled{already}: every {every}, a full one every {full}, {retention}."));
}

/// The policy that the members will read from this section.
fn validate(
    place: Place<'_>,
    cluster: &Cluster,
    next: &mut Map<String, Value>,
    args: &Enable,
) -> Result<Policy, CtlError> {
    if let Some(name) = place.repository {
        let Some(first) = place.first().section(cluster) else {
            return Err(CtlError::message(format!(
                "{name} gets its WAL from the first repository; enable that without --name"
            )));
        };
        if args.replace_archive_command {
            return Err(CtlError::Usage("--replace-archive-command applies only to the first repository".to_owned()));
        }
        // A clone has another stanza than its scope, so that it does not write to the backups of its source.
        if let (Some(stanza), false) = (first.get("stanza"), next.contains_key("stanza")) {
            next.insert("stanza".to_owned(), stanza.clone());
        }
    }
    let dynamic = cluster.config.as_ref().map(|config| Map::clone(&config.data)).unwrap_or_default();
    let dynamic = with_section(&dynamic, place.repository, Some(next));
    let of = |name| Policy::of_repository(&dynamic, name, place.cluster);
    let policy = of(place.repository).unwrap_or_else(|| Policy::parse(next, place.cluster));
    if !policy.problems.is_empty() {
        return Err(CtlError::Usage(policy.problems.join("; ")));
    }
    let mut others = Policy::names(&dynamic).into_iter().filter(|name| Some(*name) != place.repository);
    match others.find(|name| of(Some(name)).is_some_and(|other| other.place() == policy.place())) {
        Some(name) => {
            Err(CtlError::message(format!("that is the repository {name}; disable it first with --name {name}")))
        }
        None => Ok(policy),
    }
}

/// The secrets for the members, and the passphrase if it is generated here.
fn secrets(policy: &Policy, same_repo: Option<Policy>, args: &Enable) -> Result<(Message, Option<String>), CtlError> {
    let mut secrets = Secrets::collect(args.secrets_file.as_deref()).map_err(CtlError::Message)?;
    policy.check_secrets(&secrets).map_err(CtlError::Message)?;
    if args.no_encryption && secrets.0.contains_key(Secrets::PASSPHRASE) {
        return Err(CtlError::Usage(format!("--no-encryption contradicts the secret {}", Secrets::PASSPHRASE)));
    }
    let mut generated = None;
    if policy.encrypt && same_repo.is_none() && !secrets.0.contains_key(Secrets::PASSPHRASE) {
        let passphrase = generated.insert(random_hex::<24>().map_err(|error| CtlError::message(error.to_string()))?);
        secrets.0.insert(Secrets::PASSPHRASE.to_owned(), passphrase.clone());
    }
    Ok((Message { base: same_repo.and_then(|earlier| earlier.secrets_id), secrets }, generated))
}

fn has_same_settings(current: &Map<String, Value>, next: &Map<String, Value>) -> bool {
    let settings = |section| Policy { secrets_id: None, ..Policy::parse(section, "") };
    settings(current) == settings(next)
}

fn is_working(cluster: &Cluster, state: &BackupState) -> bool {
    let catalog = state.catalog.as_ref().filter(|it| cluster.initialize.as_ref() == Some(&it.system_id));
    catalog.is_some_and(|it| it.open_window().is_some())
        && state.last_backup.as_ref().is_none_or(|end| end.error.is_none())
        && state.problems.keys().all(|member| cluster.member(member).is_none())
}

/// Makes the members look at the repository again, and takes a backup.
async fn begin(
    context: &mut Context<'_>,
    place: Place<'_>,
    (continues, keeps_catalog): (bool, bool),
    needs_restart: bool,
) -> Result<(), CtlError> {
    let request = (!needs_restart).then(|| Request::new(new_id(), Job::Diff));
    let reset = |state: &mut BackupState| {
        let old = std::mem::replace(state, state.lasting());
        // Without a catalog the leader creates a missing stanza, even on the empty mount point of the repository.
        state.catalog = old.catalog.filter(|_| keeps_catalog);
        state.request.clone_from(&request);
        if continues {
            (state.run, state.last_verification) = (old.run, old.last_verification);
        }
    };
    update(context, place, reset).await?;
    let Some(request) = request else {
        context.console.line(&format!(
            "No backup exists yet, because archive_mode needs a restart. The first one begins after\n  \
             patronictl restart {} --rolling --pending",
            place.cluster
        ));
        return Ok(());
    };
    watch_backup(context, place, &request).await
}

fn sets_only_retention(args: &Enable) -> bool {
    let option =
        args.option.iter().filter(|it| it.split('=').next().is_some_and(|name| [KEPT, KEPT_UNIT].contains(&name)));
    let only = Enable { retention: args.retention.clone(), option: option.cloned().collect(), ..Enable::default() };
    *args == only && only != Enable::default()
}

/// Describes what is kept. The error names options that contradict each other.
fn retention(policy: &Policy, args: &Enable) -> Result<String, String> {
    let option = |name: &str| policy.options.get(name).map(String::as_str);
    let overriding = policy.options.iter().find(|(name, value)| match name.as_str() {
        KEPT => args.retention.is_some(),
        KEPT_UNIT => option(KEPT).is_none() && *value != "time",
        "repo1-retention-archive" => option(KEPT).is_none(),
        _ => false,
    });
    let days = policy.retention.as_secs().div_ceil(86_400);
    match (overriding, option(KEPT)) {
        (Some((name, _)), _) => Err(format!(
            "The option {name} contradicts the retention of {days} d. Remove it with -o {name}=, or use -o {KEPT}=N \
             instead of --retention"
        )),
        (None, None) => Ok(format!("kept for {days} d")),
        (None, Some(number)) if !number.parse::<u32>().is_ok_and(|it| (1..10_000_000).contains(&it)) => {
            Err(format!("{KEPT} must be a number from 1 to 9999999"))
        }
        (None, Some(days)) if option(KEPT_UNIT) == Some("time") => Ok(format!("kept for {days} d")),
        (None, Some(count)) if option(KEPT_UNIT).is_none_or(|unit| unit == "count") => {
            Ok(format!("full backups kept: {count}"))
        }
        (None, Some(_)) => Err(format!("{KEPT_UNIT} must be count or time")),
    }
}

/// Options that are not given keep their values, except those of another repository.
fn next_section(before: Option<&Map<String, Value>>, args: &Enable, id: &str) -> Result<Map<String, Value>, CtlError> {
    let mut section = before.cloned().unwrap_or_default();
    match args.repo.as_deref().map(|repo| repo.trim_end_matches('/')) {
        None if before.is_none() => return Err(CtlError::Usage("Give the repository with --repo".to_owned())),
        Some(repo) if repo != Policy::parse(&section, "").repo => {
            section.retain(|key, _| !["stanza", "options", "encrypt"].contains(&key.as_str()));
        }
        _ => {}
    }
    let given = json!({"repo": args.repo, "stanza": args.stanza, "every": args.every, "full_every": args.full_every,
        "at": args.at, "retention": args.retention, "verify_every": args.verify_every, "secrets_id": id,
        "encrypt": args.no_encryption.then_some(false),
        "replace_archive_command": args.replace_archive_command.then_some(true)});
    section.extend(given.as_object().cloned().into_iter().flatten().filter(|(_, value)| !value.is_null()));
    add_options(&mut section, &args.option).map_err(CtlError::Usage)?;
    Ok(section)
}

/// Hands out the secrets, and waits for all results. Returns whether a member needs a restart.
async fn run_check(
    context: &mut Context<'_>,
    place: Place<'_>,
    cluster: &Cluster,
    check: &Check,
    message: &Message,
) -> Result<bool, CtlError> {
    update(context, place, |state| state.check = Some(check.clone())).await?;
    let began = context.clock.mono();
    let (results, expiring) = loop {
        tokio::time::sleep(POLL).await;
        let current = update(context, place, |state| message.respond(state, &check.id)).await?.check;
        let replaced = || CtlError::message("another patronictl backup enable has begun; nothing was changed");
        let Check { results, expiring, .. } = current.filter(|it| it.id == check.id).ok_or_else(replaced)?;
        let is_complete = cluster.members.iter().all(|member| results.contains_key(member.name.as_str()));
        let is_hopeless = matches!(results.get(&check.first), Some(CheckResult::Obstacle(_)));
        if is_complete || is_hopeless || context.clock.mono().since(began) >= CHECK_TIMEOUT {
            break (results, expiring);
        }
    };
    update(context, place, |state| drop(state.check.take_if(|it| it.id == check.id))).await?;
    let is_hopeless = matches!(results.get(&check.first), Some(CheckResult::Obstacle(_)));
    let obstacle = |member: &crate::cluster::Member| match results.get(member.name.as_str()) {
        Some(CheckResult::Obstacle(text)) => Some(format!("\n  {}: {text}", member.name)),
        None if !is_hopeless => Some(format!("\n  {}: no result; see the log of its agent", member.name)),
        _ => None,
    };
    let list: String = cluster.members.iter().filter_map(obstacle).collect();
    if !list.is_empty() {
        return Err(CtlError::message(format!("nothing was changed, because the check has failed:{list}")));
    }
    if !expiring.is_empty() {
        let labels = expiring.join("\n  ");
        context
            .console
            .line(&format!("WARNING: with this retention, these existing backups expire and are deleted:\n  {labels}"));
    }
    Ok(results.values().any(|result| *result == CheckResult::NeedsRestart))
}

fn advice(policy: &Policy, generated: Option<&str>) -> String {
    let options: String = policy.options.iter().map(|(name, value)| format!(" -o {name}={value}")).collect();
    let mut lines = vec![
        "Keep this outside the cluster. After the loss of all hosts, no restore is possible without it:".to_owned(),
        format!("  the repository: {} --stanza {}{options}", policy.repo, policy.stanza),
    ];
    if policy.location().is_some_and(|location| location.kind != "posix") {
        lines.push("  the keys of the storage".to_owned());
    }
    match generated {
        Some(passphrase) => lines.push(format!("  the passphrase: {}={passphrase}", Secrets::PASSPHRASE)),
        None if policy.encrypt => {
            lines.push(format!("  the value of {} that the repository was created with", Secrets::PASSPHRASE))
        }
        None => {}
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_retention_is_stated_as_it_applies_or_refused() {
        for (days, options, expected) in [
            (Some("3d"), "full-type=time", Some("kept for 3 d")),
            (None, "full=2", Some("full backups kept: 2")),
            (None, "full=2 full-type=time", Some("kept for 2 d")),
            (Some("30d"), "full=2", None),
            (None, "full-type=count", None),
            (None, "archive=1", None),
            (None, "full=0", None),
            (None, "full=2 full-type=days", None),
        ] {
            let option = options.split(' ').map(|it| format!("repo1-retention-{it}")).collect();
            let args = Enable { retention: days.map(str::to_owned), option, ..Enable::default() };
            let section = next_section(json!({"repo": "/r"}).as_object(), &args, "id").unwrap();
            assert_eq!(retention(&Policy::parse(&section, "s"), &args).ok().as_deref(), expected, "{options}");
        }
    }
}
