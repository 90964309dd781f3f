//! Runs one row with one agent, on a new cluster.

use super::outcome::{Harm, Outcome};
use super::rows::{Row, Step, source};
use crate::common::process::{self, give_to_postgres, pg_bin};
use crate::faults::cluster::{Cluster, Make, name};
use crate::faults::kinds::Fault;
use crate::faults::net::{Cut, address};
use crate::faults::record::{Record, Reign};
use crate::faults::workload::{self, Load, Pace};
use crate::faults::{checker, store};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// A member that does not replicate this long after the last step needs an operator.
const HEALING: Duration = Duration::from_secs(120);
/// Longer than a cycle, so that a decision that is already due shows its effect.
const STABLE: Duration = Duration::from_secs(6);

pub struct Trial<'a> {
    row: &'a Row,
    cluster: Cluster,
    /// Receives the logs, however the trial ends.
    logs: PathBuf,
}

impl<'a> Trial<'a> {
    /// `program` is an agent other than this build.
    pub fn new(row: &'a Row, program: Option<PathBuf>, logs: &Path) -> Self {
        // A row's name would make the paths of the sockets too long.
        static NUMBER: AtomicUsize = AtomicUsize::new(0);
        let test = format!("compare-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        let make = Make { program, members: row.members, poll: Duration::from_secs(1), ..Make::unguarded(row.mode) };
        fs::remove_dir_all(logs).ok();
        fs::create_dir_all(logs).unwrap();
        let trial = Self { row, cluster: Cluster::without_agents(&test, make), logs: logs.to_owned() };
        fs::write(trial.cluster.dir.join("testbed.sh"), source("testbed.sh")).unwrap();
        fs::create_dir(trial.cluster.dir.join("archive")).unwrap();
        give_to_postgres(&trial.cluster.dir.join("archive"));
        (0..row.members).for_each(|node| trial.configure(node));
        trial
    }

    fn configure(&self, node: usize) {
        let dir = self.cluster.dir.join(name(node));
        let text = source("patroni.yml")
            .replace("$NAME", &name(node))
            .replace("$ADDRESS", &address(node).to_string())
            .replace("$HOME", dir.to_str().unwrap())
            .replace("$ARCHIVE", self.cluster.dir.join("archive").to_str().unwrap())
            .replace("$BIN", pg_bin().to_str().unwrap());
        let mut config = patroni::config::yaml::load(&text, "patroni.yml").unwrap();
        config["bootstrap"]["dcs"]["synchronous_mode"] = self.row.mode.setting();
        merge(&mut config["bootstrap"]["dcs"], &self.row.settings);
        fs::write(dir.join("patroni.yml"), format!("{config:#}")).unwrap();
        fs::write(dir.join("hook.sh"), source("hook.sh")).unwrap();
    }

    /// Panics if the row could not be staged.
    pub fn run(&mut self) -> Outcome {
        let row = self.row;
        // No row loses this node. An election in etcd would extend the leases.
        store::lead_at(2);
        self.script(&row.prepare);
        self.cluster.form();
        self.script("begin");
        let record = Record::new();
        let load = Load::start((0..row.members).map(|node| self.cluster.ways(node)).collect(), 1, Pace::LIGHT, &record);
        self.cluster.wait("writes", 30, || record.done_since(Duration::ZERO).len() > 3);
        let began = record.now();
        let mut victim = 0;
        row.steps.iter().for_each(|step| self.perform(step, &mut victim));
        let healed = self.wait_for_healing(&record);
        let ended = record.now();
        drop(load);

        let (done, accepted) = (record.done_since(Duration::ZERO), record.accepted_since(Duration::ZERO));
        let mut outcome = Outcome {
            downtime: checker::outage(&done, began, ended).as_secs_f64(),
            moves: checker::takeovers(&accepted).windows(2).filter(|pair| pair[0].1.node != pair[1].1.node).count(),
            ..Outcome::default()
        };
        outcome.add(Harm::Overlap, checker::overlaps(&accepted).len());
        if let Some((primary, stranded)) = healed {
            outcome.add(Harm::StrandedMembers, stranded);
            if !row.only_staged_commits {
                let found = workload::found(&self.cluster.ways(primary.node).socket).expect("the primary's rows");
                outcome.add(Harm::LostRows, checker::lost(&done, &found).len());
            }
            self.script(&format!("inspect {}", primary.node));
        } else {
            outcome.add(Harm::NoPrimary, 1);
        }
        for line in fs::read_to_string(self.cluster.dir.join("harms")).unwrap().lines() {
            let (harm, count) = line.split_once(' ').unwrap();
            outcome.add(serde_json::from_value(json!(harm)).unwrap(), count.parse().unwrap());
        }
        outcome
    }

    /// `victim` is the node of the last fault.
    fn perform(&mut self, step: &Step, victim: &mut usize) {
        let fault = |name: &str| Fault::every().find(|fault| fault.name() == name).expect("a fault of kinds.rs");
        let cluster = &mut self.cluster;
        match step {
            Step::Run(script) => self.script(script),
            Step::Inject(name) => *victim = fault(name).inject(cluster, 0),
            Step::Repair(name) => fault(name).mend(cluster, *victim),
            Step::Stop(node) => cluster.signal_agent(*node, "TERM"),
            Step::AwaitExit(node) => cluster.wait("the agent to exit", 240, || !cluster.agent_runs(*node)),
            Step::Start(node) => cluster.start_agent(*node),
            Step::PowerOff(node) => {
                cluster.network.cut(*node, Cut::Nodes);
                cluster.kill_node(*node);
            }
            Step::PowerOn(node) => Fault::PowerLost.mend(cluster, *node),
        }
    }

    /// The primary and the number of members that do not follow it. `None` if no holder of the lock commits.
    fn wait_for_healing(&self, record: &Record) -> Option<(Reign, usize)> {
        let (end, mut previous) = (Instant::now() + HEALING, None);
        loop {
            let since = record.now();
            std::thread::sleep(STABLE);
            let writer = record.done_since(since).last().map(|done| done.accepted.by);
            let primary = writer.filter(|writer| self.cluster.leader() == Some(writer.node));
            let state = primary.map(|primary| (primary, self.stranded(primary)));
            if matches!(state, Some((_, 0))) && state == previous || Instant::now() > end {
                return state;
            }
            previous = state;
        }
    }

    fn stranded(&self, primary: Reign) -> usize {
        let sql = "SELECT received_tli FROM pg_stat_wal_receiver \
            WHERE status = 'streaming' AND pg_last_xact_replay_timestamp() > now() - interval '5 s'";
        let follows = |node| workload::ask(&self.cluster.ways(node).socket, sql) == Some(primary.timeline.to_string());
        (0..self.row.members).filter(|node| *node != primary.node && !follows(*node)).count()
    }

    fn script(&self, script: &str) {
        assert!(self.succeeds(script), "{}", process::tail(&self.cluster.dir.join("testbed.log"), 3));
    }

    /// The working directory makes the cluster kill what the script leaves running.
    fn succeeds(&self, script: &str) -> bool {
        let networks: Vec<String> = (0..self.row.members).map(|node| self.cluster.network.path(node)).collect();
        let mut command = Command::new("timeout");
        command.args(["900", "bash", "-c", &format!("exec >>testbed.log 2>&1; source ./testbed.sh\n{script}")]);
        command.current_dir(&self.cluster.dir).env_clear().env("NETWORKS", networks.join(" "));
        command.env("PATH", format!("{}:{}", pg_bin().display(), std::env::var("PATH").unwrap()));
        command.env("LOGS", &self.logs);
        process::run(command).0 == 0
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        if !self.succeeds("end") {
            eprintln!("could not save the logs in {}", self.logs.display());
        }
    }
}

fn merge(base: &mut Value, additions: &Value) {
    match additions {
        Value::Null => {}
        Value::Object(map) => map.iter().for_each(|(key, value)| merge(&mut base[key], value)),
        value => *base = value.clone(),
    }
}
