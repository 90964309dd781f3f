//! The record with which a promotion began the server's timeline. It tells apart two timelines of the same number.
//!
//! The files are read through the server, so a disk that hangs costs no more than any statement.

use crate::cluster::{NodeStatus, TimelineStart};
use crate::postgres::connection::session::Session;
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::postgres::data_dir::history;
use crate::types::{Lsn, Timeline};
use std::cell::RefCell;
use tracing::warn;

const NEWEST_SEGMENT: &str = "SELECT pg_catalog.max(pg_catalog.left(name, 8) COLLATE \"C\") \
    FROM pg_catalog.pg_ls_dir('pg_wal') name WHERE name ~ '^[0-9A-F]{24}$'";
const SIZES: &str = "pg_catalog.current_setting('wal_block_size'), \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size'))::text";
/// Room for some 20,000 timelines.
const HISTORY_BYTES: u64 = 1 << 20;
/// Enough for a change of `full_page_writes` and the record after it.
const WANTED_BYTES: u64 = 96;

/// `SizeOfXLogShortPHD` and `SizeOfXLogLongPHD`.
const PAGE_HEADER: u64 = 24;
const SEGMENT_HEADER: u64 = 40;
/// Places in a WAL record. The timelines are at the same place in `xl_end_of_recovery` and in `CheckPoint`.
const AT_INFO: usize = 16;
const AT_RESOURCE_MANAGER: usize = 17;
const AT_CRC: usize = 20;
const AT_TIMELINE: usize = 34;
const AT_PARENT: usize = 38;
/// Kinds of records of the resource manager XLOG.
const CHECKPOINT_SHUTDOWN: u8 = 0x00;
const FPW_CHANGE: u8 = 0x80;
const END_OF_RECOVERY: u8 = 0x90;

/// Finds the start of the timeline, once for each timeline of a server that streams or is the primary.
#[derive(Default)]
pub(super) struct TimelineStartProbe {
    last: RefCell<Option<Reading>>,
}

struct Reading {
    postmaster_start_time: Option<String>,
    position: Lsn,
    /// The timeline for which the result cannot change any more.
    final_for: Option<Timeline>,
    start: Option<TimelineStart>,
}

impl TimelineStartProbe {
    /// `None`: the server is on the first timeline, or the record is not in its `pg_wal`.
    pub(super) async fn look(&self, session: &Session, status: &NodeStatus) -> Result<Option<TimelineStart>, SqlError> {
        let streamed = status.receiver.as_ref().map(|receiver| receiver.timeline);
        let current = if status.in_recovery { streamed } else { Some(status.timeline) }.filter(|t| t.0 > 0);
        if let Some(last) = &*self.last.borrow()
            && last.postmaster_start_time == status.postmaster_start_time
            && (last.position == status.position() || current.is_some() && last.final_for == current)
        {
            return Ok(last.start);
        }
        let (start, switch_point) = match read(session, current).await {
            // A file that cannot be read must not cost the server its status. After a timeout (57014) it is asked again.
            Err(error) if error.stage == Stage::Statement && !error.is("57014") => {
                warn!("Can not read the first WAL record of the timeline: {error}");
                (None, Lsn(0))
            }
            found => found?,
        };
        let passed = if status.in_recovery { status.replay_lsn.unwrap_or_default() } else { status.write_lsn };
        let is_final = start.is_some() || passed.0 > switch_point.0.saturating_add(WANTED_BYTES);
        self.last.replace(Some(Reading {
            postmaster_start_time: status.postmaster_start_time.clone(),
            position: status.position(),
            final_for: current.filter(|_| is_final),
            start,
        }));
        Ok(start)
    }
}

/// The start of this timeline, or else of the newest one with a segment, and its position.
async fn read(session: &Session, timeline: Option<Timeline>) -> Result<(Option<TimelineStart>, Lsn), SqlError> {
    let timeline = match timeline {
        Some(timeline) => timeline,
        None => {
            let rows = session.query(NEWEST_SEGMENT).await?;
            let name = rows.first().and_then(|row| row.text(0));
            Timeline(name.and_then(|hex| u32::from_str_radix(hex, 16).ok()).unwrap_or(0))
        }
    };
    let file = file_part(&format!("{:08X}.history", timeline.0), 0, HISTORY_BYTES);
    let rows = session.query(&format!("SELECT {file}, {SIZES}")).await?;
    let garbled = || SqlError::new(Stage::Statement, "the server gave no size of its WAL pages and segments");
    let row = rows.first().ok_or_else(garbled)?;
    let size = |column| row.parse::<u64>(column).filter(|size| *size > WANTED_BYTES).ok_or_else(garbled);
    let layout = Layout { page: size(1)?, segment: size(2)? };
    let Some(parent) = history::parse(&String::from_utf8_lossy(&from_hex(row.text(0)))).pop() else {
        return Ok((None, Lsn(0)));
    };
    let parts = layout.parts(timeline, parent.lsn).map(|(name, offset, length)| file_part(&name, offset, length));
    let rows = session.query(&format!("SELECT {}", parts.join(", "))).await?;
    let bytes: Vec<u8> = rows.iter().flat_map(|row| [from_hex(row.text(0)), from_hex(row.text(1))]).flatten().collect();
    let crc = crc_of_promotion(&bytes, timeline, parent.timeline);
    Ok((crc.map(|crc| TimelineStart { timeline, crc }), parent.lsn))
}

