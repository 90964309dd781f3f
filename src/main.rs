//! The agent binary: parses arguments and wires the components together. It contains no HA logic.

mod internal;

use anyhow::Context;
use clap::{ArgAction, Parser};
use patroni::actors::journal::replay;
use patroni::actors::journal::{DIRECTORY_VARIABLE, Journal};
use patroni::actors::lifecycle::{Blueprint, run};
use patroni::actors::membership;
use patroni::actors::peers::http;
use patroni::actors::rest::server;
use patroni::clients::connect::ConnectArguments;
use patroni::clock::Clock;
use patroni::config::Config;
use patroni::config::environment::text_variables;
use patroni::dcs::measured::Measured;
use patroni::fencing::Fence;
use patroni::fencing::guard::Guarded;
use patroni::logging::{self, Logging};
use patroni::membership::{Stage, State};
use patroni::{OWN_VERSION, PATRONI_VERSION, dcs, demo, ha, postgres, setup, sys};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The exit code for startup errors: configuration, member name, system identifier and so on.
const FAILED: u8 = 1;
/// The time allowed for flushing the log.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);
/// The time allowed for the embedded store's node to close its files.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The exit code of `replay` if a decision differs from the recorded one.
const DIFFERENT: u8 = 3;
/// Threads for files and name lookups, which may block.
const BLOCKING_THREADS: usize = 4;

/// Each command has a parser of its own, so clap cannot list them.
const COMMANDS: &str = "\
Get started:
  demo                  Run a whole cluster on this machine
  init                  Create a cluster with this host as its first member
  join                  Add this host to a cluster that init created
  connect               Run a proxy to the cluster on the application's host

Change this host or its cluster:
  set-address           Give this host a new address
  set-session-port      Open a port whose sessions survive a switchover
  set-tls-files         Use your own certificate files from other paths
  set-unlisted-clients  Set how strictly the proxy applies pg_hba
  set-vip               Give the cluster a virtual IP address

Repair a host:
  recover               Continue on this host after the loss of the majority
  leave                 Reset a removed host, so that it can join again

Check and debug:
  health                Check that the local agent is alive
  test-webhook          Send a test message to the webhook
  replay                Run recorded cycles through the HA rules again

Helpers for services and scripts:
  vip                   Run the service for the virtual IP address
  rollout               Replace the outdated pods of a cluster on Kubernetes
  aws                   Tag the EC2 instance with its role, as a callback
  barman                Restore from Barman, or switch its configuration
  wale_restore          Create a standby from a WAL-E backup

Each command has a --help. Without a command, patroni runs the agent.";

#[derive(Parser)]
#[command(name = "patroni", about = "High-availability agent for PostgreSQL", disable_version_flag = true)]
#[command(infer_long_args = true, max_term_width = 80)]
#[command(override_usage = "patroni [OPTIONS] [CONFIGFILE]\n       patroni <COMMAND>", after_help = COMMANDS)]
#[command(help_template = "{about}\n\n{usage-heading} {usage}{after-help}\n\n{all-args}")]
struct Arguments {
    /// YAML file or directory of YAML files. Default: the YAML in PATRONI_CONFIGURATION, then the PATRONI_* variables
    configfile: Option<PathBuf>,
    /// Print the Patroni version that this program is compatible with, and exit
    #[arg(long)]
    version: bool,
    /// Print the version of this implementation, and exit
    #[arg(long)]
    build_version: bool,
    /// Check the configuration and report its problems, without starting the agent
    #[arg(long, group = "mode")]
    validate_config: bool,
    /// Write a starter configuration for a new cluster to CONFIGFILE or standard output
    #[arg(long, group = "mode")]
    generate_sample_config: bool,
    /// Write a configuration that matches a running PostgreSQL server to CONFIGFILE or standard output
    #[arg(long, group = "mode")]
    generate_config: bool,
    /// With --generate-config: how to connect to the server as a superuser. Default: the PG* variables
    #[arg(long)]
    dsn: Option<String>,
    /// With --validate-config: do not report listen ports that another process has open
    #[arg(short, long, action = ArgAction::SetTrue)]
    ignore_listen_port: bool,
    /// With --validate-config: print the merged result of the files and the environment
    #[arg(short, long, action = ArgAction::SetTrue)]
    print: bool,
}

