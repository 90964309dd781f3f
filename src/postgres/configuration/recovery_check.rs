//! Compares a standby's actual recovery settings with the wanted ones, and decides whether a reload is enough.

use super::conf_file;
use super::guc;
use super::parameters;
use super::places::postgresql_conf;
use super::recovery::{self, Recovery};
use super::restore_gate;
use crate::cluster::{Postmaster, Upstream, WalReceiver};
use crate::config::parameters::is_recovery;
use crate::postgres::PgError;
use crate::postgres::connection::conninfo::{self, Conninfo};
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::connection::pgpass;
use crate::postgres::files::mtime;
use crate::postgres::instance::Instance;
use crate::postgres::process::postmaster;
use crate::types::quantity::{parse_int, parse_server_bool};
use crate::types::{Mono, PgVersion};
use indexmap::IndexMap;
use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

/// How long written settings are assumed to be in effect, since a reload is not immediate.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// If an included file sets these and our settings do not, they are left unchanged.
const MAY_BE_INCLUDED: [&str; 5] = [
    "archive_cleanup_command",
    "promote_trigger_file",
    "recovery_end_command",
    "recovery_min_apply_delay",
    "restore_command",
];

/// What `pg_stat_wal_receiver` shows instead of a secret (`password`, `sslpassword`, `scram_client_key`, ...).
const MASK: &str = "********";

/// One setting in effect on the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Actual {
    value: String,
    /// Changing it needs a restart.
    restart: bool,
    /// It comes from a file that the agent neither writes nor cleans.
    included: bool,
}

/// The observed recovery settings of a server, with a stamp to detect changes.
#[derive(Clone, Debug, PartialEq)]
pub struct ObservedRecovery {
    settings: IndexMap<String, Actual>,
    stamp: Stamp,
    /// When the settings were written, if the server has not confirmed them yet.
    written: Option<Mono>,
}

/// The modification times of postgresql.conf (or recovery.conf), postgresql.auto.conf and the password file, and the
/// postmaster.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stamp {
    conf: Option<(i64, i64)>,
    auto: Option<(i64, i64)>,
    passfile: Option<(i64, i64)>,
    postmaster: Option<Postmaster>,
}

impl Stamp {
    fn now(instance: &Instance, version: PgVersion) -> Self {
        let data_dir = instance.data_dir();
        let new = version.at_least(120_000);
        Self {
            conf: mtime(&if new { postgresql_conf(instance) } else { data_dir.join("recovery.conf") }),
            auto: if new { mtime(&data_dir.join("postgresql.auto.conf")) } else { None },
            passfile: mtime(&pgpass::path(&instance.settings())),
            postmaster: postmaster::find(instance),
        }
    }
}

/// Whether changing a setting needs a restart: always before 12, for the connection before 13, for restore_command
/// before 14, and always for recovery targets.
fn needs_restart(name: &str, version: PgVersion) -> bool {
    match name {
        "primary_conninfo" | "primary_slot_name" => !version.at_least(130_000),
        "restore_command" => !version.at_least(140_000),
        name => !version.at_least(120_000) || name.starts_with("recovery_target"),
    }
}

impl ObservedRecovery {
    /// Assumes that the server has loaded what was just written. `None` if the files cannot be rendered.
    pub(crate) fn as_written(instance: &Instance, recovery: &Recovery, version: PgVersion) -> Option<Self> {
        let lines = recovery.lines(&instance.settings(), version).ok()?;
        let settings = of_lines(&lines, version);
        Some(Self { settings, stamp: Stamp::now(instance, version), written: Some(instance.clock().mono()) })
    }
}

/// The settings in a file's lines. Absent ones are empty.
fn of_lines(lines: &[(String, String)], version: PgVersion) -> IndexMap<String, Actual> {
    let actual = |name: &str, value: &str| {
        let actual = Actual { value: value.to_owned(), restart: needs_restart(name, version), included: false };
        (name.to_ascii_lowercase(), actual)
    };
    let mut found: IndexMap<String, Actual> = recovery::compared(version).map(|name| actual(name, "")).collect();
    found.extend(lines.iter().filter(|(n, _)| is_recovery(n)).map(|(n, v)| actual(n, v)));
    found
}

