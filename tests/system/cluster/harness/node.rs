//! A member: its configuration, its agent, its PostgreSQL.

use super::http::{Reply, request, request_with_headers};
use super::sql::Sessions;
use super::{Cluster, template, wait_for};
use crate::common::process::{self, Program, as_postgres, free_ports, give_to_postgres, pg_bin};
use serde_json::{Value, json};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

#[derive(Clone)]
pub struct NodeOptions {
    pub number: usize,
    /// Patches that are merged into the common configuration in order. Null deletes a key.
    pub config: Vec<Value>,
    /// Another agent binary, such as Python Patroni.
    pub program: Option<PathBuf>,
    /// Environment variables of the agent.
    pub env: Vec<(String, String)>,
}

impl NodeOptions {
    pub fn new(number: usize) -> Self {
        Self { number, config: Vec::new(), program: None, env: Vec::new() }
    }

    pub fn with_env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Adds a patch to the configuration.
    pub fn with(mut self, config: Value) -> Self {
        self.config.push(config);
        self
    }
}

pub struct Node {
    pub name: String,
    pub pg_port: u16,
    pub api_port: u16,
    pub data_dir: PathBuf,
    pub config_file: PathBuf,
    pub log_file: PathBuf,
    pub agent: Program,
    pub program: PathBuf,
    pub env: Vec<(String, String)>,
    pub dir: PathBuf,
    sessions: Sessions,
}

impl Node {
    /// Writes the configuration. Only a placeholder process runs until [`Self::start`].
    pub fn new(cluster: &Cluster, options: NodeOptions) -> Self {
        let name = format!("postgres-{}", options.number);
        let ports = free_ports(2);
        let dir = cluster.dir.clone();
        let data_dir = dir.join("data").join(&name);
        let mut config = json!({
            "scope": cluster.scope,
            "name": name,
            "restapi": {"listen": format!("127.0.0.1:{}", ports[1]), "connect_address": format!("127.0.0.1:{}", ports[1])},
            "bootstrap": {
                "dcs": {
                    "ttl": 20, "loop_wait": 2, "retry_timeout": 3,
                    "maximum_lag_on_failover": 1_048_576,
                    "postgresql": {"use_pg_rewind": true},
                },
                "initdb": [{"encoding": "UTF8"}, "data-checksums"],
            },
            "postgresql": {
                "listen": format!("127.0.0.1:{}", ports[0]),
                "connect_address": format!("127.0.0.1:{}", ports[0]),
                "data_dir": data_dir,
                "bin_dir": pg_bin(),
                "pgpass": dir.join(format!("pgpass-{name}")),
                "authentication": {
                    "superuser": {"username": "postgres", "password": "super"},
                    "replication": {"username": "replicator", "password": "rep"},
                    "rewind": {"username": "rewinder", "password": "rew"},
                },
                "parameters": {"unix_socket_directories": dir, "shared_buffers": "8MB", "fsync": "off"},
                "pg_hba": [
                    "local all all trust",
                    "host replication replicator all md5",
                    "host all all all md5",
                ],
            },
        });
        let configured = |key: &str| options.config.iter().rev().find_map(|over| over[key].as_str());
        let (key, section) =
            cluster.store.section(configured("scope").unwrap_or(&cluster.scope), configured("name").unwrap_or(&name));
        config[key] = section;
        for over in &options.config {
            merge(&mut config, over);
        }
        if cluster.uses_template {
            template::use_if_equal(&dir, &mut config);
        }
        let config_file = dir.join(format!("{name}.yml"));
        // JSON is YAML.
        std::fs::write(&config_file, serde_json::to_string_pretty(&config).unwrap()).unwrap();
        give_to_postgres(&config_file);
        let log_file = dir.join(format!("{name}.log"));
        Self {
            pg_port: ports[0],
            api_port: ports[1],
            data_dir,
            agent: Program::start(Command::new("true"), &log_file),
            config_file,
            log_file,
            env: options.env,
            program: options.program.unwrap_or_else(|| dir.join("bin/patroni")),
            dir,
            name,
            sessions: Sessions::default(),
        }
    }

