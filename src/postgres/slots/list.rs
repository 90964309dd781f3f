//! Lists the replication slots of the local server, and opens the sessions for working with slots.

use crate::cluster::local_slots::step::Slot;
use crate::cluster::{Upstream, WantedSlot};
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::replication::{aim_at_primary, member_connection};
use crate::postgres::connection::session::Session;
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::postgres::instance::Instance;
use crate::types::{Mono, PgVersion};
use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// 9.4 and later: all slots as one value, for the status query or a separate one. Temporary slots (10+) belong to their
/// sessions and are excluded.
const LOAD: &str = "(SELECT pg_catalog.array_to_json(pg_catalog.array_agg(pg_catalog.row_to_json(r))) FROM (\
    SELECT slot_name AS name, slot_type AS kind, restart_lsn::text, active, xmin::text, plugin, database, \
    datoid::bigint, {wal_status} AS wal_status, {catalog}{two_phase}{failover} FROM pg_catalog.pg_replication_slots{where}) r)::text";
/// 11 and later.
pub(crate) const ADVANCE: &str = "SELECT pg_catalog.pg_replication_slot_advance({name}, '{lsn}')";
/// How long a slot list from the status query may be reused, which is within the same cycle.
const FRESH: Duration = Duration::from_secs(1);

/// The slots from the last status query. The following slot pass uses them once.
#[derive(Default)]
pub struct RecentSlots(Cell<Option<CachedSlots>>);

struct CachedSlots {
    session: Weak<Session>,
    at: Mono,
    slots: Vec<Slot>,
}

impl RecentSlots {
    /// Stores the slots that this session read at this time.
    pub(crate) fn remember(&self, session: &Rc<Session>, at: Mono, slots: Vec<Slot>) {
        self.0.set(Some(CachedSlots { session: Rc::downgrade(session), at, slots }));
    }

    /// The stored slots, if this session has just read them.
    pub(crate) fn take(&self, session: &Rc<Session>, now: Mono) -> Option<Vec<Slot>> {
        let seen = self.0.take()?;
        let holds = now.since(seen.at) < FRESH && Weak::ptr_eq(&seen.session, &Rc::downgrade(session));
        holds.then_some(seen.slots)
    }

    /// Discards the stored slots after a change.
    pub fn forget(&self) {
        self.0.set(None);
    }
}

/// A session of the superuser in a database of the local server.
pub(super) async fn open(instance: &Instance, database: &str, options: &SessionOptions) -> Result<Session, SqlError> {
    let mut conn = local::conninfo(instance);
    conn.insert("dbname".to_owned(), database.to_owned());
    let session = Session::open(&conn, &options.clone().untracked()).await?;
    session.use_own_role().await.map(|_| session)
}

/// A session of the rewind user, who may read the leader's files.
pub(super) async fn open_on_leader(instance: &Instance, leader: &Upstream) -> Result<Session, SqlError> {
    let mut conn = member_connection(instance, leader, &instance.rewind_user());
    aim_at_primary(&mut conn);
    Session::open(&conn, &SessionOptions::short("")).await
}

/// Queries the slots.
pub(crate) async fn load(session: &Session) -> Result<Vec<Slot>, SqlError> {
    let rows = session.query(&format!("SELECT {}", all_slots(session.version()))).await?;
    read(rows.first().and_then(|row| row.text(0)))
}

/// The SQL expression for all slots. [`read`] parses its value.
pub(crate) fn all_slots(version: PgVersion) -> String {
    let filter = if version.at_least(100_000) { " WHERE NOT temporary" } else { "" };
    let failover = if version.at_least(170_000) { ", failover, synced" } else { "" };
    let wal_status = if version.at_least(130_000) { "wal_status" } else { "NULL::text" };
    let catalog = if version.at_least(100_000) {
        "catalog_xmin::text, confirmed_flush_lsn::text AS confirmed_flush"
    } else {
        "NULL::text AS catalog_xmin, NULL::text AS confirmed_flush"
    };
    LOAD.replace("{wal_status}", wal_status)
        .replace("{catalog}", catalog)
        .replace("{two_phase}", if version.at_least(140_000) { ", two_phase" } else { "" })
        .replace("{failover}", failover)
        .replace("{where}", filter)
}

