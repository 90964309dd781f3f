//! An upgrade during which patronictl and one other process are killed.

use super::versions::Versions;
use super::writers::Writers;
use super::{in_background, record, succeeds, wait_in_service};
use crate::cluster::harness::Cluster;
use crate::common::process::{self, deadline};
use serde_json::json;
use std::time::{Duration, Instant};

const STEPS: [&str; 7] = ["check", "stop", "pg_upgrade", "relink", "start", "follow", "finalize"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    LeaderAgent,
    StandbyAgent,
    Dcs,
    /// The leader's agent and server, until another member has taken over.
    LeaderHost,
}

struct Trial {
    cluster: Cluster,
    versions: Versions,
}

impl Trial {
    fn new(test: &str) -> Self {
        let (mut cluster, mut versions) = Versions::install(test);
        versions.fill(&mut cluster, 3, |_, _| json!({}));
        let strict = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true});
        assert_eq!(cluster.nodes[0].send("PATCH", "/config", &strict).code, 200);
        cluster.wait("two voters", 30, || cluster.key("sync").is_some_and(|key| key.contains("postgres-1,postgres-2")));
        Self { cluster, versions }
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
            Victim::LeaderAgent | Victim::LeaderHost => leader,
            Victim::StandbyAgent if is_upgrade => 3 - leader - kept,
            Victim::StandbyAgent => kept,
        };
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
        let (writers, to) = (Writers::start(&self.cluster), self.versions.to.clone());
        self.kill_at(&["upgrade", "--to", &to, "--force"], &STEPS[step..], victim);
        let is_new = self.settle();
        let primary = &self.cluster.nodes[self.cluster.wait_leader(90)];
        writers.check(&self.cluster, primary);
        drop(writers);
        match is_new {
            true => self.versions.check(&self.cluster, primary, &to),
            false => self.versions.check_whole(&self.cluster, &self.versions.from),
        }
        is_new
    }

    fn roll_back(&mut self, victim: Option<Victim>) {
        let arguments = ["upgrade", "--rollback", "--force"];
        if let Some(victim) = victim {
            self.kill_at(&arguments, &["rollback", "follow"], victim);
        }
        if victim.is_none() || self.settle() {
            succeeds(&self.cluster, &arguments);
        }
        self.versions.check_whole(&self.cluster, &self.versions.from);
    }

    /// Upgrades for good, with a kill during `--finish`.
    fn finish(&mut self, is_new: bool, victim: Victim) {
        if !is_new {
            succeeds(&self.cluster, &["upgrade", "--to", &self.versions.to, "--force"]);
        }
        self.kill_at(&["upgrade", "--finish", "--force"], &["finish"], victim);
        assert!(self.settle());
        self.versions.check_whole(&self.cluster, &self.versions.to);
        self.versions.amcheck(&self.cluster, &self.cluster.nodes[self.cluster.wait_leader(30)]);
    }
}

#[apply(system_test)]
#[needs(TwoMajors)]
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