/// Run the cycles in a journal through the HA rules again and compare the decisions.
#[derive(Parser)]
#[command(name = "patroni replay", bin_name = "patroni replay", max_term_width = 80)]
struct ReplayArguments {
    /// Journal file (JSON lines) from PATRONI_JOURNAL_DIR
    file: PathBuf,
    /// Show only this cycle, with all its actions
    #[arg(long)]
    cycle: Option<u64>,
}

/// Check that the local agent is alive. Exits with 0 if its /liveness endpoint returns 200.
#[derive(Parser)]
#[command(name = "patroni health", bin_name = "patroni health", max_term_width = 80)]
struct HealthArguments {
    /// The configuration that the agent was started with
    configfile: Option<PathBuf>,
}

fn main() -> ExitCode {
    // First, so that a guard allocates nothing that it does not need.
    if let Some(code) = internal::run() {
        return code;
    }
    if let Some(code) = setup::companions::run(std::env::args_os()) {
        return ExitCode::from(code);
    }
    let first = std::env::args_os().nth(1).unwrap_or_default();
    if first == "replay" {
        return run_replay(&ReplayArguments::parse_from(std::env::args_os().skip(1)));
    }
    if first == "demo" {
        return ExitCode::from(demo::main(&demo::Options::parse_from(std::env::args_os().skip(1))));
    }
    if first == "init" {
        return ExitCode::from(setup::host::init(&setup::host::InitArguments::parse_from(std::env::args_os().skip(1))));
    }
    if first == "join" {
        return ExitCode::from(setup::host::join(&setup::host::JoinArguments::parse_from(std::env::args_os().skip(1))));
    }
    if first == "connect" {
        return ExitCode::from(setup::host::connect(&ConnectArguments::parse_from(std::env::args_os().skip(1))));
    }
    if first == "recover"
        || first == "set-address"
        || first == "set-vip"
        || first == "set-session-port"
        || first == "set-tls-files"
        || first == "set-unlisted-clients"
        || first == "leave"
    {
        return ExitCode::from(setup::host::repair::Repair::parse().run());
    }
    if first == "vip" {
        return ExitCode::from(patroni::actors::vip::VipArguments::parse_from(std::env::args_os().skip(1)).run());
    }
    if first == "test-webhook" {
        return ExitCode::from(patroni::actors::incidents::WebhookTest::parse_from(std::env::args_os().skip(1)).run());
    }
    if first == "rollout" {
        return rollout();
    }
    if first == "health" {
        let arguments = HealthArguments::parse_from(std::env::args_os().skip(1));
        return ExitCode::from(setup::health(arguments.configfile.as_deref(), text_variables()));
    }
    // Before any thread is started, and before a SIGHUP can arrive.
    if let Err(error) = sys::hangup::hold() {
        return fail(&format!("signals cannot be handled: {error}"));
    }
    let arguments = Arguments::parse();
    if arguments.version {
        println!("patroni {PATRONI_VERSION}");
        return ExitCode::SUCCESS;
    }
    if arguments.build_version {
        println!("patroni {OWN_VERSION} in Rust, behaving as Patroni {PATRONI_VERSION}");
        return ExitCode::SUCCESS;
    }
    if let Some(code) = beside_the_agent(&arguments) {
        return ExitCode::from(code);
    }
    // Before any thread is started.
    match sys::init::run_as_pid_1() {
        Ok(Some(code)) => return ExitCode::from(code),
        Ok(None) => {}
        Err(error) => return fail(&format!("the agent cannot be started as PID 1: {error}")),
    }
    run_agent(arguments.configfile.as_deref())
}

