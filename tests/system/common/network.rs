//! Private networks on one machine: network namespaces that are connected by a bridge.
//!
//! The namespaces are unnamed. They exist only while a descriptor or a process refers to them, so they disappear
//! however the test exits.

use rustix::fd::{AsFd as _, AsRawFd as _};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

/// The name of the bridge device.
pub const BRIDGE: &str = "hub";
/// The name of a host's device.
pub const DEVICE: &str = "eth0";

/// A network namespace.
pub struct Namespace(File);

impl Namespace {
    /// Creates a namespace with only a loopback device.
    pub fn new() -> Self {
        // A process has to create it. `cat` waits until its input is closed.
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "ip link set lo up && echo up && exec cat >/dev/null"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut output = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut output).unwrap();
        assert_eq!(output, "up\n", "cannot create a network namespace");
        let namespace = Self::of_process(child.id());
        // This closes its input.
        child.wait().unwrap();
        namespace
    }

    pub fn of_process(pid: u32) -> Self {
        Self(File::open(format!("/proc/{pid}/ns/net")).unwrap())
    }

    /// Moves the calling thread into the namespace. Threads and processes that it starts inherit it.
    pub fn enter(&self) {
        move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    /// Runs `action` in the namespace. Processes that it starts stay there.
    pub fn within<T>(&self, action: impl FnOnce() -> T) -> T {
        let previous = Self(File::open("/proc/thread-self/ns/net").unwrap());
        self.enter();
        let result = action();
        previous.enter();
        result
    }

    /// The path for `nsenter --net` and `ip`.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// The processes in the namespace, except the test itself.
    pub fn pids(&self) -> Vec<u32> {
        let link = std::fs::read_link(self.path()).unwrap();
        let is_inside = |pid: u32| std::fs::read_link(format!("/proc/{pid}/ns/net")).is_ok_and(|other| other == link);
        let all = std::fs::read_dir("/proc").unwrap().flatten();
        let all = all.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        all.filter(|pid| *pid != std::process::id() && is_inside(*pid)).collect()
    }

    /// Runs `ip` in the namespace. Spaces separate the arguments.
    fn ip(&self, arguments: &str) {
        self.within(|| run("ip", &arguments.split(' ').collect::<Vec<_>>(), "")).unwrap();
    }
}

/// A bridge in a namespace of its own, without a route to any other network.
pub struct Bridge {
    pub namespace: Namespace,
}

impl Bridge {
    pub fn new() -> Self {
        let namespace = Namespace::new();
        namespace.ip(&format!("link add {BRIDGE} up type bridge forward_delay 0"));
        Self { namespace }
    }

    /// Adds an address for the processes in the bridge's namespace.
    pub fn add_address(&self, address: Ipv4Addr) {
        self.namespace.ip(&format!("address add {address}/24 dev {BRIDGE}"));
    }

    /// Connects a host to a new port of the bridge.
    pub fn connect(&self, port: &str, host: &Namespace, address: Ipv4Addr) {
        // A fixed MAC address keeps the ARP caches of the other hosts valid across a reboot.
        let mac = format!("02:00:00:00:00:{:02x}", address.octets()[3]);
        self.namespace.ip(&format!("link add {port} type veth peer name {DEVICE} address {mac} netns {}", host.path()));
        self.namespace.ip(&format!("link set {port} master {BRIDGE} up"));
        host.ip(&format!("address add {address}/24 dev {DEVICE}"));
        host.ip(&format!("link set {DEVICE} up"));
    }

    pub fn disconnect(&self, port: &str) {
        self.namespace.ip(&format!("link delete {port}"));
    }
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
