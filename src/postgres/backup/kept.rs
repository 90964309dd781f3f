//! Kept backups. Each is a small repository with one full backup and its WAL, below the repository that it belongs to.
//! Nothing else records it, so it survives the loss of the DCS, and no expiry can reach it.

use super::pgbackrest::Repository;
use super::relay::{self, Relay};
use super::survey::Contents;
use super::{catalog, failure, jobs, on_disk, verification};
use crate::cluster::Cluster;
use crate::cluster::backup::{Catalog, KeptBackup};
use crate::config::backup::names;
use crate::postgres::PgError;
use crate::postgres::instance::Instance;
use crate::postgres::process::task_activity::Activity;
use crate::types::Timeline;
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;

/// How many are read at a time.
const READERS: usize = 4;

/// On the primary: copies the files, unless an interrupted attempt has done so. A backup is never replaced.
pub async fn copy_files(
    instance: &Instance,
    parent: &Repository,
    name: &str,
    activity: &Activity,
) -> Result<(), PgError> {
    // This fails on an empty mount point.
    Contents::read(parent, None).await?;
    let own = parent.of_kept(name);
    if own.read_stanza().await?.is_some_and(|stanza| !stanza.backups.is_empty()) {
        return Ok(());
    }
    own.register(instance, false).await?;
    jobs::back_up(instance, &own, (true, false), activity).await
}

/// On the primary: adds the WAL that makes the files consistent.
pub async fn complete(
    instance: &Instance,
    (first, own): (&Repository, &Repository),
    system_id: &str,
    activity: &Activity,
) -> Result<(), PgError> {
    let contents = Contents::read(own, None).await?;
    let Some(backup) = contents.backups().last().filter(|_| contents.stanza.system_id == system_id) else {
        return failure(format!("{} is of another cluster or version; choose another name", own.place));
    };
    relay::await_wal(first, backup.end(), relay::PATIENCE, activity).await?;
    activity.begin("copying the WAL");
    if let Some(mut relay) = Relay::new((first, own), (system_id, instance.data_dir()), backup.end()).await? {
        relay.list(activity).await?;
        while relay.copy_next().await? {}
    }
    require_sound(&contents, activity).await
}

async fn require_sound(contents: &Contents<'_>, activity: &Activity) -> Result<(), PgError> {
    let timeline = contents.backups().map(|backup| backup.timeline).max().unwrap_or_default();
    match contents.survey(timeline, Some(String::new()), activity).await?.catalog.backups.last() {
        None => failure("its WAL is incomplete; release it, and take it again"),
        Some(backup) if backup.has_bad_pages => failure("it has pages with a wrong checksum; see patronictl doctor"),
        Some(_) => Ok(()),
    }
}

/// The catalog for the operator, with the kept backups and the verifications.
pub async fn with_catalog(instance: &Instance, repository: &Repository, cluster: &Cluster) -> Result<Catalog, PgError> {
    let (system_id, timeline) =
        (cluster.initialize.as_deref().unwrap_or_default(), cluster.timeline().max(Timeline(1)));
    let state = cluster.backup.as_ref().map(|all| all.of(repository.name.as_deref())).unwrap_or_default();
    let activity = &Activity::new(instance.clock().clone());
    let (catalog, kept, elsewhere, verifications) = tokio::join!(
        catalog::read(instance, repository, (system_id, timeline), state.catalog.as_ref()),
        list(repository, activity),
        of_other_stanzas(repository),
        verification::list(repository, &state.unsaved_verifications)
    );
    let verifications = Some(verifications.map_err(|error| error.to_string()));
    let catalog = catalog?;
    // The storage keys may be limited to the cluster's own stanza.
    let catalog = Catalog { kept: kept?, kept_elsewhere: elsewhere.unwrap_or_default(), verifications, ..catalog };
    Ok(catalog)
}

/// The names of the directories are not encrypted.
pub async fn names(parent: &Repository) -> Result<Vec<String>, PgError> {
    Ok(parent.entries(&parent.kept_directory()).await?.into_iter().filter(|name| names::is_valid(name)).collect())
}

/// A cluster that was restored after the loss of all hosts has a new stanza, and its kept backups stay in the former one.
async fn of_other_stanzas(own: &Repository) -> Result<BTreeMap<String, Vec<String>>, PgError> {
    let mut found = BTreeMap::new();
    for stanza in own.entries("kept").await?.into_iter().filter(|stanza| *stanza != own.stanza) {
        let names = self::names(&own.of_stanza(&stanza)).await?;
        found.extend(Some((stanza, names)).filter(|(_, names)| !names.is_empty()));
    }
    Ok(found)
}

/// Oldest first.
async fn list(parent: &Repository, activity: &Activity) -> Result<Vec<KeptBackup>, PgError> {
    let names = self::names(parent).await?;
    let found: Vec<_> =
        stream::iter(names).map(|name| describe(parent, name, activity)).buffered(READERS).collect().await;
    let mut found: Vec<KeptBackup> = found.into_iter().flatten().collect();
    found.sort_by_key(|kept| kept.backup.as_ref().map(|backup| backup.ended_at));
    Ok(found)
}

/// `None`: the directory is empty.
async fn describe(parent: &Repository, name: String, activity: &Activity) -> Option<KeptBackup> {
    let (own, mut kept) = (parent.of_kept(&name), KeptBackup { name, ..KeptBackup::default() });
    let stanza = own.read_stanza().await.transpose()?;
    let examine = async {
        let stanza = stanza?;
        (kept.major, kept.backup) = (Some(stanza.major), stanza.backups.last().map(|(backup, _)| backup.clone()));
        if kept.backup.is_none() {
            return failure("it is not finished");
        }
        require_sound(&Contents::read(&own, None).await?, activity).await
    };
    let error = examine.await.err().map(|error| error.to_string());
    Some(KeptBackup { error, ..kept })
}

pub async fn release(instance: &Instance, parent: &Repository, name: &str) -> Result<(), PgError> {
    let own = parent.of_kept(name);
    if !parent.entries(&parent.kept_directory()).await?.iter().any(|it| it == name) {
        return failure(format!("{} has no kept backup {name}; see patronictl backup list", parent.place));
    }
    own.delete(&instance.data_dir()).await?;
    let Some(path) = own.directory() else { return Ok(()) };
    // pgBackRest leaves these empty directories. Anything that the operator has put there stays.
    let tidy = move || ["archive", "backup", ""].iter().for_each(|it| _ = std::fs::remove_dir(path.join(it)));
    on_disk("remove the directory", move || {
        tidy();
        Ok(())
    })
    .await
}
