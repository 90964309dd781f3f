//! Rewrites the configuration files after a settings change, and detects changes that need a restart.

use super::backups::save_backups;
use super::guc;
use super::parameters::{self, Parameters, SettingRow};
use super::recovery_check::{self, ObservedRecovery};
use super::state::Configuration;
use super::values::readable;
use super::{config_writer, hba, recovery_target, sync_names, synchronized_slots};
use crate::cluster::{PendingRestart, PendingRestartValue, SyncNames, Upstream};
use crate::config::parameters::{is_recovery, on_command_line};
use crate::postgres::PgError;
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::files;
use crate::postgres::instance::Instance;
use crate::postgres::process::postmaster;
use tracing::{info, warn};

/// Rewrites the files after a settings change. Returns whether any file changed, so that the server must reload.
pub async fn rewrite(configuration: &Configuration) -> Result<bool, PgError> {
    let instance = &*configuration.instance;
    if configuration.custom_bootstrap.get().running {
        info!("Skipping PostgreSQL configuration update while in custom bootstrap.");
        return Ok(false);
    }
    if recovery_target::pending(configuration).is_some() {
        info!("Skipping PostgreSQL configuration update while a recovery target is pending.");
        return Ok(false);
    }
    let Some(version) = instance.major_version() else { return Ok(false) };
    let _turn = configuration.files_turn.lock().await;
    let mut parameters = config_writer::wanted_parameters(configuration, version).await;
    let names = configuration.sync_names.borrow().clone();
    sync_names::apply(instance, names, &mut parameters, None, version);
    synchronized_slots::apply(configuration, &mut parameters, version);
    if postmaster::find(instance).is_some() {
        match guc::settings(&configuration.connection).await {
            Ok(rows) => compare_with_server(&configuration.connection, &mut parameters, &rows).await,
            Err(reason) => warn!("could not compare parameters with the running server: {reason}"),
        }
    }
    let recovery = config_writer::kept_recovery(configuration, version);
    let mut steps = config_writer::postgresql_conf_steps(configuration, &parameters, recovery.as_ref(), version)?;
    steps.extend(hba::steps(instance, configuration.custom_bootstrap.get().running, &parameters).await);
    if postmaster::find(instance).is_some() && instance.last_status().as_ref().is_some_and(|status| !status.in_recovery)
    {
        // A leftover from when the server was a standby. It would make the primary enter recovery at the next start.
        steps.push(files::Step::Remove(instance.data_dir().join("recovery.signal")));
    }
    let changed = files::carry_out(steps).await?;
    if changed {
        save_backups(instance).await;
        let mut written = configuration.written.borrow_mut();
        if let (Some(recovery), true) = (&recovery, written.joined) {
            written.seen = ObservedRecovery::as_written(instance, recovery, version);
        }
    }
    Ok(changed)
}

