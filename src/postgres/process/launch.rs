//! Starts the postmaster, detached, with the controlled parameters on its command line.

use super::libpq_environment::{ChildKind, is_inherited};
use super::postmaster;
use super::start_log::StartLog;
use crate::cluster::Postmaster;
use crate::postgres::PgError;
use crate::postgres::instance::Instance;
use crate::sys::detach::spawn_detached;
use crate::types::address::{bare, split_port};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, Stdio};
use tracing::{debug, info};

/// PostgreSQL starts if it can bind any of its addresses, and never retries the others. `patroni init` lists localhost
/// too, so a server that starts during a network outage would stay unreachable.
async fn require_address(instance: &Instance) -> Result<(), PgError> {
    let settings = instance.settings();
    let host = bare(split_port(&settings.postgresql.connect_address).0);
    let is_listed = settings.postgresql.listen_addresses.split(',').any(|listed| bare(listed) == host);
    if settings.membership.dir.is_none() || !is_listed {
        return Ok(());
    }
    let is_missing = |address| UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
    let reason = match tokio::net::lookup_host((host, 0)).await.map(|mut found| found.all(is_missing)) {
        Ok(false) => return Ok(()),
        Ok(true) => format!("this host does not have its address {host}"),
        Err(error) => format!("the name {host} of this host cannot be resolved ({error})"),
    };
    Err(PgError::Program(format!(
        "{reason}. Repair the network or, if the address has changed, run `patroni set-address ADDRESS`"
    )))
}

/// Starts the server without waiting for readiness. No server may be running.
///
/// # Errors
/// [`PgError::Program`] if it cannot be executed, the host lacks its address, or another agent or server holds the data
/// directory.
pub async fn launch(
    instance: &Instance,
    log: &StartLog,
    config_file: &Path,
    parameters: &[String],
) -> Result<Postmaster, PgError> {
    require_address(instance).await?;
    let mut command = Command::new(instance.bin("postgres"));
    let data_dir = instance.data_dir();
    command.arg("-D").arg(&data_dir);
    command.arg(format!("--config-file={}", config_file.display()));
    command.args(parameters);
    set_environment(&mut command, instance);
    command.envs(postmaster::stale_pid_variable(&data_dir));
    command.stdin(instance.claim.for_server(&data_dir).await?.map_or_else(Stdio::null, Stdio::from));
    command.stderr(log.begin(&data_dir));
    let words: Vec<_> = command.get_args().map(|w| w.to_string_lossy()).collect();
    debug!("Starting postgres: {} {}", command.get_program().display(), words.join(" "));
    let spawned = tokio::task::spawn_blocking(move || spawn_detached(&mut command));
    let started = spawned.await.map_err(|e| PgError::Program(e.to_string()))?;
    let started = started.map_err(|e| PgError::Program(format!("Failed to execute postgres: {e}")))?;
    info!("postmaster pid={}", started.pid);
    let found = Postmaster { pid: started.pid, start_ticks: started.start_ticks };
    instance.postmaster.set(Some(found));
    Ok(found)
}

/// Passes on the agent's environment, without the agent's own variables.
fn set_environment(command: &mut Command, instance: &Instance) {
    let has_password = instance.replication_user().password.is_some();
    let inherited = std::env::vars_os().filter(|(name, _)| is_inherited(name, ChildKind::Server, has_password));
    command.env_clear().envs(inherited.filter_map(|(name, value)| Some((kept(name)?, value))));
    if let Some(name) = &instance.settings().postgresql.krbsrvname {
        command.env("PGKRBSRVNAME", name);
    }
}

/// The name under which a variable is passed on, or `None` to drop it. Only the agent may notify systemd.
fn kept(name: OsString) -> Option<OsString> {
    let text = name.to_string_lossy();
    if text == "NOTIFY_SOCKET" || text.starts_with("PATRONI_") || text.starts_with("KUBERNETES_") {
        return None;
    }
    if text == "MALLOC_ARENA_MAX" && std::env::var_os("PG_MALLOC_ARENA_MAX").is_some() {
        return None;
    }
    if text == "PG_MALLOC_ARENA_MAX" { Some(OsString::from("MALLOC_ARENA_MAX")) } else { Some(name) }
}

#[cfg(test)]
mod tests {
    use super::{kept, set_environment};
    use crate::clock::Clock;
    use crate::postgres::instance::Instance;
    use crate::postgres::test_settings::settings;
    use std::ffi::OsString;
    use std::sync::Arc;

    #[test]
    fn the_kerberos_service_is_handed_on() {
        for name in [None, Some("pg".to_owned())] {
            let mut settings = settings(std::path::Path::new("/data"));
            settings.postgresql.krbsrvname.clone_from(&name);
            let mut command = std::process::Command::new("true");
            set_environment(&mut command, &Instance::new(Arc::new(settings), Clock::system()));
            let handed = command.get_envs().find(|(key, _)| *key == "PGKRBSRVNAME").and_then(|(_, value)| value);
            assert_eq!(handed.map(|v| v.to_string_lossy().into_owned()), name);
        }
    }

    #[test]
    fn the_agents_own_variables_are_not_handed_on() {
        let handed = |name: &str| kept(OsString::from(name)).map(|n| n.into_string().unwrap());
        for own in ["NOTIFY_SOCKET", "PATRONI_SUPERUSER_PASSWORD", "KUBERNETES_SERVICE_HOST"] {
            assert_eq!(handed(own), None);
        }
        assert_eq!(handed("PATH").as_deref(), Some("PATH"));
        assert_eq!(handed("PG_MALLOC_ARENA_MAX").as_deref(), Some("MALLOC_ARENA_MAX"));
    }
}
