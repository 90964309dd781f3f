//! A private network on one machine: a hub with a bridge, and nodes attached to it.
//!
//! The namespaces are unnamed. They exist only while a descriptor or a process refers to them, so they disappear
//! however the test exits. The module runs `unshare`, `ip`, `nft` and `tc`.

use rustix::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Command, Stdio};

/// The DCS port on every node.
pub const STORE_PORT: u16 = 2379;

/// A network namespace.
pub struct Namespace {
    fd: OwnedFd,
    /// What `/proc/PID/ns/net` of the processes in it points to.
    link: String,
}

impl Namespace {
    /// Creates a namespace with only a loopback device. `None` if that is not permitted.
    fn new() -> Option<Self> {
        // A process has to create it. `cat` waits until its input is closed.
        let mut maker = Command::new("unshare");
        maker.args(["--net", "sh", "-c", "ip link set lo up && echo up && exec cat >/dev/null"]);
        let mut maker = maker.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
        let mut said = String::new();
        std::io::BufRead::read_line(&mut std::io::BufReader::new(maker.stdout.as_mut()?), &mut said).ok()?;
        let path = format!("/proc/{}/ns/net", maker.id());
        let made = (said == "up\n").then(|| Some((File::open(&path).ok()?, link(&path)?))).flatten();
        drop(maker.stdin.take());
        maker.wait().ok()?;
        let (file, link) = made?;
        Some(Self { fd: file.into(), link })
    }

    /// Moves the calling thread into the namespace. Threads and processes that it starts inherit it.
    fn enter(&self) {
        move_into_link_name_space(self.fd.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    /// The processes in the namespace, except the test itself.
    pub fn pids(&self) -> Vec<u32> {
        let all = std::fs::read_dir("/proc").unwrap().flatten();
        let all = all.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        all.filter(|pid| {
            *pid != std::process::id() && link(&format!("/proc/{pid}/ns/net")).as_deref() == Some(&self.link)
        })
        .collect()
    }
}

fn link(path: &str) -> Option<String> {
    Some(std::fs::read_link(path).ok()?.to_str()?.to_owned())
}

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
    hub: Namespace,
    nodes: Vec<Namespace>,
}

impl Network {
    /// Creates a network with `count` nodes and moves the calling thread into its hub.
    pub fn new(count: usize) -> Self {
        let namespace = || Namespace::new().expect("a network namespace");
        let network = Self { hub: namespace(), nodes: (0..count).map(|_| namespace()).collect() };
        network.hub.enter();
        network.connect().unwrap();
        network
    }

    fn connect(&self) -> Result<(), String> {
        run("ip", &["link", "add", "hub", "type", "bridge", "forward_delay", "0"], "")?;
        run("ip", &["address", "add", &format!("{}/24", hub_address()), "dev", "hub"], "")?;
        run("ip", &["link", "set", "hub", "up"], "")?;
        for n in 0..self.nodes.len() {
            let port = format!("node{n}");
            run("ip", &["link", "add", &port, "type", "veth", "peer", "name", "way"], "")?;
            let holder = self.holder(n)?;
            run("ip", &["link", "set", "way", "netns", &holder.id().to_string()], "")?;
            drop(holder);
            run("ip", &["link", "set", &port, "master", "hub", "up"], "")?;
            self.within(n, || {
                run("ip", &["address", "add", &format!("{}/24", address(n)), "dev", "way"], "")?;
                run("ip", &["link", "set", "way", "up"], "")
            })?;
        }
        Ok(())
    }

    /// A process in the namespace of a node, for commands that identify a namespace by PID.
    fn holder(&self, node: usize) -> Result<Holder, String> {
        let mut command = Command::new("cat");
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        self.within(node, || command.spawn()).map(Holder).map_err(|e| e.to_string())
    }

    /// Runs `what` in the namespace of a node. Processes that it starts stay there.
    pub fn within<T>(&self, node: usize, what: impl FnOnce() -> T) -> T {
        self.nodes[node].enter();
        let result = what();
        self.hub.enter();
        result
    }

    /// The namespace of a node, for `nsenter --net`.
    pub fn path(&self, node: usize) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.nodes[node].fd.as_raw_fd())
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
                let hub = hub_address();
                (format!("iif != lo ip saddr != {hub} drop"), format!("oif != lo ip daddr != {hub} drop"))
            }
            Cut::Peer(other) => {
                (format!("ip saddr {} drop", address(other)), format!("ip daddr {} drop", address(other)))
            }
            Cut::Beyond([one, other]) => {
                let near = format!("{{ {}, {}, {} }}", hub_address(), address(one), address(other));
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
            command.args(["qdisc", "del", "dev", "way", "root"]).stderr(Stdio::null()).status().unwrap();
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
        let thin = ["qdisc", "add", "dev", "way", "root", "tbf", "rate", "200kbit", "burst", "4kb", "latency"];
        self.within(node, || {
            run("tc", &["qdisc", "add", "dev", "way", "root", "netem", "delay", &delay], "").or_else(|_| {
                let arguments: Vec<&str> = thin.into_iter().chain([delay.as_str()]).collect();
                run("tc", &arguments, "")
            })
        })
        .unwrap();
    }
}

/// Exits when its input is closed.
struct Holder(std::process::Child);

impl Holder {
    fn id(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        self.0.wait().unwrap();
    }
}

/// The address of a node.
pub fn address(node: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 77, 0, u8::try_from(node + 1).unwrap()))
}

fn hub_address() -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 77, 0, 254))
}

/// Runs a program with this input. The error contains its standard error.
pub fn run(program: &str, arguments: &[&str], input: &str) -> Result<(), String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("{program}: {error}"))?;
    child.stdin.take().unwrap().write_all(input.as_bytes()).map_err(|error| format!("{program}: {error}"))?;
    let output = child.wait_with_output().map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{program} {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim_end()))
}
