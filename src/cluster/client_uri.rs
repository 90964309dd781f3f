//! A libpq connection URI that names all members.

use super::{Cluster, host_and_port};
use crate::types::address::join;

/// The server that a client wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Primary,
    /// A standby if there is one.
    Standby,
    Any,
}

/// `None` if the cluster has no members. In a cluster that `patroni init` created, the URI names the proxy's ports,
/// includes the members that are down, and verifies the server's certificate.
#[must_use]
pub fn client_uri(cluster: &Cluster, target: Target) -> Option<String> {
    let hosts: Vec<String> = match cluster.enrolled() {
        Some(membership) => {
            let of = |(_, member): (_, &super::membership::Enrolled)| {
                let proxy =
                    if target == Target::Standby { member.ports.proxy_replica } else { member.ports.proxy_primary };
                Some(join(&member.address, proxy.filter(|_| target != Target::Any).or(member.ports.postgres)?))
            };
            membership.servers().filter_map(of).collect()
        }
        None => {
            let places = cluster.members.iter().filter_map(|member| member.data.conn_url.as_deref()).map(host_and_port);
            places.filter_map(|(host, port)| Some(join(&host?, port.unwrap_or(5432)))).collect()
        }
    };
    let wanted = match target {
        Target::Primary => "read-write",
        Target::Standby => "prefer-standby",
        Target::Any => "any",
    };
    let tls = if cluster.enrolled().is_some() { "&sslmode=verify-full" } else { "" };
    let uri = format!("postgresql://{}/postgres?target_session_attrs={wanted}&connect_timeout=5{tls}", hosts.join(","));
    (!hosts.is_empty()).then_some(uri)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Keys, RawKey, Revision};

    #[test]
    fn any_cluster_has_a_uri_with_its_running_members() {
        let members = [("/s/members/a", "postgres://db1:5433/postgres"), ("/s/members/b", "postgres://[fd00::2]/x")];
        let raw =
            members.map(|(key, url)| RawKey { key, value: url.as_bytes(), revision: Revision(1), own_session: false });
        let uri = client_uri(&Cluster::from_keys(&Keys::new("", "s"), raw), Target::Standby);
        let wanted =
            "postgresql://db1:5433,[fd00::2]:5432/postgres?target_session_attrs=prefer-standby&connect_timeout=5";
        assert_eq!((uri.as_deref(), client_uri(&Cluster::default(), Target::Primary)), (Some(wanted), None));
    }
}
