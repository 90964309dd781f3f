//! Writes postgresql.conf and the recovery files.

use super::backups::save_backups;
use super::conf_file::{self, AUTO_CONF, HEADER};
use super::parameters::{self, Parameters};
use super::places::{base_conf_name, has_recovery_file, postgresql_conf};
use super::recovery::{self, Recovery};
use super::state::Configuration;
use super::{hba, known, stored_slots, sync_names, synchronized_slots};
use crate::config::parameters::is_recovery;
use crate::postgres::connection::pgpass;
use crate::postgres::files::{self, Step};
use crate::postgres::instance::Instance;
use crate::postgres::{PgError, StartAs};
use crate::types::PgVersion;
use std::path::Path;
use tracing::{info, warn};

/// The configuration to start the server with.
#[derive(Clone, Debug, PartialEq)]
pub struct Effective {
    /// The major version from PG_VERSION.
    pub version: PgVersion,
    pub parameters: Parameters,
}

/// The parameters for a start. On a standby, limits are raised to the values in control data. `hot_standby` is off if a
/// custom bootstrap recovers and promotes automatically.
///
/// # Errors
/// [`PgError::File`] if there is no data directory with a known version.
pub async fn effective(configuration: &Configuration, start: &StartAs) -> Result<Effective, PgError> {
    let instance = &*configuration.instance;
    let version = known_version(instance)?;
    let mut parameters = wanted_parameters(configuration, version).await;
    let recovers = *start != StartAs::Primary || has_recovery_file(instance, version);
    let control = if recovers { configuration.control.read().await } else { None };
    if let Some(control) = control {
        parameters::raise_to_control_data(&mut parameters, &control.lines, version);
    }
    stored_slots::raise(&instance.data_dir(), &mut parameters, version).await;
    if promotes_by_itself(configuration, start, version) {
        parameters::set(&mut parameters, "hot_standby", "off".to_owned());
    }
    let names = configuration.sync_names.borrow().clone();
    sync_names::apply(instance, names, &mut parameters, Some(start), version);
    synchronized_slots::apply(configuration, &mut parameters, version);
    Ok(Effective { version, parameters })
}

/// The configured parameters, adjusted to what this version accepts. Adjustments are logged.
pub(crate) async fn wanted_parameters(configuration: &Configuration, version: PgVersion) -> Parameters {
    let (parameters, complaints) = fitted_parameters(configuration, version).await;
    for complaint in complaints {
        warn!("{complaint}");
    }
    parameters
}

/// Like `wanted_parameters`, but returns the warnings instead of logging them.
pub(crate) async fn fitted_parameters(configuration: &Configuration, version: PgVersion) -> (Parameters, Vec<String>) {
    let instance = &configuration.instance;
    let mut parameters = parameters::server_parameters(&instance.settings(), &instance.config_dir(), Some(version));
    if configuration.enforce_feedback.get() {
        parameters::set(&mut parameters, "hot_standby_feedback", "on".to_owned());
    }
    parameters::raise_wal_keep(&mut parameters, instance.wal_retention.get());
    let complaints = known::fit(instance, &mut parameters, version).await;
    // An upgrade also asks about the next version.
    if instance.major_version() == Some(version.major()) {
        instance.dropped_parameters.replace(complaints.clone());
    }
    (parameters, complaints)
}

fn known_version(instance: &Instance) -> Result<PgVersion, PgError> {
    let file = instance.data_dir().join("PG_VERSION");
    instance.major_version().ok_or_else(|| PgError::File(format!("no version can be read from {}", file.display())))
}

/// A hot standby would pause or stop recovery if limits were raised after the backup was taken.
fn promotes_by_itself(configuration: &Configuration, start: &StartAs, version: PgVersion) -> bool {
    let custom = configuration.custom_bootstrap.get();
    match start {
        _ if !custom.running => false,
        _ if custom.keep_recovery_conf => true,
        StartAs::CustomRecovery { recovery } => {
            version.at_least(90_500) && !recovery.is_empty() && recovery::promotes_at_target(recovery)
        }
        _ => false,
    }
}

