//! An upgrade during which patronictl and one other process are killed, or hosts lose their power.

use super::versions::Versions;
use super::{check_rows, in_background, record, start_writers, succeeds, wait_in_service};
use crate::cluster::harness::Cluster;
use crate::cluster::harness::power::{Host, Loss};
use crate::common::process::{self, deadline};
use serde_json::json;
use std::time::{Duration, Instant};

const STEPS: [&str; 7] = ["check", "stop", "pg_upgrade", "relink", "start", "follow", "finalize"];
const ROLLBACK_STEPS: [&str; 4] = ["rollback", "follow", "finalize", "finish"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    LeaderAgent,
    StandbyAgent,
    Dcs,
    /// The leader's agent and server, until another member has taken over.
    LeaderHost,
    /// These hosts lose their power and start again at once.
    LeaderPower,
    StandbyPower,
    AllPower,
}

struct Trial {
    /// Empty unless the power is to be cut.
    hosts: Vec<Host>,
    cuts: usize,
    cluster: Cluster,
    versions: Versions,
}

impl Trial {
    fn new(test: &str) -> Self {
        Self::with_hosts(test, 0)
    }

    fn with_hosts(test: &str, count: usize) -> Self {
        let (mut cluster, mut versions) = Versions::install(test);
        let hosts: Vec<Host> = (0..count).map(|number| Host::with_writable_parent(&mut cluster, number)).collect();
        versions.fill(&mut cluster, 3, |_, number| hosts.get(number).map_or(json!({}), Host::config));
        let strict = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true});
        assert_eq!(cluster.nodes[0].send("PATCH", "/config", &strict).code, 200);
        cluster.wait("two voters", 30, || cluster.key("sync").is_some_and(|key| key.contains("postgres-1,postgres-2")));
        Self { hosts, cuts: 0, cluster, versions }
    }

    fn cut_power(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| Host::halt(&self.cluster.nodes[*node]));
        for &node in nodes {
            self.cuts += 1;
            let loss = if self.cuts.is_multiple_of(3) { Loss::Everything } else { Loss::Contents };
            self.hosts[node].cut(&mut self.cluster.nodes[node], loss);
        }
        nodes.iter().for_each(|node| self.cluster.nodes[*node].start_in_container());
    }

    fn node(&self, name: &serde_json::Value) -> usize {
        self.cluster.nodes.iter().position(|node| *name == node.name).unwrap()
    }

    /// Runs patronictl until the operation has reached one of the steps, and kills it and the victim.
    fn kill_at(&mut self, arguments: &[&str], steps: &[&str], victim: Victim) {
        let (before, end) = (record(&self.cluster), deadline(180));
        let patronictl = in_background(&self.cluster, arguments);
        let seen = loop {
            let now = record(&self.cluster);
            if now != before
                && (steps.iter().any(|step| now["step"] == *step) || now["state"] != "running" || now["step"] == "wait")
            {
                break now;
            }
            assert!(
                Instant::now() < end,
                "{now}\n{}\n{}",
                process::tail(&self.cluster.dir.join("patronictl.log"), 20),
                self.cluster.logs()
            );
            std::thread::sleep(Duration::from_millis(10));
        };
        drop(patronictl);
        eprintln!("killing {victim:?} at {}", seen["step"]);
        let (leader, kept) = (self.node(&seen["leader"]), self.node(&seen["kept"]));
        let is_upgrade = arguments.contains(&"--to");
        let node = match victim {
            Victim::Dcs => {
                self.cluster.kill_store();
                std::thread::sleep(Duration::from_secs(2));
                return self.cluster.store.start_again();
            }
            Victim::AllPower => return self.cut_power(&[0, 1, 2]),
            Victim::LeaderAgent | Victim::LeaderHost | Victim::LeaderPower => leader,
            Victim::StandbyAgent | Victim::StandbyPower if is_upgrade => 3 - leader - kept,
            Victim::StandbyAgent | Victim::StandbyPower => kept,
        };
        if matches!(victim, Victim::LeaderPower | Victim::StandbyPower) {
            return self.cut_power(&[node]);
        }
        self.cluster.nodes[node].kill_agent();
        if victim == Victim::LeaderHost {
            self.cluster.nodes[node].postmaster().into_iter().for_each(|pid| process::kill("KILL", pid));
            self.cluster.wait_other_leader(node, 120);
        }
        self.cluster.nodes[node].start();
    }

    /// Waits until the operation has ended or waits for the operator. Returns whether the cluster runs the new version.
    fn settle(&self) -> bool {
        let mut now = json!(null);
        self.cluster.wait("the end of the operation", 180, || {
            now = record(&self.cluster);
            !now.is_null() && (now["state"] != "running" || now["step"] == "wait")
        });
        eprintln!("  {} {} {} {}", now["state"], now["step"], now["direction"], now["error"]);
        now["direction"] == "forward"
    }

    /// Returns whether the cluster runs the new version afterwards. No acknowledged row may be lost in either case.
    fn upgrade(&mut self, step: usize, victim: Victim) -> bool {
        wait_in_service(&self.cluster);
        let (writers, to) = (start_writers(&self.cluster), self.versions.to.clone());
        self.kill_at(&["upgrade", "--to", &to, "--force"], &STEPS[step..], victim);
        let is_new = self.settle();
        let primary = &self.cluster.nodes[self.cluster.wait_leader(90)];
        check_rows(&self.cluster, &writers, primary);
        drop(writers);
        match is_new {
            true => self.versions.check(&self.cluster, primary, &to),
            false => self.versions.check_healthy(&self.cluster, &self.versions.from),
        }
        is_new
    }

    fn roll_back(&mut self, victim: Option<Victim>) {
        self.roll_back_from(0, victim);
    }

    fn roll_back_from(&mut self, step: usize, victim: Option<Victim>) {
        let arguments = ["upgrade", "--rollback", "--force"];
        if let Some(victim) = victim {
            self.kill_at(&arguments, &ROLLBACK_STEPS[step..], victim);
        }
        if victim.is_none() || self.settle() {
            succeeds(&self.cluster, &arguments);
        }
        self.versions.check_healthy(&self.cluster, &self.versions.from);
    }

    /// Upgrades for good, with a kill during `--finish`.
    fn finish(&mut self, is_new: bool, victim: Victim) {
        if !is_new {
            succeeds(&self.cluster, &["upgrade", "--to", &self.versions.to, "--force"]);
        }
        self.kill_at(&["upgrade", "--finish", "--force"], &["finish"], victim);
        assert!(self.settle());
        self.versions.check_healthy(&self.cluster, &self.versions.to);
        self.versions.amcheck(&self.cluster, &self.cluster.nodes[self.cluster.wait_leader(30)]);
    }
}

