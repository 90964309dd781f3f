//! `patroni demo`: starts clusters with `--json`, and checks that the demo always cleans up.

use crate::common::process::{self, deadline, free_ports, kill, kill_everything_below};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// A demo in its own temporary directory.
struct Demo {
    child: Child,
    tmp: PathBuf,
    lines: mpsc::Receiver<String>,
}

/// A member in the output of `--json`.
struct Member {
    conn_url: String,
    agent: u32,
    postmaster: u32,
}

fn command(tmp: &Path, options: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_patroni"));
    // The demo also uses the following ports, some of them only later.
    let port = loop {
        let ports = free_ports(14);
        if ports[13] == ports[0] + 13 {
            break ports[0].to_string();
        }
    };
    command.args(["demo", "--json", "--ports", &port]).args(options).env("TMPDIR", tmp).stdin(Stdio::null());
    command
}

fn folder(test: &str) -> PathBuf {
    crate::common::scratch::directory(&format!("demo-{test}"))
}

impl Demo {
    fn start(test: &str, options: &[&str]) -> Self {
        let tmp = folder(test);
        Self::spawn(command(&tmp, options), tmp)
    }

    fn spawn(mut command: Command, tmp: PathBuf) -> Self {
        let errors = std::fs::File::create(tmp.join("errors")).unwrap();
        let mut child = command.stdout(Stdio::piped()).stderr(errors).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { child, tmp, lines }
    }

    /// Reads the line that is printed when all members are up.
    fn members(&mut self) -> Vec<Member> {
        let line = self.lines.recv_timeout(Duration::from_secs(270)).unwrap_or_else(|_| panic!("{}", self.errors()));
        let json: Value = serde_json::from_str(&line).unwrap();
        let number = |value: &Value| u32::try_from(value.as_u64().unwrap()).unwrap();
        let member = |value: &Value| Member {
            conn_url: value["conn_url"].as_str().unwrap().to_owned(),
            agent: number(&value["agent_pid"]),
            postmaster: number(&value["postmaster_pid"]),
        };
        json["members"].as_array().unwrap().iter().map(member).collect()
    }

    fn errors(&self) -> String {
        std::fs::read_to_string(self.tmp.join("errors")).unwrap()
    }

    /// Waits for the demo to exit. Returns the exit code, or -1 for a signal.
    fn end(&mut self, seconds: u64) -> i32 {
        let end = deadline(seconds);
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.code().unwrap_or(-1);
            }
            assert!(Instant::now() < end, "no end in time ({seconds} s)\n{}", self.errors());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Sends SIGTERM and checks the cleanup.
    fn stop(&mut self) {
        kill("TERM", self.child.id());
        assert_eq!(self.end(60), 0, "{}", self.errors());
        self.nothing_is_left();
    }

    /// No process is left, and no file except the test's own.
    fn nothing_is_left(&self) {
        assert_eq!(processes(&self.tmp), Vec::<String>::new(), "{}", self.errors());
        let files: Vec<_> = std::fs::read_dir(&self.tmp).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(files, ["errors"]);
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        kill("KILL", self.child.id());
        self.child.wait().unwrap();
        kill_everything_below(&self.tmp);
        std::fs::remove_dir_all(&self.tmp).unwrap();
    }
}

/// Live processes whose working directory or command line refers to `dir`.
fn processes(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let words = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let words = String::from_utf8_lossy(&words).replace('\0', " ");
        let works_there = std::fs::read_link(entry.path().join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir));
        if works_there || words.contains(dir.to_str().unwrap()) {
            found.push(format!("{}: {words}", entry.file_name().to_string_lossy()));
        }
    }
    found
}

fn sql(member: &Member, sql: &str) -> String {
    let mut command = Command::new("psql");
    command.args(["-XAtq", "-d", &member.conn_url, "-c", sql]);
    let (code, output) = process::run(command);
    assert_eq!(code, 0, "{output}");
    output.trim().to_owned()
}

#[apply(system_test)]
fn a_cluster_starts_and_is_cleaned_up() {
    let mut demo = Demo::start("whole", &["--mode", "sync"]);
    let members = demo.members();
    let (leaders, standbys): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| sql(member, "SELECT pg_is_in_recovery()") == "f");
    assert_eq!((leaders.len(), standbys.len()), (1, 2));
    assert_eq!(sql(leaders[0], "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'"), "1");
    let messages = demo.errors();
    assert!(messages.lines().next().is_some_and(|line| line.ends_with("/ui")), "the page comes first: {messages}");
    let mut files = std::fs::read_dir(&demo.tmp).unwrap().map(|entry| entry.unwrap().path().join("patronictl"));
    let mut query = Command::new(files.find(|file| file.exists()).unwrap());
    query.args(["query", "-c", "SELECT current_user"]).env_remove("PGUSER");
    let (code, output) = process::run(query);
    assert_eq!((code, output.trim()), (0, "current_user\npostgres"));
    demo.stop();
    assert_eq!(demo.lines.iter().count(), 0, "one line and no more");
}

