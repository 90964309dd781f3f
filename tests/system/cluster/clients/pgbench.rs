//! pgbench as a client that must see no error. Unlike `Writers`, it never reconnects, and exits when its clients fail.

use super::{Background, client};
use crate::cluster::harness::Cluster;
use crate::common::process;
use std::time::Duration;

pub struct Pgbench(Background);

impl Pgbench {
    /// Repeats the script until the value is dropped or [`Self::finish`] is called.
    pub fn start(cluster: &Cluster, port: u16, database: &str, clients: usize, script: &str) -> Self {
        let file = cluster.dir.join(format!("script-{port}"));
        std::fs::write(&file, script).unwrap();
        let mut command = client("pgbench", port, database);
        command.args(["-n", "-T", "7200", "-c", &clients.to_string(), "-f"]).arg(file);
        command.args(["-l", "--log-prefix"]).arg(cluster.dir.join("latency"));
        Self(Background::start(cluster, command))
    }

    pub fn has_ended(&mut self) -> bool {
        self.0.program.ended().is_some()
    }

    #[track_caller]
    pub fn assert_running(&mut self, cluster: &Cluster) {
        assert_eq!(self.0.program.ended(), None, "{}\n{}", process::tail(&self.0.log, 20), cluster.logs());
    }

    /// Ends the run and checks that it had no error. Returns the duration of each transaction.
    #[track_caller]
    pub fn finish(mut self, cluster: &Cluster) -> Vec<Duration> {
        self.0.program.signal("ALRM");
        cluster.wait("the end of pgbench", 30, || self.has_ended());
        assert_eq!(self.0.program.ended(), Some(0), "{}\n{}", process::tail(&self.0.log, 20), cluster.logs());
        let log = std::fs::read_to_string(cluster.dir.join(format!("latency.{}", self.0.program.pid()))).unwrap();
        log.lines().map(|line| Duration::from_micros(line.split(' ').nth(2).unwrap().parse().unwrap())).collect()
    }
}
