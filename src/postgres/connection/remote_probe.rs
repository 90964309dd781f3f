//! Logs in to a server as this member would if it followed that server.

use super::replication::{ReplicationSession, leader_login, member_connection};
use super::session::Session;
use super::sql_error::SqlError;
use super::{conninfo::Conninfo, options::SessionOptions};
use crate::cluster::Upstream;
use crate::postgres::instance::Instance;
use crate::reports::{ServerIdentity, ServerProbe, ServerState};

/// The functions needed by pg_rewind and for copying logical slots.
pub const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];

const IN_RECOVERY: &str = "SELECT pg_catalog.pg_is_in_recovery()";
const SLOTS: &str = "SELECT slot_name, slot_type = 'logical' FROM pg_catalog.pg_replication_slots ORDER BY 1";

pub async fn probe(instance: &Instance, host: &str, port: u16) -> ServerProbe {
    let conn = [("host".to_owned(), host.to_owned()), ("port".to_owned(), port.to_string())].into_iter().collect();
    let server = Upstream { name: host.to_owned(), conn, slot: None, recovery: Default::default(), is_member: false };
    let mut replication = member_connection(instance, &server, &instance.replication_user());
    replication.shift_remove("dbname");
    let sql = member_connection(instance, &server, &leader_login(instance));
    let (identity, state) = tokio::join!(identity(instance, &replication), state(&sql));
    let error = identity.as_ref().err().or(state.as_ref().err()).map(ToString::to_string);
    ServerProbe { host: host.to_owned(), port, identity: identity.ok(), state: state.ok(), error }
}

async fn identity(instance: &Instance, conn: &Conninfo) -> Result<ServerIdentity, SqlError> {
    let mut session = ReplicationSession::open(conn).await?;
    let (found, mut round_trip) = (session.identify_system().await?, std::time::Duration::MAX);
    for _ in 0..3 {
        let started = instance.clock().mono();
        session.identify_system().await?;
        round_trip = round_trip.min(instance.clock().mono().since(started));
    }
    Ok(ServerIdentity {
        system_id: found.system_id,
        timeline: found.timeline,
        lsn: found.lsn,
        round_trip: Some(round_trip),
    })
}

async fn state(conn: &Conninfo) -> Result<ServerState, SqlError> {
    let session = Session::open(conn, &SessionOptions::short("")).await?;
    let accepts_writes = !session.query(IN_RECOVERY).await?.first().is_some_and(|row| row.flag(0));
    let slots = session.query(SLOTS).await?;
    let names = |logical: bool| {
        slots.iter().filter(|row| row.flag(1) == logical).filter_map(|row| row.text(0)).map(str::to_owned).collect()
    };
    let rights = REWIND_FUNCTIONS.map(|it| format!("pg_catalog.has_function_privilege('pg_catalog.{it}', 'EXECUTE')"));
    // Before 9.5, there is neither pg_rewind nor are there all these functions.
    let rights = session.query(&format!("SELECT {}", rights.join(" AND "))).await.unwrap_or_default();
    let may_rewind = rights.first().is_some_and(|row| row.flag(0));
    Ok(ServerState { accepts_writes, physical_slots: names(false), logical_slots: names(true), may_rewind })
}
