//! Starts etcd servers.

use super::process::{Program, as_postgres};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The configuration of one server. Starting it again reuses its data.
pub struct Etcd {
    dir: PathBuf,
    name: String,
    peer_url: String,
    initial_cluster: String,
    pub client_url: String,
    /// Where it listens for clients, if not at `client_url`.
    pub listen_url: Option<String>,
    /// Off by default, to reduce the load on the disk.
    pub fsync: bool,
    pub as_postgres: bool,
    /// They come last, so they override the other options.
    pub options: Vec<String>,
}

impl Etcd {
    /// A cluster of one server on the loopback address.
    pub fn single(dir: &Path, client_port: u16, peer_port: u16) -> Self {
        Self::member(dir, &local_url(client_port), &[local_url(peer_port)], 0)
    }

    /// Server `index` of the cluster with these peer URLs. Each server needs a directory of its own.
    pub fn member(dir: &Path, client_url: &str, peer_urls: &[String], index: usize) -> Self {
        let members: Vec<String> = peer_urls.iter().enumerate().map(|(n, url)| format!("n{n}={url}")).collect();
        Self {
            dir: dir.to_owned(),
            name: format!("n{index}"),
            peer_url: peer_urls[index].clone(),
            initial_cluster: members.join(","),
            client_url: client_url.to_owned(),
            listen_url: None,
            fsync: false,
            as_postgres: false,
            options: Vec::new(),
        }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("etcd")
    }

    pub fn command(&self) -> Command {
        let mut command = if self.as_postgres { as_postgres("etcd") } else { Command::new("etcd") };
        command.current_dir(&self.dir).arg("--data-dir").arg(self.data_dir());
        command.args(["--name", &self.name, "--initial-cluster", &self.initial_cluster, "--log-level", "warn"]);
        command.args(["--listen-client-urls", self.listen_url.as_ref().unwrap_or(&self.client_url)]);
        command.args(["--advertise-client-urls", &self.client_url]);
        command.args(["--listen-peer-urls", &self.peer_url, "--initial-advertise-peer-urls", &self.peer_url]);
        if !self.fsync {
            command.arg("--unsafe-no-fsync");
        }
        command.args(&self.options);
        command
    }

    /// Does not wait until the server is ready.
    pub fn start(&self) -> Program {
        Program::start(self.command(), &self.dir.join("etcd.log"))
    }
}

pub fn local_url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}
