//! The subscriptions of the local server. By default, their workers confirm rows to the publisher that no standby has,
//! and the publisher does not send those again after a failover.

use super::list::open;
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::{Row, Session, identifier};
use crate::postgres::connection::sql_error::SqlError;
use crate::reports::SubscriptionUse;
use std::cell::RefCell;
use std::collections::BTreeMap;
use tracing::{error, info};

/// 10 and later. DROP SUBSCRIPTION locks the catalog while it waits for the publisher, which must not block the
/// session. Citus moves shards with subscriptions of its own.
const LIST: &str = "SET LOCAL lock_timeout = 20; \
    SELECT subname, datname, pg_catalog.lower(subsynccommit) IN ('off', 'false', 'no', '0'), {delay}, s.oid, d.oid \
    FROM pg_catalog.pg_subscription s JOIN pg_catalog.pg_database d ON d.oid = subdbid \
    WHERE subname !~ '^citus_shard_(move|split)_subscription_' ORDER BY 2, 1";
/// The age of the message that a busy apply worker has last read. An idle worker has no backlog.
const DELAY: &str = "(SELECT pg_catalog.max(pg_catalog.date_part('epoch', pg_catalog.now() - last_msg_send_time))::bigint \
    FROM pg_catalog.pg_stat_subscription JOIN pg_catalog.pg_stat_activity USING (pid) \
    WHERE subid = s.oid AND relid IS NULL AND wait_event IS DISTINCT FROM 'LogicalApplyMain')";
const NAME: &str = "SELECT subname FROM pg_catalog.pg_subscription WHERE oid = {oid}";
/// Without a standby, the commit would wait and keep its lock. If a failover loses it, the next leader repeats it.
const COMMIT_LOCALLY: &str = "SET synchronous_commit = local";
const LOCK_NOT_AVAILABLE: &str = "55P03";

/// For `doctor`.
pub(crate) async fn list(session: &Session) -> Result<Vec<SubscriptionUse>, SqlError> {
    Ok(list_with(session, DELAY).await?.into_iter().map(|(_, subscription)| subscription).collect())
}

/// The subscriptions with their OIDs. The shared catalog has each name in the encoding of its own database, so a name can
/// be unreadable here.
async fn list_with(session: &Session, delay: &str) -> Result<Vec<(u32, SubscriptionUse)>, SqlError> {
    let rows = session.query(&LIST.replace("{delay}", delay)).await?;
    let subscription = |row: &Row| {
        let (oid, database_oid): (u32, u32) = (row.parse(4)?, row.parse(5)?);
        let [name, database] = [(0, oid), (1, database_oid)]
            .map(|(column, oid)| row.text(column).map_or_else(|| format!("(OID {oid})"), str::to_owned));
        Some((oid, SubscriptionUse { name, database, is_asynchronous: row.flag(2), delay_seconds: row.parse(3) }))
    };
    Ok(rows.iter().filter_map(subscription).collect())
}

/// `durable_subscriptions`.
#[derive(Default)]
pub(super) struct DurableSubscriptions {
    /// The last errors, by subject. Each is logged only when it changes.
    errors: RefCell<BTreeMap<String, String>>,
}

impl DurableSubscriptions {
    /// Sets `synchronous_commit = on` for each subscription that has it off.
    pub async fn enforce(&self, connection: &LocalConnection) {
        let mut errors = BTreeMap::new();
        let found = async {
            let session = connection.heartbeat().await?;
            if session.version().at_least(100_000) { list_with(&session, "NULL").await } else { Ok(Vec::new()) }
        };
        let subscriptions = found.await.unwrap_or_else(|reason| {
            if !reason.is(LOCK_NOT_AVAILABLE) {
                errors.insert("the subscriptions".to_owned(), reason.to_string());
            }
            Vec::new()
        });
        for (oid, SubscriptionUse { name, database, .. }) in subscriptions.iter().filter(|(_, it)| it.is_asynchronous) {
            let subject = format!("subscription {name:?} in database {database:?}");
            let alter = async {
                let session = open(connection.instance(), database, &SessionOptions::short("")).await?;
                session.query(COMMIT_LOCALLY).await?;
                let rows = session.query(&NAME.replace("{oid}", &oid.to_string())).await?;
                let name = rows.first().and_then(|row| row.text(0)).unwrap_or(name);
                session.query(&format!("ALTER SUBSCRIPTION {} SET (synchronous_commit = on)", identifier(name))).await
            };
            match alter.await {
                Ok(_) => info!("Set synchronous_commit = on for {subject}, because durable_subscriptions is on"),
                Err(reason) => drop(errors.insert(subject, reason.to_string())),
            }
        }
        let logged = self.errors.replace(errors.clone());
        for (subject, reason) in errors.iter().filter(|(subject, reason)| logged.get(*subject) != Some(reason)) {
            error!("Failed to set synchronous_commit = on for {subject}: {reason}");
        }
    }
}
