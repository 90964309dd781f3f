//! A cluster for one test. Dropping it stops every process that it started.

pub mod consul;
pub mod http;
mod node;
pub mod power;
mod snapshot;
mod sql;
pub mod store;
mod template;
mod way;
mod zookeeper;

pub use crate::common::process::{as_postgres, kill, pg_bin};
pub use http::request;
pub use node::{Node, NodeOptions};
pub use store::{Store, is_embedded, is_kubernetes, is_version_2};
pub use way::Way;

use crate::common::process::{self, deadline, kill_everything_below};
use crate::common::scratch;
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A directory, a DCS and members.
pub struct Cluster {
    pub dir: PathBuf,
    pub scope: String,
    pub nodes: Vec<Node>,
    pub store: Store,
    /// Whether members that are added from now on get a copy of a data directory instead of running initdb.
    pub uses_template: bool,
    /// Whether they run in PID namespaces of their own.
    pub uses_containers: bool,
}

impl Cluster {
    /// Starts a DCS without members.
    pub fn new(test: &str) -> Self {
        let dir = scratch::directory(test);
        scratch::link_programs(&dir.join("bin"));
        process::give_to_postgres(&dir);
        let store = Store::start(&dir);
        let cluster = Self {
            dir,
            scope: "batman".to_owned(),
            nodes: Vec::new(),
            store,
            uses_template: true,
            uses_containers: false,
        };
        wait_for("the store to respond", 15, || cluster.store.read("/").is_some());
        cluster
    }

    /// Starts a cluster of `count` streaming members, named `postgres-0` and so on.
    pub fn with_members(test: &str, count: usize) -> Self {
        let mut cluster = Self::new(test);
        for n in 0..count {
            cluster.add(NodeOptions::new(n));
            if n == 0 {
                cluster.wait_leader(40);
            }
        }
        cluster.wait_streaming(count - 1, 60);
        cluster.wait_running();
        cluster
    }

    /// Waits until every agent reports its server as running, which a switchover checks.
    pub fn wait_running(&self) {
        let runs = |node: &Node| node.get("/patroni").json()["state"] == "running";
        self.wait("all agents to see their servers run", 30, || self.nodes.iter().all(runs));
    }

    /// Adds a member and starts its agent.
    pub fn add(&mut self, options: NodeOptions) -> usize {
        let index = self.prepare(options);
        match self.uses_containers {
            true => self.nodes[index].start_in_container(),
            false => self.nodes[index].start(),
        }
        index
    }