/// Reloads, and waits until a session has read the files again. The caller sets the deadline.
///
/// # Errors
/// The server cannot be signalled or queried.
pub async fn confirm_reload(configuration: &Configuration) -> Result<(), PgError> {
    let loaded_at = async || {
        let rows = configuration.connection.query("SELECT pg_catalog.pg_conf_load_time()::text").await?;
        Ok::<_, PgError>(rows.first().and_then(|row| row.text(0)).map(str::to_owned))
    };
    let before = loaded_at().await?;
    postmaster::reload(&configuration.instance)?;
    while loaded_at().await? == before {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Sets `synchronous_standby_names` for this and all later rewrites. Returns whether a file changed.
///
/// # Errors
/// [`PgError::File`]. Nothing was written, and the previous value is kept.
pub async fn set_sync_names(configuration: &Configuration, names: &SyncNames) -> Result<bool, PgError> {
    let before = configuration.sync_names.replace(Some(names.clone()));
    let result = rewrite(configuration).await;
    if result.is_err() {
        configuration.sync_names.replace(before);
    }
    result
}

/// Sets the rules' value of `synchronized_standby_slots`, and reloads the server if that changes a file.
///
/// # Errors
/// The file cannot be written or the server cannot be signalled. The next call tries again.
pub async fn set_awaited_slots(configuration: &Configuration, slots: &[String]) -> Result<(), PgError> {
    let (before, list) = (synchronized_slots::awaited(configuration), slots.join(","));
    configuration.awaited_slots.replace(Some(list.clone()));
    if list == before {
        return Ok(());
    }
    let result = rewrite(configuration).await.and_then(|_| postmaster::reload(&configuration.instance));
    result.inspect_err(|_| drop(configuration.awaited_slots.replace(Some(before))))
}

/// Compares the server's recovery settings with the wanted ones. Returns (they differ, a restart is needed).
///
/// # Errors
/// See [`recovery_check::check`].
pub async fn check_recovery(
    configuration: &Configuration,
    upstream: Option<&Upstream>,
) -> Result<(bool, bool), PgError> {
    recovery_check::check(&configuration.connection, &configuration.written, upstream).await
}

/// Whether the running standby has lower limits than the WAL that it has replayed requires.
///
/// # Errors
/// [`PgError::NoConnection`] or [`PgError::Sql`] if the server cannot be queried.
pub async fn has_too_low_limits(configuration: &Configuration) -> Result<bool, PgError> {
    let rows = guc::settings(&configuration.connection).await?;
    let control = configuration.control.read().await;
    Ok(control.is_some_and(|control| parameters::is_below_control_data(&rows, &control.lines)))
}

/// Logs differences from the running server, and removes parameters that it does not recognize.
async fn compare_with_server(connection: &LocalConnection, parameters: &mut Parameters, rows: &[SettingRow]) {
    let mut unknown = Vec::new();
    for (name, value) in parameters.iter() {
        if is_recovery(name) || name.eq_ignore_ascii_case("hot_standby") || name.contains('.') {
            continue;
        }
        match rows.iter().find(|r| r.name.eq_ignore_ascii_case(name)) {
            // A session on a Unix socket shows 0 for these.
            Some(row) if row.name.starts_with("tcp_") && row.setting == "0" && row.sourcefile.is_some() => {}
            Some(row) if row.context != "internal" && !parameters::is_in_force(rows, row, value) => {
                let old = readable(&row.setting, &row.vartype, row.unit.as_deref());
                let restart = if row.context == "postmaster" { " (restart might be required)" } else { "" };
                let [old, value] = [&old, value].map(|text| crate::types::secrets::shown(&row.name, text));
                info!("Changed {} from '{old}' to '{value}'{restart}", row.name);
            }
            None if !guc::is_hidden(connection, name).await => {
                warn!("Removing invalid parameter `{name}` from postgresql.parameters");
                unknown.push(name.clone());
            }
            _ => {}
        }
    }
    parameters.retain(|name, _| !unknown.contains(name));
}

/// The parameters that need a restart:
/// - those whose value in the files differs from the running server, whatever changed them (9.5+). The values are
///   compared, because the server keeps `pending_restart` set after a change is reverted;
/// - command-line parameters that differ from the settings, mainly limits that control data forced on a standby.
///
/// # Errors
/// [`PgError::NoConnection`] or [`PgError::Sql`] if the server cannot be queried.
pub async fn pending_restart(configuration: &Configuration) -> Result<PendingRestart, PgError> {
    let instance = &*configuration.instance;
    let version = instance.major_version();
    // Compare with the values as written, so that a value clamped to its bounds counts as the wanted one.
    let wanted = match version {
        Some(version) => config_writer::fitted_parameters(configuration, version).await.0,
        None => parameters::server_parameters(&instance.settings(), &instance.config_dir(), None),
    };
    let rows = guc::settings(&configuration.connection).await.map_err(PgError::from)?;
    let asks_server = version.is_some_and(|v| v.at_least(90_500));
    let judged = |row: &&SettingRow| !asks_server || on_command_line().any(|name| name == row.name);
    let judged: Vec<SettingRow> = rows.iter().filter(judged).cloned().collect();
    let mut pending = parameters::restart_needed(&judged, &wanted);
    let ignored = |name: &str| is_recovery(name) || name == "hot_standby";
    let mut foreign = Vec::new();
    for row in guc::pending_restart(&configuration.connection)
        .await
        .map_err(PgError::from)?
        .iter()
        .filter(|r| !ignored(&r.name))
    {
        if pending.contains_key(&row.name) {
            continue;
        }
        if let Some(value) = own_difference(&rows, row, &wanted) {
            pending.insert(row.name.clone(), value);
        } else if let Some(value) = difference_by_files(instance, row, &rows).await {
            foreign.push(row.name.clone());
            pending.insert(row.name.clone(), value);
        }
    }
    if !foreign.is_empty() {
        info!(
            "PostgreSQL configuration parameters requiring restart ({}) seem to be changed bypassing Patroni config. \
             Setting 'Pending restart' flag",
            foreign.join(", ")
        );
    }
    Ok(pending)
}

/// The value from our settings, if it differs from the one in effect.
fn own_difference(rows: &[SettingRow], row: &SettingRow, wanted: &Parameters) -> Option<PendingRestartValue> {
    let value = parameters::get(wanted, &row.name)?;
    (!parameters::is_in_force(rows, row, value)).then(|| parameters::difference(row, value))
}

/// The value in the files of a parameter that was changed externally, read with `postgres -C`. `None` if it is the
/// value in effect.
async fn difference_by_files(
    instance: &Instance,
    row: &SettingRow,
    rows: &[SettingRow],
) -> Option<PendingRestartValue> {
    match guc::offline(instance, &row.name).await {
        Ok(value) => {
            let by_files = Parameters::from_iter([(row.name.clone(), value.unwrap_or_default())]);
            parameters::restart_needed(rows, &by_files).shift_remove(&row.name)
        }
        Err(reason) => {
            warn!("{reason}");
            Some(parameters::difference(row, "?"))
        }
    }
}