/// The recovery settings that were last written, and those last observed on the server.
#[derive(Debug, Default)]
pub struct Written {
    /// `None` if the server is not a standby or this agent process has not written them yet.
    pub(super) recovery: Option<Recovery>,
    /// The server's actual recovery settings, if they have been read.
    pub(super) seen: Option<ObservedRecovery>,
    /// This agent process has written recovery settings. Until then, a running standby needs at least a reload.
    pub(super) joined: bool,
}

impl Written {
    /// The recovery files were removed.
    pub(super) fn forget_recovery(&mut self) {
        self.recovery = None;
        self.seen = None;
    }

    /// These recovery settings were written for the next start or reload.
    pub(super) fn took_recovery(&mut self, instance: &Instance, recovery: Option<Recovery>, version: PgVersion) {
        self.seen = recovery.as_ref().and_then(|r| ObservedRecovery::as_written(instance, r, version));
        self.recovery = recovery;
        self.joined = true;
    }
}

/// Returns (the settings differ, a restart is needed).
///
/// # Errors
/// [`PgError::File`] if there is no data directory with a known version. [`PgError::NoConnection`] or [`PgError::Sql`]
/// if a running server must be queried and does not respond.
pub async fn check(
    connection: &LocalConnection,
    written: &RefCell<Written>,
    upstream: Option<&Upstream>,
) -> Result<(bool, bool), PgError> {
    let instance = connection.instance();
    let version = instance.major_version().ok_or_else(|| PgError::File("the server version is unknown".to_owned()))?;
    let new = version.at_least(120_000);
    if !instance.has_file(if new { "standby.signal" } else { "recovery.conf" }) {
        return Ok((true, true));
    }
    let responses = instance.last_status().is_some();
    let Some(settings) = actual(connection, written, version, responses).await? else { return Ok((true, true)) };
    let receiver = instance.last_status().as_ref().and_then(|status| status.receiver.clone());
    let wanted = recovery::wanted(&instance.settings(), upstream, version);
    // An adopted server is reloaded with our settings, even if they look the same.
    let mut reload = new && responses && !written.borrow().joined;
    let mut restart = false;
    for (name, actual) in &settings {
        let omitted = parameters::get(&wanted.settings, name).is_none();
        if actual.included && omitted && MAY_BE_INCLUDED.contains(&name.as_str()) {
            continue;
        }
        if !same(name, actual, &wanted, receiver.as_ref(), version) {
            tracing::debug!("recovery setting {name} differs from what is wanted");
            if actual.restart { restart = true } else { reload = true }
        }
    }
    Ok((reload || restart, restart))
}

/// The cached settings, read again if something changed. `None` if the file cannot be read.
async fn actual(
    connection: &LocalConnection,
    written: &RefCell<Written>,
    version: PgVersion,
    responses: bool,
) -> Result<Option<IndexMap<String, Actual>>, PgError> {
    let instance = connection.instance();
    let stamp = Stamp::now(instance, version);
    let known = written.borrow().seen.clone();
    if let Some(seen) = &known {
        let fresh = seen.written.is_some_and(|at| instance.clock().mono().since(at) < RELOAD_TIMEOUT);
        let confirmed = seen.written.is_none() || !version.at_least(120_000);
        let unchanged = seen.stamp == stamp && (fresh || confirmed);
        // A server that is still starting has the settings written for that start.
        if unchanged || !responses {
            return Ok(Some(seen.settings.clone()));
        }
    }
    let settings = if version.at_least(120_000) && responses {
        by_server(connection, version).await?
    } else {
        match by_files(instance, version) {
            Some(settings) => settings,
            None => return Ok(None),
        }
    };
    let seen = ObservedRecovery { settings: settings.clone(), stamp, written: None };
    written.borrow_mut().seen = Some(seen);
    Ok(Some(settings))
}

async fn by_server(connection: &LocalConnection, version: PgVersion) -> Result<IndexMap<String, Actual>, PgError> {
    let rows = guc::settings(connection).await.map_err(PgError::from)?;
    let instance = connection.instance();
    let own = [postgresql_conf(instance), instance.data_dir().join("postgresql.auto.conf")];
    let names: Vec<&str> = recovery::compared(version).collect();
    let found = rows.into_iter().filter(|row| names.contains(&row.name.as_str())).map(|row| {
        let included = row.sourcefile.as_deref().is_none_or(|f| !own.iter().any(|o| o.as_path() == Path::new(f)));
        (row.name, Actual { value: row.setting, restart: row.context == "postmaster", included })
    });
    Ok(found.collect())
}

