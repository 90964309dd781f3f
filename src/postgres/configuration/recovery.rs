//! The recovery settings of a standby or a restored server, and how they are written.

use super::catalogue::{self, Verdict};
use super::parameters::{self, Parameters};
use super::restore_gate;
use crate::cluster::Upstream;
use crate::config::Settings;
use crate::config::parameters::{RECOVERY_PARAMETERS, is_recovery};
use crate::postgres::PgError;
use crate::postgres::connection::conninfo::{self, Conninfo};
use crate::postgres::connection::pgpass;
use crate::types::PgVersion;
use crate::types::quantity::parse_server_bool;
use tracing::warn;

/// Since 12, an included file may set these, which would stop or promote a standby. They are set to empty.
pub(super) const TARGETS: [&str; 5] =
    ["recovery_target", "recovery_target_name", "recovery_target_time", "recovery_target_xid", "recovery_target_lsn"];

/// The recovery parameters that are compared.
pub fn compared(version: PgVersion) -> impl Iterator<Item = &'static str> {
    let skipped = ["pause_at_recovery_target", "recovery_target_inclusive", "recovery_target_action", "standby_mode"];
    RECOVERY_PARAMETERS.into_iter().filter(move |name| !skipped.contains(name) && catalogue::has(name, version))
}

/// A server's recovery settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recovery {
    /// Whether the server stays a standby (`standby.signal`, `standby_mode`) or recovers to a target
    /// (`recovery.signal`).
    pub standby: bool,
    /// The server to stream from, if any. The password is in clear text.
    pub primary_conninfo: Option<Conninfo>,
    /// All other settings.
    pub settings: Parameters,
}

/// The settings for a standby that follows `upstream`.
#[must_use]
pub fn wanted(settings: &Settings, upstream: Option<&Upstream>, version: PgVersion) -> Recovery {
    let mut values = configured(settings, version);
    values.retain(|name, _| {
        let name = name.to_ascii_lowercase();
        !name.starts_with("recovery_target") && name != "primary_conninfo" && name != "primary_slot_name"
    });
    if let Some(command) = restore_gate::configured(settings) {
        parameters::set(&mut values, "restore_command", restore_gate::wrap(command, version));
    }
    parameters::set(&mut values, "recovery_target_timeline", "latest".to_owned());
    if version.at_least(120_000) {
        for name in TARGETS {
            values.insert(name.to_owned(), String::new());
        }
    }
    let primary_conninfo = conninfo::primary_conninfo(settings, upstream, version);
    let slot = upstream.and_then(|u| u.slot.as_ref()).filter(|_| primary_conninfo.is_some());
    if let Some(slot) = slot.filter(|_| version.at_least(90_400)) {
        values.insert("primary_slot_name".to_owned(), slot.clone());
    }
    for (name, value) in upstream.iter().flat_map(|u| &u.recovery).filter(|(_, value)| !value.is_empty()) {
        parameters::set(&mut values, name, value.clone());
    }
    Recovery { standby: true, primary_conninfo, settings: values }
}

/// The configured recovery settings, with the trigger file parameter named as in this version.
fn configured(settings: &Settings, version: PgVersion) -> Parameters {
    let mut found = settings.postgresql.recovery_conf.clone();
    let (wrong, right) = trigger_file_names(version);
    if let Some(value) = parameters::remove(&mut found, wrong).filter(|v| !v.is_empty())
        && parameters::get(&found, right).is_none()
    {
        found.insert(right.to_owned(), value);
    }
    found
}

/// The trigger file's parameter: its name in other versions and in this one.
fn trigger_file_names(version: PgVersion) -> (&'static str, &'static str) {
    let (old, new) = ("trigger_file", "promote_trigger_file");
    if version.at_least(120_000) { (old, new) } else { (new, old) }
}

