//! The agent's own description for the rules, built from its settings and the address that the server listens on.

use crate::cluster::MemberTags;
use crate::cluster::membership::Ports;
use crate::config::Settings;
use crate::config::python::truth;
use crate::config::settings::Postgresql;
use crate::dcs::raft::RaftSettings;
use crate::ha::Me;
use crate::postgres::configuration::restore_gate;
use crate::postgres::connection::listening::Listening;
use crate::reports::host::HostReport;
use crate::types::address::{netloc, split_host_port};
use serde_json::{Map, Value};

/// `dynamic` is `bootstrap.dcs` or the last dynamic configuration seen.
#[must_use]
pub fn me(settings: &Settings, dynamic: &Map<String, Value>) -> Me {
    let postgresql = &settings.postgresql;
    let methods = &postgresql.create_replica_methods;
    Me {
        name: settings.name.clone(),
        conn_url: postgres_url(&connect_address(postgresql), &postgresql.database),
        api_url: settings.restapi.api_url(),
        proxy_url: postgresql.proxy_address.as_deref().map(|a| postgres_url(a, &postgresql.database)),
        tags: MemberTags(settings.tags.clone()).published(),
        may_bootstrap: settings.bootstrap.is_some(),
        no_initdb_for: crate::actors::initialized::no_initdb_for(settings),
        dynamic_config: dynamic.clone().into(),
        replica_method_without_leader: methods.iter().any(|m| m.options.get("no_leader").is_some_and(truth)),
        lacks_basebackup: !methods.is_empty() && methods.iter().all(|method| method.name != "basebackup"),
        is_delayed: postgresql.is_delayed(),
        delay: postgresql.delay(),
        has_pre_promote: postgresql.pre_promote.is_some(),
        has_restore_command: restore_gate::configured(settings).is_some(),
        store: settings.store.name().to_owned(),
        citus_group: settings.citus.as_ref().map(|citus| citus.group),
        site: settings.site.clone(),
        raft_address: (settings.store.name() == "raft").then(|| RaftSettings::of(&settings.store).self_addr).flatten(),
        reserves_timelines: Some(true),
        records_unfenced: Some(true),
        ends_container: crate::sys::init::ends_container(),
        removal_command: match settings.store.name() {
            "kubernetes" => crate::dcs::kubernetes::removal_command(settings),
            _ => format!("patronictl remove {}", settings.scope),
        },
    }
}

/// Adds the configured ports to the membership actor's report.
pub(super) fn with_ports(host: &HostReport, settings: &Settings) -> Box<HostReport> {
    let port = |address: &str| split_host_port(address, 0).map(|(_, port)| port);
    let ports = Ports {
        postgres: port(&settings.postgresql.connect_address).or(Some(settings.postgresql.port)),
        api: port(&settings.restapi.connect_address),
        raft: None,
        proxy_primary: settings.proxy.primary_listen.as_ref().map(|(_, port)| *port),
        proxy_replica: settings.proxy.replica_listen.as_ref().map(|(_, port)| *port),
        proxy_session: settings.proxy.session_listen.as_ref().map(|(_, port)| *port),
    };
    Box::new(HostReport { ports: Some(ports), ..host.clone() })
}

/// The address at which other members reach the server. The parts that `connect_address` shares with `listen` change
/// only after the restart, because the server does not listen there before.
fn connect_address(postgresql: &Postgresql) -> String {
    let wanted = &postgresql.connect_address;
    let place = split_host_port(wanted, postgresql.port);
    let Some(((host, port), (_, now))) = place.zip(Listening::reported(postgresql)) else { return wanted.clone() };
    let port = if port == postgresql.port { now.port } else { port };
    let former = now.are_all_addresses.then(|| former_host(&host, &postgresql.listen_addresses, &now.addresses));
    format!("{}:{port}", former.flatten().unwrap_or(&host))
}

/// If `host` is only among the `wanted` addresses, the address at the same position in the list that is used `now`.
fn former_host<'a>(host: &str, wanted: &str, now: &'a str) -> Option<&'a str> {
    // The last three are wildcards.
    let nameless = ["", "*", "0.0.0.0", "::"];
    if hosts(now).any(|h| h == host || nameless.contains(&h)) || hosts(now).count() != hosts(wanted).count() {
        return None;
    }
    let place = hosts(wanted).position(|h| h == host)?;
    hosts(now).nth(place)
}

