//! A cluster for one test: started, asked, broken, and taken down with everything that it started.

mod http;
mod node;
pub mod process;
mod store;
mod way;

pub use http::request;
pub use node::{Node, NodeOptions};
pub use process::{as_postgres, kill, missing, pg_bin};
pub use store::{Store, is_embedded};
pub use way::Way;

use process::{deadline, kill_everything_below};
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use store::{is_consul, is_zookeeper};

/// A directory, a store, and members.
pub struct Cluster {
    pub dir: PathBuf,
    pub scope: String,
    pub nodes: Vec<Node>,
    pub store: Store,
    keep: bool,
}

impl Cluster {
    /// As [`Cluster::new`], for what is about etcd: skipped where the embedded store is tested.
    pub fn on_etcd(test: &str) -> Option<Self> {
        if is_embedded() || is_consul() || is_zookeeper() {
            eprintln!("skipped: {test} is about etcd");
            return None;
        }
        Self::new(test)
    }

    /// A store and no member yet. `None` (with a message) where a program is missing.
    pub fn new(test: &str) -> Option<Self> {
        if let Some(program) = missing(&[store::programs(), &["psql"]].concat()) {
            process::without(program);
            return None;
        }
        let dir = std::env::temp_dir().join(format!("patroni-test-{test}-{}", std::process::id()));
        if dir.exists() {
            std::fs::remove_dir_all(&dir).unwrap();
        }
        std::fs::create_dir_all(dir.join("bin")).unwrap();
        for from in [
            env!("CARGO_BIN_EXE_patroni"),
            env!("CARGO_BIN_EXE_patronictl"),
            env!("CARGO_BIN_EXE_patroni-guard"),
            env!("CARGO_BIN_EXE_patroni_raft_controller"),
        ] {
            // A copy, because the checkout may lie where the user postgres must not look.
            std::fs::copy(from, dir.join("bin").join(std::path::Path::new(from).file_name().unwrap())).unwrap();
        }
        process::give_to_postgres(&dir);
        let store = Store::start(&dir);
        let cluster = Self { dir, scope: "batman".to_owned(), nodes: Vec::new(), store, keep: false };
        wait_for("the store to answer", 15, || cluster.store.read("/").is_some());
        Some(cluster)
    }

    /// The same with `count` members, named `postgres-0` and so on, all streaming.
    pub fn with_members(test: &str, count: usize) -> Option<Self> {
        let mut cluster = Self::new(test)?;
        for n in 0..count {
            cluster.add(NodeOptions::new(n));
            if n == 0 {
                cluster.wait_leader(40);
            }
        }
        cluster.wait_streaming(count - 1, 60);
        cluster.wait_running();
        Some(cluster)
    }

    /// Waits until each agent has seen its server run: others ask them before a switchover.
    pub fn wait_running(&self) {
        let runs = |node: &Node| node.get("/patroni").json()["state"] == "running";
        self.wait("all agents to see their servers run", 30, || self.nodes.iter().all(runs));
    }

    /// Adds a member and starts its agent.
    pub fn add(&mut self, options: NodeOptions) -> usize {
        let index = self.prepare(options);
        self.nodes[index].start();
        index
    }

