//! The status query that runs once per cycle, for all versions.

use super::last_record;
use super::outage_probe::OutageProbe;
use super::sync_wait_probe::{self, InForce, Replay, SyncWaitProbe};
use super::timeline_start::TimelineStartProbe;
use crate::cluster::local_slots::step;
use crate::cluster::{NodeStatus, ReplicationConnection, WalFlush, WalReceiver};
use crate::postgres::PgError;
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::connection::session::{Row, Session};
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::postgres::slots::list::{self, RecentSlots};
use crate::types::{Lsn, PgVersion, Timeline};
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use tracing::debug;

/// The first columns of the query. [`query_text`] assembles it from the parts below, where `{wal}` is wal or xlog and
/// `{lsn}` is lsn or location (before 10), and `{flush}` is `_flush` since 9.6. `pg_is_in_recovery()` is called once,
/// in a subquery, so that a promotion during the query cannot mix the roles.
const HEAD: &str = "SELECT s.standby, \
    CASE WHEN s.standby THEN NULL ELSE pg_catalog.substr(\
        pg_catalog.pg_{wal}file_name(pg_catalog.pg_current_{wal}_{lsn}()), 1, 8) END, \
    CASE WHEN s.standby THEN NULL ELSE pg_catalog.pg_current_{wal}{flush}_{lsn}()::text END, \
    pg_catalog.pg_last_{wal}_replay_{lsn}()::text, \
    CASE WHEN s.standby THEN pg_catalog.pg_last_{wal}_receive_{lsn}()::text END, \
    CASE WHEN s.standby THEN pg_catalog.pg_is_{wal}_replay_paused() ELSE false END, \
    pg_catalog.pg_last_xact_replay_timestamp()::text, \
    pg_catalog.pg_postmaster_start_time()::text, \
    (SELECT pg_catalog.array_to_json(pg_catalog.array_agg(pg_catalog.row_to_json(r))) FROM (\
        SELECT (SELECT rolname FROM pg_catalog.pg_authid WHERE oid = a.usesysid) AS usename, \
            a.application_name, pg_catalog.host(a.client_addr) AS client_addr, w.state, w.sync_state, \
            w.sync_priority, w.write_{lsn}::text AS write_lsn, w.flush_{lsn}::text AS flush_lsn, \
            w.replay_{lsn}::text AS replay_lsn, w.pid{slot} \
        FROM pg_catalog.pg_stat_get_wal_senders() w, pg_catalog.pg_stat_get_activity(w.pid) a) r)::text, \
    pg_catalog.current_setting('synchronous_standby_names'), pg_catalog.current_setting('synchronous_commit')";

/// 9.5 and later: the slot of a WAL sender. Replaces `{slot}`.
const SLOT_95: &str = ", (SELECT slot_name FROM pg_catalog.pg_replication_slots \
    WHERE active_pid = w.pid ORDER BY slot_name LIMIT 1) AS slot_name";
/// 9.6 and later: control data and the WAL receiver.
const RECEIVER_96: &str = ", c.timeline_id, wr.status, wr.received_tli, wr.slot_name, wr.conninfo, \
    wr.latest_end_lsn::text";
/// 12 and later.
const RESTORE_12: &str = ", pg_catalog.current_setting('restore_command')";
/// 13 and later: what the receiver wrote and has not flushed yet.
const WRITTEN_13: &str = ", wr.written_lsn::text";
/// 10 and later, third from the end: null if all WAL is flushed, else whether a process waits for WAL I/O. At a page
/// boundary the insert position is ahead by the page header alone.
const UNFLUSHED_10: &str = ", CASE WHEN s.standby THEN NULL WHEN (SELECT i > f AND NOT (i - f <= 40 AND f % 1024 = 0) \
        FROM (SELECT pg_catalog.pg_current_wal_insert_lsn() - '0/0' AS i, \
            pg_catalog.pg_current_wal_flush_lsn() - '0/0' AS f OFFSET 0) p) \
    THEN EXISTS (SELECT 1 FROM pg_catalog.pg_stat_get_activity(NULL) a WHERE pg_catalog.lower(a.wait_event) IN \
        ('walwrite', 'walsync', 'walinitwrite', 'walinitsync', 'walwritelock', 'walbufmapping', 'walbufmappinglock')) END";
