//! The settings of a cluster without which its recovery can fail. All others are left out, because they can refer to a
//! member's files and to other servers, or hide damage.

use super::QUERY_TIMEOUT;
use crate::cluster::ControlData;
use crate::postgres::PgError;
use crate::postgres::configuration::parameters::{self, Parameters};
use crate::postgres::configuration::{conf_file, guc};
use crate::postgres::connection::session::Session;
use crate::postgres::instance::Instance;
use std::fs;
use std::path::Path;

const CARRIED: [&str; 9] = [
    // For the WAL records of extensions.
    "shared_preload_libraries",
    "dynamic_library_path",
    "allow_in_place_tablespaces",
    // It adds to the lock table, which must hold the locks of prepared transactions.
    "autovacuum_max_workers",
    // Their defaults do not work on every host.
    "data_sync_retry",
    "dynamic_shared_memory_type",
    "max_files_per_process",
    "shared_memory_type",
    "wal_sync_method",
];
/// Neither the WAL nor the control file records the limit of replication origins, and it may have changed since the
/// backup. These take less than 1 MB.
const MIN_ORIGINS: u64 = 1000;
/// The configuration files in a backup, by rising precedence. A separate `config_dir` leaves only copies.
const SAVED: [&str; 5] = [
    "postgresql.base.conf.backup",
    "postgresql.conf.backup",
    "postgresql.base.conf",
    "postgresql.conf",
    "postgresql.auto.conf",
];

/// The parameter that limits the replication origins, of which each subscription has one.
pub(super) fn origin_limit(major: u32) -> &'static str {
    if major >= 18 { "max_active_replication_origins" } else { "max_replication_slots" }
}

/// A server with a lower limit does not start on this data.
pub(super) async fn count_origins(session: &Session) -> Result<u64, PgError> {
    let sql = "SELECT pg_catalog.count(*) FROM pg_catalog.pg_replication_origin_status";
    Ok(session.query_within(sql, QUERY_TIMEOUT).await?.first().and_then(|row| row.parse(0)).unwrap_or_default())
}

pub(super) async fn of_member(instance: &Instance, major: u32) -> Parameters {
    let mut parameters = instance.settings().postgresql.parameters.clone();
    // The agent passes `max_replication_slots` on the command line, which overrides the files.
    for name in CARRIED.into_iter().chain((major >= 18).then(|| origin_limit(major))) {
        // ALTER SYSTEM and included files count too.
        if let Ok(effective) = guc::offline(instance, name).await {
            parameters::set(&mut parameters, name, effective.unwrap_or_default());
        }
    }
    parameters
}

/// The sizes whose defaults are below the minimum of two segments. The cluster's own could fill the disk.
pub(super) fn wal_sizes(control: &ControlData) -> Parameters {
    let megabytes = 2 * (control.segment_size().unwrap_or_default() >> 20);
    let too_low =
        [("min_wal_size", 80), ("max_wal_size", 1024)].into_iter().filter(|(_, default)| *default < megabytes);
    too_low.map(|(name, _)| (name.to_owned(), format!("{megabytes}MB"))).collect()
}

/// The member's values take precedence over those that are saved in the backup.
pub(super) fn select(member: &Parameters, saved: &Parameters, control: &ControlData, major: u32) -> Parameters {
    let configured = |name: &str| {
        let value = parameters::get(member, name).or(parameters::get(saved, name))?;
        Some((name.to_owned(), value.to_owned()))
    };
    let mut settings = wal_sizes(control);
    settings.extend(recorded(control).map(|(name, _)| name).chain(CARRIED).filter_map(configured));
    let limits = [member, saved].into_iter().filter_map(|it| parameters::get(it, origin_limit(major))?.parse().ok());
    settings.insert(origin_limit(major).to_owned(), limits.fold(MIN_ORIGINS, u64::max).to_string());
    settings
}

/// The settings of the primary that the control file records.
fn recorded(control: &ControlData) -> impl Iterator<Item = (&str, &String)> {
    control.lines.iter().filter_map(|(label, value)| match label.strip_suffix(" setting")? {
        "max_prepared_xacts" => Some(("max_prepared_transactions", value)),
        "max_locks_per_xact" => Some(("max_locks_per_transaction", value)),
        other => Some((other, value)),
    })
}

/// Returns whether the control file has a higher limit than `settings` had.
pub(super) fn raise_limits(settings: &mut Parameters, control: &ControlData) -> bool {
    let mut is_raised = false;
    for (name, value) in recorded(control) {
        let current = settings.entry(name.to_owned()).or_insert_with(|| value.clone());
        if current.parse::<u64>().ok() < value.parse().ok() {
            current.clone_from(value);
            is_raised = true;
        }
    }
    is_raised
}

pub(super) fn saved(dir: &Path) -> Parameters {
    let read = |name: &&str| fs::read(dir.join(format!("{name}.restored"))).or_else(|_| fs::read(dir.join(name))).ok();
    let lines = SAVED.iter().filter_map(read).flat_map(|text| conf_file::parse(&String::from_utf8_lossy(&text)));
    lines.map(|(name, value)| (name.to_lowercase(), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::data_dir::controldata;
    use serde_json::json;

    #[tokio::test]
    async fn the_files_do_not_override_a_limit_on_the_command_line() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/bin/echo", dir.path().join("postgres")).unwrap();
        let mut settings = crate::postgres::test_settings::settings(dir.path());
        settings.postgresql.bin_dir = Some(dir.path().to_owned());
        settings.postgresql.parameters.extend([17, 18].map(|major| (origin_limit(major).to_owned(), "20".to_owned())));
        let instance = Instance::new(settings.into(), crate::clock::Clock::system());
        assert_eq!(of_member(&instance, 17).await[origin_limit(17)], "20");
        assert!(of_member(&instance, 18).await[origin_limit(18)].contains("-C max_active_replication_origins"));
    }

    #[test]
    fn only_what_a_recovery_needs_is_selected() {
        let parse = |text| conf_file::parse(text).into_iter().collect::<Parameters>();
        let member = parse("dynamic_library_path = new\nmax_replication_slots = 0\narchive_library = x");
        let saved = parse("dynamic_library_path = old\nmax_replication_slots = 2000\nignore_invalid_pages = on");
        for (megabytes, major, mut expected) in [
            (16, 17, json!({"max_replication_slots": "2000"})),
            (64, 18, json!({"max_active_replication_origins": "1000", "min_wal_size": "128MB"})),
            (1024, 13, json!({"max_replication_slots": "2000", "min_wal_size": "2048MB", "max_wal_size": "2048MB"})),
        ] {
            let text = format!("Database cluster state: shut down\nBytes per WAL segment: {}\n", megabytes << 20);
            expected["dynamic_library_path"] = "new".into();
            assert_eq!(json!(select(&member, &saved, &controldata::parse(&text).unwrap(), major)), expected);
        }
    }
}