/// Validates or generates a configuration, if requested, and returns the exit code.
fn beside_the_agent(arguments: &Arguments) -> Option<u8> {
    let file = arguments.configfile.as_deref();
    for (given, name, owner) in [
        (arguments.ignore_listen_port && !arguments.validate_config, "--ignore-listen-port", "--validate-config"),
        (arguments.print && !arguments.validate_config, "--print", "--validate-config"),
        (arguments.dsn.is_some() && !arguments.generate_config, "--dsn", "--generate-config"),
    ] {
        if given {
            eprintln!("warning: {name} has no effect without {owner}");
        }
    }
    if arguments.validate_config {
        return Some(setup::validate_config(file, text_variables(), arguments.ignore_listen_port, arguments.print));
    }
    if arguments.generate_sample_config {
        return Some(setup::generate_sample_config(file, text_variables()));
    }
    if arguments.generate_config {
        return Some(setup::generate_config(file, text_variables(), arguments.dsn.as_deref()));
    }
    None
}

fn rollout() -> ExitCode {
    let arguments = dcs::kubernetes::Rollout::parse_from(std::env::args_os().skip(1));
    let ended = arguments.run(
        |state| eprintln!("{state}"),
        |release, stored, now| {
            patroni::membership::chart_tls::files(release, stored, now).map_err(std::io::Error::other)
        },
    );
    match ended {
        Ok(output) => {
            output.iter().for_each(|line| println!("{line}"));
            ExitCode::SUCCESS
        }
        Err(error) => fail(&error.to_string()),
    }
}

fn fail(reason: &str) -> ExitCode {
    eprintln!("{reason}");
    ExitCode::from(FAILED)
}

fn run_replay(arguments: &ReplayArguments) -> ExitCode {
    let file = match std::fs::File::open(&arguments.file) {
        Ok(file) => BufReader::new(file),
        Err(error) => return fail(&format!("{}: {error}", arguments.file.display())),
    };
    match replay::replay(file, arguments.cycle, ha::decide, &mut std::io::stdout().lock()) {
        Ok(sum) => {
            println!("{} cycles, {} different, {} unreadable lines", sum.cycles, sum.different, sum.unreadable);
            ExitCode::from(if sum.different > 0 || sum.unreadable > 0 { DIFFERENT } else { 0 })
        }
        // A closed pipe is not an error.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => fail(&format!("{}: {error}", arguments.file.display())),
    }
}

fn run_agent(configfile: Option<&Path>) -> ExitCode {
    sys::shortage::reserve_memory();
    let log = match logging::init(Clock::system()) {
        Ok(log) => log,
        Err(error) => return fail(&error.to_string()),
    };
    log.catch_panics();
    let _lock = match configfile.map(setup::host::repair::admit_agent).transpose() {
        Ok(lock) => lock,
        Err(reason) => return fail(&format!("{reason:#}")),
    };
    if let Some(code) = configfile.and_then(|path| instead_of_agent(path, &log)) {
        return code;
    }
    let (config, warnings) = match Config::load(configfile, text_variables(), dcs::STORES) {
        Ok(loaded) => loaded,
        Err(error) => return fail(&error.to_string()),
    };
    if let Err(error) = log.configure(&config.settings().log).and_then(|()| log.start()) {
        return fail(&error.to_string());
    }
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    if let Err(error) = sys::notify::connect() {
        tracing::warn!("the service manager cannot be notified: {error}");
    }
    let code = match run_system(config, configfile, &log) {
        Ok(code) => u8::try_from(code).unwrap_or(FAILED),
        Err(error) => {
            tracing::error!(target: "patroni.__main__", critical = true, "{error}");
            FAILED
        }
    };
    dcs::end(STORE_TIMEOUT);
    match log.shutdown(LOG_TIMEOUT) {
        Ok(()) => ExitCode::from(code),
        Err(error) => {
            say_without_waiting(error.to_string());
            ExitCode::from(logging::BROKEN_EXIT_CODE)
        }
    }
}

