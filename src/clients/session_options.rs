//! Derives the options of the session port from the agent's settings.

use super::sessions::{Certificate, Options};
use crate::config::Settings;
use crate::config::settings::{PgUser, Postgresql};
use crate::postgres::configuration::parameters::{self, Parameters};
use crate::postgres::connection::conninfo::{Conninfo, add_user};
use crate::postgres::connection::listening::Listening;
use crate::types::quantity::parse_bool;

/// `reported` has the server's own TLS parameters. The other ports need only the certificate, for their errors.
pub fn of(settings: &Settings, reported: &Parameters) -> Options {
    let (proxy, postgresql) = (&settings.proxy, &settings.postgresql);
    let parameter = |name| parameters::get(&postgresql.parameters, name).or(parameters::get(reported, name));
    let file = |name, default| postgresql.data_dir.join(parameter(name).unwrap_or(default));
    let certificate = (parameter("ssl").and_then(parse_bool) == Some(true)).then(|| Certificate {
        cert: file("ssl_cert_file", "server.crt"),
        key: file("ssl_key_file", "server.key"),
        ciphers: parameter("ssl_ciphers").map(str::to_owned),
        needs_tls_1_3: parameter("ssl_min_protocol_version").is_some_and(|it| it.eq_ignore_ascii_case("TLSv1.3")),
    });
    if proxy.session_listen.is_none() {
        return Options { certificate, ..Options::default() };
    }
    let role_reader = role_reader(settings).map(|user| {
        let mut login = Conninfo::from([("dbname".to_owned(), postgresql.database.clone())]);
        add_user(&mut login, user);
        login
    });
    // Servers are verified as a standby verifies its primary.
    let mut verification = Conninfo::new();
    add_user(&mut verification, &postgresql.replication);
    verification.retain(|keyword, value| match keyword.as_str() {
        "sslmode" => value == "require" || value.starts_with("verify"),
        other => ["sslrootcert", "sslcrl", "sslcrldir"].contains(&other),
    });
    Options {
        member: settings.name.clone(),
        hold_timeout: proxy.hold_timeout,
        wait_timeout: proxy.wait_timeout,
        listed_settings: proxy.session_settings.clone(),
        certificate,
        verification,
        superuser: local_superuser(postgresql),
        role_reader,
        moves_listeners: proxy.move_listeners,
    }
}

/// The user that reads `pg_authid` for the session port if the primary refuses the superuser. In a cluster from
/// `patroni init`, the agent's own rules admit the rewind user, which can read every file of the server in any case.
pub fn role_reader(settings: &Settings) -> Option<&PgUser> {
    settings
        .postgresql
        .rewind
        .as_ref()
        .filter(|_| settings.membership.dir.is_some() && settings.proxy.session_listen.is_some())
}

/// The login to this member's server.
pub fn local_superuser(postgresql: &Postgresql) -> Conninfo {
    let mut superuser = Listening::planned(postgresql).local_address(postgresql.use_unix_socket);
    add_user(&mut superuser, &postgresql.superuser);
    superuser.insert("dbname".to_owned(), postgresql.database.clone());
    superuser
}
