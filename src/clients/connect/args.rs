//! The options of `patroni connect`, and what follows from them.

use crate::client_config::{Application, Certificates, Driver, LocalString, Target, Via};
use crate::clients::view::ClientSettings;
use crate::cluster::membership::API_PORT;
use crate::config::hba::{Network, Unlisted};
use crate::config::loose;
use crate::config::settings::{Balance, Proxy};
use crate::net::tls::Verify;
use crate::net::{ClientTls, HttpOptions, KeyPair};
use crate::types::address::api_address;
use anyhow::{Context, ensure};
use clap::builder::NonEmptyStringValueParser;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

pub const DEFAULT_PORT: u16 = 5000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Give the applications on this host one address that always leads to the primary.
///
/// Run it on each host of the application. It follows the cluster through the members' REST API, lets new connections wait during a switchover or a failover, and ends the sessions of a former primary. SIGHUP starts the installed version of the program without ending any session.
///
/// Example: patroni connect db1,db2,db3 --ca-file ca.crt
#[derive(Clone, clap::Parser)]
#[command(name = "patroni connect", bin_name = "patroni connect", max_term_width = 80)]
pub struct ConnectArguments {
    /// Some members, separated by commas: HOST, HOST:PORT or the URL of the REST API. The default port is 8008
    #[arg(required = true, value_delimiter = ',', value_parser = seed)]
    pub members: Vec<String>,
    /// The certificate of the CA that has signed those of the REST API. Without it, HOST is asked without TLS
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    pub ca_file: Option<PathBuf>,
    /// Do not check the names in the REST API's certificates. For a CA that certifies only this cluster, as in Kubernetes
    #[arg(long, requires = "ca_file")]
    pub verify_ca: bool,
    /// The client certificate, if the REST API requires one
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    pub cert_file: Option<PathBuf>,
    /// The key of that certificate, unless --cert-file contains it
    #[arg(long, value_name = "FILE", value_parser = absolute, requires = "cert_file")]
    pub key_file: Option<PathBuf>,
    /// Follow only the cluster of this name. Default: the cluster of the members that respond first
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub scope: Option<String>,
    /// The address for the primary. The next port is for the standbys
    #[arg(long, value_name = "[IP:]PORT", default_value = "127.0.0.1:5000", value_parser = address)]
    pub listen: SocketAddr,
    /// The networks that may connect, separated by commas. Required unless --listen is a loopback address
    #[arg(long, value_name = "NETWORKS", value_delimiter = ',', value_parser = network)]
    pub allowlist: Vec<Network>,
    /// Serve GET /health, /liveness, /metrics and /targets at this address
    #[arg(long, value_name = "[IP:]PORT", value_parser = address)]
    pub http: Option<SocketAddr>,
    /// A standby with more replay lag gets no new connections, for example 16MB. Default: no limit
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    pub max_lag: Option<u64>,
    /// Spread this host's readers over all standbys. A cancel request inside TLS (libpq 17) can then miss its query
    #[arg(long)]
    pub spread: bool,
    /// How long a new connection waits for a server before it gets the error 57P03
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(0..=3600))]
    pub wait_timeout: u64,
    /// The limit for both ports together, including the connections that wait
    #[arg(long, value_name = "NUMBER", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub max_connections: u32,
    /// Where the members are remembered. Default: $STATE_DIRECTORY, $XDG_STATE_HOME/patroni or ~/.local/state/patroni
    #[arg(long, value_name = "DIR", value_parser = absolute, conflicts_with = "install")]
    pub state_dir: Option<PathBuf>,
    /// A name in the certificates of all PostgreSQL servers, which the printed strings then verify
    #[arg(long, value_name = "NAME", value_parser = host_name)]
    pub server_name: Option<String>,
    /// The syntax of the printed strings
    #[arg(long, default_value = "libpq")]
    pub driver: Driver,
    /// The database in the printed strings. Default: postgres
    #[arg(short, long, value_parser = NonEmptyStringValueParser::new())]
    pub dbname: Option<String>,
    /// The user in the printed strings
    #[arg(short = 'U', long, value_parser = NonEmptyStringValueParser::new())]
    pub username: Option<String>,
    /// Install and start a systemd service with these options, instead of running in the foreground. Needs root
    #[arg(long)]
    pub install: bool,
    /// Let --install replace a service that follows another cluster, or use members that do not respond
    #[arg(long, requires = "install")]
    pub replace: bool,
    /// The main process starts its workers with this option, also those of a later version.
    #[arg(long = "worker", hide = true)]
    pub(super) is_worker: bool,
}

