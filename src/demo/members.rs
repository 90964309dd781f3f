//! Starts and supervises all processes of a demo.

use super::ending::{CONTROLLER, GUARD};
use super::error::DemoError;
use super::plan::{Member, Plan, Store};
use super::process::{Process, Standing};
use super::workspace::Workspace;
use crate::clock::Clock;
use crate::config::yaml;
use std::path::{Path, PathBuf};

pub struct Members<'a> {
    pub workspace: &'a Workspace,
    pub plan: &'a Plan,
    clock: Clock,
    agents: Vec<Process>,
    /// An etcd, or an embedded store node without PostgreSQL.
    store: Option<Process>,
    connect: Option<Process>,
    /// This binary at its original path, next to the other binaries.
    original: PathBuf,
    /// The binary that the agents run, which may be a copy.
    program: PathBuf,
}

impl<'a> Members<'a> {
    /// Starts nothing yet. `program` is this binary, which is also the agent.
    ///
    /// # Errors
    /// The binary cannot be copied to the workspace.
    pub fn new(workspace: &'a Workspace, plan: &'a Plan, program: &Path) -> Result<Self, DemoError> {
        let guard = program.with_file_name(GUARD);
        if guard.exists() {
            workspace.program(&guard)?;
        }
        let (original, program) = (program.to_owned(), workspace.program(program)?);
        Ok(Self {
            workspace,
            plan,
            clock: Clock::system(),
            agents: Vec::new(),
            store: None,
            connect: None,
            original,
            program,
        })
    }

    /// Writes all configurations and starts all processes. On failure the caller must stop those already started.
    ///
    /// # Errors
    /// A file cannot be written, or a process cannot be started.
    pub fn start(&mut self, etcd: Option<&Path>) -> Result<(), DemoError> {
        if let (Store::Etcd(client, peer), Some(etcd)) = (&self.plan.store, etcd) {
            let words = etcd_arguments(&self.plan.data, *client, *peer);
            self.store = Some(Process::start("etcd", etcd, words, self.workspace)?);
        }
        if let Some(config) = self.plan.witness() {
            let name = CONTROLLER;
            let program = self.workspace.program(&self.original.with_file_name(name))?;
            let file = self.workspace.write(&format!("{name}.yml"), &yaml::dump(&config, false))?;
            self.store = Some(Process::start(name, &program, vec![text(&file)], self.workspace)?);
        }
        for (number, member) in self.plan.members.iter().enumerate() {
            let config = yaml::dump(&self.plan.configuration(number, member), false);
            let file = self.workspace.write(&format!("{}.yml", member.name), &config)?;
            self.agents.push(Process::start(&member.name, &self.program, vec![text(&file)], self.workspace)?);
        }
        if let Some(port) = self.plan.connect_port {
            let members = Vec::from_iter(self.plan.members.iter().map(Member::api_url)).join(",");
            let words = ["connect", &members, "--listen", &port.to_string(), "--state-dir", &text(&self.plan.data)];
            self.connect =
                Some(Process::start("connect", &self.program, words.map(str::to_owned).into(), self.workspace)?);
        }
        Ok(())
    }

    /// Checks all processes, and restarts killed ones after a delay. Returns messages about the changes.
    ///
    /// # Errors
    /// A process has exited unexpectedly.
    pub fn check(&mut self) -> Result<Vec<String>, DemoError> {
        let mut events = Vec::new();
        for process in self.agents.iter_mut().chain(&mut self.store).chain(&mut self.connect) {
            if process.check(&self.clock)? {
                events.push(format!("{} was stopped", process.name));
            }
            if process.revive(&self.clock, self.workspace)? {
                events.push(format!("Restarted {}", process.name));
            }
        }
        Ok(events)
    }

    /// The state of each agent, in member order.
    #[must_use]
    pub fn agents(&self) -> Vec<Standing> {
        self.agents.iter().map(|agent| agent.standing(&self.clock)).collect()
    }

    /// The separate DCS process, if any.
    #[must_use]
    pub fn store(&self) -> Option<(&str, Standing)> {
        self.store.as_ref().map(|store| (store.name.as_str(), store.standing(&self.clock)))
    }
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

fn etcd_arguments(data: &Path, client: u16, peer: u16) -> Vec<String> {
    let url = |port| format!("http://127.0.0.1:{port}");
    [
        ("name", "demo".to_owned()),
        ("log-level", "warn".to_owned()),
        ("data-dir", text(&data.join("etcd"))),
        ("listen-client-urls", url(client)),
        ("advertise-client-urls", url(client)),
        ("listen-peer-urls", url(peer)),
        ("initial-advertise-peer-urls", url(peer)),
        ("initial-cluster", format!("demo={}", url(peer))),
    ]
    .into_iter()
    .flat_map(|(name, value)| [format!("--{name}"), value])
    .collect()
}
