//! A switch between two clusters during which patronictl and one other process are killed, or their link is cut.

use super::in_background;
use super::switch::{SCOPES, fill, key, wait_healthy};
use super::{check_rows, start_writers};
use crate::cluster::harness::{Cluster, Node, Way};
use crate::common::process::{self, deadline};
use crate::common::writers::Writers;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The steps in their order, each with its side: 0 is the source.
const STEPS: [(usize, &str); 8] = [
    (1, "prepare"),
    (0, "checkpoint"),
    (0, "ready"),
    (1, "hold"),
    (0, "stop"),
    (0, "stopped"),
    (1, "promote"),
    (0, "follow"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    /// The agent of the leader of this side.
    Agent(usize),
    /// Its server too.
    Host(usize),
    Dcs,
}

/// The forwarders through which the other cluster reaches a member.
struct Link {
    server: Way,
    api: Way,
}

impl Link {
    fn to(node: &Node) -> Self {
        Self { server: Way::to(node.pg_port), api: Way::to(node.api_port) }
    }

    fn address(&self) -> Value {
        json!({"host": "127.0.0.1", "port": self.server.port, "api_url": format!("http://127.0.0.1:{}", self.api.port)})
    }
}

struct Trial {
    cluster: Cluster,
    /// The cluster that has the primary.
    source: usize,
    links: Vec<Link>,
    writers: Writers,
}

impl Trial {
    fn new(test: &str) -> Self {
        let mut cluster = Cluster::new(test);
        let mut links = Vec::new();
        fill(&mut cluster, |cluster, number| {
            let mut dcs = json!({"synchronous_mode": true, "primary_start_timeout": 30});
            links.extend(cluster.nodes.last().map(Link::to));
            if number >= 2 {
                let ports = format!("{},{}", links[0].server.port, links[1].server.port);
                dcs["standby_cluster"] = json!({"port": ports});
            }
            json!({"bootstrap": {"dcs": dcs}})
        });
        links.push(Link::to(&cluster.nodes[3]));
        cluster.nodes[0].sql("CREATE TABLE acknowledged (id bigint)").unwrap();
        Self { writers: start_writers(&cluster), cluster, source: 0, links }
    }

    fn leader(&self, scope: usize) -> usize {
        let name = key(&self.cluster, scope, "leader");
        self.cluster.nodes.iter().position(|node| name == node.name).unwrap()
    }

    /// The records of the source and of the target.
    fn records(&self) -> [Value; 2] {
        [self.source, 1 - self.source].map(|scope| key(&self.cluster, scope, "operation"))
    }

    /// Waits until the switch that follows the records `before` has reached the step.
    fn wait_step(&self, before: &[Value; 2], step: usize) {
        let end = deadline(120);
        loop {
            let now = self.records();
            let is_at =
                |(side, name): &(usize, &str)| now[*side]["id"] != before[*side]["id"] && now[*side]["step"] == *name;
            if STEPS[step..].iter().any(is_at) {
                return eprintln!("interrupting at {} and {}", now[0]["step"], now[1]["step"]);
            }
            let log = || process::tail(&self.cluster.dir.join("patronictl.log"), 20);
            assert!(Instant::now() < end, "{now:?}\n{}\n{}", log(), self.cluster.logs());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Starts a switch through the forwarders, and cuts them from this step on until both sides have timed out.
    fn cut_at(&mut self, step: usize) {
        let (before, mut id) = (self.records(), Value::Null);
        for (side, scope) in [("target", 1 - self.source), ("source", self.source)] {
            let servers: Vec<Value> = self.links[2 - 2 * scope..][..2].iter().map(Link::address).collect();
            let other = json!({"name": SCOPES[1 - scope], "servers": servers});
            let body = json!({"kind": "switch", "side": side, "other": other, "slot": SCOPES[self.source], "id": id});
            let request = || self.cluster.nodes[self.leader(scope)].send("POST", "/operation", &body);
            // On an overloaded machine, a login of the preliminary check can take more than its 3 s.
            let mut replies = std::iter::repeat_with(request).take(3);
            let reply = replies.find(|reply| !reply.body.contains("timeout expired")).expect("a login in time");
            assert_eq!(reply.code, 202, "{}", reply.body);
            id = reply.json()["operation"]["id"].clone();
        }
        self.wait_step(&before, step);
        let ways = || self.links.iter().flat_map(|link| [&link.server, &link.api]);
        ways().for_each(Way::cut);
        self.cluster.wait("the timeouts", 120, || {
            self.records().iter().all(|record| record["state"] != "running" || !record["error"].is_null())
        });
        if self.records()[0]["step"] == "stopped" {
            let (code, text) = self.cluster.ctl(&["operation", SCOPES[self.source], "--wait"]);
            assert!(code == 1 && text.contains("has not reported a result"), "{text}");
        }
        ways().for_each(Way::mend);
        self.check_result();
    }

    /// Starts a switch, and kills patronictl and the victim once it has reached the step.
    fn kill_at(&mut self, step: usize, victim: Victim) {
        let (scopes, before) = ([self.source, 1 - self.source], self.records());
        let leaders = scopes.map(|scope| self.leader(scope));
        let arguments = ["switch-cluster", SCOPES[scopes[0]], SCOPES[scopes[1]], "--force"];
        let patronictl = in_background(&self.cluster, &arguments);
        self.wait_step(&before, step);
        eprintln!("  killing {victim:?}");
        let (Victim::Agent(side) | Victim::Host(side)) = victim else {
            self.cluster.kill_store();
            drop(patronictl);
            std::thread::sleep(Duration::from_secs(2));
            return self.cluster.store.start_again();
        };
        let node = &mut self.cluster.nodes[leaders[side]];
        node.kill_agent();
        drop(patronictl);
        if victim == Victim::Host(side) {
            node.postmaster().into_iter().for_each(|pid| process::kill("KILL", pid));
            std::thread::sleep(Duration::from_secs(4));
        }
        node.start();
    }

    fn switch(&mut self, step: usize, victim: Victim) {
        self.kill_at(step, victim);
        self.check_result();
    }

    /// Whichever way the switch goes, it ends with one primary that has every acknowledged row.
    fn check_result(&mut self) {
        let (cluster, target) = (&self.cluster, 1 - self.source);
        cluster.wait("the end on the target", 120, || key(cluster, target, "operation")["state"] != "running");
        let primary = wait_healthy(cluster);
        let record = key(cluster, target, "operation");
        eprintln!("  {} {} {}", record["state"], record["step"], record["error"]);
        assert_eq!(record["step"], if primary == target { "promote" } else { "revert" }, "{}", cluster.logs());
        assert_eq!(key(cluster, 1 - primary, "config")["slots"].as_object().map_or(0, |slots| slots.len()), 0);
        self.source = primary;
        check_rows(cluster, &self.writers, &cluster.nodes[self.leader(primary)]);
    }
}

#[apply(system_test)]
#[needs(Full)]
fn a_switch_survives_a_few_kills() {
    let mut trial = Trial::new("switch-kills");
    for (step, victim) in [(4, Victim::Host(0)), (5, Victim::Host(1)), (5, Victim::Dcs)] {
        trial.switch(step, victim);
    }
}

#[apply(system_test)]
#[needs(Full)]
fn a_switch_is_settled_when_a_cut_link_is_back() {
    let mut trial = Trial::new("switch-link");
    let steps = if crate::runner::is_full() { 0..STEPS.len() } else { 4..5 };
    steps.for_each(|step| trial.cut_at(step));
}

fn at_every_step(test: &str, victims: &[Victim]) {
    let mut trial = Trial::new(test);
    for victim in victims {
        (0..STEPS.len()).for_each(|step| trial.switch(step, *victim));
    }
}

#[apply(system_test)]
#[needs(Full)]
fn the_leader_of_the_source_is_killed_at_every_step() {
    at_every_step("switch-source", &[Victim::Agent(0), Victim::Host(0)]);
}

#[apply(system_test)]
#[needs(Full)]
fn the_leader_of_the_target_is_killed_at_every_step() {
    at_every_step("switch-target", &[Victim::Agent(1), Victim::Host(1)]);
}

#[apply(system_test)]
#[needs(Full)]
fn the_dcs_is_killed_at_every_step_of_a_switch() {
    at_every_step("switch-dcs", &[Victim::Dcs]);
}
