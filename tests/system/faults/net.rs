//! The network of the fault tests, and its faults. The test runs in the hub, which is the namespace of the bridge.

use crate::common::network::{Bridge, DEVICE, Namespace, run};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

const HUB_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);

/// The DCS port on every node.
pub const STORE_PORT: u16 = 2379;

/// A network fault of one node. Packets are dropped silently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Between a node and everything else.
    All,
    /// What a node sends.
    Sending,
    /// What a node would receive.
    Receiving,
    /// Between a node and all DCS servers, including its own. The DCS servers still reach each other.
    Store,
    /// Between a node and all other nodes. The clients in the hub still reach it.
    Nodes,
    /// Between a node and one other node.
    Peer(usize),
    /// Between a node and all nodes except these two. The clients in the hub still reach it.
    Beyond([usize; 2]),
    /// This percentage of incoming packets is dropped.
    Lossy(u32),
}

/// The hub and its nodes.
pub struct Network {
    _hub: Bridge,
    nodes: Vec<Namespace>,
}

impl Network {
    /// Creates a network with `count` nodes and moves the calling thread into its hub.
    pub fn new(count: usize) -> Self {
        let hub = Bridge::new();
        hub.add_address(HUB_ADDRESS);
        hub.namespace.enter();
        let nodes: Vec<Namespace> = (0..count).map(|_| Namespace::new()).collect();
        for (node, namespace) in nodes.iter().enumerate() {
            hub.connect(&format!("node{node}"), namespace, address(node));
        }
        Self { _hub: hub, nodes }
    }

    /// Runs `what` in the namespace of a node. Processes that it starts stay there.
    pub fn within<T>(&self, node: usize, what: impl FnOnce() -> T) -> T {
        self.nodes[node].within(what)
    }

    /// The namespace of a node, for `nsenter --net`.
    pub fn path(&self, node: usize) -> String {
        self.nodes[node].path()
    }

    /// The processes of a node.
    pub fn pids(&self, node: usize) -> Vec<u32> {
        self.nodes[node].pids()
    }

    /// Replaces the network fault of a node.
    pub fn cut(&self, node: usize, cut: Cut) {
        let store = STORE_PORT;
        let (input, output) = match cut {
            Cut::All => ("iif != lo drop".to_owned(), "oif != lo drop".to_owned()),
            Cut::Sending => (String::new(), "oif != lo drop".to_owned()),
            Cut::Receiving => ("iif != lo drop".to_owned(), String::new()),
            Cut::Store => (format!("tcp sport {store} drop"), format!("tcp dport {store} drop")),
            Cut::Nodes => {
                let hub = HUB_ADDRESS;
                (format!("iif != lo ip saddr != {hub} drop"), format!("oif != lo ip daddr != {hub} drop"))
            }
            Cut::Peer(other) => {
                (format!("ip saddr {} drop", address(other)), format!("ip daddr {} drop", address(other)))
            }
            Cut::Beyond([one, other]) => {
                let near = format!("{{ {}, {}, {} }}", HUB_ADDRESS, address(one), address(other));
                (format!("iif != lo ip saddr != {near} drop"), format!("oif != lo ip daddr != {near} drop"))
            }
            Cut::Lossy(percent) => (format!("iif != lo numgen random mod 100 < {percent} drop"), String::new()),
        };
        self.rules(
            node,
            &format!(
                "table inet faults {{ chain in {{ type filter hook input priority 0; {input}; }}; \
             chain out {{ type filter hook output priority 0; {output}; }}; }}"
            ),
        );
    }

    /// Removes all network faults of a node.
    pub fn heal(&self, node: usize) {
        self.rules(node, "");
        self.within(node, || {
            // Fails if there was no delay.
            let mut command = Command::new("tc");
            command.args(["qdisc", "del", "dev", DEVICE, "root"]).stderr(Stdio::null()).status().unwrap();
        });
    }

    fn rules(&self, node: usize, rules: &str) {
        let rules = format!("flush ruleset\n{rules}");
        self.within(node, || run("nft", &["-f", "-"], &rules)).unwrap();
    }

    /// Delays a node's outgoing packets. If the kernel lacks netem, limits the bandwidth so that packets queue for
    /// about as long.
    pub fn slow(&self, node: usize, milliseconds: u32) {
        let delay = format!("{milliseconds}ms");
        let thin = ["qdisc", "add", "dev", DEVICE, "root", "tbf", "rate", "200kbit", "burst", "4kb", "latency"];
        self.within(node, || {
            run("tc", &["qdisc", "add", "dev", DEVICE, "root", "netem", "delay", &delay], "").or_else(|_| {
                let arguments: Vec<&str> = thin.into_iter().chain([delay.as_str()]).collect();
                run("tc", &arguments, "")
            })
        })
        .unwrap();
    }
}

/// The address of a node.
pub fn address(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, u8::try_from(node + 1).unwrap())
}
