//! Writes this member's configuration file, and publishes whether it can use the repository and what that contains.

use super::secrets::id_of_check;
use super::{Facts, Link};
use crate::cluster::backup::{BackupState, Catalog, Check, CheckResult, RunEnd};
use crate::cluster::operation::abridged;
use crate::config::backup::Policy;
use crate::ha::backup::is_current;
use crate::postgres::backup::{Repository, catalog, check, config_file, jobs, notes, verification};
use crate::postgres::{Cancel, PgError};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tracing::{debug, warn};

const INTERVAL: Duration = Duration::from_mins(10);
/// After a failure, and after a promotion, when the members may still be archiving the former primary's WAL.
const RETRY: Duration = Duration::from_secs(30);

pub(super) fn never() -> Cancel {
    tokio::sync::watch::channel(false).1
}

/// Does this member's part of `patronictl backup enable`.
pub(super) async fn answer_checks(mut link: Link) {
    let mut begun: Option<Check> = None;
    while link.changed().await {
        let facts = link.facts();
        let (me, pending) = (&facts.settings.name, facts.state.check.as_ref());
        if let Some(ended) = begun.take_if(|begun| pending.is_none_or(|pending| pending.id != begun.id))
            && let Err(error) = check::clean_up(&link.instance(), &ended, &never()).await
        {
            warn!("Could not remove the test stanza from the backup repository: {error}");
        }
        let is_due = |it: &&Check| match it.results.get(&it.first) {
            None => it.first == *me,
            Some(first) => !matches!(first, CheckResult::Obstacle(_)) && !it.results.contains_key(me),
        };
        let Some((pending, id)) = pending.filter(is_due).zip(id_of_check(&facts.state)) else { continue };
        if config_file::stored_secrets(&facts.settings, id).await.is_none() {
            continue;
        }
        let result = check::run(&link.instance(), pending, facts.system_id(), &never()).await;
        begun = (result.is_ok() && pending.first == *me).then(|| pending.clone());
        let (result, expiring) =
            result.unwrap_or_else(|error| (CheckResult::Obstacle(abridged(&error.to_string())), Vec::new()));
        let report = |state: &mut BackupState| {
            if let Some(check) = state.check.as_mut().filter(|check| check.id == pending.id) {
                check.results.entry(me.clone()).or_insert_with(|| result.clone());
                if check.first == *me {
                    check.expiring.clone_from(&expiring);
                }
            }
        };
        link.update(report).await;
    }
}

pub(super) async fn watch(mut link: Link) {
    let clock = link.gateway.clock().clone();
    let (mut inspected, mut due_at, mut led_on, mut last_verified) = (None, clock.mono(), None, None);
    while link.changed().await {
        let facts = link.facts();
        let (settings, state) = (&facts.settings, &facts.state);
        let Some(policy) = settings.backup.policy.as_ref() else {
            inspected = None;
            continue;
        };
        let has_catalog = state.catalog.as_ref().is_some_and(|catalog| is_current(&facts.cluster, policy, catalog));
        let is_ready = state.ready.contains(&settings.name);
        // A change of any of these is a reason to look at once.
        let is_unlisted = !is_ready && !state.problems.contains_key(&settings.name);
        let awaited =
            (state.recipients.contains_key(&settings.name), facts.leads_on.filter(|_| !has_catalog || !is_ready));
        let secrets = version_of(settings.backup.secrets_file.as_deref()).await;
        let unsaved = facts.leads_on.and(state.unsaved_verifications.last()).map(|end| end.at);
        let is_new = unsaved.is_some() && std::mem::replace(&mut last_verified, unsaved) != unsaved;
        let reasons = Some((settings.backup.clone(), secrets, has_catalog, is_unlisted, awaited));
        if std::mem::replace(&mut led_on, facts.leads_on) != facts.leads_on {
            due_at = due_at.min(clock.mono() + RETRY);
        }
        let is_asked = link.signals.must_inspect.swap(false, Ordering::Relaxed) || is_new;
        if !is_asked && inspected == reasons && clock.mono() < due_at {
            continue;
        }
        let is_published = match inspect(&link, &facts, policy, has_catalog).await.transpose() {
            Some(result) => publish(&link, &facts, result).await,
            None => false,
        };
        (inspected, due_at) = (reasons, clock.mono() + if is_published { INTERVAL } else { RETRY });
    }
}

/// Changes when the file is written or replaced, as after the rotation of a storage key.
async fn version_of(file: Option<&std::path::Path>) -> Option<(u64, std::time::SystemTime)> {
    let metadata = tokio::fs::metadata(file?).await.ok()?;
    Some((std::os::unix::fs::MetadataExt::ino(&metadata), metadata.modified().ok()?))
}

/// Lets a bootstrap with `continue` see that this cluster still uses the stanza.
pub(super) async fn leave_signs_of_life(mut link: Link) {
    let clock = link.gateway.clock().clone();
    loop {
        let facts = link.facts();
        let is_ready = facts.leads_on.is_some() && facts.state.ready.contains(&facts.settings.name);
        if let (Ok(repository), true) = (Repository::of(&facts.settings, &never()), is_ready) {
            // The other tasks report a repository that fails.
            if let Err(error) = notes::leave_sign_of_life(&repository, &facts.settings.name, &clock).await {
                debug!("Could not leave a sign of life in {}: {error}", link.title());
            }
            tokio::time::sleep(notes::SIGN_INTERVAL).await;
        } else if !link.changed().await {
            return;
        }
    }
}

