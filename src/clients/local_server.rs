//! What the proxy needs from this member's server, apart from its rules.

use super::access::Access;
use super::session_options::{local_superuser, role_reader};
use crate::api::Snapshot;
use crate::cluster::PgState;
use crate::config::Settings;
use crate::postgres::configuration::parameters::Parameters;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::{Session, identifier, literal};
use crate::postgres::connection::sql_error::SqlError;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const SQL_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// The agent is not notified of ALTER SYSTEM.
const REREAD: Duration = Duration::from_mins(1);

const TLS: &str = "SELECT name, setting FROM pg_catalog.pg_settings WHERE source <> 'default'
    AND name IN ('ssl', 'ssl_cert_file', 'ssl_key_file', 'ssl_ciphers', 'ssl_min_protocol_version')";

/// Keeps `access.tls` current.
pub async fn follow(mut snapshots: watch::Receiver<Arc<Snapshot>>, access: watch::Sender<Access>) {
    let mut retry = FIRST_RETRY;
    loop {
        let wanted = snapshots.wait_for(|now| now.settings.proxy.is_on() && now.server.state == PgState::Running);
        let Ok(snapshot) = wanted.await.map(|now| Arc::clone(&now)) else { return };
        let result = timeout(SQL_TIMEOUT, prepare(&snapshot.settings, &access)).await;
        let has_failed = !matches!(result, Ok(Ok(())));
        if has_failed {
            tracing::debug!("proxy: the local server could not be queried: {result:?}");
        }
        let changed = |now: &Arc<Snapshot>| {
            let is_same_server = (now.server.state, now.server.role) == (snapshot.server.state, snapshot.server.role);
            !is_same_server || !Arc::ptr_eq(&now.settings, &snapshot.settings)
        };
        tokio::select! {
            _ = snapshots.wait_for(changed) => retry = FIRST_RETRY,
            () = sleep(retry), if has_failed => retry = (retry * 2).min(REREAD),
            () = sleep(REREAD), if snapshot.settings.proxy.session_listen.is_some() => {}
        }
    }
}

async fn prepare(settings: &Settings, access: &watch::Sender<Access>) -> Result<(), SqlError> {
    let session =
        Session::open(&local_superuser(&settings.postgresql), &SessionOptions::short("proxy").untracked()).await?;
    let rows = session.query(TLS).await?;
    let tls: Parameters =
        rows.iter().filter_map(|row| Some((row.text(0)?.to_owned(), row.text(1)?.to_owned()))).collect();
    access.send_modify(|access| access.tls = tls);
    let Some(reader) = role_reader(settings).and_then(|user| user.username.as_deref()) else { return Ok(()) };
    let is_due = format!(
        "SELECT 1 WHERE NOT pg_catalog.pg_is_in_recovery() \
         AND NOT pg_catalog.has_table_privilege({}, 'pg_catalog.pg_authid', 'SELECT')",
        literal(reader)
    );
    if !session.query(&is_due).await?.is_empty() {
        let grant =
            format!("SET synchronous_commit = local; GRANT SELECT ON pg_catalog.pg_authid TO {}", identifier(reader));
        session.query(&grant).await?;
    }
    Ok(())
}
