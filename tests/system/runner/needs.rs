//! The conditions without which a test is skipped.
//!
//! The distribution's packages that `scripts/install-deps` installs are not among them: a test fails if one is missing.

use super::{Dcs, Parameters, is_full};
use crate::common::installed;
use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Mutex;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    Full,
    /// A benchmark or a comparison, which runs only with `--ignored`.
    Request,
    Image,

    Etcd,
    Etcd3,
    NotRaft,
    NotKubernetes,
    KubernetesMock,

    /// PostgreSQL 17 or later. The test runs on 17 if the default version is older and was not selected.
    FailoverSlots,
    Postgres18,
    /// The packages of backup programs may not know other versions.
    PackagedPostgres,
    TwoMajors,
    ServerHeaders,
    NewestPgBackRest,
    Citus,
    Consul,
    Python,
    OldPython,

    Root,
    Containers,
    Mounts,
    Fuse,
    LoopDevices,
    Network,
    Tap,
    /// The hosts of `tests/system/tutorial`.
    Hosts,
    Systemd,
    Ipv6,
    Docker,
    Helm,
    S3,
    Git,
}

const NETWORK: &str = "ip link add hub type bridge && ip link add way type veth \
    && nft 'table inet faults { chain c { numgen random mod 100 < 1 drop; }; }'";
const HOSTS: &str = "test -x /usr/bin/pg_createcluster && ip link add hub type bridge && ip link add way type veth \
    && mount -t tmpfs tmpfs /mnt && cd /mnt && mkdir upper work etc \
    && mount -t overlay -o lowerdir=/etc,upperdir=upper,workdir=work overlay etc";
const SYSTEMD: &str = "test -w \"$(findmnt -nt cgroup2 -o TARGET | head -n 1)\" && unshare --cgroup true";
const MOUNT: &str = "mount -t tmpfs tmpfs /mnt";
const FUSE: &str = "mount -t tmpfs tmpfs /mnt && cd /mnt && mkdir a b && bindfs a b && umount b";
const LOOP_DEVICES: &str = "mount -t tmpfs tmpfs /mnt && cd /mnt && mkdir disk && truncate -s 8m image \
    && mkfs.ext4 -q image && mount -t ext4 -o loop image disk";

