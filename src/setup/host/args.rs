//! The options of `init` and `join`.

use super::output::Format;
use crate::cluster::membership::API_PORT;
use crate::cluster::purpose::{MemberRole, PurposeChange, parse_delay};
use crate::config::membership::CONFIG_FILE;
use crate::membership::join::{is_host, is_name};
use clap::{Args, Parser, value_parser};
use std::path::PathBuf;

pub const DEFAULT_LOCALE: &str = "C.UTF-8";
pub const RAFT_PORT: u16 = 2222;
pub const PROXY_PORT: u16 = 5000;

/// Create a cluster with this host as its first member: certificates, passwords, configuration and service.
///
/// Run it as root, and then `patroni join` on the other hosts. It overwrites nothing, and can be run again.
#[derive(Parser)]
#[command(name = "patroni init", bin_name = "patroni init", max_term_width = 80)]
pub struct InitArguments {
    /// Name of the cluster
    #[arg(long, value_parser = name)]
    pub name: String,
    /// Take over the standalone server that is running on this host, on --port or 5432
    #[arg(long, conflicts_with_all = ["data_dir", "bin_dir", "locale"])]
    pub adopt: bool,
    /// Locale of the new database; every member needs it
    #[arg(long, default_value = DEFAULT_LOCALE)]
    pub locale: String,
    /// A further host name or address that clients connect to, for the certificates; may be repeated, or added by a later run
    #[arg(long, value_name = "HOST", value_parser = host, conflicts_with = "cert_file")]
    pub alt_name: Vec<String>,
    /// A free address in the members' subnet, which stays on a member with a working proxy; not for clouds
    #[arg(long, value_name = "ADDRESS")]
    pub vip: Option<std::net::IpAddr>,
    /// Seconds until a lost leader is replaced. Raise it for slow disks or networks. Default: 5 with the embedded store, 8 with etcd3, otherwise 20
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u32).range(3..=3600))]
    pub ttl: Option<u32>,
    /// Use this DCS instead of the embedded store, such as etcd3://10.0.0.11,10.0.0.12,10.0.0.13
    #[arg(long, value_name = "URL", conflicts_with = "raft_port")]
    pub dcs_url: Option<String>,
    /// A key of that DCS's section, such as protocol=https or cacert=FILE; may be repeated
    #[arg(long, value_name = "KEY=VALUE", requires = "dcs_url", value_parser = pair)]
    pub dcs_option: Vec<(String, String)>,
    #[command(flatten)]
    pub backup: BackupArguments,
    #[command(flatten)]
    pub host: HostArguments,
}

#[derive(Args)]
pub struct BackupArguments {
    /// Restore the data from this pgBackRest repository, after the loss of all hosts or as a clone
    #[arg(long, value_name = "URL", conflicts_with_all = ["adopt", "locale"])]
    pub from_backup: Option<String>,
    /// The stanza in it. Default: the only one
    #[arg(long, value_name = "NAME", requires = "from_backup")]
    pub stanza: Option<String>,
    /// Its secrets, as lines such as repo1-cipher-pass=... and repo1-s3-key=...; - is standard input
    #[arg(long, value_name = "FILE", requires = "from_backup")]
    pub secrets_file: Option<PathBuf>,
    /// A pgBackRest option, such as repo1-s3-region=eu-west-1; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE", requires = "from_backup")]
    pub option: Vec<String>,
    /// Restore to this time, such as '2027-01-05 14:02'. Default: the end of the archive
    #[arg(long, value_name = "TIME", requires = "from_backup")]
    pub to: Option<String>,
    /// Follow this timeline. Default: the one that the cluster was on at that time
    #[arg(long, value_name = "NUMBER", requires = "from_backup", value_parser = value_parser!(u32).range(1..))]
    pub timeline: Option<u32>,
    /// Use only the backup with this label, or this kept backup. Default: the newest intact one that leads to the target
    #[arg(long, value_name = "LABEL|NAME", requires = "from_backup")]
    pub backup: Option<String>,
    /// A PostgreSQL parameter for the server that replays the WAL; may be repeated
    #[arg(long, value_name = "NAME=VALUE", requires = "from_backup")]
    pub scratch_parameter: Vec<String>,
}

