//! Data checksums are a property of a member's data files, which replication does not change.

use crate::cluster::Upstream;
use crate::postgres::connection::replication::{ReplicationSession, member_connection};
use crate::postgres::data_dir::controldata;
use crate::postgres::instance::Instance;

/// Whether the source has checksums, if that is known to differ from the data directory.
pub(in crate::postgres) async fn of_source_if_different(instance: &Instance, source: &Upstream) -> Option<bool> {
    let own = controldata::read_now(instance).await?.checksums;
    let mut conn = member_connection(instance, source, &instance.replication_user());
    conn.shift_remove("dbname");
    let theirs = ReplicationSession::open(&conn).await.ok()?.show("data_checksums").await.ok()?? == "on";
    (theirs != own).then_some(theirs)
}

pub(in crate::postgres) const OLD_BACKUP: &str =
    "the data checksums of the backup are not set as on the source. After pg_checksums, take a full backup";