    /// Adds a member without starting its agent.
    pub fn prepare(&mut self, options: NodeOptions) -> usize {
        let node = Node::new(self, options);
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Stops the store from answering: connections hang, as if its hosts were gone.
    pub fn freeze_store(&self) {
        self.store.signal("STOP");
    }

    /// Lets it answer again.
    pub fn thaw_store(&self) {
        self.store.signal("CONT");
    }

    /// kill -9 of the store.
    pub fn kill_store(&mut self) {
        self.store.signal("KILL");
        wait_for("the store to be gone", 5, || self.store.ended());
    }

    /// The value of any key; `None` when the store does not answer, empty text when there is no key.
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

    /// Waits until a member other than `old` leads.
    pub fn wait_other_leader(&self, old: usize, seconds: u64) -> usize {
        let mut found = None;
        self.wait("another leader", seconds, || {
            found = self.leader().filter(|i| *i != old && self.nodes[*i].is_writable());
            found.is_some()
        });
        found.unwrap()
    }

    /// Waits until the leader has this many streaming standbys.
    pub fn wait_streaming(&self, count: usize, seconds: u64) {
        self.wait(&format!("{count} streaming standbys"), seconds, || {
            self.leader().is_some_and(|leader| {
                // Not the WAL streams of base backups.
                let sql = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND application_name ~ '^postgres-'";
                self.nodes[leader].sql(sql).is_ok_and(|n| n == count.to_string())
            })
        });
    }

    /// Waits for a condition; fails the test, with the ends of all logs, when it does not come.
    pub fn wait(&self, what: &str, seconds: u64, mut condition: impl FnMut() -> bool) {
        let end = deadline(seconds);
        while !condition() {
            assert!(Instant::now() < end, "waited too long for {what} ({seconds} s)\n{}", self.logs());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The same; returns how long after `since` it was last seen not to hold. Pauses of the test itself do not count.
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

    /// Has one member hand over to another.
    pub fn switch_over(&self, from: usize, to: usize) {
        self.switch_over_by(to, || {
            let from = self.leader().unwrap_or(from);
            let body = json!({"leader": self.nodes[from].name, "candidate": self.nodes[to].name});
            let reply = self.nodes[from].send("POST", "/switchover", &body);
            (reply.code, reply.body)
        });
    }

    /// The same by a request of the test's own, which returns code and text. It is made again where it is refused: the
    /// candidate has only two seconds to answer for itself.
    pub fn switch_over_by(&self, to: usize, mut ask: impl FnMut() -> (u16, String)) {
        let success = (200, format!("Successfully switched over to \"{}\"", self.nodes[to].name));
        self.wait("the switchover", 60, || {
            let answer = ask();
            if answer == success {
                return true;
            }
            eprintln!("no switchover yet: {answer:?}");
            // Another one may have been quicker.
            assert!([200, 412, 503].contains(&answer.0), "{answer:?}\n{}", self.logs());
            // One that took too long to be told of may have come about all the same.
            self.leader() == Some(to)
        });
    }

    /// The same by patronictl. The arguments name the old leader, so that nothing is handed back; `is_over`: the new
    /// one leads.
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

    /// Pauses the cluster and waits until each agent has heard of it: patronictl waits for little more than a cycle.
    pub fn pause(&self) {
        let (code, text) = self.ctl(&["pause", &self.scope, "--wait"]);
        assert_eq!(code, 0, "{text}\n{}", self.logs());
        for node in &self.nodes {
            let member = format!("members/{}", node.name);
            let is_paused = || self.key(&member).is_some_and(|key| key.contains("\"pause\":true"));
            self.wait("the pause in each member's key", 15, is_paused);
        }
    }

    /// How many members accept writes right now.
    pub fn writable(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|i| self.nodes[*i].is_writable()).collect()
    }

    /// Runs our patronictl; returns exit code and what it printed on both outputs.
    pub fn ctl(&self, arguments: &[&str]) -> (i32, String) {
        let program = self.dir.join("bin/patronictl");
        let mut command = as_postgres(program.to_str().unwrap());
        command.arg("-c").arg(&self.nodes[0].config_file).args(arguments).current_dir(&self.dir);
        process::run(command)
    }

    /// The ends of all logs.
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
        let broken = |node: &Node| node.log().contains("breaks a promise of the rules");
        assert!(std::thread::panicking() || !self.nodes.iter().any(broken), "{}", self.logs());
        self.keep |= std::env::var_os("PATRONI_TEST_KEEP").is_some();
        if self.keep {
            eprintln!("kept: {}", self.dir.display());
        } else if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            eprintln!("could not remove {}: {error}", self.dir.display());
        }
    }
}

/// Runs a shell command as the user who runs PostgreSQL; exit code and both outputs.
pub fn shell(dir: &std::path::Path, text: &str) -> (i32, String) {
    let mut command = as_postgres("sh");
    command.arg("-c").arg(text).current_dir(dir);
    process::run(command)
}

/// Waits for a condition outside a cluster.
pub fn wait_for(what: &str, seconds: u64, mut condition: impl FnMut() -> bool) {
    let end = deadline(seconds);
    while !condition() {
        assert!(Instant::now() < end, "waited too long for {what} ({seconds} s)");
        std::thread::sleep(Duration::from_millis(50));
    }
}
