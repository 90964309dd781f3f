//! Converts the settings of a running server to a configuration.

use super::{FILL_IN, put, text};
use crate::types::PgVersion;
use crate::types::address::split_host_port;
use indexmap::IndexMap;
use serde_json::{Map, Value, json};
use std::path::Path;

/// The connection options of a configured user, each with its libpq variable.
const LOGIN: [(&str, &str); 12] = [
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("sslmode", "PGSSLMODE"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslpassword", ""),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("gssencmode", "PGGSSENCMODE"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
];

/// The first PostgreSQL version that supports each option.
const SINCE: [(&str, u32); 5] = [
    ("gssencmode", 120_000),
    ("channel_binding", 130_000),
    ("sslpassword", 130_000),
    ("sslcrldir", 140_000),
    ("sslnegotiation", 170_000),
];

/// Member-specific commands and files, which do not belong in the dynamic configuration.
const LOCAL: [&str; 9] = [
    "archive_command",
    "restore_command",
    "archive_cleanup_command",
    "recovery_end_command",
    "ssl_passphrase_command",
    "hba_file",
    "hosts_file",
    "ident_file",
    "config_file",
];

const CONNECTION_TYPES: [&str; 6] = ["local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];
/// Additional `pg_hba.conf` record types in PostgreSQL 16 and later.
const INCLUSIONS: [&str; 3] = ["include", "include_if_exists", "include_dir"];

/// Connection options of the superuser, by libpq's names.
pub type Login = IndexMap<String, String>;

/// The superuser's options, from the DSN or else from libpq's variables. User and password also come from
/// `PATRONI_SUPERUSER_*`. The caller supplies them if they are still missing.
#[must_use]
pub fn login(
    dsn: &IndexMap<String, String>,
    given: &Map<String, Value>,
    variable: impl Fn(&str) -> Option<String>,
) -> Login {
    let mut login = Login::new();
    for (option, name) in LOGIN {
        let value = dsn.get(option).cloned().or_else(|| variable(name).filter(|_| !name.is_empty()));
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            login.insert(option.to_owned(), value);
        }
    }
    for (option, key) in [("user", "username"), ("password", "password")] {
        if let Some(value) = text(given, &["postgresql", "authentication", "superuser", key]) {
            login.entry(option.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
    login
}

/// Adds the superuser, with the options that this version supports.
pub fn superuser(tree: &mut Map<String, Value>, login: &Login, version: PgVersion) {
    let known = |option: &str| SINCE.iter().all(|(name, since)| *name != option || version.at_least(*since));
    let user: Map<String, Value> = login
        .iter()
        .filter(|(option, _)| known(option))
        .map(|(option, value)| (if option == "user" { "username" } else { option }.to_owned(), json!(value)))
        .collect();
    let users = json!({"superuser": user, "replication": {"username": FILL_IN, "password": FILL_IN}});
    put(tree, &["postgresql", "authentication"], users);
}

/// The port for `connect_address`. `None`: use the server's `port`.
#[must_use]
pub fn port_of(dsn: &IndexMap<String, String>, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    dsn.get("port").cloned().or_else(|| variable("PGPORT"))
}

/// Sorts the server's parameters into the local and dynamic sections. Adds `pg_hba` and `pg_ident`, read with `file`,
/// only if the files are in the data directory: the agent may not be able to write elsewhere.
///
/// # Errors
/// `file` fails.
pub fn server(
    tree: &mut Map<String, Value>,
    parameters: &[(String, String)],
    connect_port: Option<String>,
    version: PgVersion,
    file: impl Fn(&Path) -> Result<String, String>,
) -> Result<(), String> {
    let (mut port, mut hosts) = (String::from("None"), String::from("None"));
    for (name, value) in parameters {
        match name.as_str() {
            "data_directory" => put(tree, &["postgresql", "data_dir"], json!(value)),
            "cluster_name" if !value.is_empty() => put(tree, &["scope"], json!(value)),
            "port" => value.clone_into(&mut port),
            "listen_addresses" => value.clone_into(&mut hosts),
            local if LOCAL.contains(&local) => put(tree, &["postgresql", "parameters", local], json!(value)),
            shared => put(tree, &["bootstrap", "dcs", "postgresql", "parameters", shared], json!(value)),
        }
    }
    let host = text(tree, &["postgresql", "connect_address"]).and_then(|address| split_host_port(address, 0));
    let host = host.map(|(host, _)| if host.contains(':') { format!("[{host}]") } else { host });
    let connect = format!("{}:{}", host.unwrap_or_default(), connect_port.as_ref().unwrap_or(&port));
    put(tree, &["postgresql", "connect_address"], json!(connect));
    put(tree, &["postgresql", "listen"], json!(format!("{hosts}:{port}")));

    let directory = text(tree, &["postgresql", "data_dir"]).unwrap_or_default().to_owned();
    let read = |name: &str, parameter: &str, tree: &Map<String, Value>| {
        let default = Path::new(&directory).join(name);
        let used = text(tree, &["postgresql", "parameters", parameter]);
        let read = || file(&default).map_err(|reason| format!("Failed to read {name}: {reason}"));
        (used == default.to_str()).then(read).transpose()
    };
    if let Some(hba) = read("pg_hba.conf", "hba_file", tree)? {
        let known =
            |word: &str| CONNECTION_TYPES.contains(&word) || version.at_least(160_000) && INCLUSIONS.contains(&word);
        let lines = hba.lines().map(str::trim).filter(|line| line.split_whitespace().next().is_some_and(known));
        let lines: Vec<&str> = lines.collect();
        put(tree, &["postgresql", "pg_hba"], json!(lines));
    }
    for (key, parameter) in [("pg_ident", "ident_file"), ("pg_hosts", "hosts_file")] {
        let Some(content) = read(&format!("{key}.conf"), parameter, tree)? else { continue };
        let lines = content.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let lines: Vec<&str> = lines.collect();
        if !lines.is_empty() {
            put(tree, &["postgresql", key], json!(lines));
        }
    }
    Ok(())
}

#[must_use]
pub fn data_dir(tree: &Map<String, Value>) -> &Path {
    Path::new(text(tree, &["postgresql", "data_dir"]).unwrap_or_default())
}

pub fn set_bin_dir(tree: &mut Map<String, Value>, directory: &str) {
    put(tree, &["postgresql", "bin_dir"], json!(directory));
}