enum Found {
    Catalog {
        catalog: Box<Catalog>,
        has_inherited: bool,
        /// The verifications that the repository lists now.
        saved: Vec<RunEnd>,
    },
    Access,
}

/// Whether the cluster has used this stanza before.
fn was_used(facts: &Facts, policy: &Policy) -> bool {
    facts.state.used().is_some_and(|section| {
        let mut former = Policy::parse(section, &facts.settings.scope);
        former.add_group(facts.settings.citus.as_ref().map(|citus| citus.group));
        former.is_same_place(policy)
    })
}

/// `None`: the leader has not prepared the repository yet.
async fn inspect(link: &Link, facts: &Facts, policy: &Policy, has_catalog: bool) -> Result<Option<Found>, PgError> {
    config_file::write(&facts.settings, policy, facts.settings.backup.config_file()).await?;
    let (repository, instance) = (Repository::of(&facts.settings, &never())?, link.instance());
    let timeline = match facts.leads_on {
        Some(timeline) if facts.cluster.system_id().is_some() => timeline,
        _ if has_catalog => return jobs::probe(&repository, facts.system_id()).await.map(|()| Some(Found::Access)),
        _ => return Ok(None),
    };
    let known = facts.state.catalog.as_ref().filter(|catalog| catalog.place == repository.place);
    let upgrades = facts.cluster.operation.iter().flat_map(|operation| operation.upgrades());
    let former: Vec<String> =
        upgrades.filter_map(|it| it.replaced_system_id).chain(known.map(|it| it.system_id.clone())).collect();
    // A stanza that has existed is missing only where the repository is not mounted.
    jobs::register(&instance, &repository, (facts.system_id(), &former), known.is_none()).await?;
    // A full repository must still get a catalog, so that backups can expire. The others get the files from the first.
    if !repository.is_relayed()
        && let Err(error) = jobs::archive_histories(&instance, &repository, facts.system_id(), timeline).await
    {
        warn!("Could not archive the history of timeline {timeline}: {error}");
    }
    let catalog = catalog::read(&instance, &repository, (facts.system_id(), timeline), known).await?;
    let may_have_inherited = facts.state.has_inherited || !was_used(facts, policy);
    let has_inherited = jobs::has_inherited(&repository, may_have_inherited, catalog.checked_at).await?;
    link.signals.has_inherited.store(has_inherited, Ordering::Relaxed);
    let mut saved = facts.state.unsaved_verifications.clone();
    // After a major upgrade, the list moves out of the directory that will expire.
    if (!saved.is_empty() || !catalog.earlier.is_empty())
        && let Err(error) = verification::save(&repository, &saved).await
    {
        warn!("Could not add to the list of verifications in {}: {error}", link.title());
        saved.clear();
    }
    Ok(Some(Found::Catalog { catalog: Box::new(catalog.abridged()), has_inherited, saved }))
}

/// Returns whether the repository works, and the DCS has a catalog that needs no second look.
async fn publish(link: &Link, facts: &Facts, result: Result<Found, PgError>) -> bool {
    let (me, now) = (&facts.settings.name, link.facts());
    // The result is out of date, or a stop of the server has caused it.
    if now.settings.backup != facts.settings.backup || now.leads_on != facts.leads_on {
        return false;
    }
    let result = result.map_err(|error| abridged(&error.to_string()));
    if let Some(error) = result.as_ref().err().filter(|error| facts.state.problems.get(me) != Some(error)) {
        warn!("This member cannot use {}: {error}", link.title());
    }
    let section = facts.cluster.config.as_ref().and_then(|config| Policy::section(&config.data, link.name()));
    let is_other = |name: &String| name != me && now.cluster.member(name).is_some();
    let change = |state: &mut BackupState| {
        state.ready.retain(is_other);
        state.problems.retain(|name, _| is_other(name));
        match &result {
            // `backup enable` has begun anew meanwhile, and this error would refuse its first backup.
            Err(_) if facts.state.catalog.is_some() && state.catalog.is_none() => {}
            Err(error) => drop(state.problems.insert(me.clone(), error.clone())),
            Ok(_) => drop(state.ready.insert(me.clone())),
        }
        let Ok(Found::Catalog { catalog, has_inherited, saved }) = &result else { return };
        (state.disabled, state.has_inherited) = (section.cloned().or(state.disabled.take()), *has_inherited);
        state.is_untried = false;
        state.unsaved_verifications.retain(|end| !saved.contains(end));
        // A backup that has ended meanwhile has published a newer one.
        if state.last_backup == facts.state.last_backup {
            state.catalog = Some(Catalog::clone(catalog));
        }
    };
    let is_unsettled = matches!(&result, Ok(Found::Catalog { catalog, .. }) if catalog.is_unsettled);
    link.update(change).await.is_some() && result.is_ok() && !is_unsettled
}
