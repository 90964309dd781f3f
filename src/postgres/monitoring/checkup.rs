//! Checks disks, certificates, slots and settings for `patronictl doctor`. Runs only on request, with timeouts.

use super::logins::Logins;
use super::{host, service, startup};
use crate::config::backup::discards;
use crate::config::settings::RoleSettings;
use crate::config::{Config, Settings, hba};
use crate::net::tls::{Holds, expiry, is_citus_placeholder};
use crate::postgres::connection::session::Session;
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::postgres::data_dir::controldata::ControlFile;
use crate::postgres::data_dir::stale_indexes::StaleIndexes;
use crate::postgres::debian;
use crate::postgres::instance::Instance;
use crate::postgres::provision::{interrupted, rewind_marker};
use crate::postgres::slots::reconcile::Slots;
use crate::postgres::slots::subscriptions;
use crate::postgres::timelines::archiver;
use crate::reports::{CertificateFile, Disk, ServerCheckup, SlotUse, VipCheckup};
use crate::sys::vip;
use crate::types::PgVersion;
use indexmap::IndexMap;
use serde::Deserialize;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Covers connecting and the statements.
const SQL_TIMEOUT: Duration = Duration::from_secs(3);
/// A disk that takes longer is considered hung.
const FILES_TIMEOUT: Duration = Duration::from_secs(2);

/// Parameters that are compared with each other and with the cluster's settings.
const PARAMETERS: [&str; 18] = [
    "archive_mode",
    "fsync",
    "full_page_writes",
    "max_replication_slots",
    "max_slot_wal_keep_size",
    "max_wal_senders",
    "shared_preload_libraries",
    "ssl",
    "ssl_ca_file",
    "ssl_cert_file",
    "synchronized_standby_slots",
    "synchronous_commit",
    "synchronous_standby_names",
    "tcp_keepalives_count",
    "tcp_keepalives_idle",
    "tcp_keepalives_interval",
    "wal_level",
    "wal_log_hints",
];

/// Their values can contain passwords, so they are not reported.
const ARCHIVERS: [&str; 2] = ["archive_command", "archive_library"];

/// 10 and later.
const LOOK_10: &str = "SELECT pg_catalog.json_build_object(\
    'slots', (SELECT pg_catalog.json_agg(pg_catalog.json_build_object('slot', pg_catalog.row_to_json(s), \
        'catalog_age', pg_catalog.age(s.catalog_xmin), 'held', \
        pg_catalog.pg_wal_lsn_diff(CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn() \
        ELSE pg_catalog.pg_current_wal_lsn() END, s.restart_lsn))) FROM pg_catalog.pg_replication_slots s), \
    'wal_bytes', (SELECT pg_catalog.sum(size)::bigint FROM pg_catalog.pg_ls_waldir()), \
    'max_wal_size', pg_catalog.pg_size_bytes(pg_catalog.current_setting('max_wal_size')), \
    'archive_backlog', (SELECT NULLIF(pg_catalog.count(*), 0) FROM pg_catalog.pg_ls_dir('pg_wal/archive_status') f \
        WHERE f LIKE '%.ready'), \
    'archiver_fails_at', (SELECT last_failed_wal FROM pg_catalog.pg_stat_archiver \
        WHERE archives AND last_failed_time > COALESCE(last_archived_time, '-infinity')), \
    'archiver_stall_seconds', (SELECT GREATEST(0, pg_catalog.date_part('epoch', \
            pg_catalog.now() - GREATEST(s.modification, a.last_archived_time)))::bigint \
        FROM (SELECT pg_catalog.min(f) AS mark FROM pg_catalog.pg_ls_dir('pg_wal/archive_status') f \
            WHERE f LIKE '%.ready') m, pg_catalog.pg_stat_file('pg_wal/archive_status/' || m.mark, true) s, \
            pg_catalog.pg_stat_archiver a WHERE archives AND s.modification IS NOT NULL))::text \
    FROM (SELECT CASE pg_catalog.current_setting('archive_mode') WHEN 'always' THEN true \
        WHEN 'on' THEN NOT pg_catalog.pg_is_in_recovery() END AS archives) archiver";

