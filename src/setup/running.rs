//! Reads the configuration of a running server.

use super::system::file_error;
use super::{block_on, password};
use crate::config::generate::{self, Login};
use crate::config::parameters;
use crate::postgres::configuration::restore_gate;
use crate::postgres::connection::conninfo;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::{Session, literal};
use crate::sys;
use crate::types::PgVersion;
use anyhow::{Context as _, Error, Result, anyhow, ensure};
use serde_json::{Map, Value};
use std::path::Path;
use std::time::Duration;

/// Per query.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The libpq variables that select the server, as opposed to the credentials.
const PLACE: [(&str, &str); 5] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("options", "PGOPTIONS"),
];

/// Works on all versions.
const IS_SUPERUSER: &str = "SELECT pg_catalog.current_setting('is_superuser')";

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Adds the server's settings to the configuration.
pub(super) fn add(tree: &mut Map<String, Value>, given: &Map<String, Value>, dsn: Option<&str>) -> Result<()> {
    let (spoken, assumed) = match dsn.filter(|dsn| !dsn.is_empty()) {
        None => (Conninfo::new(), Conninfo::new()),
        Some(dsn) => {
            let spoken = conninfo::parse(dsn).filter(|conn| !conn.is_empty()).context("Failed to parse DSN string")?;
            (spoken, conninfo::parse_for_comparison(dsn).unwrap_or_default())
        }
    };
    let mut login = generate::login(&assumed, given, variable);
    if !login.contains_key("user") {
        login.insert("user".to_owned(), user_name()?);
    }
    if !login.contains_key("password") {
        let password = password::ask("Please enter the user password:")?;
        login.insert("password".to_owned(), password);
    }
    let conn = connection(&spoken, &login);
    let (version, parameters) = block_on(ask(&conn))?;
    generate::superuser(tree, &login, version);
    let port = generate::port_of(&spoken, variable);
    generate::server(tree, &parameters, port, version, |file| {
        std::fs::read(file)
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .map_err(|error| file_error(&error, file))
    })
    .map_err(Error::msg)?;
    let directory = programs_of(generate::data_dir(tree))?;
    generate::set_bin_dir(tree, &directory);
    Ok(())
}

/// The connection options: the DSN, with defaults from libpq's variables.
fn connection(spoken: &Conninfo, login: &Login) -> Conninfo {
    let mut conn = spoken.clone();
    for (option, name) in PLACE {
        if let Some(value) = variable(name).filter(|value| !value.is_empty()) {
            conn.entry(option.to_owned()).or_insert(value);
        }
    }
    conn.extend(login.clone());
    conn
}

/// The server's version and its explicitly set parameters.
async fn ask(conn: &Conninfo) -> Result<(PgVersion, Vec<(String, String)>)> {
    let failed = "Failed to establish PostgreSQL connection";
    let session = Session::open(conn, &SessionOptions::bare()).await.context(failed)?;
    // A standby refuses queries where serializable is the default.
    session.query_within("BEGIN ISOLATION LEVEL READ COMMITTED", TIMEOUT).await.context(failed)?;
    let rows = session.query_within(IS_SUPERUSER, TIMEOUT).await.context(failed)?;
    let is_superuser = rows.first().and_then(|row| row.text(0)) == Some("on");
    ensure!(is_superuser, "The provided user does not have superuser privilege");
    let always = ["hba_file", "ident_file", "hosts_file", "config_file", "data_directory"].into_iter();
    let names: Vec<String> = always.chain(parameters::controlled_names()).map(literal).collect();
    let sql = format!(
        "SELECT name, pg_catalog.current_setting(name) FROM pg_catalog.pg_settings \
         WHERE context <> 'internal' \
         AND source IN ('configuration file', 'command line', 'environment variable') \
         AND category <> 'Write-Ahead Log / Recovery Target' \
         AND setting <> '(disabled)' \
         OR name IN ({})",
        names.join(", ")
    );
    let rows = session.query_within(&sql, TIMEOUT).await.context(failed)?;
    let parameters = rows.iter().filter_map(|row| row.text(0).zip(row.text(1)));
    let parameters =
        parameters.map(|(name, value)| (name.to_owned(), restore_gate::unwrap(value).to_owned())).collect();
    Ok((session.version(), parameters))
}

/// The directory of the postmaster's executable.
pub(super) fn programs_of(data_dir: &Path) -> Result<String> {
    let file = data_dir.join("postmaster.pid");
    let text = std::fs::read_to_string(&file)
        .map_err(|error| anyhow!("Error while reading postmaster.pid file: {}", file_error(&error, &file)))?;
    let pid: i32 = text
        .lines()
        .next()
        .and_then(|line| line.trim().parse().ok())
        .context("Failed to obtain postmaster pid from postmaster.pid file")?;
    let link = Path::new("/proc").join(pid.to_string()).join("exe");
    let program = std::fs::read_link(&link).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => anyhow!("Obtained postmaster pid doesn't exist."),
        _ => anyhow!("The postmaster's executable cannot be determined: {}", file_error(&error, &link)),
    })?;
    Ok(program.parent().unwrap_or(Path::new("")).to_string_lossy().into_owned())
}

/// The current user, determined like Python's `getpass`: from the environment, or else from the user ID.
fn user_name() -> Result<String> {
    let by_environment = ["LOGNAME", "USER", "LNAME", "USERNAME"].into_iter().filter_map(variable);
    if let Some(name) = by_environment.into_iter().find(|name| !name.is_empty()) {
        return Ok(name);
    }
    sys::user_name().with_context(|| {
        format!("no user has the ID {}: specify a user in the DSN", rustix::process::geteuid().as_raw())
    })
}