/// 10 and later.
const AWAITS_DELAY: &str =
    "SELECT 1 FROM pg_catalog.pg_stat_get_activity(NULL) WHERE wait_event = 'RecoveryApplyDelay'";
/// The first version with replication slots, which are the last column.
const SLOTS_SINCE: u32 = 90_400;
/// The second-to-last column: when the server last loaded its configuration.
const LOADED: &str = ", pg_catalog.pg_conf_load_time()::text, ";

const FROM_93: &str = " FROM (SELECT pg_catalog.pg_is_in_recovery() AS standby) s";
/// 9.6 and later. The WAL receiver function always returns one row.
const FROM_96: &str = ", pg_catalog.pg_control_checkpoint() c, pg_catalog.pg_stat_get_wal_receiver() wr";

/// The monitoring session would write hundreds of megabytes a day to an audit log. Its errors are still logged.
const UNLOGGED: &str = "SET log_statement = 'none'; SET pgaudit.log = 'none';";

/// Queries the status of the running server.
pub struct StatusQuery {
    connection: Rc<LocalConnection>,
    /// Receives the slots that are read with the status, for the slot pass later in the cycle.
    slots: Rc<RecentSlots>,
    /// Detects what the status query cannot show.
    probe: SyncWaitProbe,
    timeline_start: TimelineStartProbe,
    outages: OutageProbe,
    configuration_loaded: RefCell<Option<String>>,
    prepared_in: RefCell<Weak<Session>>,
}

impl StatusQuery {
    #[must_use]
    pub fn new(connection: Rc<LocalConnection>, slots: Rc<RecentSlots>) -> Self {
        let (probe, timeline_start, outages, configuration_loaded, prepared_in) = Default::default();
        Self { connection, slots, probe, timeline_start, outages, configuration_loaded, prepared_in }
    }

    /// When the server last loaded its configuration, as of the last status query.
    #[must_use]
    pub fn configuration_loaded(&self) -> Option<String> {
        self.configuration_loaded.borrow().clone()
    }

