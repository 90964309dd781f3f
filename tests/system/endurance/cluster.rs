//! The hosts of an endurance run, set up by the commands of the tutorial.

use super::allowance::Client;
use super::history::{History, now};
use super::{SOURCES, option};
use crate::common::installed;
use crate::faults::record::Moment;
use crate::tutorial::testbed::{Running, Testbed};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Three of them are members at first.
pub const HOSTS: [&str; 4] = ["db1", "db2", "db3", "db4"];
/// It restores the backups at the end.
pub const STRANGER: &str = "db5";
pub const REPOSITORY: &str = "db7";
/// `pg_hba` rejects this host.
pub const REJECTED: &str = "db8";
/// It also runs Prometheus.
pub const APPLICATION: &str = "db9";
const OLD_MAJOR: u32 = 13;
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// The options of a cluster.
pub struct Setup(pub Vec<&'static str>);

impl Setup {
    fn available() -> Vec<&'static str> {
        let optional = [installed::postgres(OLD_MAJOR).map(|_| "old-major"), option("PREVIOUS").map(|_| "previous")];
        ["vip", "sessions", "strict", "witness", "subscriber"]
            .into_iter()
            .chain(optional.into_iter().flatten())
            .collect()
    }

    pub fn draw(rng: &mut fastrand::Rng) -> Self {
        let mut rng = rng.fork();
        let mut drawn: Vec<_> = Self::available().into_iter().filter(|_| rng.u8(..3) == 0).collect();
        // Older agents drop the slot.
        let has_older_agents = drawn.contains(&"previous");
        drawn.retain(|option| *option != "subscriber" || !has_older_agents);
        Self(drawn)
    }

    pub fn parse(text: &str) -> Self {
        let all = Self::available();
        let known =
            |word| *all.iter().find(|it| **it == word).unwrap_or_else(|| panic!("{word} is not one of {all:?}"));
        Self(text.split_whitespace().filter(|word| *word != "defaults").map(known).collect())
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains(&name)
    }

    pub fn text(&self) -> String {
        if self.0.is_empty() { "defaults".to_owned() } else { self.0.join(" ") }
    }
}

pub struct Cluster {
    pub testbed: Testbed,
    pub setup: Setup,
    pub history: History,
    /// The primary and then the standbys, as of the last [`Self::read_roles`].
    pub servers: Vec<&'static str>,
    /// The position of the current step, and its start.
    pub number: usize,
    pub began: Moment,
    /// The first result of `usage` on each host.
    pub usage: BTreeMap<&'static str, Vec<u64>>,
}

impl Cluster {
    pub fn boot(setup: Setup) -> Self {
        let mut testbed = Testbed::new();
        for host in HOSTS.into_iter().chain([STRANGER, REPOSITORY, REJECTED, APPLICATION]) {
            testbed.add_disk(host, "6g");
            testbed.power_on(host);
            assert!(testbed.run(host, "root", &format!("pg_dropcluster --stop {} main", testbed.major)).0);
        }
        let share = |from: &Path, names: &[&str], to: &str| {
            let to = testbed.shared().join(to);
            std::fs::create_dir_all(&to).unwrap();
            for name in names {
                let file = from.join(name);
                std::fs::copy(&file, to.join(name)).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
            }
        };
        share(Path::new(SOURCES), &["host.sh", "application.py"], "");
        let path = std::env::var_os("PATH").unwrap();
        share(&std::env::split_paths(&path).find(|dir| dir.join("minio").exists()).unwrap(), &["minio"], "");
        let built = Path::new(env!("CARGO_BIN_EXE_patroni")).parent().unwrap();
        let programs = ["patroni", "patronictl", "patroni-guard"];
        share(&option("AGENT").map_or(built.to_owned(), PathBuf::from), &programs, "current");
        if setup.has("previous") {
            share(Path::new(&option("PREVIOUS").unwrap()), &programs, "previous");
        }
        let history = History::open(&testbed.log_dir(APPLICATION).join("application.log"));
        Self { testbed, setup, history, servers: vec!["db1"], number: 0, began: now(), usage: BTreeMap::new() }
    }

    pub fn create(&self) -> Result<(), String> {
        let with = |name, text| if self.setup.has(name) { text } else { "" };
        for host in HOSTS {
            let release = if self.setup.has("previous") && host != "db4" { "previous" } else { "current" };
            self.run(host, &format!("install_release {release}"))?;
        }
        if self.setup.has("old-major") {
            self.run("db1", &format!("echo {} >/mnt/old-major", installed::postgres(OLD_MAJOR).unwrap().display()))?;
        }
        let options = [
            with("vip", "--vip 10.0.0.100"),
            with("sessions", "--session-port 5002"),
            with("old-major", "--bin-dir $(cat /mnt/old-major)"),
        ];
        self.run(REPOSITORY, "create_repository")?;
        self.run("db1", &format!("patroni init --name prod {}; new_token; create_database", options.join(" ")))?;
        self.run("db1", with("subscriber", "create_publication"))?;
        self.run("db2", "join_cluster db1")?;
        self.run("db3", &format!("join_cluster db1 {}", with("witness", "--witness")))?;
        self.run("db1", with("strict", "ctl edit-config --force -s synchronous_mode_strict=true"))?;
        self.run("db1", "enable_backups; publish")?;
        if self.setup.has("subscriber") {
            self.run(APPLICATION, "start_subscriber; application overlap")?;
            self.subscribe()?;
        }
        self.run(REJECTED, "application rejected")?;
        self.run(APPLICATION, &format!("start_prometheus; start_connect; application write {}", self.paths().join(" ")))
            .map(drop)
    }