/// Removes the recovery files of all versions.
pub fn remove_recovery_files(configuration: &Configuration) -> Result<(), PgError> {
    for name in ["recovery.conf", "standby.signal", "recovery.signal"] {
        files::remove(&configuration.instance.data_dir().join(name))?;
    }
    configuration.written.borrow_mut().forget_recovery();
    Ok(())
}

/// Writes all files for the next start, or for a reload with the same upstream.
///
/// For [`StartAs::Primary`], recovery files are left unchanged: a start in the previous role must never turn a standby
/// into a primary. The signal file is written first, so that a crash partway through also leaves a standby.
///
/// # Errors
/// [`PgError::File`]. Files that were not written yet are unchanged.
pub async fn write(configuration: &Configuration, start: &StartAs) -> Result<(), PgError> {
    let instance = &*configuration.instance;
    let _turn = configuration.files_turn.lock().await;
    let Effective { version, parameters } = effective(configuration, start).await?;
    check_directories(instance, &parameters)?;
    // Keep what the method's command wrote, but still apply the method's `recovery_conf` section.
    let of_section = matches!(start, StartAs::CustomRecovery { recovery } if !recovery.is_empty());
    let recovery = if keeps_recovery(configuration) && !of_section {
        None
    } else {
        match start {
            StartAs::Primary => kept_recovery(configuration, version),
            StartAs::Standby { upstream } => Some(recovery::wanted(&instance.settings(), upstream.as_deref(), version)),
            StartAs::CustomRecovery { recovery } => Some(recovery::of_method(recovery)),
        }
    };
    let mut steps = Vec::new();
    if *start != StartAs::Primary
        && let Some(recovery) = &recovery
    {
        steps.extend(recovery_file_steps(instance, recovery, version)?);
    }
    steps.extend(postgresql_conf_steps(configuration, &parameters, recovery.as_ref(), version)?);
    steps.extend(hba::steps(instance, configuration.custom_bootstrap.get().running, &parameters).await);
    files::carry_out(steps).await?;
    if !version.at_least(150_000) {
        create_stats_directory(instance);
    }
    if !configuration.custom_bootstrap.get().running {
        save_backups(instance).await;
    }
    configuration.written.borrow_mut().took_recovery(instance, recovery, version);
    Ok(())
}

/// The recovery settings that a rewrite must keep: those last written or, after an agent restart, those in the file.
pub(crate) fn kept_recovery(configuration: &Configuration, version: PgVersion) -> Option<Recovery> {
    let instance = &*configuration.instance;
    if !version.at_least(120_000) || !has_recovery_file(instance, version) {
        return None;
    }
    let known = configuration.written.borrow().recovery.clone();
    known.or_else(|| {
        let text = std::fs::read_to_string(postgresql_conf(instance)).ok()?;
        Some(Recovery::of_file(&conf_file::parse(&text), instance.has_file("standby.signal")))
    })
}

fn recovery_file_steps(instance: &Instance, recovery: &Recovery, version: PgVersion) -> Result<Vec<Step>, PgError> {
    let data_dir = instance.data_dir();
    let mode = files::data_file_mode(&data_dir);
    let touch = |name: &str| Step::Touch { path: data_dir.join(name), mode };
    if !version.at_least(120_000) {
        let lines = recovery.lines(&instance.settings(), version)?;
        let lines: String = lines.iter().map(|(name, value)| conf_file::line(name, value)).collect();
        let content = format!("{HEADER}{lines}").into_bytes();
        return Ok(vec![Step::Write { path: data_dir.join("recovery.conf"), content, mode }]);
    }
    Ok(if recovery.standby {
        // A backup tool may have left recovery.signal. PostgreSQL removes only the signal file that it used, and the
        // other one would make a primary enter recovery at its next start.
        vec![touch("standby.signal"), Step::Remove(data_dir.join("recovery.signal"))]
    } else {
        vec![touch("recovery.signal"), Step::Remove(data_dir.join("standby.signal"))]
    })
}