#[apply(system_test)]
#[needs(Full, TwoMajors)]
fn an_upgrade_survives_a_few_kills() {
    let mut trial = Trial::new("kills");
    if trial.upgrade(2, Victim::LeaderAgent) {
        trial.roll_back(None);
    }
    let is_new = trial.upgrade(3, Victim::Dcs);
    trial.finish(is_new, Victim::StandbyAgent);
}

fn at_every_step(test: &str, victim: Victim) {
    let mut trial = Trial::new(test);
    let mut kills_rollback = Some(victim).filter(|victim| *victim != Victim::LeaderHost);
    for step in 0..STEPS.len() - 1 {
        if trial.upgrade(step, victim) {
            trial.roll_back(kills_rollback.take());
        }
    }
    let is_new = trial.upgrade(STEPS.len() - 1, victim);
    trial.finish(is_new, victim);
}

#[apply(system_test)]
#[needs(Full, TwoMajors)]
fn the_leaders_agent_is_killed_at_every_step() {
    at_every_step("kills-leader", Victim::LeaderAgent);
}

#[apply(system_test)]
#[needs(Full, TwoMajors)]
fn a_standbys_agent_is_killed_at_every_step() {
    at_every_step("kills-standby", Victim::StandbyAgent);
}

#[apply(system_test)]
#[needs(Full, TwoMajors)]
fn the_dcs_is_killed_at_every_step() {
    at_every_step("kills-dcs", Victim::Dcs);
}

