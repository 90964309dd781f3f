//! Logs in to a server of another cluster as this member would if it followed that server.

use super::replication::{ReplicationSession, leader_login, member_connection};
use super::session::Session;
use super::sql_error::SqlError;
use super::{conninfo::Conninfo, options::SessionOptions};
use crate::cluster::Upstream;
use crate::postgres::instance::Instance;
use crate::reports::{ServerIdentity, ServerProbe, ServerState};

const IN_RECOVERY: &str = "SELECT pg_catalog.pg_is_in_recovery()";
const SLOTS: &str = "SELECT slot_name, slot_type = 'logical' FROM pg_catalog.pg_replication_slots ORDER BY 1";

pub async fn probe(instance: &Instance, host: &str, port: u16) -> ServerProbe {
    let conn = [("host".to_owned(), host.to_owned()), ("port".to_owned(), port.to_string())].into_iter().collect();
    let server = Upstream { name: host.to_owned(), conn, slot: None, recovery: Default::default(), is_member: false };
    let mut replication = member_connection(instance, &server, &instance.replication_user());
    replication.shift_remove("dbname");
    let sql = member_connection(instance, &server, &leader_login(instance));
    let (identity, state) = tokio::join!(identity(&replication), state(&sql));
    let error = identity.as_ref().err().or(state.as_ref().err()).map(ToString::to_string);
    ServerProbe { host: host.to_owned(), port, identity: identity.ok(), state: state.ok(), error }
}

async fn identity(conn: &Conninfo) -> Result<ServerIdentity, SqlError> {
    let found = ReplicationSession::open(conn).await?.identify_system().await?;
    Ok(ServerIdentity { system_id: found.system_id, timeline: found.timeline, lsn: found.lsn })
}

async fn state(conn: &Conninfo) -> Result<ServerState, SqlError> {
    let session = Session::open(conn, &SessionOptions::short("")).await?;
    let accepts_writes = !session.query(IN_RECOVERY).await?.first().is_some_and(|row| row.flag(0));
    let slots = session.query(SLOTS).await?;
    let names = |logical: bool| {
        slots.iter().filter(|row| row.flag(1) == logical).filter_map(|row| row.text(0)).map(str::to_owned).collect()
    };
    Ok(ServerState { accepts_writes, physical_slots: names(false), logical_slots: names(true) })
}