/// The steps that write postgresql.conf. The original file is renamed to the base name once. Recovery parameters are
/// removed from postgresql.auto.conf, where they would override ours.
pub(crate) fn postgresql_conf_steps(
    configuration: &Configuration,
    parameters: &Parameters,
    recovery: Option<&Recovery>,
    version: PgVersion,
) -> Result<Vec<Step>, PgError> {
    let instance = &*configuration.instance;
    let data_dir = instance.data_dir();
    let path = postgresql_conf(instance);
    let mode = |path: &Path| files::config_file_mode(&data_dir, path);
    let mut steps = base_conf_steps(instance, &path, &mode)?;
    let content = render(configuration, parameters, recovery, version)?;
    if version.at_least(120_000) && !keeps_recovery(configuration) {
        steps.extend(auto_conf_step(&data_dir));
    }
    steps.push(Step::Write { mode: mode(&path), path, content: content.into_bytes() });
    Ok(steps)
}

fn keeps_recovery(configuration: &Configuration) -> bool {
    let custom = configuration.custom_bootstrap.get();
    custom.running && custom.keep_recovery_conf
}

fn base_conf_steps(instance: &Instance, path: &Path, mode: &dyn Fn(&Path) -> u32) -> Result<Vec<Step>, PgError> {
    let name = base_conf_name(instance);
    let base = instance.config_dir().join(&name);
    if instance.settings().postgresql.custom_conf.is_some() || base.exists() {
        return Ok(Vec::new());
    }
    let text = std::fs::read(path).map_err(|e| PgError::File(format!("could not read {}: {e}", path.display())))?;
    if !text.starts_with(HEADER.as_bytes()) {
        return Ok(vec![Step::Rename { from: path.to_owned(), to: base }]);
    }
    // The file is already ours and the base file is missing. Renaming it would make it include itself.
    let backup = instance.data_dir().join(format!("{name}.backup"));
    warn!("{} is missing, restoring it from its backup", base.display());
    let content = std::fs::read(&backup).unwrap_or_default();
    Ok(vec![Step::Write { mode: mode(&base), path: base, content }])
}

fn render(
    configuration: &Configuration,
    parameters: &Parameters,
    recovery: Option<&Recovery>,
    version: PgVersion,
) -> Result<String, PgError> {
    let instance = &*configuration.instance;
    let settings = instance.settings();
    let custom_bootstrap = configuration.custom_bootstrap.get().running;
    let base = base_conf_name(instance);
    let include = settings.postgresql.custom_conf.as_deref().unwrap_or(&base);
    let mut text = format!("{HEADER}include {}\n\n", conf_file::quoted(include));
    let mut sorted: Vec<_> = parameters.iter().filter(|(name, _)| !is_recovery(name)).collect();
    sorted.sort();
    for (name, value) in sorted {
        // A custom bootstrap relies on trust authentication, so our pg_hba.conf must be the one in effect.
        if !(custom_bootstrap && name.eq_ignore_ascii_case("hba_file")) {
            text += &conf_file::line(name, value);
        }
    }
    let own = |name: &str| instance.config_dir().join(name).to_string_lossy().into_owned();
    if custom_bootstrap || parameters::get(parameters, "hba_file").is_none() {
        text += &conf_file::line("hba_file", &own("pg_hba.conf"));
    }
    if parameters::get(parameters, "ident_file").is_none() {
        text += &conf_file::line("ident_file", &own("pg_ident.conf"));
    }
    if version.at_least(190_000) && parameters::get(parameters, "hosts_file").is_none() {
        text += &conf_file::line("hosts_file", &own("pg_hosts.conf"));
    }
    if names_other_data(instance, include) {
        text += &conf_file::line("data_directory", &instance.data_dir().to_string_lossy());
    }
    if let Some(recovery) = recovery.filter(|_| version.at_least(120_000)) {
        text += "\n# recovery.conf\n";
        for (name, value) in recovery.lines(&settings, version)? {
            text += &conf_file::line(&name, &value);
        }
    }
    Ok(text)
}

