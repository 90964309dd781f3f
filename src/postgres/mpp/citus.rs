//! Citus: creates the extension and maintains `pg_dist_node`.

use super::NodeTable;
use crate::config::Citus;
use crate::postgres::PgError;
use crate::postgres::connection::conninfo::{add_user, quote};
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::{Row, Session, identifier, literal};
use crate::postgres::instance::Instance;
use crate::reports::{NodeAddress, NodeRow, NodeStep};
use crate::types::address::split_host_port;
use async_trait::async_trait;
use indexmap::IndexMap;
use std::time::Duration;

/// For statements that do not wait for locks. A commit may wait for a synchronous standby.
const TIMEOUT: Duration = Duration::from_secs(30);
/// For creating the database and the extension on a busy disk.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(120);
/// The connection options that `pg_dist_authinfo` needs for connections between nodes.
const CREDENTIALS: [&str; 3] = ["password", "sslcert", "sslkey"];

/// Do not wait for a standby that does not exist yet.
const LOCAL_COMMIT: &str = "SET synchronous_commit = 'local'";
/// Keeps passwords out of the server log.
const DISABLE_LOGGING: [&str; 3] =
    ["SET log_statement TO none", "SET log_min_duration_statement TO -1", "SET log_min_error_statement TO 'log'"];
/// Citus never synchronizes a disabled node, and does not wait for it.
const ROWS: &str = "SELECT nodeid, groupid, nodename, nodeport, noderole = 'primary',
    noderole <> 'primary' OR NOT isactive OR NOT hasmetadata OR metadatasynced FROM pg_catalog.pg_dist_node";
const COORDINATOR_ROW: &str = "SELECT FROM pg_catalog.pg_dist_node WHERE groupid = 0 AND noderole = 'primary'";

async fn open(instance: &Instance, database: &str) -> Result<Session, PgError> {
    let mut conn = local::conninfo(instance);
    conn.insert("dbname".to_owned(), database.to_owned());
    Ok(Session::open(
        &conn,
        &SessionOptions { application_name: "Patroni citus".to_owned(), ..SessionOptions::unlimited() },
    )
    .await?)
}

/// Creates the database and the extension, and configures the credentials between nodes and the coordinator's address.
/// What already exists stays as it is.
pub(super) async fn prepare(instance: &Instance, citus: &Citus, database: &str) -> Result<(), PgError> {
    let settings = instance.settings();
    let run = async |session: &Session, sql: &str| session.query_within(sql, BOOTSTRAP_TIMEOUT).await;
    if database != settings.postgresql.database {
        let session = local::open(instance, &SessionOptions::unlimited()).await?;
        run(&session, LOCAL_COMMIT).await?;
        let find = format!("SELECT 1 FROM pg_catalog.pg_database WHERE datname = {}", literal(database));
        if run(&session, &find).await?.is_empty() {
            run(&session, &format!("CREATE DATABASE {}", identifier(database))).await?;
        }
    }
    let session = open(instance, database).await?;
    for sql in DISABLE_LOGGING.into_iter().chain([LOCAL_COMMIT, "CREATE EXTENSION IF NOT EXISTS citus"]) {
        run(&session, sql).await?;
    }
    let mut user = IndexMap::new();
    add_user(&mut user, &instance.superuser());
    let credentials = CREDENTIALS.iter().filter_map(|key| Some(format!("{key}={}", quote(user.get(*key)?))));
    let credentials = credentials.collect::<Vec<_>>().join(" ");
    if !credentials.is_empty() {
        let row = format!("(0, current_user, {})", literal(&credentials));
        run(&session, &format!("INSERT INTO pg_catalog.pg_dist_authinfo VALUES {row} ON CONFLICT DO NOTHING")).await?;
    }
    if citus.is_coordinator()
        && let Some((host, port)) = split_host_port(&settings.postgresql.connect_address, settings.postgresql.port)
    {
        let host = literal(&host.to_lowercase());
        let register = format!("SELECT pg_catalog.citus_set_coordinator_host({host}, {port}, 'primary', 'default')");
        run(&session, &format!("{register} WHERE NOT EXISTS ({COORDINATOR_ROW})")).await?;
    }
    Ok(())
}

/// `pg_dist_node`.
pub(super) struct Nodes {
    session: Session,
}

impl Nodes {
    pub(super) async fn open(instance: &Instance, database: &str) -> Result<Self, PgError> {
        Ok(Self { session: open(instance, database).await? })
    }

    async fn run(&self, sql: &str) -> Result<(), PgError> {
        Ok(self.session.query_within(sql, TIMEOUT).await.map(drop)?)
    }
}

fn node(row: &Row) -> Option<NodeRow> {
    let address = NodeAddress { host: row.text(2)?.to_owned(), port: row.parse(3)? };
    Some(NodeRow { id: row.parse(0)?, group: row.parse(1)?, address, is_primary: row.flag(4), is_synced: row.flag(5) })
}

#[async_trait(?Send)]
impl NodeTable for Nodes {
    async fn rows(&self) -> Result<Vec<NodeRow>, PgError> {
        Ok(self.session.query_within(ROWS, TIMEOUT).await?.iter().filter_map(node).collect())
    }

    async fn begin(&self, limit: Duration) -> Result<(), PgError> {
        let limit = limit.as_millis();
        self.run(&format!("BEGIN; SET LOCAL idle_in_transaction_session_timeout = {limit}")).await
    }

    async fn apply(&self, step: &NodeStep, cooldown: Duration) -> Result<(), PgError> {
        let sql = match step {
            NodeStep::Update(id, to) => format!(
                "SELECT pg_catalog.citus_update_node({id}, {}, {}, true, {})",
                literal(&to.host),
                to.port,
                cooldown.as_millis()
            ),
            NodeStep::Add(group, to, is_primary) => {
                let role = if *is_primary { "primary" } else { "secondary" };
                let (host, port) = (literal(&to.host), to.port);
                format!("SELECT pg_catalog.citus_add_node({host}, {port}, {group}, '{role}', 'default')")
            }
            NodeStep::Remove(from) => {
                format!("SELECT pg_catalog.citus_remove_node({}, {})", literal(&from.host), from.port)
            }
        };
        // Blocking statements are cancelled after `cooldown`.
        Ok(self.session.query_within(&sql, cooldown + TIMEOUT).await.map(drop)?)
    }

    async fn commit(&self) -> Result<(), PgError> {
        self.run("COMMIT").await
    }

    async fn rollback(&self) -> Result<(), PgError> {
        self.run("ROLLBACK").await
    }
}