#[derive(serde::Deserialize)]
struct SlotJson {
    name: String,
    kind: String,
    restart_lsn: Option<String>,
    active: bool,
    xmin: Option<String>,
    plugin: Option<String>,
    database: Option<String>,
    datoid: Option<u32>,
    #[serde(default)]
    two_phase: bool,
    wal_status: Option<String>,
    catalog_xmin: Option<String>,
    confirmed_flush: Option<String>,
    #[serde(default)]
    failover: bool,
    #[serde(default)]
    synced: bool,
}

/// Parses the value of [`all_slots`].
pub(crate) fn read(json: Option<&str>) -> Result<Vec<Slot>, SqlError> {
    let Some(json) = json else { return Ok(Vec::new()) };
    let slots: Vec<SlotJson> = serde_json::from_str(json)
        .map_err(|e| SqlError::new(Stage::Statement, format!("unreadable pg_replication_slots: {e}")))?;
    let slot = |s: SlotJson| Slot {
        name: s.name,
        logical: (s.kind == "logical").then(|| (s.database.unwrap_or_default(), s.plugin.unwrap_or_default())),
        restart_lsn: s.restart_lsn.and_then(|lsn| lsn.parse().ok()),
        database_oid: s.datoid.unwrap_or_default(),
        two_phase: s.two_phase,
        active: s.active,
        xmin: s.xmin,
        lost: s.wal_status.as_deref() == Some("lost"),
        catalog_xmin: s.catalog_xmin.and_then(|xmin| xmin.parse().ok()),
        confirmed_flush: s.confirmed_flush.and_then(|lsn| lsn.parse().ok()),
        failover: s.failover,
        synced: s.synced,
        is_from_primary: false,
    };
    Ok(slots.into_iter().map(slot).collect())
}

/// The slot with the wanted name and kind, if it exists.
pub(crate) fn is_there<'a>(slots: &'a [Slot], wanted: &WantedSlot) -> Option<&'a Slot> {
    slots.iter().find(|slot| slot.name == wanted.name && slot.kind() == wanted.kind)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Lsn;

    #[test]
    fn slots_of_others_are_distinguished() {
        for (version, temporary, failover) in [(96_000, false, false), (150_000, true, false), (170_000, true, true)] {
            let sql = all_slots(PgVersion(version));
            assert_eq!(
                (sql.contains("NOT temporary"), sql.contains("failover, synced")),
                (temporary, failover),
                "{sql}"
            );
        }
    }

    #[test]
    fn slots_are_read_from_json() {
        let json = r#"[{"name":"a","kind":"physical","restart_lsn":"0/16","active":true,"xmin":"7","plugin":null,
            "database":null,"wal_status":"lost","catalog_xmin":null,"confirmed_flush":null},
            {"name":"b","kind":"logical","restart_lsn":null,"active":false,"xmin":null,"plugin":"pgoutput",
            "database":"app","wal_status":null,"catalog_xmin":"9","confirmed_flush":"0/17"}]"#;
        let physical = Slot {
            name: "a".to_owned(),
            restart_lsn: Some(Lsn(0x16)),
            active: true,
            xmin: Some("7".to_owned()),
            lost: true,
            ..Slot::default()
        };
        let logical = Slot {
            name: "b".to_owned(),
            logical: Some(("app".to_owned(), "pgoutput".to_owned())),
            catalog_xmin: Some(9),
            confirmed_flush: Some(Lsn(0x17)),
            ..Slot::default()
        };
        assert_eq!(read(Some(json)), Ok(vec![physical, logical]));
        assert_eq!(read(None), Ok(Vec::new()));
        assert!(read(Some("x")).is_err());
    }
}
