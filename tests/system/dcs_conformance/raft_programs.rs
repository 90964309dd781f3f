//! The embedded store in separate processes: `patroni_raft_controller`, managed with `patronictl raft`.

use crate::common::ports::free_ports;
use crate::dcs_conformance::bench::{TIME_LIMIT, TIMEOUT};
use crate::test_settings;
use patroni::clock::Clock;
use patroni::config::Store;
use patroni::dcs::Dcs;
use serde_json::{Value, json};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// Three controllers, which are killed on drop.
struct Controllers {
    addresses: Vec<String>,
    directory: tempfile::TempDir,
    children: Vec<Child>,
}

impl Drop for Controllers {
    fn drop(&mut self) {
        for child in &mut self.children {
            if child.kill().is_ok() {
                drop(child.wait());
            }
        }
    }
}

impl Controllers {
    fn start() -> Self {
        let addresses: Vec<String> = free_ports(3).iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut all = Self { addresses, directory: tempfile::tempdir().unwrap(), children: Vec::new() };
        all.children = (0..3).map(|number| all.spawn(number)).collect();
        all
    }

    /// The `raft` section of this node.
    fn section(&self, number: usize) -> Value {
        json!({"self_addr": self.addresses[number], "partner_addrs": self.addresses, "password": "open sesame",
            "data_dir": self.directory.path()})
    }

    fn spawn(&self, number: usize) -> Child {
        let log = std::fs::File::options().create(true).append(true).open(self.log(number)).unwrap();
        Command::new(env!("CARGO_BIN_EXE_patroni_raft_controller"))
            .env("PATRONI_CONFIGURATION", json!({"raft": self.section(number)}).to_string())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap()
    }

    fn log(&self, number: usize) -> std::path::PathBuf {
        self.directory.path().join(format!("{number}.log"))
    }

    /// Connects as a member that runs no node.
    fn member(&self, name: &str) -> Arc<dyn Dcs> {
        let settings = test_settings::settings(|settings| {
            name.clone_into(&mut settings.name);
            let section = json!({"partner_addrs": self.addresses, "password": "open sesame"});
            settings.store = Store::new("raft", section.as_object().cloned().unwrap());
        });
        patroni::dcs::connect(&settings, Clock::system()).unwrap()
    }

    fn ctl(&self, arguments: &[&str]) -> Output {
        let section = json!({"partner_addrs": [self.addresses[0], self.addresses[1]], "password": "open sesame"});
        Command::new(env!("CARGO_BIN_EXE_patronictl"))
            .args(arguments)
            .env("PATRONI_CONFIGURATION", json!({"scope": "batman", "raft": section}).to_string())
            .env("HOME", self.directory.path())
            .env_remove("XDG_CONFIG_HOME")
            .output()
            .unwrap()
    }

    /// Role and state by address.
    fn nodes(&self) -> Vec<(String, String)> {
        let output = self.ctl(&["raft", "--format", "json"]);
        let rows: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        let text = |row: &Value, key: &str| row[key].as_str().unwrap().to_owned();
        rows.as_array().unwrap().iter().map(|row| (text(row, "Node"), text(row, "Role"))).collect()
    }

