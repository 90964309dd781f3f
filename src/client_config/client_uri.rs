//! Connection strings for applications.

use crate::cluster::{Cluster, Member, host_and_port};
use crate::types::address::join;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Map, Value, json};

/// The server that a client wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Primary,
    /// The primary, through the session ports. Only a cluster from `patroni init` records them.
    Sessions,
    /// A standby if there is one.
    Standby,
    Any,
}

/// Each driver has its own parameters, and fails on those of the others or ignores them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Driver {
    #[value(alias = "psql")]
    Libpq,
    #[value(alias = "psycopg2")]
    Psycopg,
    Asyncpg,
    Jdbc,
    Pgx,
    NodePg,
    Sqlalchemy,
    Django,
}

/// The ports that a string names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// Those of the proxies, in a cluster that records them.
    Proxy,
    /// Those of PostgreSQL.
    Direct,
}

/// The application that a string is for.
#[derive(Clone, Copy, Debug)]
pub struct Application<'a> {
    pub target: Target,
    pub driver: Driver,
    pub via: Via,
    pub database: Option<&'a str>,
    pub user: Option<&'a str>,
}

/// A lost host is noticed after this many seconds, however long a query takes.
const LOST_HOST_TIMEOUT: u32 = 12;
/// The seconds for all proxies together: longer than the default of `proxy.wait_timeout`.
const PROXY_WAIT: usize = 36;
const CONNECT_TIMEOUT: usize = 5;
/// A lost host delays each direct connection by this many seconds. Less would leave a busy server no margin.
const DIRECT_TIMEOUT: usize = 3;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.');

fn keepalives(seconds: u32) -> String {
    let (idle, interval) = ((seconds * 5 / 12).max(1), (seconds / 6).max(1));
    format!("keepalives_idle={idle}&keepalives_interval={interval}&keepalives_count=3&tcp_user_timeout={seconds}000")
}

impl Driver {
    #[must_use]
    pub fn uses_libpq(self) -> bool {
        matches!(self, Self::Libpq | Self::Psycopg | Self::Sqlalchemy | Self::Django)
    }

    /// What the string cannot express, and what it costs.
    #[must_use]
    pub fn note(self) -> Option<&'static str> {
        match self {
            Self::Libpq | Self::Psycopg => None,
            Self::Sqlalchemy => Some("Also pass pool_pre_ping=True. For psycopg2, begin with postgresql+psycopg2."),
            Self::Django => Some("Use this as DATABASES[\"default\"], and add the PASSWORD."),
            Self::Asyncpg => Some(
                "Also pass command_timeout=15, and terminate() a connection that times out: asyncpg has no keepalives. \
                 Raise it above your longest query. Try each host separately with timeout=3, because a lost host uses \
                 up the timeout for all.",
            ),
            Self::Jdbc => {
                Some("socketTimeout detects a lost host, but also limits queries. Raise it above your longest query.")
            }
            Self::Pgx => {
                Some("Give each query a context with a deadline: pgx takes no keepalive settings from the string.")
            }
            Self::NodePg => Some(
                "node-pg takes one host. Also pass keepAlive: true and connectionTimeoutMillis: 36000. \
                 Raise query_timeout above your longest query.",
            ),
        }
    }
}

/// The URI for libpq, through the proxies if they are known.
#[must_use]
pub fn client_uri(cluster: &Cluster, target: Target) -> Option<String> {
    default_string(cluster, target, Driver::Libpq, Via::Proxy)
}

/// The recommended string for the primary: the direct one, unless the driver or a virtual IP address needs the proxy.
#[must_use]
pub fn connection_string(cluster: &Cluster, driver: Driver) -> Option<String> {
    let needs_proxy = driver == Driver::NodePg || cluster.enrolled().is_some_and(|membership| membership.vip.is_some());
    default_string(cluster, Target::Primary, driver, if needs_proxy { Via::Proxy } else { Via::Direct })
}

/// The string for the database `postgres`.
fn default_string(cluster: &Cluster, target: Target, driver: Driver, via: Via) -> Option<String> {
    Application { target, driver, via, database: None, user: None }.string(cluster)
}

