//! `patroni recover`, `patroni set-address` and `patroni leave`. Each checks, shows its plan and asks before it stops the
//! agent and changes files. Its steps are in an order in which an interrupted run is safe and can be repeated.

mod address;
mod host;
mod keep_running;
mod leave;
mod recover;
mod set_proxy;
mod set_tls_files;
mod set_vip;

pub use host::admit_agent;
pub(super) use leave::is_revoked;

use super::args;
use crate::membership::OwnFiles;
use anyhow::{Context as _, Result};
use clap::Parser;
use host::{Host, Options};
use std::path::PathBuf;

#[derive(Parser)]
#[command(name = "patroni", bin_name = "patroni", max_term_width = 80)]
pub enum Repair {
    /// Continue the cluster on this host alone, after the majority of its hosts is lost permanently.
    ///
    /// Run it as root on the server with the most recent data. The other hosts must stay off.
    Recover(Options),
    /// Give this host a new address, and restart its agent.
    ///
    /// Run it as root. If several hosts have moved, run it on each of them with the new addresses of all.
    SetAddress {
        /// The new address of this host, or of the named member
        #[arg(required = true, value_name = "[MEMBER=]ADDRESS", value_parser = assignment)]
        addresses: Vec<(Option<String>, String)>,
        #[command(flatten)]
        options: Options,
    },
    /// Give the cluster a virtual IP address for its clients, without a restart.
    ///
    /// Run it as root on each member. The address must be free, and in a subnet that the members share.
    SetVip {
        /// The address, such as 10.0.0.100
        #[arg(required_unless_present = "off")]
        address: Option<std::net::IpAddr>,
        /// Remove the address from this host's configuration
        #[arg(long, conflicts_with = "address")]
        off: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Open a port whose sessions survive a switchover, without a restart.
    ///
    /// Run it as root on each member.
    SetSessionPort {
        /// The port, such as 5002
        #[arg(required_unless_present = "off", value_parser = clap::value_parser!(u16).range(1024..))]
        port: Option<u16>,
        /// Close the port on this host
        #[arg(long, conflicts_with = "port")]
        off: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Set what the proxy does with clients whose own address has no pg_hba rule, without a restart.
    ///
    /// Run it as root on each member. It first says who gains or loses access, and refuses if clients would
    /// continue unencrypted.
    SetUnlistedClients {
        /// The value of proxy.unlisted_clients
        mode: crate::config::hba::Unlisted,
        #[command(flatten)]
        options: Options,
    },
    /// Use your own certificate, key and CA file from other paths, and restart the agent.
    ///
    /// Run it as root, on one member at a time. In maintenance mode PostgreSQL keeps running.
    SetTlsFiles {
        /// The certificate of this host
        #[arg(long, value_name = "FILE", value_parser = args::path)]
        cert_file: PathBuf,
        /// Its private key
        #[arg(long, value_name = "FILE", value_parser = args::path)]
        key_file: PathBuf,
        /// A copy of the present CA file
        #[arg(long, value_name = "FILE", value_parser = args::path)]
        ca_file: PathBuf,
        #[command(flatten)]
        options: Options,
    },
    /// Reset a host that was removed from its cluster, so that it can join again.
    ///
    /// Run it as root. The data directory, the secrets and the configuration are renamed, not deleted.
    Leave {
        /// On the last member: end the cluster, and leave PostgreSQL running with its data in place
        #[arg(long)]
        keep_running: bool,
        #[command(flatten)]
        options: Options,
    },
}

fn assignment(text: &str) -> Result<(Option<String>, String), &'static str> {
    let (name, address) = text.split_once('=').map_or((None, text), |(name, address)| (Some(name.to_owned()), address));
    Ok((name, args::host(address)?))
}

impl Repair {
    /// Returns the exit code.
    #[must_use]
    pub fn run(&self) -> u8 {
        let (name, result) = match self {
            Self::Recover(options) => ("recover", Host::open(options, recover::run)),
            Self::SetAddress { addresses, options } => {
                ("set-address", Host::open(options, |host| address::run(host, addresses)))
            }
            Self::SetVip { address, options, .. } => {
                ("set-vip", Host::open(options, |host| set_vip::run(host, *address)))
            }
            Self::SetSessionPort { port, options, .. } => {
                ("set-session-port", Host::open(options, |host| set_proxy::session_port(host, *port)))
            }
            Self::SetUnlistedClients { mode, options } => {
                ("set-unlisted-clients", Host::open(options, |host| set_proxy::unlisted_clients(host, *mode)))
            }
            Self::SetTlsFiles { cert_file, key_file, ca_file, options } => {
                let files = OwnFiles { cert: cert_file.clone(), key: key_file.clone(), ca: ca_file.clone() };
                ("set-tls-files", Host::open(options, |host| set_tls_files::run(host, &files)))
            }
            Self::Leave { keep_running: true, options } => ("leave", Host::open(options, keep_running::run)),
            Self::Leave { options, .. } => ("leave", leave::run(options)),
        };
        super::finish(result.with_context(|| format!("patroni {name}")))
    }
}
