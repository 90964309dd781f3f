//! `patroni demo`: runs a complete cluster of this binary's agents on one machine, to watch and to test failures on.

mod cleaner;
mod ending;
mod error;
mod members;
mod options;
mod plan;
mod ports;
mod process;
mod programs;
mod scene;
mod screen;
mod signals;
mod workspace;
mod writer;

pub use cleaner::run as keep;
pub use ending::CLEANER_COMMAND;
pub use options::Options;

use crate::clock::Clock;
use crate::cluster::{Cluster, ClusterView};
use crate::config::CtlConfig;
use crate::ctl;
use crate::dcs::{self, Dcs};
use cleaner::Cleaner;
use error::DemoError;
use members::Members;
use plan::{LOGIN, Plan, SCOPE};
use ports::Ports;
use process::Standing;
use scene::Scene;
use screen::Screen;
use serde_json::json;
use signals::Signals;
use std::cell::RefCell;
use std::io::{self, Write};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use workspace::Workspace;
use writer::Tally;

/// The demo could not be started, or a member exited unexpectedly.
const FAILED: u8 = 1;
/// The options conflict.
const WRONG_OPTIONS: u8 = 2;
/// Refresh interval.
const PERIOD: Duration = Duration::from_millis(500);
/// Timeout of each DCS read.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the demo until it is stopped, and returns the exit code.
#[must_use]
pub fn main(options: &Options) -> u8 {
    if let Err(reason) = options.check() {
        eprintln!("error: {reason}");
        return WRONG_OPTIONS;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(DemoError::from).and_then(|runtime| runtime.block_on(run(options))) {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("patroni demo: {error}");
            FAILED
        }
    }
}

async fn run(options: &Options) -> Result<(), DemoError> {
    let mut signals = Signals::listen()?;
    let account = programs::account()?;
    let bin_dir = programs::postgres()?;
    let etcd = (options.dcs == options::StoreKind::Etcd3).then(programs::etcd).transpose()?;
    programs::try_account(account)?;
    let workspace = Workspace::make(options.dir.as_deref(), account)?;
    let mut ports = Ports::default();
    let program = std::env::current_exe()?;
    let cleaner = Cleaner::start(&program, &workspace)?;
    let mut screen = Screen::new(options.json);
    let result = match Plan::new(options, workspace.data(), bin_dir, &mut ports) {
        Err(error) => Err(error),
        Ok(plan) => tokio::select! {
            result = show(options.json, &program, &plan, &workspace, etcd.as_deref(), &mut screen) => result,
            () = signals.next() => Ok(()),
            () = time_out(options.seconds) => Ok(()),
        },
    };
    screen.close();
    // A write error is ignored, because the reader may have exited.
    screen.say("Stopping everything; press Ctrl-C to force").ok();
    let finished = cleaner::finish(&workspace, signals.next()).await;
    cleaner.dismiss()?;
    match result {
        Err(DemoError::System(error)) if error.kind() == io::ErrorKind::BrokenPipe => finished,
        result => result.and(finished),
    }
}

async fn time_out(seconds: Option<u32>) {
    match seconds {
        Some(seconds) => tokio::time::sleep(Duration::from_secs(seconds.into())).await,
        None => std::future::pending().await,
    }
}

/// Starts the cluster and displays it forever.
async fn show(
    json: bool,
    program: &Path,
    plan: &Plan,
    workspace: &Workspace,
    etcd: Option<&Path>,
    screen: &mut Screen,
) -> Result<(), DemoError> {
    screen.say(&format!("Watch it at {}/ui", first_api(plan)))?;
    screen.say(&format!("Starting a cluster of {} in {}", plan.members.len(), workspace.dir.display()))?;
    let mut members = Members::new(workspace, plan, program)?;
    members.start(etcd)?;
    let store = open_store(&workspace.dir.join(format!("{}.yml", first(plan))))?;
    let ctl = patronictl(program, workspace, plan)?;
    let (clock, tally, mut was_healthy) = (Clock::system(), RefCell::new(Tally::default()), false);
    let mut writer = pin!(async {
        match plan.connect_port {
            Some(port) => writer::run(port, &tally, &clock).await,
            None => std::future::pending().await,
        }
    });
    loop {
        for event in members.check()? {
            screen.say(&event)?;
        }
        let read = async {
            tokio::time::sleep(PERIOD).await;
            store.load(STORE_TIMEOUT).await
        };
        let cluster: Option<Cluster> = tokio::select! {
            read = read => read.ok().map(Arc::unwrap_or_clone),
            never = &mut writer, if was_healthy => match never {},
        };
        let view = cluster.as_ref().map(ClusterView::of);
        let postmasters: Vec<_> = plan.members.iter().map(|member| scene::postmaster(&member.data_dir)).collect();
        let agents = members.agents();
        let store_process = members.store();
        let scene = Scene {
            plan,
            ctl: &ctl,
            view: view.as_ref(),
            agents: &agents,
            store: store_process,
            postmasters: &postmasters,
        };
        if !was_healthy && scene.is_healthy() {
            was_healthy = true;
            if json {
                print_members(plan, &agents, &postmasters)?;
            }
            screen.say(&connections(plan, workspace, &ctl))?;
        }
        let stage = if was_healthy { None } else { scene.stage() };
        let mut table = match &cluster {
            Some(cluster) if was_healthy || !cluster.members.is_empty() => ctl::member_table(cluster, SCOPE),
            None if was_healthy => "The DCS does not respond.\n".to_owned(),
            _ => String::new(),
        };
        let hints = if was_healthy { scene.hints() } else { Vec::new() };
        if was_healthy && plan.connect_port.is_some() {
            table += &tally.borrow().line(clock.mono());
        }
        screen.show(stage, &table, &format!("{:?} {}", scene.outline(), tally.borrow().faults()), &hints)?;
    }
}

