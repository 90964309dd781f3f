//! PgBouncer's admin console, and the file of databases that it includes.

use crate::config::settings::PgBouncer;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::text_query::{QueryResult, TextSession};
use crate::postgres::files::{self, Step};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::timeout;

/// For the login, the file, and each command but PAUSE.
const TIMEOUT: Duration = Duration::from_secs(3);
/// PgBouncer's fallback database. Its databases come and go, so with it the entire PgBouncer is paused.
const FALLBACK: &str = "*";
/// The options may hold passwords. PgBouncer may run as another user of the agent's group.
const FILE_MODE: u32 = 0o640;

/// Host or socket directory, and port.
pub type Address = (String, u16);
/// Name, host and port of each database.
pub type Databases = Vec<[String; 3]>;

/// One connection to one process, opened by the first command. After a timeout, later commands fail too: a RESUME must
/// not succeed where the preceding RELOAD did not.
pub struct Console<'a> {
    config: &'a PgBouncer,
    address: &'a Address,
    session: Option<Result<TextSession, String>>,
}

impl<'a> Console<'a> {
    pub fn new(config: &'a PgBouncer, address: &'a Address) -> Self {
        Self { config, address, session: None }
    }

    async fn log_in(config: &PgBouncer, (host, port): &Address) -> Result<TextSession, String> {
        let port = port.to_string();
        let login = [("host", &**host), ("port", &port), ("user", &config.username), ("dbname", "pgbouncer")];
        let password = config.password.as_ref().map(|password| ("password", password.reveal()));
        let conn: Conninfo = login.into_iter().chain(password).map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
        let session = TextSession::open_with(&conn, &[("application_name", "Patroni")], TIMEOUT).await;
        session.map_err(|error| error.message.lines().next().unwrap_or_default().to_owned())
    }

    async fn run(&mut self, command: &str) -> Result<QueryResult, String> {
        let session = match self.session.take() {
            Some(session) => session,
            None => Self::log_in(self.config, self.address).await,
        };
        let session = self.session.insert(session).as_mut().map_err(|error| error.clone())?;
        let Ok(response) = timeout(TIMEOUT, session.run(command)).await else {
            let error = format!("{command}: timed out");
            self.session = Some(Err(error.clone()));
            return Err(error);
        };
        response.map_err(|error| format!("{command}: {error}"))
    }

    /// These columns of a SHOW command. Their positions differ between versions.
    async fn show<const N: usize>(&mut self, what: &str, names: [&str; N]) -> Result<Vec<[String; N]>, String> {
        let QueryResult::Rows { columns, rows } = self.run(&format!("SHOW {what}")).await? else {
            return Err(format!("SHOW {what} gave no rows: check pgbouncer.host and pgbouncer.port"));
        };
        let positions = names.map(|name| columns.iter().position(|(column, _)| column == name));
        Ok(rows
            .iter()
            .map(|row| positions.map(|at| at.and_then(|at| row.get(at)?.clone()).unwrap_or_default()))
            .collect())
    }

    /// Whether other processes may listen on the same port.
    pub async fn shares_port(&mut self) -> bool {
        let rows = self.show("CONFIG", ["key", "value"]).await.unwrap_or_default();
        rows.iter().any(|[key, value]| key == "so_reuseport" && value != "0")
    }

    /// Ends the pause of a database, or that of the entire PgBouncer. Returns whether there was one.
    async fn end_pause(&mut self, database: Option<&str>) -> Result<bool, String> {
        match self.run(&database.map_or_else(|| "RESUME".to_owned(), |name| command("RESUME", name))).await {
            Err(error) if error.contains("not paused") || error.contains("no such database") => Ok(false),
            other => other.map(|_| true),
        }
    }
}

fn has_fallback(config: &PgBouncer) -> bool {
    config.databases.contains_key(FALLBACK)
}

fn manages(config: &PgBouncer, database: &str) -> bool {
    has_fallback(config) || config.databases.contains_key(database)
}

/// Quotes the name, because clients choose the names of the databases that the fallback creates.
fn command(verb: &str, database: &str) -> String {
    format!("{verb} \"{}\"", database.replace('"', "\"\""))
}

/// Adds the address of the process to an error.
pub fn at((host, port): &Address, error: &str) -> String {
    format!("{error} (PgBouncer at {host}, port {port})")
}