    async fn until(&self, what: &str, is_so: impl Fn() -> bool) {
        let waiting = async {
            while !is_so() {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        if tokio::time::timeout(TIMEOUT, waiting).await.is_err() {
            let logs: Vec<String> = (0..3).map(|n| std::fs::read_to_string(self.log(n)).unwrap()).collect();
            panic!("never: {what}; {:?}\n{}", self.nodes(), logs.join("\n\n"));
        }
    }
}

fn has(nodes: &[(String, String)], leaders: usize, voters: usize) -> bool {
    let count = |role: &str| nodes.iter().filter(|(_, r)| r == role).count();
    count("leader") == leaders && count("voter") == voters
}

fn terminate(child: &Child) {
    let pid = rustix::process::Pid::from_child(child);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
}

#[apply(system_test)]
async fn voters_without_postgresql_keep_the_store() {
    let mut all = Controllers::start();
    all.until("one leads", || has(&all.nodes(), 1, 2)).await;
    let member = all.member("a");
    member.acquire_leader(TIME_LIMIT).await.unwrap();

    // One node is killed. Its file stays usable, and the others keep working.
    all.children[2].kill().unwrap();
    all.children[2].wait().unwrap();
    member.renew_leader(TIME_LIMIT).await.unwrap();
    all.children[2] = all.spawn(2);
    all.until("the killed one is back", || {
        let list = all.ctl(&["raft", "--format", "json"]).stdout;
        String::from_utf8_lossy(&list).matches("running").count() == 3
    })
    .await;

    // What the guard of a killed agent does, in a process of its own.
    let version = member.load(TIME_LIMIT).await.unwrap().leader.clone().unwrap().revision;
    let agent = json!({"scope": "batman", "name": "a", "raft": all.section(0), "restapi": {"listen": "127.0.0.1:8008"},
        "postgresql": {"listen": "127.0.0.1:5432", "data_dir": "/nonexistent/data",
            "authentication": {"replication": {"username": "replicator"}}}});
    let released = Command::new(env!("CARGO_BIN_EXE_patroni"))
        .args(["release-leader", &version.0.to_string()])
        .env("PATRONI_CONFIGURATION", agent.to_string())
        .output()
        .unwrap();
    assert!(released.status.success(), "{released:?}");
    assert!(member.load(TIME_LIMIT).await.unwrap().is_unlocked());

    // Stop it cleanly and permanently.
    terminate(&all.children[2]);
    assert_eq!(all.children[2].wait().unwrap().code(), Some(0));
    let refused = all.ctl(&["raft", "remove", &all.addresses[1], "--force"]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("would have no majority"), "{refused:?}");
    let gone = all.addresses[2].clone();
    let removed = all.ctl(&["raft", "remove", &gone, "--force"]);
    assert!(removed.status.success(), "{removed:?}");
    all.until("two are left", || all.nodes().iter().all(|(node, _)| *node != gone)).await;
    member.acquire_leader(TIME_LIMIT).await.unwrap();
    let stranger = all.ctl(&["raft", "remove", "127.0.0.1:1", "--force"]);
    assert_eq!(stranger.status.code(), Some(1), "{stranger:?}");
}

#[apply(system_test)]
async fn a_node_with_another_address_reports_what_may_have_to_be_removed() {
    let mut all = Controllers::start();
    all.until("one leads", || has(&all.nodes(), 1, 2)).await;
    all.children[2].kill().unwrap();
    all.children[2].wait().unwrap();
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let former = std::mem::replace(&mut all.addresses[2], address);
    all.children[2] = all.spawn(2);
    // The old node's file is in the same directory, and could belong to another node.
    all.until("it is one more", || has(&all.nodes(), 1, 3)).await;
    let advice = format!("patronictl raft remove {former}");
    all.until("the advice", || std::fs::read_to_string(all.log(2)).unwrap().contains(&advice)).await;
    let removed = all.ctl(&["raft", "remove", &former, "--force"]);
    assert!(removed.status.success(), "{removed:?}");
    all.until("three are left", || has(&all.nodes(), 1, 2)).await;
}

#[apply(system_test)]
fn a_controller_reports_what_it_is_and_what_it_needs() {
    let run = |arguments: &[&str], configuration: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_patroni_raft_controller"));
        let output = command.args(arguments).env("PATRONI_CONFIGURATION", configuration).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code(), text)
    };
    assert_eq!(run(&["--version"], ""), (Some(0), format!("patroni_raft_controller {}\n", patroni::PATRONI_VERSION)));
    let (code, text) = run(&[], "raft: {partner_addrs: ['a:1']}");
    assert!(code == Some(1) && text.contains("raft.self_addr"), "{text}");
}

/// A REST API that responds to every request with the status of the named member. Returns its URL.
fn rest_api(name: &'static str) -> String {
    use std::io::{Read, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/patroni", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _read = stream.read(&mut [0; 4096]);
            let body = json!({"patroni": {"scope": "batman", "name": name}}).to_string();
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
            drop(stream.write_all(format!("{head}{body}").as_bytes()));
        }
    });
    url
}

#[apply(system_test)]
async fn the_doctor_names_a_dead_voter() {
    let mut all = Controllers::start();
    all.until("one leads", || has(&all.nodes(), 1, 2)).await;
    let member = all.member("a");
    member.set_ttl(Duration::from_secs(300));
    member.touch_member(&crate::dcs_conformance::bench::data(&rest_api("a")), TIME_LIMIT).await.unwrap();
    let finds = |all: &Controllers, severity: &str, words: &str| {
        let report: Value = serde_json::from_slice(&all.ctl(&["doctor", "batman", "-f", "json"]).stdout).unwrap();
        let is_it = |found: &Value| found["grade"] == severity && found["text"].as_str().unwrap().contains(words);
        report["checks"].as_array().unwrap().iter().any(|found| found["check"] == "store voters" && is_it(found))
    };
    all.until("all voters work", || finds(&all, "ok", "3 of 3 voters are up; the DCS can lose 1 more")).await;
    all.children[2].kill().unwrap();
    let words = format!("2 of 3 voters are up; the DCS can lose 0 more; {}", all.addresses[2]);
    all.until("one is missed", || finds(&all, "warning", &words)).await;
}
