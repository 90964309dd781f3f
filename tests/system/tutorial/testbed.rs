//! Hosts in Linux namespaces, connected by a bridge that has no route to any other network.
//!
//! The namespaces are unnamed, and each is held by a process that exits when its input is closed. All processes and
//! mounts therefore disappear with the test, even if it is killed.

use crate::common::etcd::{Etcd, local_url};
use crate::common::installed::newest_debian_major;
use crate::common::network::{Bridge, Namespace};
use crate::common::process::Program;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The limit for every command and every wait. It is generous for the sake of busy machines.
pub const TIMEOUT: Duration = Duration::from_secs(120);
const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// Debian's default, which does not contain PostgreSQL's server binaries.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A process that holds namespaces until it is dropped.
struct Holder(Child);

impl Holder {
    /// Waits until the command prints `up`. The error is its output.
    fn start(command: &mut Command) -> Result<Self, String> {
        let log = tempfile::NamedTempFile::with_prefix("patroni-test-").unwrap();
        let file = || log.as_file().try_clone().unwrap();
        let mut holder = Self(command.stdin(Stdio::piped()).stdout(file()).stderr(file()).spawn().unwrap());
        let end = Instant::now() + TIMEOUT;
        loop {
            let has_exited = holder.0.try_wait().unwrap().is_some();
            let output = std::fs::read_to_string(log.path()).unwrap();
            if has_exited || Instant::now() > end {
                return Err(output);
            }
            if output.lines().any(|line| line == "up") {
                return Ok(holder);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The start of a command that runs in the holder's network and mount namespaces.
    fn enter(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.0.id().to_string(), "--net", "--mount"]);
        command
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        let hosts = std::fs::read_dir(self.dir.path()).into_iter().flatten().flatten();
        crate::common::process::check_invariants(hosts.map(|host| host.path().join("log/patroni.log")));
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let end = Instant::now() + Duration::from_secs(10);
        while matches!(self.0.try_wait(), Ok(None)) && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// The hosts `dbN` at `10.0.0.N`. The fields are dropped in this order.
pub struct Testbed {
    hosts: BTreeMap<String, Holder>,
    etcd: Option<Program>,
    /// Holds the mount namespace with the hosts' disks, in the network namespace of the bridge.
    switch: Holder,
    bridge: Bridge,
    dir: TempDir,
    /// The major version of the installed PostgreSQL.
    pub major: u32,
    /// The join token that `patroni init` printed.
    pub token: String,
}

impl Testbed {
    pub fn new() -> Self {
        let dir = TempDir::with_prefix("patroni-test-tutorial-").unwrap();
        let bridge = Bridge::new();
        let script = "mkdir memory && mount -t tmpfs tmpfs memory && echo up && exec cat";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).current_dir(dir.path());
        let switch = bridge.namespace.within(|| Holder::start(&mut command)).unwrap();
        Self {
            hosts: BTreeMap::new(),
            etcd: None,
            switch,
            bridge,
            dir,
            major: newest_debian_major().unwrap(),
            token: String::new(),
        }
    }

    /// Hosts that run the real systemd instead of the stand-in for `systemctl`.
    pub fn with_systemd() -> Self {
        let testbed = Self::new();
        File::create(testbed.dir.path().join("systemd")).unwrap();
        testbed
    }

    fn has_systemd(&self) -> bool {
        self.dir.path().join("systemd").exists()
    }

    /// Hosts that have the Debian package in `target/dist`, can install it, and admit each other's root by SSH.
    pub fn with_package() -> Self {
        Self::with_result_of("package")
    }

    /// The same with the packages that another script builds.
    pub fn with_result_of(script: &str) -> Self {
        let testbed = Self::new();
        let (dir, built) = (testbed.dir.path().display(), Path::new(env!("CARGO_BIN_EXE_patroni")).parent().unwrap());
        testbed.on_switch(&format!(
            "PATRONI_BUILT='{}' '{ROOT}/scripts/{script}' {dir}/package/; mkdir {dir}/ssh; cd {dir}/ssh
            dropbearkey -t ed25519 -f host_key | grep ^ssh- >authorized_keys
            dropbearconvert dropbear openssh host_key id_ed25519; sed 's/^/* /' authorized_keys >known_hosts",
            built.display()
        ));
        testbed
    }

    /// Starts one etcd that serves the addresses 10.0.0.11 to 10.0.0.13.
    pub fn start_etcd(&mut self) {
        (11..=13).for_each(|number| self.bridge.add_address(address(number)));
        let mut etcd = Etcd::member(self.dir.path(), "http://10.0.0.11:2379", &[local_url(2380)], 0);
        etcd.listen_url = Some("http://0.0.0.0:2379".to_owned());
        self.etcd = Some(self.bridge.namespace.within(|| etcd.start()));
    }

    fn on_switch(&self, script: &str) {
        // Packing the debug binaries takes minutes beside other tests.
        let (succeeded, output) = Running::start(self.switch.enter(), script, TIMEOUT * 3).wait();
        assert!(succeeded, "{script}\n{output}");
    }

    /// Gives a new host a file system of its own for /var/lib/postgresql. `size` has the syntax of mount.
    pub fn add_disk(&self, name: &str, size: &str) {
        let data = format!("{}/memory/{name}/data", self.dir.path().display());
        self.on_switch(&format!("mkdir -p {data}; mount -t tmpfs -o mode=755,size={size} tmpfs {data}"));
    }

    /// The directory that all hosts have at /mnt. It exists once a host has booted.
    pub fn shared(&self) -> PathBuf {
        format!("/proc/{}/cwd/memory/shared", self.switch.0.id()).into()
    }

    /// The /var/log of a host.
    pub fn log_dir(&self, name: &str) -> PathBuf {
        self.dir.path().join(name).join("log")
    }

    /// Boots a host unless it is running. Its enabled services start.
    pub fn power_on(&mut self, name: &str) {
        if self.hosts.contains_key(name) {
            return;
        }
        let number: u8 = name.strip_prefix("db").and_then(|number| number.parse().ok()).expect("a host named dbN");
        let mut command = self.switch.enter();
        command.args(["unshare", "--net", "--mount", "--uts", "--ipc", "--pid", "--kill-child", "--mount-proc"]);
        command.env_clear().env("PATH", PATH).env("LANG", "C.UTF-8");
        command.arg(format!("{ROOT}/tests/system/tutorial/boot")).arg(name).arg(self.dir.path());
        command.arg(Path::new(env!("CARGO_BIN_EXE_patroni")).parent().unwrap());
        command.arg(format!("{ROOT}/deploy")).arg(self.major.to_string());
        let mut host = Holder::start(&mut command).unwrap_or_else(|output| panic!("{name} did not boot:\n{output}"));
        self.bridge.connect(name, &Namespace::of_process(host.0.id()), address(number));
        writeln!(host.0.stdin.as_mut().unwrap()).unwrap();
        self.hosts.insert(name.to_owned(), host);
        if self.has_systemd() {
            self.until(name, "systemctl is-active sysinit.target");
        }
    }

    /// Kills all processes of a host. It is disconnected first, so the other hosts see no connection resets.
    pub fn power_off(&mut self, name: &str) {
        self.bridge.disconnect(name);
        self.hosts.remove(name);
    }

    /// Boots a host and installs the binaries.
    pub fn install(&mut self, name: &str) {
        self.power_on(name);
        if self.has_systemd() {
            self.until(name, "systemctl is-active postgresql");
        }
        let install = "ln -sf /opt/built/{patroni,patronictl,patroni-guard} /usr/local/bin/";
        assert_eq!(self.run(name, "root", install), (true, String::new()));
    }

    /// Loses a host with its disks, and installs a new one in its place.
    pub fn replace(&mut self, name: &str) {
        self.power_off(name);
        self.on_switch(&format!("cd {}; rm -rf {name} memory/{name}", self.dir.path().display()));
        self.install(name);
    }

    /// Runs a command in the user's home directory. Exported variables persist until the host is powered off.
    /// Returns whether it succeeded, and its combined output.
    pub fn run(&self, name: &str, user: &str, script: &str) -> (bool, String) {
        self.run_within(name, user, script, TIMEOUT)
    }

    pub fn run_within(&self, name: &str, user: &str, script: &str, timeout: Duration) -> (bool, String) {
        let session = format!("/tmp/session-{user}");
        // `-e` ignores the status of a negation or a list.
        let script = format!("touch {session}; . {session}; cd\n{script}\ntest $? = 0\nexport -p >{session}");
        self.start(name, user, &script, timeout).wait()
    }

    /// Starts a command in a shell of its own.
    pub fn start(&self, name: &str, user: &str, script: &str, timeout: Duration) -> Running {
        let host = &self.hosts[name];
        let home = if user == "root" { "/root" } else { "/var/lib/postgresql" };
        let mut command = host.enter();
        command.env_clear().envs([("PATH", PATH), ("LANG", "C.UTF-8"), ("HOME", home), ("USER", user)]);
        if self.has_systemd() {
            command.args(["cgroup", "pid"].map(|it| format!("--{it}=/proc/{}/root/run/namespace-{it}", host.0.id())));
        } else {
            command.arg(format!("--pid=/proc/{}/ns/pid_for_children", host.0.id()));
            // Debian's pg_ctlcluster would otherwise call the stand-in for systemctl.
            command.env("_SYSTEMCTL_SKIP_REDIRECT", "1");
        }
        command.args(["--uts", "--ipc", "setpriv", "--reuid", user, "--regid", user, "--init-groups"]);
        Running::start(command, script, timeout)
    }

    /// The tail of each agent's log.
    pub fn logs(&self) -> String {
        let tail = |name: &String| {
            let log = std::fs::read_to_string(self.log_dir(name).join("patroni.log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            format!("--- {name}\n{}\n", lines[lines.len().saturating_sub(40)..].join("\n"))
        };
        self.hosts.keys().map(tail).collect()
    }
}

fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, number)
}

/// A script that runs in the background.
pub struct Running {
    child: Child,
    /// Unlike a pipe, a file can be read to its end while a daemon keeps it open.
    log: File,
}

impl Running {
    /// Appends a shell with this script to the command and starts it.
    fn start(mut command: Command, script: &str, timeout: Duration) -> Self {
        let log = tempfile::tempfile().unwrap();
        command.args(["timeout", "--signal=KILL", &timeout.as_secs().to_string()]);
        command.args(["bash", "-eo", "pipefail", "-c", script]);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log.try_clone().unwrap());
        Self { child: command.spawn().unwrap(), log }
    }

    /// Whether it succeeded, and its combined output.
    pub fn wait(mut self) -> (bool, String) {
        let succeeded = self.child.wait().unwrap().success();
        let mut output = String::new();
        self.log.rewind().unwrap();
        self.log.read_to_string(&mut output).unwrap();
        (succeeded, output)
    }
}
