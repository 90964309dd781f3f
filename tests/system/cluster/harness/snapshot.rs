//! Copies the data directory of a running member as a file system snapshot would.

use super::{Cluster, Node, kill, shell};

impl Node {
    /// Sends a signal to every process of the PostgreSQL server.
    pub fn signal_server(&self, signal: &str) {
        let processes = patroni::sys::server_processes(&self.data_dir, "postgres", None);
        processes.iter().for_each(|process| kill(signal, u32::try_from(process.pid).unwrap()));
    }
}

impl Cluster {
    /// Copies a member's data directory to `name` in the cluster's directory.
    pub fn snapshot(&self, node: usize, name: &str) {
        self.freeze_agent_and_snapshot(node, name);
        self.nodes[node].agent.signal("CONT");
    }

    /// Like [`Cluster::snapshot`], but the agent stays frozen.
    pub fn freeze_agent_and_snapshot(&self, node: usize, name: &str) {
        let node = &self.nodes[node];
        // Both the agent and the server rename temporary files, which would make `cp` fail.
        node.agent.signal("STOP");
        node.signal_server("STOP");
        // The postmaster can have started a process since the first listing.
        node.signal_server("STOP");
        let copied = shell(&self.dir, &format!("cp -a {} {name} && rm {name}/postmaster.pid", node.data_dir.display()));
        node.signal_server("CONT");
        assert_eq!(copied, (0, String::new()));
    }
}