#[derive(Debug, Deserialize)]
struct Look {
    slots: Option<Vec<SlotRow>>,
    wal_bytes: Option<u64>,
    max_wal_size: Option<u64>,
    archiver_fails_at: Option<String>,
    archive_backlog: Option<u64>,
    archiver_stall_seconds: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct SlotRow {
    slot: Slot,
    held: Option<f64>,
    catalog_age: Option<i64>,
}

#[derive(Debug, Deserialize)]
struct Slot {
    slot_name: String,
    slot_type: String,
    active: bool,
    wal_status: Option<String>,
    #[serde(default)]
    temporary: bool,
    #[serde(default)]
    synced: bool,
}

/// What one checkup leaves for the next.
#[derive(Default)]
pub struct Memory {
    /// The configuration, whose files are checked again.
    pub config: Option<Arc<Config>>,
    reading_files: Arc<AtomicBool>,
    logins: Logins,
    visits: host::Visits,
}

/// Runs all checks. Never fails: checks that could not be made are listed in `missing`.
pub async fn look(instance: &Instance, control: &ControlFile, slots: &Slots, memory: &Memory) -> ServerCheckup {
    // The response needs no login, and the value of a misspelt parameter may be a secret.
    let without_value = |text: &String| match text.split_once(" value=") {
        Some((start, _)) if text.contains("unexpected parameter") => start.to_owned(),
        _ => text.clone(),
    };
    let dropped_parameters = instance.dropped_parameters.borrow().iter().map(without_value).collect();
    let major = instance.major_version().map(PgVersion::number);
    let registration = debian::registration(&instance.data_dir(), &instance.config_dir());
    let debian_warning = registration.filter(|it| major.is_some_and(|major| major != it.major)).map(|it| it.warning());
    let mut found =
        ServerCheckup { dropped_parameters, debian_warning, memory: crate::sys::memory(), ..ServerCheckup::default() };
    found.has_webhook = Some(instance.settings().webhook.url.is_some());
    let origin = crate::config::backup::Origin::of(instance.settings().bootstrap.as_ref()).and_then(Result::ok);
    let of_source =
        origin.and_then(|it| it.secrets_file).filter(|it| instance.settings().backup.secrets_file.as_ref() != Some(it));
    found.has_source_secrets = of_source.is_some_and(|file| file.metadata().is_ok_and(|it| it.len() > 0));
    let address = instance.settings().vip.address;
    found.vip =
        address.map(|address| VipCheckup { address, held: vip::is_local(address), managed: vip::is_claimed(address) });
    let session = in_time(ask(instance, &memory.logins, &mut found)).await;
    if let Err(error) = &session {
        found.missing.push(format!("slots, WAL and parameters: {error}"));
    }
    for slot in &mut found.slots {
        slot.doubt = slots.doubt(&slot.name);
    }
    let of_host = async {
        let session = session.as_ref().ok().filter(|session| session.version().at_least(110_000))?;
        Some(in_time(host::look(instance, session, &memory.visits)).await)
    };
    let marker = tokio::fs::try_exists(instance.data_dir().join(rewind_marker::FILE));
    let marker = tokio::time::timeout(FILES_TIMEOUT, marker);
    let (of_host, marker, stale, archive_interrupted_at, placeholders, versions, ()) = tokio::join!(
        of_host,
        marker,
        tokio::time::timeout(FILES_TIMEOUT, StaleIndexes::left(instance)),
        interrupted::list(instance),
        tokio::time::timeout(FILES_TIMEOUT, archiver::unarchived(instance)),
        service::versions(instance),
        read_files(instance, control, memory, &mut found)
    );
    found.unarchived_placeholders = placeholders.unwrap_or_default();
    found.stale_indexes = stale.into_iter().flatten().flat_map(|list| list.indexes).map(|it| it.to_string()).collect();
    match of_host.transpose() {
        Ok(host) => found.host = host,
        Err(error) => found.missing.push(format!("locales and libraries: {error}")),
    }
    ServerCheckup { versions, archive_interrupted_at, rewind_unfinished: matches!(marker, Ok(Ok(true))), ..found }
}

async fn in_time<T>(statements: impl Future<Output = Result<T, SqlError>>) -> Result<T, SqlError> {
    let late = |_| SqlError::new(Stage::TimedOut, format!("no response within {} s", SQL_TIMEOUT.as_secs()));
    tokio::time::timeout(SQL_TIMEOUT, statements).await.map_err(late)?
}

async fn read_files(instance: &Instance, control: &ControlFile, memory: &Memory, found: &mut ServerCheckup) {
    match tokio::time::timeout(FILES_TIMEOUT, control.read()).await {
        Ok(Some(control)) => {
            let on = |switch| if switch { "on" } else { "off" };
            found.settings.insert("data_checksums".to_owned(), on(control.checksums).to_owned());
            found.settings.entry("wal_log_hints".to_owned()).or_insert_with(|| on(control.wal_log_hints).to_owned());
        }
        Ok(None) | Err(_) => found.missing.push("control data: the control file cannot be read".to_owned()),
    }
    let places = Places::of(instance, &found.settings);
    let (config, settings) = (memory.config.clone(), instance.settings());
    let programs = startup::PROGRAMS.map(|program| instance.bin(program));
    let look = move || {
        let startup = startup::look(config.as_deref(), &programs, &settings.postgresql.create_replica_methods);
        (look_at(&places), startup, primary_only_rule(&settings))
    };
    match files(look, Arc::clone(&memory.reading_files)).await {
        Ok(((disks, certificates, missing), startup, rule)) => {
            (found.startup, found.service.primary_only_rule) = (startup, rule);
            (found.disks, found.certificates) = (disks, certificates);
            found.missing.extend(missing);
        }
        Err(reason) => found.missing.push(format!("disks and certificates: {reason}")),
    }
}

fn primary_only_rule(settings: &Settings) -> Option<String> {
    let postgresql = &settings.postgresql;
    let text =
        |role: Option<&RoleSettings>| Some(role.map_or(&postgresql.pg_hba, |it| &it.pg_hba).as_ref()?.join("\n"));
    hba::primary_only_rule(&text(postgresql.by_role.primary.as_ref())?, &text(postgresql.by_role.replica.as_ref())?)
}

async fn ask(instance: &Instance, logins: &Logins, found: &mut ServerCheckup) -> Result<Session, SqlError> {
    let session = logins.open(instance, &instance.settings().postgresql.database).await;
    found.service.login_error = session.as_ref().err().filter(|error| error.code.is_some()).map(host::reason);
    let session = session?;
    let names: Vec<String> = PARAMETERS.iter().chain(&ARCHIVERS).map(|name| format!("'{name}'")).collect();
    // The current value of a keepalive parameter is that of this session's socket.
    let value = "CASE WHEN name LIKE 'tcp%' THEN reset_val ELSE setting END";
    let sql = format!("SELECT name, {value} FROM pg_catalog.pg_settings WHERE name IN ({})", names.join(","));
    let rows = session.query(&sql).await?;
    let pair =
        |row: &crate::postgres::connection::session::Row| Some((row.text(0)?.to_owned(), row.text(1)?.to_owned()));
    found.settings = rows.iter().filter_map(pair).collect();
    let archivers = ARCHIVERS.map(|name| found.settings.shift_remove(name).unwrap_or_default());
    let is_on = found.settings.get("archive_mode").is_some_and(|mode| mode != "off");
    found.archives = Some(is_on && !archivers.iter().all(|value| discards(value)));
    if !session.version().at_least(100_000) {
        found.missing.push("slots and WAL: PostgreSQL is older than 10".to_owned());
        return Ok(session);
    }
    let rows = session.query(LOOK_10).await?;
    let garbled = |reason: String| SqlError::new(Stage::Statement, reason);
    let text = rows.first().and_then(|row| row.text(0)).ok_or_else(|| garbled("empty result".to_owned()))?;
    let look: Look = serde_json::from_str(text).map_err(|e| garbled(format!("invalid result: {e}")))?;
    found.slots = look.slots.unwrap_or_default().into_iter().map(slot).collect();
    (found.wal_bytes, found.max_wal_size) = (look.wal_bytes, look.max_wal_size);
    (found.archiver_fails_at, found.archive_backlog) = (look.archiver_fails_at, look.archive_backlog);
    found.archiver_stall_seconds = look.archiver_stall_seconds;
    found.service = service::look(&session, &instance.settings().postgresql).await?;
    match subscriptions::list(&session).await {
        Ok(subscriptions) => found.subscriptions = subscriptions,
        Err(error) => found.missing.push(format!("subscriptions: {error}")),
    }
    Ok(session)
}

fn slot(row: SlotRow) -> SlotUse {
    let Slot { slot_name, slot_type, active, wal_status, temporary, synced } = row.slot;
    let held = row.held.map(|bytes| bytes.max(0.0) as u64);
    SlotUse {
        name: slot_name,
        kind: slot_type,
        active,
        held,
        wal_status,
        synced: Some(synced && !temporary),
        doubt: None,
        catalog_age: row.catalog_age.and_then(|age| u64::try_from(age).ok()),
    }
}

/// The files and directories to check.
struct Places {
    data: PathBuf,
    wal: PathBuf,
    certificates: Vec<(String, PathBuf)>,
}

impl Places {
    fn of(instance: &Instance, parameters: &IndexMap<String, String>) -> Self {
        let data = instance.data_dir();
        let mut certificates = configured(&instance.settings());
        if parameters.get("ssl").is_some_and(|on| on == "on") {
            let names = ["ssl_cert_file", "ssl_ca_file"];
            let given = names.iter().filter_map(|name| Some((*name, parameters.get(*name).filter(|f| !f.is_empty())?)));
            certificates.extend(given.map(|(name, file)| (format!("postgresql {name}"), data.join(file))));
        }
        Self { wal: instance.wal_dir(), data, certificates }
    }
}

/// The agent's own certificates and the CA certificates that it trusts.
fn configured(settings: &Settings) -> Vec<(String, PathBuf)> {
    let (cert, cacert) = settings.store.certificates();
    let of_store = |key: &str| format!("{}.{key}", settings.store.name());
    let (cert_name, ca_name) = (of_store("cert"), of_store("cacert"));
    let files = [
        ("restapi.certfile", &settings.restapi.certfile),
        ("restapi.cafile", &settings.restapi.cafile),
        ("ctl.certfile", &settings.ctl.certfile),
        ("ctl.cacert", &settings.ctl.cacert),
        (cert_name.as_str(), &cert),
        (ca_name.as_str(), &cacert),
    ];
    let mut out: Vec<(String, PathBuf)> = Vec::new();
    for (name, file) in files {
        // `ctl` often uses the same files as `restapi`.
        if let Some(file) = file.as_ref().filter(|file| out.iter().all(|(_, known)| known != *file)) {
            out.push((name.to_owned(), file.clone()));
        }
    }
    out
}

type FileFacts = (Vec<Disk>, Vec<CertificateFile>, Vec<String>);

/// Checks the files on another thread, since a disk may hang. No second thread is started while one is blocked.
async fn files<T: Send + 'static>(
    look: impl FnOnce() -> T + Send + 'static,
    busy: Arc<AtomicBool>,
) -> Result<T, String> {
    if busy.swap(true, Ordering::SeqCst) {
        return Err("an earlier disk check has not finished".to_owned());
    }
    let look = tokio::task::spawn_blocking(move || {
        let seen = look();
        busy.store(false, Ordering::SeqCst);
        seen
    });
    match tokio::time::timeout(FILES_TIMEOUT, look).await {
        Ok(Ok(seen)) => Ok(seen),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("the disk did not respond within {} s", FILES_TIMEOUT.as_secs())),
    }
}