    /// The status of the local server. Retries once if the connection is broken. A refused connection or a
    /// `statement_timeout` (57014) would only fail again, so it is not retried.
    pub async fn status(&self) -> Result<NodeStatus, PgError> {
        let mut tries = 0;
        loop {
            tries += 1;
            match self.ask().await {
                Ok(status) => return Ok(status),
                Err(error) if tries < 2 && matches!(error.stage, Stage::Lost | Stage::TimedOut) => {
                    debug!("status query failed, trying once more: {error}");
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The part of the status that shows a hung WAL disk.
    pub async fn wal_flush(&self) -> Result<Option<(Lsn, WalFlush)>, PgError> {
        if !self.connection.connected_version().is_some_and(|version| version.at_least(100_000)) {
            return Ok(None);
        }
        let query = format!("SELECT pg_catalog.pg_current_wal_flush_lsn()::text{UNFLUSHED_10}{FROM_93}");
        let rows = self.connection.query(&query).await?;
        Ok(rows.first().and_then(|row| Some((row.parse(0)?, wal_flush(row.text(1))))))
    }

    async fn ask(&self) -> Result<NodeStatus, SqlError> {
        let session = self.connection.heartbeat().await?;
        let result = self.status_on(&session).await;
        self.connection.forget_broken(&session, result.as_ref().err()).await;
        result
    }

    /// The status, completed by the additional probes.
    async fn status_on(&self, session: &Rc<Session>) -> Result<NodeStatus, SqlError> {
        let clock = self.connection.instance().clock();
        let mut status = self.words_of(session).await?;
        match sync_wait_probe::list_in_force(&self.probe, clock, session, &status).await? {
            InForce::Yes => {}
            // Earlier commits may not have waited for a standby, so read the positions again.
            InForce::SinceNow => status = self.words_of(session).await?,
            InForce::NotYet => status.waits_for_nobody_yet = true,
        }
        match sync_wait_probe::replay(&self.probe, clock, session, &status).await? {
            Replay::Ended => {}
            // Replay may have advanced since the positions were read.
            Replay::EndedNow => {
                let waits_for_nobody_yet = status.waits_for_nobody_yet;
                status = NodeStatus { waits_for_nobody_yet, ..self.words_of(session).await? };
            }
            Replay::GoesOn => status.replays_own_wal = true,
        }
        // Read after the positions, so that it is not older than they are.
        if session.version().at_least(100_000) {
            let found = self.timeline_start.look(session, &status).await?;
            (status.timeline_start, status.switch_points) = (found.start, found.ancestors);
            status.complete_lsn = last_record::end(session, &status).await?;
            self.outages.complete(session, &mut status).await;
            if status.in_recovery && self.connection.instance().settings().postgresql.is_delayed() {
                status.awaits_delay = !session.query(AWAITS_DELAY).await?.is_empty();
            }
            status.archive = self.connection.instance().archive_report.borrow().clone().map(Box::new);
        }
        Ok(status)
    }

    /// Planning the query costs three times as much as running it.
    async fn prepare(&self, session: &Rc<Session>) -> Result<(), SqlError> {
        // Statements run in the order in which they are sent, so a concurrent caller need not wait.
        if self.prepared_in.replace(Rc::downgrade(session)).ptr_eq(&Rc::downgrade(session)) {
            return Ok(());
        }
        session
            .query(&format!("{UNLOGGED} DEALLOCATE ALL; PREPARE patroni_status AS {}", query_text(session.version())))
            .await
            .map(drop)
            .inspect_err(|_| drop(self.prepared_in.take()))
    }

    /// Runs the status query.
    async fn words_of(&self, session: &Rc<Session>) -> Result<NodeStatus, SqlError> {
        let version = session.version();
        let at = self.connection.instance().clock().mono();
        self.prepare(session).await?;
        let rows = session.query("EXECUTE patroni_status").await?;
        let row = rows.first().ok_or_else(|| SqlError::new(Stage::Statement, "the status query returned no row"))?;
        let mut status = read(row, version)?;
        if version.at_least(SLOTS_SINCE) {
            let slots = list::read(row.from_end(0))?;
            let global = &self.connection.instance().settings().global;
            if !status.in_recovery && global.keeps_logical_slots() {
                status.logical_slots = step::lasting(&slots);
            }
            if !status.in_recovery {
                status.table_sync_slots = step::of_table_syncs(&slots, global);
            }
            self.configuration_loaded.replace(row.from_end(1).map(str::to_owned));
            self.slots.remember(session, at, slots);
        }
        Ok(status)
    }
}

fn query_text(version: PgVersion) -> String {
    let (wal, lsn) = if version.at_least(100_000) { ("wal", "lsn") } else { ("xlog", "location") };
    let mut text = HEAD.to_owned();
    if version.at_least(90_600) {
        text += RECEIVER_96;
    }
    if version.at_least(120_000) {
        text += RESTORE_12;
    }
    if version.at_least(130_000) {
        text += WRITTEN_13;
    }
    if version.at_least(100_000) {
        text += UNFLUSHED_10;
    }
    if version.at_least(SLOTS_SINCE) {
        text += LOADED;
        text += &list::all_slots(version);
    }
    text += FROM_93;
    if version.at_least(90_600) {
        text += FROM_96;
    }
    let flush = if version.at_least(90_600) { "_flush" } else { "" };
    let slot = if version.at_least(90_500) { SLOT_95 } else { "" };
    text.replace("{wal}", wal).replace("{lsn}", lsn).replace("{flush}", flush).replace("{slot}", slot)
}

fn read(row: &Row, version: PgVersion) -> Result<NodeStatus, SqlError> {
    let garbled = |what: &str| SqlError::new(Stage::Statement, format!("the status query returned an invalid {what}"));
    let in_recovery = row.flag(0);
    let timeline = match row.text(1) {
        None => Timeline(0),
        Some(hex) => Timeline(u32::from_str_radix(hex, 16).map_err(|_| garbled("timeline"))?),
    };
    let write_lsn: Option<Lsn> = row.parse(2);
    if !in_recovery && write_lsn.is_none() {
        return Err(garbled("write position"));
    }
    let receiver = if version.at_least(90_600) { receiver(row) } else { None };
    let received = [row.parse::<Lsn>(4), if version.at_least(130_000) { row.parse(18) } else { None }];
    let receive_lsn = received.into_iter().flatten().max().filter(|lsn| in_recovery && lsn.0 > 0);
    Ok(NodeStatus {
        in_recovery,
        timeline,
        write_lsn: write_lsn.unwrap_or_default(),
        replay_lsn: row.parse(3).filter(|_| in_recovery),
        promoted_at: row.parse(3).filter(|_| !in_recovery),
        receive_lsn,
        replay_paused: row.flag(5),
        control_timeline: if version.at_least(90_600) { row.parse(11).map(Timeline) } else { None },
        receiver,
        restore_command: if version.at_least(120_000) { row.text(17).map(str::to_owned) } else { None },
        replication: replication(row.text(8))?,
        replayed_timestamp: row.text(6).map(python_timestamp),
        postmaster_start_time: row.text(7).map(python_timestamp),
        synchronous_standby_names: row.text(9).unwrap_or_default().to_owned(),
        synchronous_commit: row.text(10).unwrap_or_default().to_owned(),
        wal_flush: wal_flush(row.from_end(2).filter(|_| version.at_least(100_000))),
        ..NodeStatus::default()
    })
}

/// The column of [`UNFLUSHED_10`].
fn wal_flush(column: Option<&str>) -> WalFlush {
    match column {
        None => WalFlush::Done,
        Some("t") => WalFlush::Awaited,
        Some(_) => WalFlush::Pending,
    }
}

/// Columns 12 to 16.
fn receiver(row: &Row) -> Option<WalReceiver> {
    let latest_end_lsn: Option<Lsn> = row.parse(16);
    let status = row.text(12)?;
    let text = |column| row.text(column).filter(|t| !t.is_empty()).map(str::to_owned);
    Some(WalReceiver {
        status: status.to_owned(),
        timeline: streamed_timeline(status, row.parse(13), latest_end_lsn),
        slot_name: text(14),
        conninfo: text(15),
        latest_end_lsn,
    })
}

/// `received_tli` is meaningless until the sender has reported a position. It is outdated in a receiver that waits at
/// the end of a timeline while replay goes on from the archive.
fn streamed_timeline(status: &str, received: Option<u32>, latest_end_lsn: Option<Lsn>) -> Timeline {
    received.filter(|_| status == "streaming" && latest_end_lsn.is_some()).map_or(Timeline(0), Timeline)
}

#[derive(serde::Deserialize)]
struct SenderJson {
    usename: Option<String>,
    application_name: Option<String>,
    client_addr: Option<String>,
    state: Option<String>,
    sync_state: Option<String>,
    sync_priority: Option<i32>,
    write_lsn: Option<String>,
    flush_lsn: Option<String>,
    replay_lsn: Option<String>,
    pid: i32,
    slot_name: Option<String>,
}

fn replication(json: Option<&str>) -> Result<Vec<ReplicationConnection>, SqlError> {
    let Some(json) = json else { return Ok(Vec::new()) };
    let senders: Vec<SenderJson> = serde_json::from_str(json)
        .map_err(|e| SqlError::new(Stage::Statement, format!("unreadable pg_stat_replication: {e}")))?;
    let lsn = |text: Option<String>| text.and_then(|t| t.parse().ok());
    let connections = senders.into_iter().map(|s| ReplicationConnection {
        usename: s.usename,
        application_name: s.application_name.unwrap_or_default(),
        client_addr: s.client_addr,
        state: s.state.unwrap_or_default(),
        sync_state: s.sync_state.unwrap_or_default(),
        sync_priority: s.sync_priority.unwrap_or_default(),
        write_lsn: lsn(s.write_lsn),
        flush_lsn: lsn(s.flush_lsn),
        replay_lsn: lsn(s.replay_lsn),
        pid: s.pid,
        slot_name: s.slot_name,
    });
    Ok(connections.collect())
}

/// Converts an ISO-style `timestamptz` (`2026-11-20 09:18:06.5+00`) to the form in Patroni's REST API and member key
/// (`2026-11-20 09:18:06.500000+00:00`): six fractional digits or none, and minutes in the offset. Other input is
/// returned unchanged.
fn python_timestamp(text: &str) -> String {
    let Some(sign) = text.get(11..).and_then(|time| time.find(['+', '-'])).map(|i| i + 11) else {
        return text.to_owned();
    };
    let (moment, offset) = text.split_at(sign);
    let moment = match moment.split_once('.') {
        Some((seconds, fraction)) if fraction.bytes().all(|b| b.is_ascii_digit()) => {
            format!("{seconds}.{fraction:0<6}")
        }
        _ => moment.to_owned(),
    };
    let minutes = if offset.contains(':') { "" } else { ":00" };
    format!("{moment}{offset}{minutes}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_version() {
        let text = query_text(PgVersion(90_300));
        assert!(text.contains("pg_xlogfile_name") && text.contains("pg_current_xlog_location()"), "{text}");
        assert!(!text.contains("wal_receiver") && !text.contains("w.pid ORDER BY"), "{text}");
        let text = query_text(PgVersion(90_600));
        assert!(text.contains("pg_current_xlog_flush_location()") && text.contains("w.write_location"), "{text}");
        let text = query_text(PgVersion(100_000));
        assert!(text.contains("pg_current_wal_flush_lsn()") && !text.contains("restore_command"), "{text}");
        let text = query_text(PgVersion(180_000));
        assert!(text.contains("written_lsn") && text.contains("restore_command"), "{text}");
        assert!(!text.contains('{'), "{text}");
    }

    #[test]
    fn a_receiver_has_a_timeline_only_while_it_streams() {
        for (status, end, timeline) in
            [("streaming", Some(Lsn(1)), 3), ("streaming", None, 0), ("waiting", Some(Lsn(1)), 0)]
        {
            assert_eq!(streamed_timeline(status, Some(3), end), Timeline(timeline), "{status}");
        }
    }

    #[test]
    fn timestamps_are_written_as_python_does() {
        for (postgresql, python) in [
            ("2026-11-20 09:18:06.5+00", "2026-11-20 09:18:06.500000+00:00"),
            ("2026-11-20 09:18:06.123456-03", "2026-11-20 09:18:06.123456-03:00"),
            ("2026-11-20 09:18:06+05:30", "2026-11-20 09:18:06+05:30"),
            ("infinity", "infinity"),
        ] {
            assert_eq!(python_timestamp(postgresql), python);
        }
    }

    #[test]
    fn replication_rows_are_read_from_json() {
        let json = r#"[{"usename":"replicator","application_name":"n2","client_addr":null,"state":"streaming",
            "sync_state":"async","sync_priority":0,"write_lsn":"0/16","flush_lsn":"0/15","replay_lsn":null,"pid":7,
            "slot_name":"n2"}]"#;
        let rows = replication(Some(json)).unwrap();
        assert_eq!(rows[0].application_name, "n2");
        assert_eq!(rows[0].slot_name.as_deref(), Some("n2"));
        assert_eq!((rows[0].write_lsn, rows[0].replay_lsn), (Some(Lsn(0x16)), None));
        assert!(replication(None).unwrap().is_empty());
        assert!(replication(Some("x")).is_err());
    }
}
