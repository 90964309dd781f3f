//! A PostgreSQL to generate a configuration from.

use super::{OURS, Ran, folder, run};
use crate::common::ports;
use crate::common::process::{give_to_postgres, pg_bin, postgres_ids};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub struct Postgres {
    pub folder: PathBuf,
    pub bin: PathBuf,
    pub port: u16,
}

/// A command that runs as the PostgreSQL user.
pub fn as_postgres(program: &Path) -> Command {
    let mut command = Command::new(program);
    if let Some((uid, gid)) = postgres_ids() {
        command.uid(uid).gid(gid).env("USER", "postgres").env("HOME", "/tmp");
    }
    command.env("LC_ALL", "C.UTF-8").current_dir("/");
    command
}

impl Postgres {
    pub fn start(name: &str) -> Self {
        let bin = pg_bin();
        let folder = folder(name);
        give_to_postgres(&folder);
        let port = ports::free_ports(1)[0];
        let postgres = Self { folder, bin, port };
        let data = postgres.folder.join("data");
        let made = postgres.run("initdb", &["-A", "trust", "-U", "postgres", "-D", data.to_str().unwrap()]);
        assert_eq!(made.code, 0, "{}", made.err);
        let conf = data.join("postgresql.conf");
        let text = std::fs::read_to_string(&conf).unwrap();
        let folder = postgres.folder.display();
        let more = format!(
            "port = {port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = '{folder}'\ncluster_name = 'demo'\n\
             archive_mode = on\narchive_command = 'true'\nwork_mem = 8MB\nfsync = off\n"
        );
        std::fs::write(&conf, text + &more).unwrap();
        let log = postgres.folder.join("log");
        let arguments = ["-D", data.to_str().unwrap(), "-l", log.to_str().unwrap(), "-w", "start"];
        let started = postgres.run("pg_ctl", &arguments);
        assert_eq!(started.code, 0, "{}", std::fs::read_to_string(log).unwrap_or_default());
        postgres
    }

    pub fn run(&self, program: &str, arguments: &[&str]) -> Ran {
        let mut command = as_postgres(&self.bin.join(program));
        // The server keeps its parent's output open.
        if program == "pg_ctl" {
            let status = command.args(arguments).stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap();
            return Ran { code: status.code().unwrap_or(-1), out: String::new(), err: String::new() };
        }
        run(command.args(arguments))
    }

    pub fn sql(&self, sql: &str) {
        let port = self.port.to_string();
        let done = self.run("psql", &["-h", "127.0.0.1", "-p", &port, "-U", "postgres", "-qc", sql]);
        assert_eq!(done.code, 0, "{}", done.err);
    }

    /// Runs `--generate-config` with a copy of the binary that the user postgres can execute.
    pub fn generate(&self, program: &Path, dsn: &str) -> Ran {
        let mut command = as_postgres(program);
        run(command.args(["--generate-config", "--dsn", dsn]))
    }

    pub fn ours(&self) -> PathBuf {
        let copy = self.folder.join("patroni");
        if !copy.exists() {
            std::fs::copy(OURS, &copy).unwrap();
        }
        copy
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let data = self.folder.join("data");
        self.run("pg_ctl", &["-D", data.to_str().unwrap(), "-m", "immediate", "-w", "stop"]);
        std::fs::remove_dir_all(&self.folder).ok();
    }
}