/// The settings in recovery.conf, or in postgresql.conf followed by postgresql.auto.conf.
fn by_files(instance: &Instance, version: PgVersion) -> Option<IndexMap<String, Actual>> {
    if !version.at_least(120_000) {
        let text = std::fs::read_to_string(instance.data_dir().join("recovery.conf")).ok()?;
        return Some(of_lines(&conf_file::parse(&text), version));
    }
    let mut lines = conf_file::parse(&std::fs::read_to_string(postgresql_conf(instance)).ok()?);
    if let Ok(text) = std::fs::read_to_string(instance.data_dir().join("postgresql.auto.conf")) {
        lines.extend(conf_file::parse(&text));
    }
    Some(of_lines(&lines, version))
}

fn same(name: &str, actual: &Actual, wanted: &Recovery, receiver: Option<&WalReceiver>, version: PgVersion) -> bool {
    let written = parameters::get(&wanted.settings, name).and_then(|value| recovery::written(name, value, version).0);
    let value = written.as_deref();
    match name {
        "recovery_min_apply_delay" => {
            let delay = |text: &str| if text.is_empty() { Some(0) } else { parse_int(text, Some("ms")) };
            delay(&actual.value).is_some_and(|d| Some(d) == delay(value.unwrap_or_default()))
        }
        // The wrapper alone is not worth a restart. It takes effect at the next start.
        "restore_command" if actual.restart => {
            restore_gate::unwrap(&actual.value) == restore_gate::unwrap(value.unwrap_or_default())
        }
        "standby_mode" => parse_server_bool(&actual.value) == Some(wanted.standby),
        "primary_conninfo" => {
            let given = if actual.value.is_empty() {
                Conninfo::new()
            } else {
                // An invalid value cannot be the wanted one.
                match conninfo::parse_for_comparison(&actual.value) {
                    Some(conn) => conn,
                    None => return false,
                }
            };
            same_conninfo(given, wanted.primary_conninfo.as_ref(), receiver, version)
        }
        "primary_slot_name" if wanted.primary_conninfo.is_none() => true,
        "primary_slot_name" => {
            // A running WAL receiver shows the slot that is actually used.
            let used = receiver.filter(|r| r.slot_name.is_some() || r.conninfo.is_some());
            let used = used.map_or(actual.value.as_str(), |r| r.slot_name.as_deref().unwrap_or_default());
            used == value.unwrap_or_default()
        }
        _ => actual.value == value.unwrap_or_default(),
    }
}

/// Whether the actual connection string has all wanted values. A running WAL receiver's string takes precedence, but
/// its secrets are masked and its database is always "replication". A password file with matching lines counts as the
/// password.
fn same_conninfo(
    actual: Conninfo,
    wanted: Option<&Conninfo>,
    receiver: Option<&WalReceiver>,
    version: PgVersion,
) -> bool {
    let Some(wanted) = wanted else { return actual.is_empty() };
    if actual.is_empty() {
        return false;
    }
    let used = receiver.and_then(|r| r.conninfo.as_deref()).and_then(conninfo::parse_for_comparison);
    let mut actual = match used {
        Some(mut used) => {
            // Take the values that the receiver hides from the server's setting.
            let masked = used.iter().filter(|(_, value)| *value == MASK).map(|(keyword, _)| keyword.clone());
            for keyword in masked.chain(["dbname".to_owned(), "password".to_owned()]).collect::<Vec<_>>() {
                match actual.get(&keyword) {
                    Some(value) => {
                        used.insert(keyword, value.clone());
                    }
                    None => {
                        used.shift_remove(&keyword);
                    }
                }
            }
            used
        }
        None => actual,
    };
    if let (Some(file), false, Some(password)) =
        (actual.get("passfile"), actual.contains_key("password"), wanted.get("password"))
    {
        if !pgpass::fits(file, wanted) {
            return false;
        }
        actual.insert("password".to_owned(), password.clone());
    }
    // The database matters only since 17 (slot synchronization).
    let matters = |keyword: &str| keyword != "dbname" || version.at_least(170_000);
    wanted.iter().filter(|(keyword, _)| matters(keyword)).all(|(keyword, value)| actual.get(keyword) == Some(value))
}

#[cfg(test)]
#[path = "recovery_check_tests.rs"]
mod tests;