impl Need {
    /// Completes "this test needs".
    pub fn description(self) -> &'static str {
        match self {
            Self::Full => "`make test-full`",
            Self::Request => "`--ignored` (benchmarks and comparisons)",
            Self::Image => "`make test-image`",
            Self::Etcd => "etcd as the DCS",
            Self::Etcd3 => "etcd v3 as the DCS",
            Self::NotRaft => "a DCS other than the embedded store",
            Self::NotKubernetes => "a DCS other than Kubernetes",
            Self::KubernetesMock => "the mock API server (unset KUBECONFIG)",
            Self::FailoverSlots => "PostgreSQL 17 or later (set PATRONI_TEST_PG17_BIN)",
            Self::Postgres18 => "PostgreSQL 18 (set PATRONI_TEST_PG18_BIN)",
            Self::PackagedPostgres => "the distribution's version of PostgreSQL (unset PATRONI_TEST_PG_BIN)",
            Self::TwoMajors => "PostgreSQL 17 and 18 (or set PATRONI_TEST_UPGRADE_FROM and PATRONI_TEST_UPGRADE_TO)",
            Self::ServerHeaders => "the server header files of both versions of the upgrade",
            Self::NewestPgBackRest => "the newest pgBackRest (set PATRONI_TEST_PGBACKREST)",
            Self::Citus => "Citus, or a relocatable build of PostgreSQL such as Debian's",
            Self::Consul => "consul in PATH",
            Self::Python => "Python Patroni (scripts/python-patroni)",
            Self::OldPython => "Python Patroni 3.0.2 (scripts/test-full installs it)",
            Self::Root => "root",
            Self::Containers => "root and PID namespaces",
            Self::Mounts => "root and permission to mount",
            Self::Fuse => "root and FUSE",
            Self::LoopDevices => "root, loop devices and ext4",
            Self::Network => "root and network namespaces with bridges, veth and nftables",
            Self::Tap => "root and TAP devices",
            Self::Hosts => "root, Debian's PostgreSQL packages, and namespaces with bridges and overlays",
            Self::Systemd => "root and a writable cgroup2 hierarchy",
            Self::Ipv6 => "IPv6 on the loopback interface",
            Self::Docker => "a Docker engine",
            Self::Helm => "helm in PATH",
            Self::S3 => "minio in PATH",
            Self::Git => "a git repository",
        }
    }

    /// Whether `--ignored` overrides it.
    pub fn is_choice(self) -> bool {
        matches!(self, Self::Full | Self::Request)
    }

    /// Whether the machine has to provide it. The other needs depend on how the tests were started.
    fn is_prerequisite(self) -> bool {
        let is_about_dcs = (Self::Etcd..=Self::KubernetesMock).contains(&self);
        !(self.is_choice() || is_about_dcs || matches!(self, Self::Image | Self::PackagedPostgres))
    }

    /// With `PATRONI_TEST_REQUIRE="Docker Helm"`, a test that lacks one of these fails instead of being skipped.
    /// `all` stands for every prerequisite.
    pub fn required() -> Vec<String> {
        std::env::var("PATRONI_TEST_REQUIRE").unwrap_or_default().split_whitespace().map(str::to_owned).collect()
    }

    pub fn is_required(self) -> bool {
        Self::required().iter().any(|name| *name == format!("{self:?}") || name == "all" && self.is_prerequisite())
    }

    pub fn is_met(self, parameters: Parameters) -> bool {
        let Parameters { dcs, major, .. } = parameters;
        match self {
            Self::Full => is_full(),
            Self::Request => false,
            Self::Image => std::env::var_os("PATRONI_TEST_IMAGE").is_some(),
            Self::Etcd => matches!(dcs, Dcs::Etcd2 | Dcs::Etcd3),
            Self::Etcd3 => dcs == Dcs::Etcd3,
            Self::NotRaft => dcs != Dcs::Raft,
            Self::NotKubernetes => dcs != Dcs::Kubernetes,
            Self::KubernetesMock => crate::dcs_conformance::kubernetes::uses_mock(),
            Self::FailoverSlots => parameters.with_at_least(17).is_some(),
            Self::Postgres18 => installed::postgres(18).is_some(),
            Self::PackagedPostgres => major.is_none() && std::env::var_os("PATRONI_TEST_PG_BIN").is_none(),
            Self::TwoMajors => installed::upgrade_versions().is_some(),
            Self::ServerHeaders => installed::upgrade_versions()
                .is_some_and(|(from, to)| [from, to].iter().all(|bin| installed::has_headers(bin))),
            // Only `make test-full` installs it.
            Self::NewestPgBackRest => !is_full() || installed::newest_pgbackrest().is_some(),
            Self::Citus => crate::cluster::citus::is_available(&installed::default_postgres()),
            Self::Consul => succeeds(&["sh", "-c", "command -v consul"]),
            Self::Python => installed::python().and(installed::python_4()).is_some(),
            Self::OldPython => !is_full() || installed::old_python_agent().is_some(),
            Self::Root => rustix::process::geteuid().is_root(),
            Self::Containers => works_in_namespaces("true"),
            Self::Mounts => works_in_namespaces(MOUNT),
            Self::Fuse => works_in_namespaces(FUSE),
            Self::LoopDevices => works_in_namespaces(LOOP_DEVICES),
            Self::Network => works_in_namespaces(NETWORK) && works_in_namespaces(MOUNT),
            Self::Tap => works_in_namespaces("ip tuntap add mode tap"),
            Self::Hosts => works_in_namespaces(HOSTS),
            Self::Systemd => works_in_namespaces(SYSTEMD),
            Self::Ipv6 => std::net::TcpListener::bind("[::1]:0").is_ok(),
            Self::Docker => succeeds(&["docker", "version", "--format", "{{.Server.Version}}"]),
            Self::Helm => succeeds(&["helm", "version"]),
            Self::S3 => succeeds(&["sh", "-c", "command -v minio"]),
            Self::Git => succeeds(&["git", "-C", env!("CARGO_MANIFEST_DIR"), "rev-parse"]),
        }
    }
}

/// The script's devices, mounts and processes disappear with its namespaces.
fn works_in_namespaces(script: &'static str) -> bool {
    let unshare = ["unshare", "--net", "--mount", "--pid", "--ipc", "--fork", "--mount-proc", "sh", "-c", script];
    // With a missing program, the test is to fail.
    rustix::process::geteuid().is_root() && matches!(exit_code(&unshare), Some(0 | 127))
}

fn succeeds(words: &[&'static str]) -> bool {
    exit_code(words) == Some(0)
}

/// Runs each command only once.
fn exit_code(words: &[&'static str]) -> Option<i32> {
    static RESULTS: Mutex<BTreeMap<Vec<&str>, Option<i32>>> = Mutex::new(BTreeMap::new());
    *RESULTS.lock().unwrap().entry(words.to_vec()).or_insert_with(|| {
        let mut command = Command::new("timeout");
        command.arg("60").args(words).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.status().unwrap().code()
    })
}
