//! Creates a standby from the repository, which spares the primary and keeps the files that are equal.

use super::archive::Archive;
use super::pgbackrest::Repository;
use super::survey::Contents;
use super::work_directory::{clear_leftovers, tablespaces};
use super::{QUERY_TIMEOUT, failure, on_disk, reader, sources};
use crate::cluster::Upstream;
use crate::postgres::connection::member_session;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::replication::{ReplicationSession, member_connection};
use crate::postgres::data_dir::directory;
use crate::postgres::data_dir::names::is_tablespace_of;
use crate::postgres::data_dir::unfinished::{self, Writer};
use crate::postgres::files::{self, Step};
use crate::postgres::instance::Instance;
use crate::postgres::process::program::pause;
use crate::postgres::process::progress::{ProgressBoard, ProgressReader};
use crate::postgres::process::task_activity::Activity;
use crate::postgres::provision::checksums;
use crate::postgres::provision::create_replica::after_creation;
use crate::postgres::upgrade::layout::{entries, remove};
use crate::postgres::{Cancel, PgError};
use crate::reports::Work;
use crate::types::{Lsn, Timeline};
use base64::Engine;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// A member that has just joined is still getting the secrets.
const SECRETS_POLL: Duration = Duration::from_millis(100);
const SECRETS_ROUNDS: u32 = 100;
/// This much WAL may be fetched in advance even for a small database. It is the default of `max_wal_size`.
const LITTLE_WAL: u64 = 1 << 30;
/// In `pg_wal`: the segments for which `restore_command` need not wait for the first repository.
const FETCHED_LIST: &str = "patroni.fetched";
/// The configuration files, certificates and records in the source's data directory. Those of the backup may admit
/// clients that have since been locked out.
const CURRENT_FILES: &str = "SELECT name, pg_catalog.encode(pg_catalog.pg_read_binary_file(name), 'base64') \
    FROM pg_catalog.pg_ls_dir('.', true, false) name, pg_catalog.pg_stat_file(name, true) file \
    WHERE NOT isdir AND size < 4000000 \
    AND name ~ '[.](conf|conf[.]backup|crt|crl|key|pem)$|^patroni[.](generation|switch|restored|dynamic[.]json)$'";

/// Returns whether the data directory has been filled. Otherwise the caller uses its other methods.
pub(in crate::postgres) async fn create(
    instance: &Instance,
    source: &Upstream,
    board: &ProgressBoard,
    cancel: &Cancel,
) -> Result<bool, PgError> {
    let settings = instance.settings();
    let has_own_method = settings.postgresql.create_replica_methods.first().is_some_and(|it| it.name != "basebackup");
    let moves_tablespaces = settings.postgresql.basebackup.iter().any(|(name, _)| name == "tablespace-mapping");
    let has_backups = settings.backup.policy.as_ref().is_some_and(|policy| policy.problems.is_empty());
    if !has_backups || settings.global.standby_cluster.is_some() || has_own_method || moves_tablespaces {
        return Ok(false);
    }
    // The last copy has never got through its start, so the backup may be the cause.
    if instance.has_file("backup_label") && instance.has_file("postmaster.opts") {
        return Ok(false);
    }
    for repository in &sources::candidates(&settings, None, None, cancel)? {
        let name = repository.name.as_ref().map(|name| format!(" {name}")).unwrap_or_default();
        match restore(instance, repository, source, board).await {
            Ok(()) => {
                info!("replica has been created using the backup repository{name}");
                return Ok(true);
            }
            Err(PgError::Cancelled) => return Err(PgError::Cancelled),
            Err(reason) => warn!("Not creating the replica from the backup repository{name}: {reason}"),
        }
    }
    Ok(false)
}