impl ConnectArguments {
    /// Finds the mistakes that no later attempt would cure.
    ///
    /// # Errors
    /// The options contradict each other, or a certificate cannot be used.
    pub fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.listen.port() < u16::MAX,
            "--listen needs a port below 65535, because the standbys get the next one"
        );
        ensure!(
            self.listen.ip().is_loopback() || !self.allowlist.is_empty(),
            "with --listen {}, other hosts could connect, and pg_hba.conf would see them as this host; name the \
             networks that may do so with --allowlist",
            self.listen
        );
        let plain = self.seeds().iter().filter(|url| url.starts_with("http:")).count();
        let wants_tls = self.ca_file.is_some() || self.cert_file.is_some() || plain < self.members.len();
        ensure!(
            plain == 0 || !wants_tls,
            "some members would be asked without TLS; pass --ca-file, and give each member as HOST or https://HOST"
        );
        if wants_tls {
            self.http_options().tls.connector().context("the files for TLS cannot be used")?;
        }
        Ok(())
    }

    /// The URLs of the given members, without a path.
    pub(super) fn seeds(&self) -> Vec<String> {
        let scheme = if self.ca_file.is_some() { "https" } else { "http" };
        self.members.iter().map(|it| if it.contains("://") { it.clone() } else { format!("{scheme}://{it}") }).collect()
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.seeds().iter().any(|url| url.starts_with("https:"))
    }

    pub(super) fn http_options(&self) -> HttpOptions {
        let key_pair = self.cert_file.clone().map(|cert| KeyPair { cert, key: self.key_file.clone(), password: None });
        HttpOptions {
            tls: ClientTls {
                ca_file: self.ca_file.clone(),
                key_pair,
                verify: if self.verify_ca { Verify::Chain } else { Verify::Full },
                ..ClientTls::default()
            },
            basic_auth: None,
        }
    }

    /// The addresses for the primary, the standbys and the status.
    pub(super) fn ports(&self) -> [Option<(String, u16)>; 3] {
        let next = SocketAddr::new(self.listen.ip(), self.listen.port().saturating_add(1));
        [Some(self.listen), Some(next), self.http].map(|address| address.map(|it| (it.ip().to_string(), it.port())))
    }

    pub(super) fn settings(&self) -> ClientSettings {
        let [primary_listen, replica_listen, _] = self.ports();
        let proxy = Proxy {
            primary_listen,
            replica_listen,
            session_listen: None,
            hold_timeout: Duration::ZERO,
            session_settings: Default::default(),
            move_listeners: false,
            max_connections: usize::try_from(self.max_connections).unwrap_or(usize::MAX),
            wait_timeout: Duration::from_secs(self.wait_timeout),
            connect_timeout: CONNECT_TIMEOUT,
            agent_timeout: Duration::ZERO,
            max_lag: self.max_lag,
            replica_tags: Default::default(),
            balance: if self.spread { Balance::LeastConnections } else { Balance::Source },
            prefer_own_site: false,
            fallback_to_primary: true,
            allowlist: self.allowlist.clone(),
            unlisted_clients: Unlisted::Auto,
            allow_loopback: false,
            use_proxy_address: false,
            proxy_protocol: None,
        };
        ClientSettings {
            scope: String::new(),
            name: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            site: None,
            proxy,
            vip: Default::default(),
            pgbouncer: None,
            http: self.http_options(),
            policies: None,
            sessions: std::sync::Arc::default(),
        }
    }

    /// The lines that tell the operator how to connect.
    pub(super) fn connection_strings(&self, certificates: &Certificates) -> Vec<String> {
        let host = Some(self.listen.ip()).filter(|ip| !ip.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let (host, ca_file) = (host.to_string(), self.ca_file.as_ref().map(|file| file.to_string_lossy()));
        // JDBC would give up a connection that waits for a primary after 5 s.
        let timeout = format!("sslResponseTimeout={}000", self.wait_timeout + 5);
        let (mut lines, mut notes) = (Vec::new(), Vec::new());
        for (label, target) in [("primary", Target::Primary), ("standbys", Target::Standby)] {
            let (database, user) = (self.dbname.as_deref(), self.username.as_deref());
            let string = LocalString {
                application: Application { target, driver: self.driver, via: Via::Direct, database, user },
                address: (&host, self.listen.port()),
                ca_file: ca_file.as_deref(),
                server_name: self.server_name.as_deref(),
                timeout: (self.driver == Driver::Jdbc).then_some(&timeout),
            };
            notes.clear();
            match string.render(certificates, &mut notes) {
                Ok(string) => lines.push(format!("Connection string for the {label}: {string}")),
                Err(reason) => return vec![format!("No connection string is printed. {reason}.")],
            }
        }
        [lines, notes].concat()
    }
}