/// Pauses all processes, and returns when no transaction is open any more. The caller sets the deadline.
pub async fn pause(config: &PgBouncer) -> Result<(), String> {
    let commands = if has_fallback(config) {
        vec!["PAUSE".to_owned()]
    } else {
        config.databases.keys().map(|name| command("PAUSE", name)).collect()
    };
    // A connection each, so that a long transaction in one database does not keep the others from pausing.
    let all = config.consoles.iter().flat_map(|address| commands.iter().map(move |command| (address, command)));
    let paused = all.map(|(address, command)| async move {
        let mut session = Console::log_in(config, address).await.map_err(|error| at(address, &error))?;
        session.run(command).await.map(drop).map_err(|error| at(address, &format!("{command}: {error}")))
    });
    join_all(paused).await.into_iter().collect()
}

/// Resumes the paused databases of `config`. Returns whether there were any.
pub async fn resume(console: &mut Console<'_>, config: &PgBouncer) -> Result<bool, String> {
    let mut resumed = has_fallback(config) && console.end_pause(None).await?;
    let rows = console.show("DATABASES", ["name", "paused"]).await?;
    let paused = rows.iter().filter(|[name, paused]| paused == "1" && manages(config, name)).map(|[name, _]| name);
    // A database of the fallback is not listed while it has no connections, as after KILL, but it stays paused.
    let is_unlisted = |name: &&String| *name != FALLBACK && rows.iter().all(|[listed, _]| listed != *name);
    for name in paused.chain(config.databases.keys().filter(is_unlisted)) {
        resumed |= console.end_pause(Some(name)).await?;
    }
    Ok(resumed)
}

/// Closes all connections of these databases, which leaves them paused.
pub async fn kill(console: &mut Console<'_>, databases: &[String]) -> Result<(), String> {
    if has_fallback(console.config) {
        // KILL is refused while the entire PgBouncer is paused.
        console.end_pause(None).await?;
    }
    for name in databases {
        console.run(&command("KILL", name)).await?;
    }
    Ok(())
}

/// Loads the file, which points to this server. Returns the databases that still have a client on the previous server.
/// `before` keeps the databases from the first attempt for a retry, because an attempt can fail after its RELOAD.
pub async fn reload(
    console: &mut Console<'_>,
    (host, port): &Address,
    before: &mut Option<Databases>,
) -> Result<Vec<String>, String> {
    let config = console.config;
    let before = match before {
        Some(before) => before,
        None => before.insert(console.show("DATABASES", ["name", "host", "port"]).await?),
    };
    // The response does not show whether the databases were loaded. Before 1.25 it is always success; later it is also
    // an error when only the TLS settings failed.
    let failure = console.run("RELOAD").await.err();
    let after = console.show("DATABASES", ["name", "host", "port"]).await?;
    let row = |name: &String| [name.clone(), host.clone(), port.to_string()];
    if let Some(name) = config.databases.keys().find(|name| *name != FALLBACK && !after.contains(&row(name))) {
        let file = config.databases_file.display();
        return Err(failure.unwrap_or_else(|| {
            format!("RELOAD did not load {name}: end pgbouncer.ini with \"%include {file}\", and see its log")
        }));
    }
    if let Some(failure) = failure {
        // The fallback has no row of its own, so a database that it has created must show the new server.
        if !after.iter().any(|[name, ..]| manages(config, name) && after.contains(&row(name))) {
            return Err(failure);
        }
        tracing::warn!("PgBouncer has loaded the databases, but reports {}", at(console.address, &failure));
    }
    let has_moved = |name: &String| manages(config, name) && after.contains(&row(name)) && !before.contains(&row(name));
    let servers = console.show("SERVERS", ["database", "state", "close_needed"]).await?;
    let stuck =
        servers.into_iter().filter(|[name, state, obsolete]| state == "active" && obsolete == "1" && has_moved(name));
    let mut names: Vec<String> = stuck.map(|[name, ..]| name).collect();
    names.sort();
    names.dedup();
    Ok(names)
}

/// Writes the file of databases, which all processes include.
pub async fn write_file(config: &PgBouncer, (host, port): &Address) -> Result<(), String> {
    let mut text = "; Written by Patroni from pgbouncer.databases. Changes are overwritten.\n[databases]\n".to_owned();
    text.extend(
        config.databases.iter().map(|(name, more)| format!("{name} = host={host} port={port} {}\n", more.reveal())),
    );
    let step = Step::Write { path: config.databases_file.clone(), content: text.into_bytes(), mode: FILE_MODE };
    match timeout(TIMEOUT, files::carry_out(vec![step])).await {
        Ok(written) => written.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err(format!("{} was not written in time", config.databases_file.display())),
    }
}