fn look_at(places: &Places) -> FileFacts {
    let mut missing = Vec::new();
    let device = |path: &Path| std::fs::metadata(path).ok().map(|m| m.dev());
    let together = device(&places.data) == device(&places.wal);
    let wanted: &[(&str, &PathBuf)] =
        if together { &[("data and WAL", &places.data)] } else { &[("data", &places.data), ("WAL", &places.wal)] };
    let mut disks = Vec::new();
    for (holds, path) in wanted {
        match rustix::fs::statvfs(path.as_path()) {
            Ok(fs) => disks.push(Disk {
                holds: (*holds).to_owned(),
                path: path.display().to_string(),
                total: fs.f_blocks.saturating_mul(fs.f_frsize),
                free: fs.f_bavail.saturating_mul(fs.f_frsize),
            }),
            Err(error) => missing.push(format!("disk of {}: {error}", path.display())),
        }
    }
    let certificate = |(setting, path): &(String, PathBuf)| {
        let (expires, error) = match expiry(path, Holds::of_setting(setting)) {
            Ok(moment) => (Some(moment), None),
            Err(error) => (None, Some(error.to_string())),
        };
        CertificateFile { setting: setting.clone(), path: path.display().to_string(), expires, error }
    };
    let chosen = places.certificates.iter().filter(|(_, path)| !is_citus_placeholder(path));
    (disks, chosen.map(certificate).collect(), missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_of_any_version_are_read() {
        let text = r#"{"slots":[
            {"slot":{"slot_name":"b","plugin":null,"slot_type":"physical","active":true,"restart_lsn":"0/3"},"held":48.0},
            {"slot":{"slot_name":"l","slot_type":"logical","active":false,"wal_status":"lost"},"held":null}],
            "wal_bytes":16777216,"max_wal_size":1073741824,"archiver_fails_at":null}"#;
        let look: Look = serde_json::from_str(text).unwrap();
        let slots: Vec<_> = look.slots.unwrap().into_iter().map(slot).collect();
        assert_eq!((slots[0].held, slots[0].active, slots[0].wal_status.as_deref()), (Some(48), true, None));
        assert_eq!((slots[1].held, slots[1].wal_status.as_deref()), (None, Some("lost")));
        assert_eq!(look.max_wal_size, Some(1 << 30));
        let none = serde_json::from_str::<Look>(r#"{"slots":null,"wal_bytes":1,"max_wal_size":1}"#).unwrap();
        assert!(none.slots.is_none() && none.archiver_fails_at.is_none());
    }

    #[tokio::test]
    async fn a_hung_disk_gets_no_second_check() {
        let dir = tempfile::tempdir().unwrap();
        let places = Places {
            data: dir.path().to_owned(),
            wal: dir.path().to_owned(),
            certificates: vec![("restapi.certfile".to_owned(), dir.path().join("none.pem"))],
        };
        let busy = Arc::new(AtomicBool::new(false));
        let (disks, certificates, missing) = files(move || look_at(&places), Arc::clone(&busy)).await.unwrap();
        assert!(missing.is_empty() && disks.len() == 1 && disks[0].total >= disks[0].free && disks[0].total > 0);
        assert!(certificates[0].error.as_ref().is_some_and(|e| e.contains("none.pem")), "{certificates:?}");
        busy.store(true, Ordering::SeqCst);
        assert!(files(|| (), Arc::clone(&busy)).await.unwrap_err().contains("has not finished"));
        let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=citus-auto-ssl -keyout key -out none.pem";
        assert!(
            std::process::Command::new("openssl")
                .args(request.split(' '))
                .current_dir(&dir)
                .output()
                .unwrap()
                .status
                .success()
        );
        let certificates = vec![("postgresql ssl_cert_file".to_owned(), dir.path().join("none.pem"))];
        assert_eq!(look_at(&Places { wal: dir.path().into(), data: dir.path().into(), certificates }).1, []);
        let gone = Places { wal: dir.path().join("no"), data: dir.path().join("no"), certificates: Vec::new() };
        assert_eq!(look_at(&gone).2.len(), 1);
    }
}