    /// Adds a member without starting its agent.
    pub fn prepare(&mut self, options: NodeOptions) -> usize {
        let node = Node::new(self, options);
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Freezes the DCS. Connections hang as if its hosts were lost.
    pub fn freeze_store(&self) {
        self.store.signal("STOP");
    }

    pub fn thaw_store(&self) {
        self.store.signal("CONT");
    }

    /// Kills the DCS with SIGKILL.
    pub fn kill_store(&mut self) {
        self.store.signal("KILL");
        wait_for("the store to be gone", 5, || self.store.ended());
    }

    /// On Kubernetes a member key lasts as long as its pod. Does nothing on another DCS, where the key expires.
    pub fn delete_pod(&self, node: usize) {
        if is_kubernetes() {
            self.store.delete(&format!("/service/{}/members/{}", self.scope, self.nodes[node].name));
        }
    }

    /// The value of any key: `None` if the DCS does not respond, an empty string if the key is missing.
    pub fn value(&self, key: &str) -> Option<String> {
        Some(self.store.read(key)?.remove(key).unwrap_or_default())
    }

    /// A key of this cluster.
    pub fn key(&self, name: &str) -> Option<String> {
        self.value(&format!("/service/{}/{name}", self.scope))
    }

    /// The index of the member that holds the leader lock.
    pub fn leader(&self) -> Option<usize> {
        let name = self.key("leader")?;
        self.nodes.iter().position(|n| n.name == name)
    }

    /// Waits until a member holds the lock and accepts writes.
    pub fn wait_leader(&self, seconds: u64) -> usize {
        let mut found = None;
        self.wait("a leader that accepts writes", seconds, || {
            found = self.leader().filter(|i| self.nodes[*i].is_writable());
            found.is_some()
        });
        found.unwrap()
    }

    /// Waits until a member other than `old` is the leader.
    pub fn wait_other_leader(&self, old: usize, seconds: u64) -> usize {
        let mut found = None;
        self.wait("another leader", seconds, || {
            found = self.leader().filter(|i| *i != old && self.nodes[*i].is_writable());
            found.is_some()
        });
        found.unwrap()
    }

    /// Waits until the leader is a primary with this many streaming standbys. They can attach before its promotion.
    pub fn wait_streaming(&self, count: usize, seconds: u64) {
        self.wait(&format!("{count} streaming standbys"), seconds, || {
            self.leader().filter(|leader| self.nodes[*leader].is_writable()).is_some_and(|leader| {
                // Not the WAL streams of base backups.
                let sql = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND application_name ~ '^postgres-'";
                self.nodes[leader].sql(sql).is_ok_and(|n| n == count.to_string())
            })
        });
    }

    /// Waits for a condition. On timeout, fails the test and prints the tails of all logs.
    pub fn wait(&self, what: &str, seconds: u64, condition: impl FnMut() -> bool) {
        assert!(poll(seconds, condition), "waited too long for {what} ({seconds} s)\n{}", self.logs());
    }

    /// Waits until a member's agent has run this many more HA cycles from beginning to end.
    pub fn wait_cycles(&self, node: usize, count: u64) {
        let cycles = || {
            let page = self.nodes[node].get("/metrics").body;
            let line = page.lines().find(|line| line.starts_with("patroni_cycles_total"))?;
            line.rsplit(' ').next()?.parse::<u64>().ok()
        };
        let mut first = None;
        self.wait(&format!("{count} cycles of {}", self.nodes[node].name), 20 + 10 * count, || {
            // One cycle may be under way.
            cycles().is_some_and(|now| now > *first.get_or_insert(now) + count)
        });
    }

    /// Like [`Self::wait`]. Returns the time from `since` to the last check that failed, so that stalls of the test
    /// itself are not counted.
    pub fn wait_since(
        &self,
        since: Instant,
        what: &str,
        seconds: u64,
        mut condition: impl FnMut() -> bool,
    ) -> Duration {
        let mut last = since;
        self.wait(what, seconds, || {
            let asked = Instant::now();
            let holds = condition();
            if !holds {
                last = asked;
            }
            holds
        });
        last - since
    }

    pub fn switch_over(&self, from: usize, to: usize) {
        self.switch_over_by(to, || {
            let from = self.leader().unwrap_or(from);
            let body = json!({"leader": self.nodes[from].name, "candidate": self.nodes[to].name});
            let reply = self.nodes[from].send("POST", "/switchover", &body);
            (reply.code, reply.body)
        });
        // As in Patroni, the response comes as soon as the candidate holds the lock.
        self.wait("the promotion", 60, || self.nodes[to].is_writable());
    }

    /// Switches over with a custom request that returns status and body. A refused request is retried, because the
    /// candidate has only two seconds to respond.
    pub fn switch_over_by(&self, to: usize, mut ask: impl FnMut() -> (u16, String)) {
        let success = (200, format!("Successfully switched over to \"{}\"", self.nodes[to].name));
        self.wait("the switchover", 60, || {
            let response = ask();
            if response == success {
                return true;
            }
            eprintln!("no switchover yet: {response:?}");
            // Another member may have won the race.
            assert!([200, 412, 503].contains(&response.0), "{response:?}\n{}", self.logs());
            // A switchover may succeed even though its request timed out.
            self.leader() == Some(to)
        });
    }

    /// Switches over with patronictl. The arguments name the old leader, so that a retry cannot switch back. `is_over`
    /// reports whether the new leader is in place.
    pub fn switch_over_by_ctl(&self, arguments: &[&str], is_over: impl Fn() -> bool) {
        let mut refused = false;
        self.wait("the switchover by patronictl", 60, || {
            let (code, text) = self.ctl(arguments);
            if code == 0 && text.contains("Successfully switched over to") {
                return true;
            }
            refused |= text.contains("Switchover failed, details: ");
            assert!(refused, "{code}: {text}\n{}", self.logs());
            is_over()
        });
    }

    /// Pauses the cluster and waits until every agent has seen it. patronictl itself waits for little more than one
    /// cycle.
    pub fn pause(&self) {
        let (code, text) = self.ctl(&["pause", &self.scope, "--wait"]);
        assert_eq!(code, 0, "{text}\n{}", self.logs());
        for node in &self.nodes {
            let member = format!("members/{}", node.name);
            let is_paused = || self.key(&member).is_some_and(|key| key.contains("\"pause\":true"));
            self.wait("the pause in each member's key", 15, is_paused);
        }
    }

    /// The members that currently accept writes.
    pub fn writable(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|i| self.nodes[*i].is_writable()).collect()
    }

    /// Runs our patronictl. Returns the exit code and the combined output.
    pub fn ctl(&self, arguments: &[&str]) -> (i32, String) {
        let program = self.dir.join("bin/patronictl");
        let mut command = as_postgres(program.to_str().unwrap());
        command.arg("-c").arg(&self.nodes[0].config_file).args(arguments).current_dir(&self.dir);
        process::run(command)
    }

    /// The tails of all logs.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            text += &format!("--- {} ---\n{}\n", node.name, process::tail(&node.log_file, 60));
        }
        text
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            node.agent.signal("CONT");
            node.agent.signal("KILL");
        }
        self.store.signal("CONT");
        self.store.signal("KILL");
        kill_everything_below(&self.dir);
        let broken = |node: &Node| node.log().contains("violates an invariant");
        assert!(std::thread::panicking() || !self.nodes.iter().any(broken), "{}", self.logs());
        if std::env::var_os("PATRONI_TEST_KEEP").is_some() {
            eprintln!("kept: {}", self.dir.display());
        } else if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            eprintln!("could not remove {}: {error}", self.dir.display());
        }
    }
}

/// Runs a shell command as the PostgreSQL user. Returns the exit code and the combined output.
pub fn shell(dir: &std::path::Path, text: &str) -> (i32, String) {
    let mut command = as_postgres("sh");
    command.arg("-c").arg(text).current_dir(dir);
    process::run(command)
}

/// Waits for a condition outside a cluster.
pub fn wait_for(what: &str, seconds: u64, condition: impl FnMut() -> bool) {
    assert!(poll(seconds, condition), "waited too long for {what} ({seconds} s)");
}

/// Whether the condition is met in time. An expensive one is checked less often, to leave CPU time to the clusters.
fn poll(seconds: u64, mut condition: impl FnMut() -> bool) -> bool {
    let end = deadline(seconds);
    loop {
        let began = Instant::now();
        if condition() {
            return true;
        }
        if Instant::now() >= end {
            return false;
        }
        std::thread::sleep((began.elapsed() * 10).clamp(Duration::from_millis(100), Duration::from_millis(500)));
    }
}
