//! Internal modes that only the program itself starts: the guard, the release of a dead agent's leader lock, the
//! report of a stop by the guard, the proxy, the PgBouncer resumer, and the demo's cleaner.

use anyhow::Context;
use patroni::clients;
use patroni::clock::Clock;
use patroni::cluster::Revision;
use patroni::config::Config;
use patroni::config::environment::text_variables;
use patroni::config::settings::Settings;
use patroni::dcs::{self, Dcs, DcsError, StoreEvent};
use patroni::demo;
use patroni::fencing::guard::{
    self, GUARD_COMMAND, GuardLine, GuardProgram, GuardSpec, RELEASE_COMMAND, REPORT_COMMAND,
};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The timeout per attempt, the number of attempts and the delay between them.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_TRIES: usize = 3;
const BETWEEN_TRIES: Duration = Duration::from_millis(500);
/// How long the report of a stop waits for an unreachable DCS.
const REPORT_TIMEOUT: Duration = Duration::from_mins(1);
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
    } else if first == REPORT_COMMAND {
        report_fencing(words.next())
    } else if first == clients::PROXY_COMMAND {
        clients::run_proxy(&words.next().unwrap_or_default().to_string_lossy()).map_err(Into::into)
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
    as_deputy(config, async |store, _| {
        let mut result = store.release_leader_at(Revision(version), RELEASE_TIMEOUT).await;
        for _ in 1..RELEASE_TRIES {
            if !matches!(result, Err(DcsError::Unreachable(_) | DcsError::Unknown(_))) {
                break;
            }
            tokio::time::sleep(BETWEEN_TRIES).await;
            result = store.release_leader_at(Revision(version), RELEASE_TIMEOUT).await;
        }
        match result {
            // The key has changed: another member is the leader, or this one is again.
            Err(DcsError::Conflict(_)) => Ok(()),
            other => other.context("the leader key could not be given up"),
        }
    })
}

fn report_fencing(config: Option<OsString>) -> anyhow::Result<()> {
    as_deputy(config, async |store, member| {
        let report = async {
            // The event refers to the member's pod, which must be read first.
            while store.load_now(RELEASE_TIMEOUT).await.is_err() {
                tokio::time::sleep(BETWEEN_TRIES).await;
            }
            let message = format!("the guard of {member} has stopped PostgreSQL: its agent is frozen or has exited");
            store.report(&StoreEvent { reason: "Fenced", is_warning: true, message });
            store.flush_reports().await;
        };
        tokio::time::timeout(REPORT_TIMEOUT, report).await.context("the event could not be written")
    })
}

/// Runs `work` with a client of the DCS and the name of the member.
fn as_deputy(
    config: Option<OsString>,
    work: impl AsyncFnOnce(&dyn Dcs, &str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let config = config.map(PathBuf::from);
    let (config, _warnings) = Config::load(config.as_deref(), text_variables(), dcs::STORES)?;
    let settings = config.settings();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build()?;
    let result = runtime.block_on(async {
        let store = dcs::connect_as_deputy(&settings, Clock::system())?;
        work(&*store, &settings.name).await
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
        has_events: settings.store.name() == "kubernetes",
    };
    Ok(GuardLine::new(spec, clock))
}