async fn restore(
    instance: &Instance,
    repository: &Repository,
    source: &Upstream,
    board: &ProgressBoard,
) -> Result<(), PgError> {
    let progress = Arc::new(ProgressReader::new(board, Work::BaseBackup));
    let (settings, data_dir) = (instance.settings(), instance.data_dir());
    let data_dir = std::path::absolute(&data_dir).unwrap_or(data_dir).components().collect::<PathBuf>();
    for _ in (0..SECRETS_ROUNDS).take_while(|_| !repository.config_file.exists()) {
        pause(SECRETS_POLL, &repository.cancel).await?;
    }
    let mut conn = member_connection(instance, source, &instance.replication_user());
    conn.shift_remove("dbname");
    let mut session = ReplicationSession::open(&conn).await?;
    let system = session.identify_system().await?;
    let history = if system.timeline.0 > 1 { Some(session.timeline_history(system.timeline).await?) } else { None };
    drop(session);
    let contents = Contents::read(repository, Some(&system.system_id)).await?;
    let activity = &Activity::printed(|line| info!("pgbackrest: {line}")).publishing(&progress);
    let survey = contents.survey(system.timeline, history, activity).await?;
    let window = survey.catalog.open_window();
    let best = window.and_then(|window| survey.catalog.candidates(window.last_lsn()).into_iter().next());
    let (Some(window), Some(backup)) = (window, best.filter(|backup| !backup.has_bad_pages)) else {
        return failure(format!("no intact backup leads to the present WAL of {}", source.name));
    };
    let wal = backup.start_lsn..window.to_lsn;
    if repository.is_relayed() && wal.end.0.saturating_sub(wal.start.0) > backup.size.max(LITTLE_WAL) {
        return failure(format!("the WAL since the backup {} is larger than the database", backup.label));
    }
    // A hole at the end of the archive does not show in the listing.
    let next = survey.archive.ancestors.iter().find(|(_, end)| window.to_lsn < *end).map_or(system.timeline, |it| it.0);
    if window.to_lsn < system.lsn && !ReplicationSession::open(&conn).await?.sends_wal(next, window.to_lsn).await? {
        return failure(format!("neither the archive nor {} has the WAL at {}", source.name, window.to_lsn));
    }
    let (current, in_backup) = (current_files(instance, source).await?, repository.tablespaces(&backup.label).await?);
    let configured =
        settings.postgresql.basebackup.iter().find(|(name, _)| name == "waldir").and_then(|it| it.1.clone());
    let wal_dir = configured.map(PathBuf::from).or_else(|| std::fs::read_link(instance.wal_dir()).ok());

    directory::refuse_while_running(instance)?;
    directory::restore_target(&data_dir)?;
    let marker = unfinished::mark(instance, Writer::Script)?;
    instance.copying_to.set(directory::file_system(&data_dir));
    if !instance.has_file("PG_VERSION") && !instance.has_file("backup.manifest") && !directory::is_empty(&data_dir) {
        directory::remove(instance).await?;
    }
    let (kept, extra): (BTreeMap<_, _>, BTreeMap<_, _>) =
        tablespaces(&data_dir).into_iter().partition(|(oid, _)| in_backup.contains_key(oid));
    let (dir, major) = (data_dir.clone(), survey.major.to_string());
    let clear = move || {
        // pgBackRest would remove only the link.
        for entry in extra.values().flat_map(|location| entries(location).unwrap_or_default()) {
            if is_tablespace_of(&major, &entry.file_name().to_string_lossy()) {
                remove(&entry.path())?;
            }
        }
        clear_leftovers(&dir, &BTreeMap::new())
    };
    on_disk("prepare the data directory", clear).await?;
    let program = repository.restore(backup, &data_dir, activity);
    let program = program.args(kept.iter().map(|(oid, path)| format!("--tablespace-map={oid}={}", path.display())));
    repository.run(program.args(wal_dir.map(|it| format!("--link-map=pg_wal={}", it.display()))).input(marker)).await?;
    if checksums::of_source_if_different(instance, source).await.is_some() {
        return failure(checksums::OLD_BACKUP.to_owned());
    }
    survey.write_histories(instance.wal_dir(), Timeline(system.timeline.0.saturating_add(1))).await?;
    if repository.is_relayed() {
        fetch_wal(instance, repository, &survey.archive, wal, activity).await?;
    }
    // PostgreSQL refuses a private key that the group can read.
    let write = |(name, content): (String, Vec<u8>)| Step::Write { path: data_dir.join(name), content, mode: 0o600 };
    files::carry_out(current.into_iter().map(write).collect()).await?;
    after_creation(instance).await
}

/// `restore_command` reads only the first repository, because another one that is down would delay every promotion. So
/// a copy from another one gets its WAL in advance.
async fn fetch_wal(
    instance: &Instance,
    repository: &Repository,
    archive: &Archive,
    wal: Range<Lsn>,
    activity: &Activity,
) -> Result<(), PgError> {
    let (wal_dir, numbers) = (instance.wal_dir(), archive.number(wal.start)..archive.number(wal.end));
    let (mut steps, mut list) = (Vec::new(), String::new());
    for number in numbers.clone() {
        activity.update(|| format!("fetching the WAL: {} segments are left", numbers.end - number));
        let name = archive.name(number);
        let reader = (repository, archive.segment_size, &*instance.data_dir());
        reader::fetch(reader, &name, wal_dir.join(&name)).await?;
        let path = wal_dir.join(&name);
        on_disk("write a segment", move || std::fs::File::open(path)?.sync_all()).await?;
        steps.push(Step::Write {
            path: wal_dir.join(format!("archive_status/{name}.done")),
            content: Vec::new(),
            mode: 0o600,
        });
        list.extend([&name, "\n"]);
    }
    steps.push(Step::Write { path: wal_dir.join(FETCHED_LIST), content: list.into_bytes(), mode: 0o600 });
    files::carry_out(steps).await.map(drop)
}

async fn current_files(instance: &Instance, source: &Upstream) -> Result<Vec<(String, Vec<u8>)>, PgError> {
    let mut conn = member_connection(instance, source, &instance.rewind_user());
    let session = member_session::open(instance, &mut conn, &SessionOptions::unlimited()).await?;
    let rows = session.query_within(CURRENT_FILES, QUERY_TIMEOUT).await?;
    let decode = |text: &str| base64::engine::general_purpose::STANDARD.decode(text.replace('\n', "")).ok();
    let files = rows.iter().filter_map(|row| Some((row.text(0)?.to_owned(), decode(row.text(1)?)?)));
    Ok(files.filter(|(name, _)| !name.contains('/')).collect())
}