/// Add this host to a cluster that `patroni init` created, and wait until it streams from the primary.
///
/// Run it as root. It overwrites nothing, and can be run again.
#[derive(Parser)]
#[command(name = "patroni join", bin_name = "patroni join", max_term_width = 80)]
pub struct JoinArguments {
    /// Any running member, as HOST or HOST:PORT of its REST API
    pub peer: String,
    /// The token from `patroni init` or `patronictl token create`. Omit it, or give -, to be asked for it or to write
    /// it to standard input: other users of the host can see arguments
    pub token: Option<String>,
    /// Join as a voter of the embedded store without PostgreSQL
    #[arg(long, conflicts_with_all = ["port", "api_port", "proxy_port", "session_port", "unlisted_clients", "data_dir", "bin_dir"])]
    pub witness: bool,
    /// What this member is for. Default: standby
    #[arg(long, conflicts_with = "witness")]
    pub role: Option<MemberRole>,
    /// With --role reporting: replay each commit this much later, such as 1h
    #[arg(long, value_name = "DURATION", requires = "role", value_parser = parse_delay)]
    pub delay: Option<u64>,
    /// Take over the standby that is running on this host, on --port or 5432, without a copy
    #[arg(long, conflicts_with_all = ["witness", "data_dir", "bin_dir"])]
    pub adopt: bool,
    /// With --adopt: do not ask before leaving the cluster with two voters, or before clients lose a pg_hba rule. It skips no check
    #[arg(long, requires = "adopt")]
    pub force: bool,
    /// Wait up to this long until PEER is running and its cluster has a leader
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u32).range(1..))]
    pub wait: Option<u32>,
    #[command(flatten)]
    pub host: HostArguments,
}

impl JoinArguments {
    pub(super) fn purpose(&self) -> PurposeChange {
        PurposeChange { role: self.role, delay: self.delay, ..PurposeChange::default() }
    }
}

#[derive(Args, Default)]
pub struct HostArguments {
    /// Name of this member. Default: the host name up to its first dot
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub member: Option<String>,
    /// The data centre or zone of this host
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub site: Option<String>,
    /// The address of this host that members and clients connect to. Default: detected
    #[arg(long, value_name = "HOST", value_parser = host)]
    pub address: Option<String>,
    /// Port of PostgreSQL. Default: 5432, or the next free one
    #[arg(long, value_parser = value_parser!(u16).range(1024..))]
    pub port: Option<u16>,
    /// Port of the REST API
    #[arg(long, value_name = "PORT", default_value_t = API_PORT, value_parser = value_parser!(u16).range(1024..))]
    pub api_port: u16,
    /// Port of the embedded store
    #[arg(long, value_name = "PORT", default_value_t = RAFT_PORT, value_parser = value_parser!(u16).range(1024..))]
    pub raft_port: u16,
    /// Port on which the proxy leads to the primary; the next one leads to the replicas
    #[arg(long, value_name = "PORT", default_value_t = PROXY_PORT, value_parser = value_parser!(u16).range(1024..65535))]
    pub proxy_port: u16,
    /// A further port, such as 5002, whose sessions survive a switchover. Default: none; for join, the cluster's
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1024..))]
    pub session_port: Option<u16>,
    /// What the proxy does with clients whose own address has no pg_hba rule. Default: strict; for join, as the peer
    #[arg(long, value_name = "MODE")]
    pub unlisted_clients: Option<crate::config::hba::Unlisted>,
    /// Directory of the PostgreSQL binaries. Default: those in PATH or the newest installed; for join, the cluster's version
    #[arg(long, value_name = "DIR", value_parser = path)]
    pub bin_dir: Option<PathBuf>,
    /// Data directory; it must be empty or missing. Default: CLUSTER/data in the home directory of postgres
    #[arg(long, value_name = "DIR", value_parser = path)]
    pub data_dir: Option<PathBuf>,
    /// Directory for certificates, secrets and the embedded store. Default: patroni in the home directory of postgres
    #[arg(long, value_name = "DIR", value_parser = path)]
    pub dir: Option<PathBuf>,
    /// The configuration file to write. The service is set up only for the default
    #[arg(long, value_name = "FILE", default_value = CONFIG_FILE, value_parser = path)]
    pub config: PathBuf,
    /// Your own certificate for this host, valid for its address and for both serverAuth and clientAuth
    #[arg(long, value_name = "FILE", value_parser = path, requires_all = ["key_file", "ca_file"])]
    pub cert_file: Option<PathBuf>,
    /// Its private key, without a password
    #[arg(long, value_name = "FILE", value_parser = path, requires = "cert_file")]
    pub key_file: Option<PathBuf>,
    /// The CA of your certificates, up to its root
    #[arg(long, value_name = "FILE", value_parser = path, requires = "cert_file")]
    pub ca_file: Option<PathBuf>,
    /// Write the files, but do not start the agent or wait for it
    #[arg(long)]
    pub no_start: bool,
    /// Run the checks and print what would be written, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Output format. With json, the result says whether anything changed, and progress goes to standard error
    #[arg(short, long, default_value = "pretty")]
    pub format: Format,
}

fn name(text: &str) -> Result<String, &'static str> {
    is_name(text).then(|| text.to_owned()).ok_or("use up to 63 letters, digits, dots, hyphens and underscores")
}

pub(super) fn host(text: &str) -> Result<String, &'static str> {
    let bare = crate::types::address::bare(text).to_ascii_lowercase();
    is_host(&bare).then_some(bare).ok_or("expected an IP address or a host name, without a port")
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected KEY=VALUE")
}

/// The agent runs in another directory, so it needs absolute paths.
pub(super) fn path(text: &str) -> std::io::Result<PathBuf> {
    std::path::absolute(text)
}