fn first(plan: &Plan) -> &str {
    plan.members.first().map_or("", |member| member.name.as_str())
}

fn first_api(plan: &Plan) -> String {
    plan.members.first().map(plan::Member::api_url).unwrap_or_default()
}

fn open_store(config: &Path) -> Result<Arc<dyn Dcs>, DemoError> {
    let failed = |error: &dyn std::fmt::Display| DemoError::Store(error.to_string());
    let config = CtlConfig::load(Some(config), Vec::new(), None, dcs::STORES).map_err(|error| failed(&error))?;
    let store = config.store.as_ref().map_err(|error| failed(error))?;
    dcs::connect_for_ctl(store, &config.namespace, SCOPE, None, Clock::system()).map_err(|error| failed(&error))
}

/// Writes a wrapper script that runs patronictl on this cluster.
fn patronictl(program: &Path, workspace: &Workspace, plan: &Plan) -> Result<String, DemoError> {
    let name = "patronictl";
    let config = workspace.dir.join(format!("{}.yml", first(plan)));
    let sibling = program.with_file_name(name);
    let tool = if sibling.exists() { sibling } else { name.into() };
    let words = [tool.to_string_lossy(), "-c".into(), config.to_string_lossy()];
    let words = words.iter().map(|word| shlex::try_quote(word)).collect::<Result<Vec<_>, _>>();
    let words = words.map_err(|error| DemoError::File(config.clone(), io::Error::other(error)))?;
    // `query` would otherwise connect as the operating system's user, which has no role.
    let text = format!("#!/bin/sh\nexport PGUSER=\"${{PGUSER:-postgres}}\"\nexec {} \"$@\"\n", words.join(" "));
    let script = workspace.write_script(name, &text)?;
    Ok(script.display().to_string())
}

fn connections(plan: &Plan, workspace: &Workspace, ctl: &str) -> String {
    let session = plan.session_url().map(|url| format!("  psql {url}  # survives a switchover\n")).unwrap_or_default();
    let url = plan.connect_port.map_or(plan.primary_url(), |port| format!("postgresql://postgres@127.0.0.1:{port}"));
    let api = first_api(plan);
    let login = if plan.has_login {
        format!("    (log in as {LOGIN}, password {LOGIN}, for the buttons)")
    } else {
        String::new()
    };
    let repo = plan.data.join("backups").display().to_string();
    let repo = shlex::try_quote(&repo).unwrap_or_default();
    format!(
        "\nConnect:\n  {api}/ui{login}\n  psql '{url}'\n{session}  {ctl} list\n  curl -s {api}/cluster\n\
         Enable backups, if pgBackRest is installed:\n  {ctl} backup enable --repo {repo}\n\
         Logs: {}/*.log. Ctrl-C stops everything.\n",
        workspace.dir.display()
    )
}

/// Prints the JSON line for `--json`.
fn print_members(plan: &Plan, agents: &[Standing], postmasters: &[Option<i32>]) -> Result<(), DemoError> {
    let members = plan.members.iter().zip(agents).zip(postmasters).map(|((member, agent), postmaster)| {
        json!({
            "name": member.name,
            "api_url": member.api_url(),
            "conn_url": member.conn_url(),
            "agent_pid": agent.pid(),
            "postmaster_pid": postmaster,
        })
    });
    let line = json!({"members": members.collect::<Vec<_>>()});
    let mut output = io::stdout().lock();
    Ok(writeln!(output, "{line}").and_then(|()| output.flush())?)
}