/// Settings of a custom bootstrap method's `recovery_conf` section.
#[must_use]
pub fn of_method(section: &Parameters) -> Recovery {
    let mut settings = section.clone();
    let standby =
        parameters::remove(&mut settings, "standby_mode").as_deref().and_then(parse_server_bool) == Some(true);
    let primary_conninfo =
        parameters::remove(&mut settings, "primary_conninfo").and_then(|text| conninfo::parse(&text));
    Recovery { standby, primary_conninfo, settings }
}

impl Recovery {
    /// Reads the settings from a parsed file (see [`super::conf_file::parse`]), to keep them across a rewrite.
    #[must_use]
    pub fn of_file(content: &[(String, String)], standby: bool) -> Self {
        let own = content.iter().filter(|(name, _)| is_recovery(name));
        let section: Parameters = own.map(|(name, value)| (name.to_ascii_lowercase(), value.clone())).collect();
        Self { standby, ..of_method(&section) }
    }

    /// The names and values for this version's file, sorted by name. Since version 10, the password is written to the
    /// password file instead. Parameters that the version does not support are omitted with a warning.
    ///
    /// # Errors
    /// [`PgError::File`] if the password file cannot be written.
    pub fn lines(&self, settings: &Settings, version: PgVersion) -> Result<Vec<(String, String)>, PgError> {
        let mut values = self.settings.clone();
        rename_pause(&mut values, version);
        if !version.at_least(120_000) && self.standby {
            values.insert("standby_mode".to_owned(), "on".to_owned());
        }
        if let Some(conn) = &self.primary_conninfo {
            let mut conn = conn.clone();
            if version.at_least(100_000)
                && let Some(path) = pgpass::write(settings, &conn)?
            {
                conn.insert("passfile".to_owned(), path.to_string_lossy().into_owned());
            }
            values.insert("primary_conninfo".to_owned(), conninfo::format(&conn, version));
        }
        let mut lines = Vec::with_capacity(values.len());
        for (name, value) in values {
            let (value, complaint) = written(&name, &value, version);
            if let Some(complaint) = complaint {
                warn!("{complaint}");
            }
            lines.extend(value.map(|value| (name, value)));
        }
        lines.sort();
        Ok(lines)
    }
}

/// The value to write for a recovery parameter in this version, if any, and an optional warning.
pub(crate) fn written(name: &str, value: &str, version: PgVersion) -> (Option<String>, Option<String>) {
    match catalogue::judge(name, value, version) {
        Verdict::Keep => (Some(value.to_owned()), None),
        Verdict::Change(value, complaint) => (Some(value), Some(complaint)),
        Verdict::Remove(complaint) => (None, Some(complaint)),
        Verdict::Unknown => (None, Some(format!("Removing unexpected parameter={name} value={value} from the config"))),
    }
}

/// `pause_at_recovery_target` became `recovery_target_action` in 9.5.
fn rename_pause(settings: &mut Parameters, version: PgVersion) {
    if version.at_least(90_500) {
        let pause = parameters::remove(settings, "pause_at_recovery_target").as_deref().and_then(parse_server_bool);
        if let Some(pause) = pause.filter(|_| parameters::get(settings, "recovery_target_action").is_none()) {
            let action = if pause { "pause" } else { "promote" };
            settings.insert("recovery_target_action".to_owned(), action.to_owned());
        }
    } else {
        let action = parameters::remove(settings, "recovery_target_action");
        let promote = action.is_some_and(|a| a.eq_ignore_ascii_case("promote"));
        if promote && parameters::get(settings, "pause_at_recovery_target").is_none() {
            settings.insert("pause_at_recovery_target".to_owned(), "false".to_owned());
        }
    }
}

/// Whether recovery with these settings promotes the server when the target is reached.
#[must_use]
pub fn promotes_at_target(section: &Parameters) -> bool {
    let pause = parameters::get(section, "pause_at_recovery_target").and_then(parse_server_bool);
    let default = if pause == Some(false) { "promote" } else { "pause" };
    parameters::get(section, "recovery_target_action").unwrap_or(default) == "promote"
}

#[cfg(test)]
#[path = "recovery_tests.rs"]
mod tests;