fn seed(text: &str) -> Result<String, &'static str> {
    api_address(text, API_PORT)
}

fn is_plain(text: &str, others: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

fn host_name(text: &str) -> Result<String, &'static str> {
    (is_plain(text, ".-_") && text.parse::<IpAddr>().is_err()).then(|| text.to_owned()).ok_or("expected a host name")
}

fn address(text: &str) -> Result<SocketAddr, &'static str> {
    let local = text.strip_prefix("localhost:").unwrap_or(text).parse().map(|port| (Ipv4Addr::LOCALHOST, port).into());
    let address = local.or_else(|_| text.parse::<SocketAddr>()).ok().filter(|address| address.port() > 0);
    address.ok_or("expected a port, or an IP address and a port, such as 6000 or 127.0.0.1:6000")
}

fn network(text: &str) -> Result<Network, &'static str> {
    Network::parse(text.trim()).ok_or("expected an IP address or a network, such as 10.0.0.0/24")
}

fn bytes(text: &str) -> Result<u64, &'static str> {
    let bytes = loose::parse_int(&text.into(), Some("B")).and_then(|bytes| u64::try_from(bytes).ok());
    bytes.ok_or("expected a number of bytes, with one of the units kB, MB and GB or without a unit")
}

fn absolute(text: &str) -> std::io::Result<PathBuf> {
    std::path::absolute(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn parse(line: &str) -> Result<ConnectArguments, String> {
        let words = std::iter::once("connect").chain(line.split(' '));
        let arguments = ConnectArguments::try_parse_from(words).map_err(|error| error.to_string())?;
        arguments.check().map_err(|error| format!("{error:#}")).map(|()| arguments)
    }

    #[test]
    fn members_are_given_as_people_write_them() {
        let seeds = parse("db1,db2:8009,HTTP://db3/patroni fd00::1,[fd00::2]:1").unwrap().seeds();
        let expected = ["db1:8008", "db2:8009", "db3:8008", "[fd00::1]:8008", "[fd00::2]:1"];
        assert_eq!(seeds, expected.map(|address| format!("http://{address}")));
    }

    #[test]
    fn each_mistake_has_its_message() {
        for (line, message) in [
            ("postgresql://db1", "expected HOST"),
            ("db1:x", "expected HOST"),
            ("db1 --listen 0.0.0.0:5000", "--allowlist"),
            ("db1 --listen 65535", "below 65535"),
            ("db1 --listen db1:1", "expected a port"),
            ("db1 --max-lag soon", "number of bytes"),
            ("db1,https://db2", "without TLS"),
            ("http://db1 --ca-file /dev/null", "without TLS"),
            ("db1 --ca-file /nowhere/ca.crt", "cannot read /nowhere/ca.crt"),
            ("db1 --server-name a&b", "expected a host name"),
        ] {
            let error = parse(line).err().unwrap_or_default();
            assert!(error.contains(message), "{line}: {error}");
        }
    }

    #[test]
    fn the_strings_verify_the_clusters_own_authority() {
        let arguments =
            ConnectArguments { ca_file: Some("/a b&/ca.crt".into()), ..parse("db1 --listen 6000 -U app").unwrap() };
        let lines = arguments.connection_strings(&Certificates::Cluster { alt_names: Vec::new() });
        let verified = "sslmode=verify-ca&sslrootcert=/a%20b%26/ca.crt";
        assert!(
            lines[0].ends_with(&format!("//app@127.0.0.1:6000/postgres?target_session_attrs=read-write&{verified}"))
        );
        assert!(lines[1].ends_with(&format!("//app@127.0.0.1:6001/postgres?{verified}")), "{lines:?}");
        assert!(arguments.connection_strings(&Certificates::Operator)[0].contains("Pass --server-name"));
    }
}