impl Application<'_> {
    /// `None` if no member is suitable. In a cluster that `patroni init` created, the string includes the members that
    /// are down, and verifies the server's certificate.
    #[must_use]
    pub fn string(self, cluster: &Cluster) -> Option<String> {
        self.string_with_timeout(cluster, None)
    }

    /// [`Self::string`] with the seconds after which libpq gives up a lost host.
    #[must_use]
    pub fn string_with_timeout(self, cluster: &Cluster, timeout: Option<u32>) -> Option<String> {
        self.for_hosts(cluster, &hosts(cluster, self), timeout)
    }

    /// The string for the server of one member, whatever its role. An enrolled member need not be running.
    #[must_use]
    pub fn string_for_member(self, cluster: &Cluster, name: &str, timeout: Option<u32>) -> Option<String> {
        let host = match cluster.enrolled().and_then(|membership| membership.members.get(name)) {
            Some(it) => {
                let by_name = it.names.last().filter(|_| self.driver == Driver::NodePg);
                (by_name.unwrap_or(&it.address).clone(), it.ports.postgres?)
            }
            None => {
                let (host, port) = host_and_port(cluster.member(name)?.data.conn_url.as_deref()?);
                (host?, port?)
            }
        };
        Self { target: Target::Any, via: Via::Direct, ..self }.for_hosts(cluster, &[host], timeout)
    }

    fn for_hosts(self, cluster: &Cluster, hosts: &[(String, u16)], timeout: Option<u32>) -> Option<String> {
        if hosts.is_empty() {
            return None;
        }
        let mut parameters =
            Vec::from_iter(self.parameters(cluster, hosts.len(), timeout.unwrap_or(LOST_HOST_TIMEOUT)));
        parameters.extend(cluster.enrolled().map(|_| "sslmode=verify-full".to_owned()));
        Some(self.render(hosts, parameters))
    }

    fn uses_proxy(self, cluster: &Cluster) -> bool {
        self.via == Via::Proxy && cluster.enrolled().is_some() && self.target != Target::Any
    }

    fn parameters(self, cluster: &Cluster, hosts: usize, timeout: u32) -> Option<String> {
        let uses_proxy = self.uses_proxy(cluster);
        let connect = if self.via == Via::Direct { DIRECT_TIMEOUT } else { CONNECT_TIMEOUT };
        let wait = if uses_proxy { PROXY_WAIT.div_ceil(hosts).max(connect) } else { connect };
        let (attributes, server_type) = match self.target {
            Target::Primary | Target::Sessions => ("target_session_attrs=read-write", "primary"),
            Target::Standby => ("target_session_attrs=prefer-standby", "preferSecondary"),
            Target::Any => ("target_session_attrs=any", "any"),
        };
        match self.driver {
            Driver::Libpq | Driver::Psycopg | Driver::Sqlalchemy | Driver::Django => {
                Some(format!("{attributes}&connect_timeout={wait}&{}", keepalives(timeout)))
            }
            // Before 0.28 it would send this parameter to the server.
            Driver::Asyncpg => (!uses_proxy && self.target != Target::Any).then(|| attributes.to_owned()),
            // A client that waits at the proxy waits for the response to its request for TLS.
            Driver::Jdbc => Some(format!(
                "targetServerType={server_type}&connectTimeout={connect}&sslResponseTimeout={wait}000\
                 &socketTimeout=15&tcpKeepAlive=true"
            )),
            Driver::Pgx => Some(format!("{attributes}&connect_timeout={wait}")),
            Driver::NodePg => Some("query_timeout=15000".to_owned()),
        }
    }

    pub(super) fn render(self, hosts: &[(String, u16)], mut parameters: Vec<String>) -> String {
        let list = |item: fn(&(String, u16)) -> String| hosts.iter().map(item).collect::<Vec<_>>().join(",");
        let (names, ports) = (list(|(host, _)| host.clone()), list(|(_, port)| port.to_string()));
        let addresses = list(|(host, port)| join(host, *port));
        let database = self.database.unwrap_or("postgres");
        let encode = |text| utf8_percent_encode(text, RESERVED).to_string();
        let (path, user) = (encode(database), self.user.map(encode));
        let login = user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let start = match self.driver {
            Driver::Django => {
                let pairs = parameters.iter().flat_map(|it| it.split('&')).filter_map(|pair| pair.split_once('='));
                let decoded = |(name, value): (&str, &str)| {
                    (name.to_owned(), json!(percent_decode_str(value).decode_utf8_lossy()))
                };
                let options: Map<String, Value> = pairs.map(decoded).collect();
                let entry = json!({"ENGINE": "django.db.backends.postgresql", "NAME": database,
                    "USER": self.user.unwrap_or_default(), "HOST": names, "PORT": ports, "OPTIONS": options});
                return entry.to_string();
            }
            Driver::Sqlalchemy => {
                parameters.insert(0, format!("host={names}&port={ports}"));
                // Before 2.1 it does not decode the path.
                parameters.extend((path != database).then(|| format!("dbname={path}")));
                format!("postgresql+psycopg://{login}")
            }
            Driver::Jdbc => {
                parameters.extend(user.map(|user| format!("user={user}")));
                format!("jdbc:postgresql://{addresses}")
            }
            _ => format!("postgresql://{login}{addresses}"),
        };
        let separator = if parameters.is_empty() { "" } else { "?" };
        format!("{start}/{path}{separator}{}", parameters.join("&"))
    }
}