#[apply(system_test)]
fn an_etcd_of_its_own_and_what_people_do_to_a_cluster() {
    let mut demo = Demo::start("etcd", &["--dcs", "etcd3"]);
    let members = demo.members();
    kill("KILL", members[0].agent);
    kill("STOP", members[1].agent);
    kill("STOP", members[1].postmaster);
    kill("STOP", members[2].postmaster);
    demo.stop();
}

#[apply(system_test)]
fn nothing_outlives_a_killed_demo() {
    let mut demo = Demo::start("killed", &[]);
    let members = demo.members();
    kill("KILL", members[0].agent);
    kill("STOP", members[1].agent);
    kill("STOP", members[2].postmaster);
    kill("KILL", demo.child.id());
    assert_eq!(demo.end(5), -1);
    let end = Instant::now() + Duration::from_secs(60);
    while !processes(&demo.tmp).is_empty() {
        assert!(Instant::now() < end, "{:#?}", processes(&demo.tmp));
        std::thread::sleep(Duration::from_millis(100));
    }
    demo.nothing_is_left();
}

#[apply(system_test)]
fn an_agent_that_breaks_down_ends_it_with_its_log() {
    let mut demo = Demo::start("broken", &["--nodes", "1"]);
    let members = demo.members();
    kill("ABRT", members[0].agent);
    assert_eq!(demo.end(60), 1);
    let errors = demo.errors();
    assert!(errors.contains("postgresql0 exited unexpectedly (signal 6); the end of its log:\n"), "{errors}");
    assert!(errors.lines().any(|line| line.starts_with("20") && line.contains(" INFO: ")), "{errors}");
    demo.nothing_is_left();
}

#[apply(system_test)]
fn startup_errors_are_reported_at_once() {
    let tmp = folder("wrong");
    let run = |options: &[&str], path: Option<&str>| {
        let mut command = command(&tmp, options);
        command.envs(path.map(|path| ("PATH", path)));
        let output = command.output().unwrap();
        let mut errors = String::new();
        output.stderr.as_slice().read_to_string(&mut errors).unwrap();
        assert!(output.stdout.is_empty());
        (output.status.code().unwrap(), errors)
    };
    for (options, path, code, part) in [
        (&["--nodes", "0"][..], None, 2, "0 is not in 1..=9"),
        (&["--nodes", "1", "--mode", "sync"], None, 2, "need a standby: --nodes 2 or more"),
        (&["--dcs", "etcd3"], Some("/nowhere"), 1, "etcd is not in PATH: install it"),
        (&["--dir", "/proc/x"], None, 1, "--dir /proc/x: "),
        (&["--dir", "/usr"], None, 1, "--dir /usr: the directory is not empty; choose another one"),
    ] {
        let (exit, errors) = run(options, path);
        assert!(exit == code && errors.contains(part), "{options:?}: {exit} {errors}");
    }
    assert_eq!(std::fs::read_dir(&tmp).unwrap().count(), 0);
    std::fs::remove_dir(&tmp).unwrap();
}

#[apply(system_test)]
fn the_printed_session_port_works_and_the_writer_shows_a_failover_and_lost_rows() {
    let (tmp, mut plain) = (folder("sessions"), Command::new(env!("CARGO_BIN_EXE_patroni")));
    plain.args(command(&tmp, &[]).get_args().filter(|word| *word != "--json"));
    plain.env("TMPDIR", &tmp).stdin(Stdio::null());
    let mut demo = Demo::spawn(plain, tmp);
    let mut lines = std::iter::from_fn(|| demo.lines.recv_timeout(Duration::from_secs(120)).ok());
    let line = lines.find(|line| line.contains("survives a switchover")).unwrap();
    let mut psql = Command::new("psql");
    psql.args(["-XAtc", "SELECT current_user", line.split_whitespace().nth(1).unwrap()]);
    assert_eq!(process::run(psql).1.trim(), "demo");

    let session = Member { conn_url: line.split_whitespace().nth(1).unwrap().to_owned(), agent: 0, postmaster: 0 };
    let crash = lines.find(|line| line.contains("kill -KILL") && line.split_whitespace().count() == 4).unwrap();
    let mut rows = Command::new("sh");
    rows.args([
        "-c",
        "until psql -XAtc 'TABLE demo_writes' \"$0\" | grep -qx 9; do sleep 0.1; done",
        &session.conn_url,
    ]);
    assert_eq!(process::run(rows).0, 0);
    sql(&session, "DELETE FROM demo_writes WHERE id <= 3");
    crash.split_whitespace().skip(2).for_each(|pid| kill("KILL", pid.parse().unwrap()));
    let result = lines.find(|line| line.contains(" lost, ") && !line.contains(" 0 lost") && !line.ends_with("none"));
    assert!(result.as_ref().is_some_and(|line| line.contains(" 3 lost, last pause in commits: ")), "{result:?}");
    demo.stop();
}
