//! The configuration section `raft`.

use crate::config::loose::{Seconds, Words};
use crate::config::settings::Secret;
use crate::config::{Section, Store, StoreKind};
use crate::types::address::{is_one_host, join, split_host_port};
use std::path::PathBuf;
use std::time::Duration;

/// The embedded store.
pub const KIND: StoreKind = StoreKind { section: "raft", check: |section| drop(RaftSettings::read(section)) };

#[derive(Clone, Debug, PartialEq)]
pub struct RaftSettings {
    /// The advertised `host:port` of this member's node. `None` if the member runs no node.
    pub self_addr: Option<String>,
    /// Defaults to `self_addr`.
    pub bind_addr: Option<String>,
    /// `host:port` of the other nodes.
    pub partner_addrs: Vec<String>,
    pub password: Option<Secret>,
    /// Defaults to the current directory.
    pub data_dir: PathBuf,
    /// Any client with a certificate from this CA may connect.
    pub cacert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    /// `None` if the key is in the `cert` file.
    pub key: Option<PathBuf>,
    /// The digests of public keys that are rejected although the CA has certified them.
    pub revoked_keys: Vec<String>,
    /// `host:port` of the nodes that vote only as the third voter.
    pub spare_voters: Vec<String>,
    pub pace: RaftPace,
}

/// The Raft timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftPace {
    /// `append_entries_period`: the interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// A shorter silence of the leader starts no election.
    pub min_timeout: Duration,
    /// A longer silence of the leader always starts an election.
    pub max_timeout: Duration,
    /// Added to `heartbeat` and `min_timeout` while all leases are long. Zero unless all three have their defaults.
    pub slack: Duration,
}

impl Default for RaftPace {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(500),
            min_timeout: Duration::from_millis(1500),
            max_timeout: Duration::from_millis(2500),
            slack: Duration::from_millis(500),
        }
    }
}

impl RaftSettings {
    #[must_use]
    pub fn of(store: &Store) -> Self {
        store.read(Self::read)
    }

    pub(in crate::dcs) fn read(section: &Section<'_>) -> Self {
        let address = |key: &str| section.text(key).and_then(|text| node_address(section, key, &text));
        let (self_addr, bind_addr) = (address("self_addr"), address("bind_addr"));
        let named = section.get::<Words>("partner_addrs").map(|words| words.0).unwrap_or_default();
        let mut partner_addrs: Vec<String> = Vec::new();
        for partner in named.iter().filter_map(|text| node_address(section, "partner_addrs", text)) {
            // A list that all members share includes this member too.
            if self_addr.as_ref() != Some(&partner) && !partner_addrs.contains(&partner) {
                partner_addrs.push(partner);
            }
        }
        if section.raw("self_addr").is_some_and(|value| value == "") {
            section.problem("self_addr", "must not be empty");
        }
        if self_addr.is_none() && partner_addrs.is_empty() && section.raw("self_addr").is_none() {
            section.fail("Neither self_addr nor partner_addrs are defined in raft section of config");
        }
        let (cacert, cert) = (section.path("cacert"), section.path("cert"));
        // Without its own CA, the store would accept a certificate from any public CA.
        match (&cacert, &cert) {
            (None, Some(_)) => section.problem("cert", "requires raft.cacert"),
            (Some(_), None) => section.problem("cacert", "requires raft.cert"),
            _ => {}
        }
        let spares = section.get::<Words>("spare_voters").map(|words| words.0).unwrap_or_default();
        let raft = Self {
            self_addr,
            bind_addr,
            partner_addrs,
            password: section.text("password").filter(|text| !text.is_empty()).map(Secret::new),
            data_dir: section.path("data_dir").unwrap_or_else(|| PathBuf::from(".")),
            cacert,
            cert,
            key: section.path("key"),
            revoked_keys: section.get::<Words>("revoked_keys").map(|words| words.0).unwrap_or_default(),
            spare_voters: spares.iter().filter_map(|text| node_address(section, "spare_voters", text)).collect(),
            pace: pace(section),
        };
        if raft.password.is_none() && section.is_blank("password") {
            section.problem("password", "must not be empty");
        }
        if raft.cert.is_none() && raft.key.is_some() {
            section.problem("key", "requires raft.cert");
        }
        if raft.cacert.is_none() && !raft.revoked_keys.is_empty() {
            section.problem("revoked_keys", "requires raft.cacert");
        }
        raft
    }
}

/// Reads the timeouts, with Patroni's names and constraints.
fn pace(section: &Section<'_>) -> RaftPace {
    let default = RaftPace::default();
    let time = |key: &str, default: Duration| match section.get::<Seconds>(key) {
        Some(Seconds(time)) if time < Duration::from_millis(1) => {
            section.problem(key, "must be greater than 0");
            default
        }
        Some(Seconds(time)) => time,
        None => default,
    };
    let pace = RaftPace {
        heartbeat: time("append_entries_period", default.heartbeat),
        min_timeout: time("min_timeout", default.min_timeout),
        max_timeout: time("max_timeout", default.max_timeout),
        slack: default.slack,
    };
    let seconds = |time: Duration| time.as_secs_f64();
    if pace.min_timeout < pace.heartbeat.saturating_mul(3) {
        let (least, period) = (seconds(pace.min_timeout), seconds(pace.heartbeat));
        section.fail(&format!("min_timeout ({least}) is less than 3 * append_entries_period ({period})"));
    }
    if pace.max_timeout <= pace.min_timeout {
        let (most, least) = (seconds(pace.max_timeout), seconds(pace.min_timeout));
        section.fail(&format!("max_timeout ({most}) is not more than min_timeout ({least})"));
    }
    if pace == default { pace } else { RaftPace { slack: Duration::ZERO, ..pace } }
}

/// Parses a node's `host:port`. There is no default port. Only `bind_addr` may omit the host, which means all
/// addresses.
fn node_address(section: &Section<'_>, key: &str, text: &str) -> Option<String> {
    match split_host_port(text, 0) {
        Some((host, port)) if port != 0 && host.is_empty() && key == "bind_addr" => Some(join("*", port)),
        Some((host, port)) if port != 0 && is_one_host(&host) => Some(join(&host, port)),
        _ => {
            section.problem(key, &format!("'{text}' is not host:port"));
            None
        }
    }
}