fn hosts(addresses: &str) -> impl Iterator<Item = &str> {
    addresses.split(',').map(str::trim)
}

const DEFAULT_PORT: u16 = 5432;

/// `postgres://host:port/database`, with an IPv6 address in brackets.
fn postgres_url(address: &str, database: &str) -> String {
    let address = netloc(address, DEFAULT_PORT).unwrap_or_else(|| address.to_owned());
    format!("postgres://{address}/{database}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delayed_standby_confirms_no_commits() {
        for (delay, expected) in [("1h", false), ("500", false), ("0", true), ("0min", true), ("", true)] {
            let settings = crate::test_settings::settings(|s| {
                s.postgresql.recovery_conf.insert("recovery_min_apply_delay".to_owned(), delay.to_owned());
            });
            assert_eq!(me(&settings, &Map::new()).may_confirm(), expected, "{delay}");
        }
    }

    #[test]
    fn addresses_become_urls() {
        assert_eq!(postgres_url("10.0.0.1:5432", "postgres"), "postgres://10.0.0.1:5432/postgres");
        assert_eq!(postgres_url("fe80::1:5433", "app"), "postgres://[fe80::1]:5433/app");
        assert_eq!(postgres_url("[::1]:5433", "app"), "postgres://[::1]:5433/app");
    }

    #[test]
    fn a_new_address_is_reported_when_the_server_listens_there() {
        let dir = tempfile::tempdir().unwrap();
        let url = |listen: &str, port: u16, connect: &str| {
            let settings = crate::test_settings::settings(|s| {
                s.postgresql.data_dir = dir.path().to_owned();
                (s.postgresql.listen_addresses, s.postgresql.port) = (listen.to_owned(), port);
                s.postgresql.connect_address = connect.to_owned();
            });
            me(&settings, &Map::new()).conn_url
        };
        assert_eq!(url("10.0.0.2", 5433, "10.0.0.2:5433"), "postgres://10.0.0.2:5433/postgres");
        // The pid file of a server that listens on 10.0.0.1:5432.
        let file = format!("{}\n/data\n1700000000\n5432\n/run/pg\n10.0.0.1\n", i32::MAX);
        std::fs::write(dir.path().join("postmaster.pid"), file).unwrap();
        for (listen, port, connect, reported) in [
            ("10.0.0.1", 5432, "10.0.0.1:5432", "10.0.0.1:5432"),
            ("10.0.0.1", 5433, "10.0.0.1:5433", "10.0.0.1:5432"),
            // The file holds only the first address; there may be others.
            ("10.0.0.2", 5433, "10.0.0.2:5433", "10.0.0.2:5432"),
            ("*", 5433, "[fe80::1]:5433", "[fe80::1]:5432"),
            // A host name or a separate port is kept as configured.
            ("10.0.0.2", 5433, "db1:5433", "db1:5432"),
            ("10.0.0.1", 5433, "10.0.0.1:6432", "10.0.0.1:6432"),
        ] {
            assert_eq!(
                url(listen, port, connect),
                format!("postgres://{reported}/postgres"),
                "{listen}:{port} {connect}"
            );
        }
    }

    #[test]
    fn the_former_address_stands_in_the_same_place() {
        for (host, wanted, now, expected) in [
            ("10.0.0.2", "10.0.0.2", "10.0.0.1", Some("10.0.0.1")),
            ("10.0.0.2", "127.0.0.1, 10.0.0.2", "127.0.0.1,10.0.0.1", Some("10.0.0.1")),
            ("10.0.0.2", "10.0.0.2", "127.0.0.1,10.0.0.2", None),
            ("10.0.0.2", "10.0.0.2", "0.0.0.0", None),
            // The previous address is ambiguous.
            ("10.0.0.2", "10.0.0.2", "127.0.0.1,10.0.0.1", None),
            ("db1", "10.0.0.2", "10.0.0.1", None),
        ] {
            assert_eq!(former_host(host, wanted, now), expected, "{host} in {wanted} after {now}");
        }
    }
}