/// An expression for bytes of a file in `pg_wal`, in hexadecimal. NULL if the file is missing.
fn file_part(name: &str, offset: u64, length: u64) -> String {
    format!("pg_catalog.encode(pg_catalog.pg_read_binary_file('pg_wal/{name}', {offset}, {length}, true), 'hex')")
}

fn from_hex(text: Option<&str>) -> Vec<u8> {
    let pairs = text.unwrap_or_default().as_bytes().chunks_exact(2);
    pairs.map_while(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()).collect()
}

/// Sizes in bytes.
struct Layout {
    page: u64,
    segment: u64,
}

impl Layout {
    /// File, offset and length of the bytes from this position on: those on its page, and the rest on the next.
    fn parts(&self, timeline: Timeline, from: Lsn) -> [(String, u64, u64); 2] {
        let first = self.behind_header(from.0);
        let length = WANTED_BYTES.min(self.page - first % self.page);
        let second = self.behind_header(first.saturating_add(length));
        [(first, length), (second, WANTED_BYTES - length)].map(|(at, length)| {
            let (high, low) = (at >> 32, (at & 0xFFFF_FFFF) / self.segment);
            (format!("{:08X}{high:08X}{low:08X}", timeline.0), at % self.segment, length)
        })
    }

    fn behind_header(&self, at: u64) -> u64 {
        match (at % self.segment, at % self.page) {
            (0, _) => at + SEGMENT_HEADER,
            (_, 0) => at + PAGE_HEADER,
            _ => at,
        }
    }
}

/// The record must name both timelines: what a standby has not received yet may be left from a recycled segment.
fn crc_of_promotion(bytes: &[u8], timeline: Timeline, parent: Timeline) -> Option<u32> {
    let number = |record: &[u8], at: usize| record.get(at..)?.first_chunk().copied().map(u32::from_ne_bytes);
    let kind = |record: &[u8]| (*record.get(AT_RESOURCE_MANAGER)? == 0).then_some(record.get(AT_INFO)? & 0xF0);
    let record = match kind(bytes)? {
        FPW_CHANGE => bytes.get(usize::try_from(number(bytes, 0)?.checked_next_multiple_of(8)?).ok()?..)?,
        _ => bytes,
    };
    let is_promotion = matches!(kind(record)?, END_OF_RECOVERY | CHECKPOINT_SHUTDOWN)
        && number(record, AT_TIMELINE)? == timeline.0
        && number(record, AT_PARENT)? == parent.0;
    number(record, AT_CRC).filter(|_| is_promotion)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_pages_and_segments_are_skipped() {
        let layout = Layout { page: 0x2000, segment: 0x100_0000 };
        for (from, expected) in [
            (0x300_0060, [("0000000000000003", 0x60, 96), ("0000000000000003", 0xC0, 0)]),
            (0x300_0000, [("0000000000000003", 40, 96), ("0000000000000003", 136, 0)]),
            (0x300_2000, [("0000000000000003", 0x2018, 96), ("0000000000000003", 0x2078, 0)]),
            (0x300_1FF0, [("0000000000000003", 0x1FF0, 16), ("0000000000000003", 0x2018, 80)]),
            (0x1_FFFF_FFF8, [("00000001000000FF", 0xFF_FFF8, 8), ("0000000200000000", 40, 88)]),
        ] {
            let expected = expected.map(|(segment, offset, length)| (format!("0000000A{segment}"), offset, length));
            assert_eq!(layout.parts(Timeline(10), Lsn(from)), expected, "{from:X}");
        }
    }

    #[test]
    fn only_the_promotion_to_this_timeline_counts() {
        let record = |length: u32, kind: u8, manager: u8| {
            let mut bytes = vec![0; 48];
            for (at, number) in [(0, length), (AT_CRC, 777), (AT_TIMELINE, 5), (AT_PARENT, 3)] {
                bytes[at..at + 4].copy_from_slice(&number.to_ne_bytes());
            }
            (bytes[AT_INFO], bytes[AT_RESOURCE_MANAGER]) = (kind, manager);
            bytes
        };
        let promotion = record(42, END_OF_RECOVERY, 0);
        for (case, bytes, timeline, expected) in [
            ("a promotion", promotion.clone(), 5, Some(777)),
            ("one with a checkpoint", record(114, CHECKPOINT_SHUTDOWN, 0), 5, Some(777)),
            ("behind full_page_writes", [&record(27, FPW_CHANGE, 0)[..32], &promotion].concat(), 5, Some(777)),
            ("another timeline", promotion.clone(), 6, None),
            ("another resource manager", record(42, END_OF_RECOVERY, 10), 5, None),
            ("cut short", promotion[..41].to_vec(), 5, None),
            ("a length out of bounds", record(u32::MAX, FPW_CHANGE, 0), 5, None),
            ("not written yet", vec![0; 96], 5, None),
            ("no segment", vec![], 5, None),
        ] {
            assert_eq!(crc_of_promotion(&bytes, Timeline(timeline), Timeline(3)), expected, "{case}");
        }
    }
}
