//! The connection string for a proxy on the application's host: `patroni connect` or HAProxy.

use super::{Application, Driver, Target};
use crate::cluster::Cluster;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

const RESERVED_IN_PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.').remove(b'/');

/// The start of the message after a change of the members.
pub const FIXED_LISTS: &str =
    "`patroni connect` follows this change by itself. Connection strings and HAProxy files from `patronictl dsn`";

/// Who has issued the certificates of the PostgreSQL servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "issuer", rename_all = "snake_case")]
pub enum Certificates {
    /// The CA that `patroni init` has created. These names are in the certificates of all servers.
    Cluster { alt_names: Vec<String> },
    /// The operator has given them to `patroni init`.
    Operator,
    #[default]
    #[serde(other)]
    Unknown,
}

impl Certificates {
    #[must_use]
    pub fn of(cluster: &Cluster) -> Self {
        match cluster.enrolled() {
            Some(it) if it.authority.is_some() => Self::Cluster { alt_names: it.alt_names.clone() },
            Some(_) => Self::Operator,
            None => Self::Unknown,
        }
    }
}

/// The string has no keepalives and no limit for queries, because the proxy closes the sessions of a lost server.
#[derive(Clone, Copy, Debug)]
pub struct LocalString<'a> {
    pub application: Application<'a>,
    /// The proxy's address, with the port for the primary. The next port is for the standbys.
    pub address: (&'a str, u16),
    /// An absolute path on the application's host.
    pub ca_file: Option<&'a str>,
    /// A name in the certificates of all PostgreSQL servers.
    pub server_name: Option<&'a str>,
    /// The parameter that sets how long the driver waits for a new connection.
    pub timeout: Option<&'a str>,
}

impl LocalString<'_> {
    /// Adds to `notes` what remains to be done, and what is not verified.
    ///
    /// # Errors
    /// The string could not verify the server.
    pub fn render(self, certificates: &Certificates, notes: &mut Vec<String>) -> Result<String, String> {
        let Application { driver, target, .. } = self.application;
        // A proxy that has lost contact with the agents can take a former primary for the present one.
        let primary_only = match driver {
            Driver::Jdbc => Some("targetServerType=primary"),
            // asyncpg before 0.28 would send the parameter to the server.
            Driver::Asyncpg | Driver::NodePg => None,
            _ => Some("target_session_attrs=read-write"),
        };
        let parameters = primary_only.filter(|_| target != Target::Standby).into_iter().chain(self.timeout);
        let mut parameters: Vec<String> = parameters.map(str::to_owned).collect();
        parameters.extend(self.verification(certificates, notes)?);
        notes.extend(driver.note().filter(|_| driver.uses_libpq()).map(str::to_owned));
        let (host, port) = self.address;
        let port = port + u16::from(target == Target::Standby);
        Ok(self.application.render(&[(self.server_name.unwrap_or(host).to_owned(), port)], parameters))
    }

    /// The parameters that verify the server. A member's own name would not do: it leaves the certificates of the
    /// others when that member is removed.
    fn verification(self, certificates: &Certificates, notes: &mut Vec<String>) -> Result<Option<String>, String> {
        let (driver, host) = (self.application.driver, self.address.0);
        let own_ca = self.ca_file.filter(|_| matches!(certificates, Certificates::Cluster { .. }));
        let root = own_ca.map(|file| format!("&sslrootcert={}", utf8_percent_encode(file, RESERVED_IN_PATH)));
        let root = root.unwrap_or_default();
        match (self.server_name, certificates) {
            (Some(name), Certificates::Cluster { alt_names })
                if !alt_names.iter().any(|alt| alt.eq_ignore_ascii_case(name)) =>
            {
                Err(format!(
                    "{name} was not given to `patroni init --alt-name`, so it does not stay in the certificates of \
                     all servers. Omit --server-name"
                ))
            }
            (Some(_), _) if driver.uses_libpq() => Ok(Some(format!("hostaddr={host}&sslmode=verify-full{root}"))),
            (Some(name), _) => {
                notes.push(format!("Add the line `{host} {name}` to /etc/hosts on the application's host."));
                Ok(Some(format!("sslmode=verify-full{root}")))
            }
            (None, Certificates::Cluster { .. }) => {
                notes.push(format!(
                    "The string verifies the server's CA, but not its name. This CA certifies only the hosts of this \
                     cluster, so put no other CA into {}.",
                    own_ca.unwrap_or("the driver's CA file")
                ));
                // Otherwise node-pg treats verify-ca as verify-full.
                let compatible = if driver == Driver::NodePg { "uselibpqcompat=true&" } else { "" };
                Ok(Some(format!("{compatible}sslmode=verify-ca{root}")))
            }
            (None, Certificates::Operator) => Err("This cluster has your own certificates, so the string must verify \
                the server's name. Pass --server-name with a name that is in the certificates of all servers"
                .to_owned()),
            (None, Certificates::Unknown) => {
                notes.push(
                    "The string does not verify the server. If PostgreSQL uses TLS, pass --server-name.".to_owned(),
                );
                Ok(None)
            }
        }
    }
}
