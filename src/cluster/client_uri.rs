//! Connection strings for applications.

use super::{Cluster, host_and_port};
use crate::types::address::join;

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
}

/// A lost host is noticed after 12 s, however long a query takes.
const KEEPALIVES: &str = "keepalives_idle=5&keepalives_interval=2&keepalives_count=3&tcp_user_timeout=12000";
/// The seconds for all proxies together: longer than the default of `proxy.wait_timeout`.
const PROXY_WAIT: usize = 36;
const CONNECT_TIMEOUT: usize = 5;

impl Driver {
    /// What the string cannot express, and what it costs.
    #[must_use]
    pub fn note(self) -> Option<&'static str> {
        match self {
            Self::Libpq | Self::Psycopg => None,
            Self::Asyncpg => Some(
                "Also pass command_timeout=15, and terminate() a connection that times out: asyncpg has no keepalives. \
                 Raise it above your longest query.",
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

/// The URI for libpq.
#[must_use]
pub fn client_uri(cluster: &Cluster, target: Target) -> Option<String> {
    connection_string(cluster, target, Driver::Libpq)
}

/// `None` if no member is suitable. In a cluster that `patroni init` created, the string names the proxy's ports,
/// includes the members that are down, and verifies the server's certificate.
#[must_use]
pub fn connection_string(cluster: &Cluster, target: Target, driver: Driver) -> Option<String> {
    let hosts = hosts(cluster, target, driver);
    if hosts.is_empty() {
        return None;
    }
    let uses_proxy = cluster.enrolled().is_some() && target != Target::Any;
    let wait = if uses_proxy { PROXY_WAIT.div_ceil(hosts.len()).max(CONNECT_TIMEOUT) } else { CONNECT_TIMEOUT };
    let (attributes, server_type) = match target {
        Target::Primary | Target::Sessions => ("target_session_attrs=read-write", "primary"),
        Target::Standby => ("target_session_attrs=prefer-standby", "preferSecondary"),
        Target::Any => ("target_session_attrs=any", "any"),
    };
    let own = match driver {
        Driver::Libpq | Driver::Psycopg => Some(format!("{attributes}&connect_timeout={wait}&{KEEPALIVES}")),
        // Before 0.28 it would send this parameter to the server.
        Driver::Asyncpg => (!uses_proxy && target != Target::Any).then(|| attributes.to_owned()),
        // A client that waits at the proxy waits for the response to its request for TLS.
        Driver::Jdbc => Some(format!(
            "targetServerType={server_type}&connectTimeout={CONNECT_TIMEOUT}&sslResponseTimeout={wait}000\
             &socketTimeout=15&tcpKeepAlive=true"
        )),
        Driver::Pgx => Some(format!("{attributes}&connect_timeout={wait}")),
        Driver::NodePg => Some("query_timeout=15000".to_owned()),
    };
    let parameters: Vec<&str> =
        own.as_deref().into_iter().chain(cluster.enrolled().map(|_| "sslmode=verify-full")).collect();
    let prefix = if driver == Driver::Jdbc { "jdbc:" } else { "" };
    let separator = if parameters.is_empty() { "" } else { "?" };
    Some(format!("{prefix}postgresql://{}/postgres{separator}{}", hosts.join(","), parameters.join("&")))
}

/// node-pg gets one running member, by name if it has to verify the certificate: it cannot verify an IP address.
fn hosts(cluster: &Cluster, target: Target, driver: Driver) -> Vec<String> {
    let is_single = driver == Driver::NodePg;
    let count = if is_single { 1 } else { usize::MAX };
    if let Some(membership) = cluster.enrolled() {
        let vip = membership.vip.filter(|_| !is_single && target != Target::Any).map(|address| address.to_string());
        let servers = membership.servers().filter(|(name, _)| !is_single || cluster.member(name).is_some());
        let hosts = servers.filter_map(|(_, member)| {
            let proxy = match target {
                Target::Standby => member.ports.proxy_replica,
                Target::Sessions => Some(member.ports.proxy_session?),
                Target::Primary | Target::Any => member.ports.proxy_primary,
            };
            let host = member.names.last().filter(|_| is_single).or(vip.as_ref()).unwrap_or(&member.address);
            Some(join(host, proxy.filter(|_| target != Target::Any).or(member.ports.postgres)?))
        });
        return hosts.take(if vip.is_some() { 1 } else { count }).collect();
    }
    if target == Target::Sessions {
        return Vec::new();
    }
    let members = cluster.members.iter().filter(|member| {
        let leads = cluster.leader_name() == Some(&member.name);
        !is_single || target == Target::Any || leads == (target == Target::Primary)
    });
    let places = members.filter_map(|member| member.data.conn_url.as_deref()).map(host_and_port);
    places.filter_map(|(host, port)| Some(join(&host?, port.unwrap_or(5432)))).take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Keys, RawKey, Revision};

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
        let of = |driver| connection_string(&cluster, Target::Standby, driver).unwrap();
        let both = "postgresql://db1:5433,[fd00::2]:5432/postgres";
        assert_eq!(of(Driver::Asyncpg), format!("{both}?target_session_attrs=prefer-standby"));
        assert_eq!(of(Driver::Pgx), format!("{}&connect_timeout=5", of(Driver::Asyncpg)));
        assert_eq!(of(Driver::Libpq), format!("{}&{KEEPALIVES}", of(Driver::Pgx)));
        assert!(of(Driver::Jdbc).starts_with(&format!("jdbc:{both}?targetServerType=preferSecondary&")));
        assert_eq!(of(Driver::NodePg), "postgresql://[fd00::2]:5432/postgres?query_timeout=15000");
        assert_eq!(client_uri(&Cluster::default(), Target::Primary), None);
    }
}