    pub fn start(&mut self) {
        let mut command = as_postgres(self.program.to_str().unwrap());
        command.arg(&self.config_file).current_dir(&self.dir).envs(self.env.iter().cloned());
        self.agent = Program::start(command, &self.log_file);
        give_to_postgres(&self.log_file);
    }

    /// Starts the agent as PID 1 of a new PID namespace, as the user postgres.
    pub fn start_in_container(&mut self) {
        let mut container = as_postgres("unshare");
        container.uid(0).gid(0).current_dir(&self.dir).envs(self.env.iter().cloned());
        container.args(["--pid", "--ipc", "--fork", "--mount-proc", "--kill-child"]);
        container.args(["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"]);
        container.arg(&self.program).arg(&self.config_file);
        self.agent = Program::start(container, &self.log_file);
        give_to_postgres(&self.log_file);
    }

    /// Stops the agent cleanly, and PostgreSQL with it. Returns the exit code.
    pub fn stop(&mut self) -> i32 {
        self.agent.signal("TERM");
        let mut code = None;
        let name = self.name.clone();
        wait_for(&format!("the agent of {name} to end"), 40, || {
            code = self.agent.ended();
            code.is_some()
        });
        code.unwrap()
    }

    /// Kills the agent with SIGKILL. PostgreSQL keeps running.
    pub fn kill_agent(&mut self) {
        self.agent.signal("KILL");
        wait_for("the killed agent to be gone", 5, || self.agent.ended().is_some());
    }

    pub fn postmaster(&self) -> Option<u32> {
        let text = std::fs::read_to_string(self.data_dir.join("postmaster.pid")).ok()?;
        let pid = text.lines().next()?.trim().parse().ok()?;
        std::path::Path::new(&format!("/proc/{pid}")).exists().then_some(pid)
    }

    /// Kills the postmaster with SIGKILL.
    pub fn kill_postmaster(&self) {
        process::kill("KILL", self.postmaster().expect("a postmaster"));
    }

    /// Runs SQL as the superuser over TCP. Returns the rows or the error.
    pub fn sql(&self, sql: &str) -> Result<String, String> {
        self.sessions.run(self.pg_port, &self.data_dir, sql)
    }

    /// Whether the server accepts a new login of the superuser with the default password.
    pub fn accepts_login(&self) -> bool {
        self.sessions.close();
        self.sql("SELECT 1").is_ok()
    }

    /// Whether the server runs as a primary.
    pub fn is_writable(&self) -> bool {
        self.sql("SELECT pg_is_in_recovery()").is_ok_and(|r| r == "f")
    }

    /// The status code is 0 if there is no response.
    pub fn get(&self, path: &str) -> Reply {
        request(self.api_port, "GET", path, None).unwrap_or(Reply { code: 0, body: String::new() })
    }

    /// GET /patroni, as another member sends it in an election.
    pub fn poll(&self) -> Value {
        let (address, timeout) = (([127, 0, 0, 1], self.api_port).into(), std::time::Duration::from_secs(30));
        request_with_headers(address, "GET", "/patroni", "User-Agent: Patroni/4.1.5\r\n", None, timeout).unwrap().json()
    }

    /// Any method with a JSON body.
    pub fn send(&self, method: &str, path: &str, body: &Value) -> Reply {
        request(self.api_port, method, path, Some(body)).unwrap_or(Reply { code: 0, body: String::new() })
    }

    /// The agent's log so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log_file).unwrap_or_default()
    }
}

/// Merges `patch` into `base`. Null deletes a key.
fn merge(base: &mut Value, patch: &Value) {
    match (base, patch) {
        (Value::Object(base), Value::Object(patch)) => {
            for (key, value) in patch {
                if value.is_null() {
                    base.remove(key);
                } else {
                    merge(base.entry(key.clone()).or_insert(Value::Null), value);
                }
            }
        }
        (base, patch) => *base = patch.clone(),
    }
}
