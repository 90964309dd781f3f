//! The identity of the running server's timeline. It distinguishes two timelines of the same number.
//!
//! The files are read through the server, so a blocked disk costs no more than any statement.

use crate::cluster::{NodeStatus, TimelineStart};
use crate::postgres::connection::session::Session;
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::postgres::data_dir::history;
use crate::postgres::timelines::first_record::{Layout, WANTED_BYTES, crc_of_promotion};
use crate::postgres::timelines::identity::{self, Stored};
use crate::types::{Lsn, Timeline};
use std::cell::{Cell, RefCell};
use tracing::warn;

const TIMELINES_WITH_SEGMENTS: &str = "SELECT DISTINCT pg_catalog.left(name, 8) COLLATE \"C\" \
    FROM pg_catalog.pg_ls_dir('pg_wal') name WHERE name ~ '^[0-9A-F]{24}$' ORDER BY 1 DESC LIMIT 8";
pub(super) const SIZES: &str = "pg_catalog.current_setting('wal_block_size'), \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size'))::text";
/// Large enough for the history of about 20,000 timelines.
const FILE_BYTES: u64 = 1 << 20;
/// How many lines of the history file are reported.
const SWITCH_POINTS: usize = 8;

/// Finds the start of the timeline, once for each timeline of a server that streams or is the primary.
#[derive(Default)]
pub(super) struct TimelineStartProbe {
    last: RefCell<Option<Reading>>,
    /// The last attempt failed, and that was logged.
    failing: Cell<bool>,
}

struct Reading {
    postmaster_start_time: Option<String>,
    position: Lsn,
    /// The timeline for which the result is final.
    final_for: Option<Timeline>,
    found: Found,
}

/// The server's timeline according to its files.
#[derive(Clone, Default)]
pub(super) struct Found {
    /// `None`: the server is on the first timeline, or the identity is neither stored nor in its `pg_wal`.
    pub start: Option<TimelineStart>,
    /// The last lines of the history file.
    pub ancestors: Vec<(Timeline, Lsn)>,
    /// `None`: the server has no WAL beyond the start of the timeline yet.
    switch_point: Option<Lsn>,
}

impl TimelineStartProbe {
    pub(super) async fn look(&self, session: &Session, status: &NodeStatus) -> Result<Found, SqlError> {
        let streamed = status.receiver.as_ref().map(|receiver| receiver.timeline);
        let current = if status.in_recovery { streamed } else { Some(status.timeline) }.filter(|t| t.0 > 0);
        let mut known = None;
        if let Some(last) = &*self.last.borrow()
            && last.postmaster_start_time == status.postmaster_start_time
        {
            if last.position == status.position() || current.is_some() && last.final_for == current {
                return Ok(last.found.clone());
            }
            known = last.found.start;
        }
        let found = match read(session, current, status.position(), known).await {
            // An unreadable file must not fail the status query. A timeout (57014) is retried instead.
            Err(error) if error.stage == Stage::Statement && !error.is("57014") => {
                if !self.failing.replace(true) {
                    warn!("Can not read the first WAL record of the timeline: {error}");
                }
                let start = known.filter(|start| Some(start.timeline) == current);
                Found { start, switch_point: Some(Lsn(0)), ..Found::default() }
            }
            found => found.inspect(|_| self.failing.set(false))?,
        };
        let passed = if status.in_recovery { status.replay_lsn.unwrap_or_default() } else { status.write_lsn };
        let is_passed = found.switch_point.is_some_and(|lsn| passed.0 > lsn.0.saturating_add(WANTED_BYTES));
        self.last.replace(Some(Reading {
            postmaster_start_time: status.postmaster_start_time.clone(),
            position: status.position(),
            final_for: current.filter(|_| is_passed || found.start.is_some()),
            found: found.clone(),
        }));
        Ok(found)
    }
}

/// The start of `current`, or else of the newest timeline that has a segment and begins before `position`.
///
/// The WAL is the last resort: a WAL receiver overwrites the record with that of another timeline of the same number.
async fn read(
    session: &Session,
    current: Option<Timeline>,
    position: Lsn,
    known: Option<TimelineStart>,
) -> Result<Found, SqlError> {
    let timelines = match current {
        Some(timeline) => vec![timeline],
        None => {
            let rows = session.query(TIMELINES_WITH_SEGMENTS).await?;
            rows.iter().filter_map(|row| u32::from_str_radix(row.text(0)?, 16).ok()).map(Timeline).collect()
        }
    };
    let mut otherwise = Found { switch_point: Some(Lsn(0)), ..Found::default() };
    for timeline in timelines.into_iter().filter(|timeline| timeline.0 > 1) {
        let history = file_part(&format!("pg_wal/{}", history::file_name(timeline)), 0, FILE_BYTES);
        let stored = file_part(identity::FILE, 0, FILE_BYTES);
        let rows = session.query(&format!("SELECT {history}, {stored}, {SIZES}")).await?;
        let garbled = || SqlError::new(Stage::Statement, "the server did not report its WAL page and segment sizes");
        let row = rows.first().ok_or_else(garbled)?;
        let lines = history::parse(&String::from_utf8_lossy(&from_hex(row.text(0))));
        let Some(parent) = lines.last() else { continue };
        if position <= parent.lsn {
            otherwise = Found::default();
            continue;
        }
        let of_timeline = |stored: &Stored| stored.timeline == timeline;
        let stored = Stored::parse(&from_hex(row.text(1))).filter(of_timeline);
        let crc = match stored.or(known.map(Stored::from).filter(of_timeline)) {
            Some(stored) => stored.crc,
            None => {
                let layout = row.parse(2).zip(row.parse(3)).and_then(|(page, segment)| Layout::new(page, segment));
                let bytes = wal_bytes(session, &layout.ok_or_else(garbled)?, timeline, parent.lsn).await?;
                crc_of_promotion(&bytes, timeline, parent.timeline)
            }
        };
        let last_lines = lines.iter().skip(lines.len().saturating_sub(SWITCH_POINTS));
        return Ok(Found {
            start: crc.map(|crc| TimelineStart { timeline, crc }),
            ancestors: last_lines.map(|line| (line.timeline, line.lsn)).collect(),
            switch_point: Some(parent.lsn),
        });
    }
    Ok(otherwise)
}

async fn wal_bytes(session: &Session, layout: &Layout, timeline: Timeline, from: Lsn) -> Result<Vec<u8>, SqlError> {
    let part = |(name, offset, length)| file_part(&format!("pg_wal/{name}"), offset, length);
    let rows = session.query(&format!("SELECT {}", layout.parts(timeline, from).map(part).join(", "))).await?;
    Ok(rows.iter().flat_map(|row| [from_hex(row.text(0)), from_hex(row.text(1))]).flatten().collect())
}

/// An expression for bytes of a file in the data directory, in hexadecimal. NULL if the file is missing.
pub(super) fn file_part(path: &str, offset: u64, length: u64) -> String {
    format!("pg_catalog.encode(pg_catalog.pg_read_binary_file('{path}', {offset}, {length}, true), 'hex')")
}

pub(super) fn from_hex(text: Option<&str>) -> Vec<u8> {
    let pairs = text.unwrap_or_default().as_bytes().as_chunks::<2>().0.iter();
    pairs.map_while(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()).collect()
}