#[apply(system_test)]
#[needs(Full, TwoMajors)]
fn the_leaders_host_is_lost_at_every_step() {
    at_every_step("kills-host", Victim::LeaderHost);
}

#[apply(system_test)]
#[needs(TwoMajors, LoopDevices)]
fn the_result_of_pg_upgrade_survives_a_power_cut() {
    let (mut cluster, mut versions) = Versions::install("power-upgrade");
    let host = Host::with_writable_parent(&mut cluster, 0);
    versions.fill(&mut cluster, 1, |_, _| host.config());
    versions.wrap(&cluster, "pg_upgrade", "exec $real --no-sync \"$@\"");
    let _patronictl = in_background(&cluster, &["upgrade", "--to", &versions.to, "--force"]);
    let version = || std::fs::read_to_string(cluster.nodes[0].data_dir.join("PG_VERSION")).unwrap_or_default();
    cluster.wait("the new files to be in place", 180, || version().trim() == versions.to);
    host.cut(&mut cluster.nodes[0], Loss::Contents);
    cluster.nodes[0].start_in_container();
    let trial = Trial { hosts: vec![host], cuts: 1, cluster, versions };
    let major = if trial.settle() { &trial.versions.to } else { &trial.versions.from };
    trial.versions.check(&trial.cluster, &trial.cluster.nodes[trial.cluster.wait_leader(90)], major);
}

/// The cuts at every step come at its beginning. This one comes when the files are linked.
#[apply(system_test)]
#[needs(Full, TwoMajors, LoopDevices)]
fn a_power_cut_during_pg_upgrade_is_reverted() {
    let (mut cluster, mut versions) = Versions::install("power-revert");
    let host = Host::with_writable_parent(&mut cluster, 0);
    versions.fill(&mut cluster, 1, |_, _| host.config());
    let linked = cluster.dir.join("linked");
    let stall = format!("case \"$*\" in *pgsql_tmp/old*) touch {}; sleep 600;; esac", linked.display());
    versions.wrap(&cluster, "pg_upgrade", &format!("$real --no-sync \"$@\" || exit\n{stall}"));
    let mut trial = Trial { hosts: vec![host], cuts: 0, cluster, versions };
    for loss in [Loss::Contents, Loss::Everything] {
        let _patronictl = in_background(&trial.cluster, &["upgrade", "--to", &trial.versions.to, "--force"]);
        trial.cluster.wait("pg_upgrade to link the files", 180, || std::fs::remove_file(&linked).is_ok());
        trial.hosts[0].cut(&mut trial.cluster.nodes[0], loss);
        trial.cluster.nodes[0].start_in_container();
        assert!(!trial.settle());
        trial.versions.check_healthy(&trial.cluster, &trial.versions.from);
    }
}

fn power_cut_at_every_step(test: &str, victim: Victim) {
    let mut trial = Trial::with_hosts(test, 3);
    let mut rollback_steps = 0..ROLLBACK_STEPS.len();
    for step in 0..STEPS.len() {
        if trial.upgrade(step, victim) {
            trial.roll_back_from(rollback_steps.next().unwrap_or(0), Some(victim));
        }
    }
    for step in rollback_steps {
        succeeds(&trial.cluster, &["upgrade", "--to", &trial.versions.to, "--force"]);
        trial.roll_back_from(step, Some(victim));
    }
    trial.finish(false, victim);
}

#[apply(system_test)]
#[needs(Full, TwoMajors, LoopDevices)]
fn the_leader_loses_power_at_every_step() {
    power_cut_at_every_step("power-leader", Victim::LeaderPower);
}

#[apply(system_test)]
#[needs(Full, TwoMajors, LoopDevices)]
fn a_standby_loses_power_at_every_step() {
    power_cut_at_every_step("power-standby", Victim::StandbyPower);
}

#[apply(system_test)]
#[needs(Full, TwoMajors, LoopDevices)]
fn all_hosts_lose_power_at_every_step() {
    power_cut_at_every_step("power-all", Victim::AllPower);
}