    /// The subscriber stays away until its rows are compared.
    pub fn migrate_without_subscriber(&self) -> Result<(), String> {
        self.run(APPLICATION, "disable_subscription")?;
        self.run(self.servers[0], "migrate").map(drop)
    }

    /// Creates the subscription, in place of an earlier one, and waits for the copies of its slot.
    pub fn subscribe(&self) -> Result<(), String> {
        let primary = self.servers[0];
        self.run(APPLICATION, "unsubscribe")?;
        self.run(primary, "drop_slot")?;
        self.run(APPLICATION, "subscribe")?;
        let lacks_spare_standby = self.setup.has("strict") && self.setup.has("witness");
        self.run(primary, if lacks_spare_standby { "declare_slot; await_copies" } else { "await_copies" }).map(drop)
    }

    fn paths(&self) -> Vec<&'static str> {
        ["direct", "proxy", "connect"].into_iter().chain(self.setup.has("sessions").then_some("sessions")).collect()
    }

    /// The clients of `application.py`, with their numbers.
    pub fn clients(&self) -> Vec<(u32, Client)> {
        let of_path = |path| {
            let uri = std::fs::read_to_string(self.testbed.shared().join(format!("uri-{path}"))).unwrap();
            let timeout = uri.trim().split(['?', '&']).find_map(|it| it.strip_prefix("connect_timeout="));
            // `patroni connect` has this timeout itself.
            let connect_timeout = timeout.unwrap_or("3").parse().unwrap();
            [true, false].map(|keeps_connection| Client { path, keeps_connection, connect_timeout })
        };
        (0..).zip(self.paths().into_iter().flat_map(of_path)).collect()
    }

    /// Starts a script with the functions and variables of `host.sh`.
    pub fn start(&self, host: &str, target: &str, script: &str) -> Running {
        let began = (jiff::Timestamp::UNIX_EPOCH + self.began).strftime("%F %T%.6f+00");
        let (number, major, primary) = (self.number, self.testbed.major, self.servers[0]);
        let variables = format!("HOST={target} PRIMARY={primary} NUMBER={number} MAJOR={major} BEGAN='{began}'");
        self.testbed.start(host, "root", &format!("{variables}; . /mnt/host.sh\n{script}"), COMMAND_TIMEOUT)
    }

    pub fn run(&self, host: &str, script: &str) -> Result<String, String> {
        match self.start(host, host, script).wait() {
            (true, output) => Ok(output),
            (false, output) => Err(format!("`{script}` failed on {host}:\n{output}")),
        }
    }

    pub fn json(&self, host: &str, script: &str) -> Result<Value, String> {
        let output = self.run(host, &format!("{script} 2>/dev/null || true"))?;
        serde_json::from_str(&output).map_err(|_| format!("`{script}` printed no JSON on {host}: {output}"))
    }

    /// The host with this role of `events.yml`.
    pub fn host(&self, role: &str) -> Option<&'static str> {
        let witness = self.setup.has("witness").then_some("db3");
        match role {
            "primary" => self.servers.first().copied(),
            "standby" => self.servers.get(1).copied(),
            "standby2" => self.servers.get(2).copied(),
            "db1" | "db2" | "db3" => self.servers.iter().copied().find(|host| *host == role),
            "witness" => witness,
            "spare" => HOSTS.into_iter().find(|host| !self.servers.contains(host) && Some(*host) != witness),
            "repository" => Some(REPOSITORY),
            "application" => Some(APPLICATION),
            _ => panic!("{role} is not a role"),
        }
    }

    /// Fails unless one server leads and all others are quorum standbys.
    pub fn read_roles(&mut self, operator: &str) -> Result<(), String> {
        let list = self.run(operator, "ctl list -f tsv")?;
        let with = |state: &str| -> Vec<_> {
            let has_state = |host: &&str| list.lines().any(|line| line.contains(*host) && line.contains(state));
            HOSTS.into_iter().filter(has_state).collect()
        };
        let (leaders, standbys) = (with("\tLeader\trunning"), with("\tQuorum Standby\tstreaming"));
        let enrolled = self.run(operator, "ctl member -f tsv")?.matches("\tserver\t").count();
        if leaders.len() != 1 || standbys.len() + 1 != enrolled {
            return Err(format!("not all {enrolled} servers are in service:\n{list}"));
        }
        self.servers = [leaders, standbys].concat();
        Ok(())
    }

    /// The lines of all agents and servers in chronological order, each after the name of its host.
    pub fn merged_logs(&self) -> String {
        let mut lines = Vec::new();
        for (host, file) in HOSTS.into_iter().flat_map(|host| [(host, "patroni.log"), (host, "patroni-vip.log")]) {
            let log = std::fs::read(self.testbed.log_dir(host).join(file)).unwrap_or_default();
            let mut time = String::new();
            for line in String::from_utf8_lossy(&log).lines() {
                if let Some(stamp) = line.get(..23).filter(|it| it.starts_with("20")) {
                    time = stamp.replace(',', ".");
                }
                lines.push((time.clone(), format!("{host} {line}\n")));
            }
        }
        lines.sort_by(|one, other| one.0.cmp(&other.0));
        lines.into_iter().map(|(_, line)| line).collect()
    }
}