/// For a host that `init` or `join` set up: the exit code, if it is a witness or was removed.
fn instead_of_agent(path: &Path, log: &Logging) -> Option<ExitCode> {
    let dir = patroni::config::membership::directory(path)?;
    let failed = |error: &dyn std::fmt::Display| eprintln!("warning: {error}");
    // The agent can run with the files that it has, for example on a full disk.
    let prepared = membership::prepare(&dir, &Clock::system()).inspect_err(|error| failed(error));
    let state = prepared.or_else(|_| State::require(&dir)).ok()?;
    let is_witness = state.entry().is_ok_and(|entry| entry.is_witness());
    if state.stage != Stage::Removed && !is_witness {
        return None;
    }
    sys::notify::connect().unwrap_or_else(|error| failed(&error));
    if state.stage == Stage::Removed {
        eprintln!("This host was removed from {}. Run `patroni leave`.", state.scope);
        // Otherwise systemd would restart the service forever.
        sys::notify::ready();
        return Some(ExitCode::SUCCESS);
    }
    let ended = membership::witness::run(path, &dir, &state.scope, log);
    log.shutdown(LOG_TIMEOUT).unwrap_or_else(|error| say_without_waiting(error.to_string()));
    Some(ended.map_or_else(|error| fail(&error.to_string()), |()| ExitCode::SUCCESS))
}

/// Prints with a timeout, because the log may be stuck on standard error.
fn say_without_waiting(text: String) {
    let (done, finished) = std::sync::mpsc::channel();
    let speaker = std::thread::Builder::new().spawn(move || {
        eprintln!("{text}");
        // The caller may have timed out.
        let _ = done.send(());
    });
    if speaker.is_ok() {
        // The process exits whether or not the message was written.
        let _ = finished.recv_timeout(Duration::from_secs(1));
    }
}

/// Runs the agent on this thread and returns its exit code.
fn run_system(config: Config, configfile: Option<&Path>, log: &Logging) -> anyhow::Result<i32> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.max_blocking_threads(BLOCKING_THREADS);
    sys::raise_priority();
    builder.on_thread_start(sys::raise_priority);
    // Never dropped: dropping would wait for threads that a name lookup or a dead disk may block forever.
    let runtime: &'static tokio::runtime::Runtime = Box::leak(Box::new(sys::shortage::runtime(&mut builder)?));
    let system = actix::System::with_tokio_rt(|| runtime);
    let blueprint = blueprint(config, configfile, log)?;
    let ended = system.block_on(run(blueprint));
    if ended.is_err() {
        // Dropping an actor that has not run yet would start it, without a runtime.
        std::mem::forget(system);
    }
    Ok(ended?)
}

/// The production implementations of the agent's components.
fn blueprint(mut config: Config, configfile: Option<&Path>, log: &Logging) -> anyhow::Result<Blueprint> {
    let clock = Clock::system();
    if let Err(error) = patroni::postgres::data_dir::config_cache::restore(&mut config) {
        tracing::error!(target: "patroni.config", "Exception when loading file: {error}");
    }
    let settings = config.settings();
    patroni::api::own_metrics::install(&settings.scope, &settings.name)?;
    let store_clock = clock.clone();
    let journal = match std::env::var_os(DIRECTORY_VARIABLE).map(PathBuf::from) {
        Some(directory) => Journal::in_directory(&directory)
            .with_context(|| format!("{DIRECTORY_VARIABLE}={}", directory.display()))?,
        None => Journal::in_memory(),
    };
    let (queue, follower) = (log.clone(), log.clone());
    let mut server = postgres::Server::new(settings.clone(), clock.clone());
    server.check_files_of(config.clone());
    let guard = internal::guard_line(&settings, configfile, &server.instance.bin("postgres"), clock.clone())?;
    Ok(Blueprint {
        clock: clock.clone(),
        decide: ha::decide,
        config: Box::new(config),
        control: Rc::new(server),
        store: Arc::new(move |settings| {
            let store = dcs::connect(settings, store_clock.clone()).map_err(|error| error.to_string())?;
            Ok(Arc::new(Measured::new(store, store_clock.clone())))
        }),
        transport: http::transport,
        rest: server::start,
        fence: Box::new(Guarded::new(Fence::start()?, guard.clone())),
        guard,
        journal,
        log_queue: Arc::new(move || (queue.queue_size(), queue.records_lost())),
        local_change: Box::new(move |settings| {
            if let Err(error) = follower.configure(&settings.log) {
                tracing::error!("The log settings were not changed: {error}");
            }
        }),
    })
}