/// Whether the included configuration sets `data_directory` to another path, typically that of the cloned member. That
/// setting would override the command line.
fn names_other_data(instance: &Instance, include: &str) -> bool {
    let place = |path: &Path| std::fs::canonicalize(path).ok();
    let config_dir = instance.config_dir();
    // The base file is renamed, or restored from its backup, only after this check.
    let backup = instance.data_dir().join(format!("{include}.backup"));
    let files = [config_dir.join(include), postgresql_conf(instance), backup];
    let text =
        files.iter().filter_map(|file| std::fs::read_to_string(file).ok()).find(|text| !text.starts_with(HEADER));
    let lines = text.map(|text| conf_file::parse(&text)).unwrap_or_default();
    let named = lines.iter().rfind(|(name, _)| name.eq_ignore_ascii_case("data_directory"));
    named.is_some_and(|(_, named)| place(&config_dir.join(named)) != place(&instance.data_dir()))
}

fn auto_conf_step(data_dir: &Path) -> Option<Step> {
    let path = data_dir.join(AUTO_CONF);
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(reason) => {
            if path.exists() {
                info!("Failed to read {}: {reason}", path.display());
            }
            return None;
        }
    };
    let foreign = |line: &&str| !conf_file::parse_line(line).is_some_and(|(name, _)| is_recovery(&name));
    let kept: Vec<&str> = text.split_inclusive('\n').filter(foreign).collect();
    let content = kept.concat().into_bytes();
    if content.len() == text.len() {
        return None;
    }
    Some(Step::Write { mode: files::data_file_mode(data_dir), path, content })
}

/// Creates the directories for sockets, statistics and the password file if they are missing.
fn check_directories(instance: &Instance, parameters: &Parameters) -> Result<(), PgError> {
    let data_dir = instance.data_dir();
    let mode = if files::data_file_mode(&data_dir) == 0o640 { 0o750 } else { 0o700 };
    let sockets = parameters::get(parameters, "unix_socket_directories").unwrap_or_default();
    // A name with @ is an abstract socket.
    for name in sockets.split(',').map(str::trim).filter(|d| !d.is_empty() && !d.starts_with('@')) {
        files::ensure_directory(&data_dir.join(name), "is defined in unix_socket_directories", mode)?;
    }
    if let Some(name) = parameters::get(parameters, "stats_temp_directory").filter(|n| !n.is_empty()) {
        files::ensure_directory(&data_dir.join(name), "is defined in stats_temp_directory", mode)?;
    }
    let pgpass = pgpass::path(&instance.settings());
    match pgpass.parent() {
        Some(directory) if instance.settings().postgresql.krbsrvname.is_none() => {
            files::ensure_directory(directory, "is defined in `postgresql.pgpass`", mode)
        }
        _ => Ok(()),
    }
}

/// Debian's own file puts `stats_temp_directory` below /run, and only `pg_ctlcluster` creates it after a reboot.
fn create_stats_directory(instance: &Instance) {
    let data_dir = instance.data_dir();
    let values = conf_file::read(&[postgresql_conf(instance), data_dir.join(AUTO_CONF)], &instance.config_dir());
    let Some(name) = values.get("stats_temp_directory").filter(|name| !name.is_empty()) else { return };
    if let Err(error) = files::ensure_directory(&data_dir.join(name), "is defined in stats_temp_directory", 0o750) {
        warn!("{error}");
    }
}

#[cfg(test)]
#[path = "config_writer_tests.rs"]
mod tests;