/// node-pg gets one running member, by name if it has to verify the certificate: it cannot verify an IP address.
fn hosts(cluster: &Cluster, application: Application<'_>) -> Vec<(String, u16)> {
    let (target, uses_proxy) = (application.target, application.uses_proxy(cluster));
    let is_single = application.driver == Driver::NodePg;
    let count = if is_single { 1 } else { usize::MAX };
    // Without a proxy, the driver would send readers to any host of the string. The leader is their last resort.
    let picks_readers = matches!(target, Target::Standby | Target::Any) && !uses_proxy;
    let refuses_readers = |member: &Member| member.data.tags.noloadbalance();
    let has_other = !cluster.members.iter().all(refuses_readers);
    let is_listed = |name: &str| {
        let is_last_resort = !has_other && cluster.leader_name().is_some_and(|leader| *leader == name);
        !picks_readers || is_last_resort || !cluster.member(name).is_some_and(refuses_readers)
    };
    if let Some(membership) = cluster.enrolled() {
        let vip = membership.vip.filter(|_| !is_single && uses_proxy).map(|address| address.to_string());
        let servers = membership.regular_servers().filter(|(name, _)| is_listed(name));
        let servers = servers.filter(|(name, _)| !is_single || cluster.member(name).is_some());
        let hosts = servers.filter_map(|(_, member)| {
            let proxy = match target {
                Target::Standby => member.ports.proxy_replica,
                Target::Sessions => Some(member.ports.proxy_session?),
                Target::Primary | Target::Any => member.ports.proxy_primary,
            };
            let host = member.names.last().filter(|_| is_single).or(vip.as_ref()).unwrap_or(&member.address);
            Some((host.clone(), proxy.filter(|_| uses_proxy).or(member.ports.postgres)?))
        });
        return hosts.take(if vip.is_some() { 1 } else { count }).collect();
    }
    if target == Target::Sessions {
        return Vec::new();
    }
    let members = cluster.members.iter().filter(|member| {
        let leads = cluster.leader_name() == Some(&member.name);
        is_listed(member.name.as_str()) && (!is_single || target == Target::Any || leads == (target == Target::Primary))
    });
    let places = members.filter_map(|member| member.data.conn_url.as_deref()).map(host_and_port);
    places.filter_map(|(host, port)| Some((host?, port.unwrap_or(5432)))).take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Keys, RawKey, Revision};

    const KEEPALIVES: &str = "keepalives_idle=5&keepalives_interval=2&keepalives_count=3&tcp_user_timeout=12000";

    #[test]
    fn a_shorter_timeout_shortens_the_keepalives() {
        assert_eq!(keepalives(5), "keepalives_idle=2&keepalives_interval=1&keepalives_count=3&tcp_user_timeout=5000");
    }

    #[test]
    fn any_cluster_has_a_uri_with_its_running_members() {
        let keys = [
            ("/s/members/a", "postgres://db1:5433/postgres"),
            ("/s/members/b", "postgres://[fd00::2]/x"),
            ("/s/leader", "a"),
        ];
        let raw =
            keys.map(|(key, url)| RawKey { key, value: url.as_bytes(), revision: Revision(1), own_session: false });
        let cluster = Cluster::from_keys(&Keys::new("", "s"), raw);
        let of = |driver| default_string(&cluster, Target::Standby, driver, Via::Proxy).unwrap();
        let both = "postgresql://db1:5433,[fd00::2]:5432/postgres";
        assert_eq!(of(Driver::Asyncpg), format!("{both}?target_session_attrs=prefer-standby"));
        assert_eq!(of(Driver::Pgx), format!("{}&connect_timeout=5", of(Driver::Asyncpg)));
        assert_eq!(of(Driver::Libpq), format!("{}&{KEEPALIVES}", of(Driver::Pgx)));
        assert!(of(Driver::Jdbc).starts_with(&format!("jdbc:{both}?targetServerType=preferSecondary&")));
        assert_eq!(of(Driver::NodePg), "postgresql://[fd00::2]:5432/postgres?query_timeout=15000");
        for (driver, via) in [(Driver::Libpq, Via::Direct), (Driver::NodePg, Via::Proxy)] {
            assert_eq!(connection_string(&cluster, driver), default_string(&cluster, Target::Primary, driver, via));
        }
        assert_eq!(client_uri(&Cluster::default(), Target::Primary), None);

        let (database, user) = (Some("a/b?"), Some("c@d"));
        let direct = |driver| {
            Application { target: Target::Primary, driver, via: Via::Direct, database, user }.string(&cluster).unwrap()
        };
        let rest = "db1:5433,[fd00::2]:5432/a%2Fb%3F?target_session_attrs=read-write&connect_timeout=3";
        assert_eq!(direct(Driver::Pgx), format!("postgresql://c%40d@{rest}"));
        assert!(direct(Driver::Jdbc).contains("&connectTimeout=3&") && direct(Driver::Jdbc).ends_with("&user=c%40d"));
        assert!(direct(Driver::Sqlalchemy).contains("c%40d@/a%2Fb%3F?host=db1,fd00::2&port=5433,5432&"));
        assert!(direct(Driver::Django).contains(r#""NAME":"a/b?","USER":"c@d","HOST":"db1,fd00::2""#));
    }
}
