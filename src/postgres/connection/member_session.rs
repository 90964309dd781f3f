//! A session on the server of another member, also if clients have used up its connections.
//!
//! While commits wait for a standby, each retry of an application leaves a waiting session behind. The member that has to
//! be rewound or copied to end that wait would never get in. Terminating those sessions would make their commits visible,
//! so the member uses a connection that PostgreSQL reserves for superusers.

use super::conninfo::{Conninfo, set_user};
use super::options::SessionOptions;
use super::session::Session;
use super::sql_error::SqlError;
use crate::postgres::instance::Instance;
use tracing::info;

const TOO_MANY_CONNECTIONS: &str = "53300";

/// Logs in with `conn`, or else as the superuser. `conn` then has the login that has worked.
pub async fn open(instance: &Instance, conn: &mut Conninfo, options: &SessionOptions) -> Result<Session, SqlError> {
    let refusal = match Session::open(conn, options).await {
        Err(error) if error.is(TOO_MANY_CONNECTIONS) => error,
        other => return other,
    };
    // The superuser may be configured only for the local server, so the other login's TLS options protect its password.
    let mut reserved = conn.clone();
    reserved.shift_remove("user");
    reserved.shift_remove("password");
    set_user(&mut reserved, &instance.superuser());
    if reserved.get("user") == conn.get("user") {
        return Err(refusal);
    }
    info!("Logging in as the superuser, because the server has no other connection left: {refusal}");
    let session = Session::open(&reserved, options).await.map_err(|error| error.after(Some(refusal)))?;
    *conn = reserved;
    Ok(session)
}
