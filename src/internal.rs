//! Internal modes that only the program itself starts: the guard, the release of a dead agent's leader lock, the
//! PgBouncer resumer, and the demo's cleaner.

use anyhow::Context;
use patroni::clients;
use patroni::clock::Clock;
use patroni::cluster::Revision;
use patroni::config::Config;
use patroni::config::environment::text_variables;
use patroni::config::settings::Settings;
use patroni::dcs::{self, DcsError};
use patroni::demo;
use patroni::fencing::guard::{self, GUARD_COMMAND, GuardLine, GuardProgram, GuardSpec, RELEASE_COMMAND};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The timeout per attempt, the number of attempts and the delay between them.
const RELEASE_BUDGET: Duration = Duration::from_secs(5);
const RELEASE_TRIES: usize = 3;
const BETWEEN_TRIES: Duration = Duration::from_millis(500);
/// The guard binary, in the same directory as the agent's.
const GUARD_PROGRAM: &str = "patroni-guard";

/// Runs the internal mode that the first argument names, if any.
pub fn run() -> Option<ExitCode> {
    let mut words = std::env::args_os().skip(1);
    let first = words.next()?;
    let done = if first == GUARD_COMMAND {
        guard::run(words).map_err(Into::into)
    } else if first == RELEASE_COMMAND {
        release_leader(words.next(), words.next())
    } else if first == clients::RESUMER_COMMAND {
        clients::run_resumer().map_err(Into::into)
    } else if first == demo::CLEANER_COMMAND {
        demo::keep(words).map_err(Into::into)
    } else {
        return None;
    };
    Some(match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => super::fail(&format!("{}: {error:#}", first.to_string_lossy())),
    })
}

/// Releases this version of the leader key, after its agent and PostgreSQL have exited. An agent that has restarted in
/// the meantime has written a newer version.
fn release_leader(version: Option<OsString>, config: Option<OsString>) -> anyhow::Result<()> {
    let version = version.and_then(|text| text.to_str()?.parse().ok()).context("the version of the key is missing")?;
    let config = config.map(PathBuf::from);
    let (config, _warnings) = Config::load(config.as_deref(), text_variables(), dcs::STORES)?;
    let settings = config.settings();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build()?;
    let result = runtime.block_on(async {
        let store = dcs::connect_as_deputy(&settings, Clock::system())?;
        let mut result = store.release_leader_at(Revision(version), RELEASE_BUDGET).await;
        for _ in 1..RELEASE_TRIES {
            if !matches!(result, Err(DcsError::Unreachable(_) | DcsError::Unknown(_))) {
                break;
            }
            tokio::time::sleep(BETWEEN_TRIES).await;
            result = store.release_leader_at(Revision(version), RELEASE_BUDGET).await;
        }
        match result {
            // The key has changed: another member is the leader, or this one is again.
            Err(DcsError::Conflict(_)) => Ok(()),
            other => other.context("the leader key could not be given up"),
        }
    });
    // Do not wait for a hanging name lookup.
    runtime.shutdown_background();
    result
}

/// The agent's connection to its guard.
///
/// # Errors
/// The path of this executable cannot be determined.
pub fn guard_line(
    settings: &Settings,
    configfile: Option<&Path>,
    executable: &Path,
    clock: Clock,
) -> std::io::Result<GuardLine> {
    let agent = std::env::current_exe()?;
    let program = match GuardProgram::open(&agent.with_file_name(GUARD_PROGRAM)) {
        Ok(program) => program,
        Err(error) => {
            tracing::debug!("{GUARD_PROGRAM} is not used: {error}");
            GuardProgram::open(Path::new("/proc/self/exe"))?
        }
    };
    let real = std::fs::canonicalize(executable).unwrap_or_else(|_| executable.to_owned());
    let executable = real.file_name().map_or_else(|| "postgres".to_owned(), |n| n.to_string_lossy().into_owned());
    let spec = GuardSpec {
        program,
        agent,
        config: configfile.map(Path::to_owned),
        data_dir: settings.postgresql.data_dir.clone(),
        member: format!("{}/{}", settings.scope, settings.name),
        executable,
    };
    Ok(GuardLine::new(spec, clock))
}
