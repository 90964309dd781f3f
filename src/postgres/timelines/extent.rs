//! What the local WAL has at or after a position. Only the segments there are read; pg_waldump would need the
//! start of a record, and the nearest known one can be gigabytes earlier.

use super::checksums::Records;
use super::first_record::{Layout, PAGE_HEADER, SEGMENT_HEADER};
use crate::types::{Lsn, Timeline};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The offsets of `xlp_pageaddr` and `xlp_rem_len` in a page.
const AT_ADDRESS: u64 = 8;
const AT_CONTINUED: u64 = 16;
/// The length of `XLOG_SWITCH`, the only record without data. The rest of its segment is unused.
const SWITCH_LENGTH: u64 = 24;
/// The offset of `xl_rmid` in a record, and its value in those that end a transaction.
const AT_RESOURCE_MANAGER: u64 = 17;
const TRANSACTION: [u8; 1] = [1];

pub type Check = fn(&Path, &Layout, Timeline, Lsn) -> io::Result<bool>;

/// Whether the segment that ends at or after `lsn` is intact up to there. `lsn` must be later than the last checkpoint.
pub fn reaches(wal_dir: &Path, layout: &Layout, timeline: Timeline, lsn: Lsn) -> io::Result<bool> {
    let last = lsn.0.saturating_sub(1);
    match File::open(wal_dir.join(layout.file_name(timeline, last))) {
        Ok(segment) => is_written(segment, layout, last),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn is_written(mut segment: impl Read, layout: &Layout, last: u64) -> io::Result<bool> {
    let mut page = vec![0; usize::try_from(layout.page).map_err(io::Error::other)?];
    let first = last - last % layout.segment;
    let mut records = Records::default();
    for address in (first..=last).step_by(page.len()) {
        segment.read_exact(&mut page)?;
        // A recycled segment has pages with older addresses.
        if field(&page, AT_ADDRESS).map(u64::from_ne_bytes) != Some(address) {
            return Ok(false);
        }
        let header = if address == first { SEGMENT_HEADER } else { PAGE_HEADER };
        let wanted = page.get(..=usize::try_from(last - address).map_err(io::Error::other)?).unwrap_or(&page);
        if !records.accept(wanted, address, usize::try_from(header).map_err(io::Error::other)?) {
            return Ok(false);
        }
        let mut at = header + length(&page, AT_CONTINUED);
        while at < layout.page && at <= last - address {
            match length(&page, at) {
                0 => return Ok(false),
                SWITCH_LENGTH => return Ok(true),
                length => at += length,
            }
        }
    }
    Ok(true)
}

/// A bulk load leaves WAL that is written but not flushed, so that no standby can have it. That WAL ends in the segment
/// in which it begins, because a complete segment is flushed.
pub fn may_have_commits_after(wal_dir: &Path, layout: &Layout, timeline: Timeline, lsn: Lsn) -> io::Result<bool> {
    let start_of = |at: u64| at - at % layout.segment;
    let mut page = vec![0; usize::try_from(layout.page).map_err(io::Error::other)?];
    // The type of a record that begins in an earlier segment is unknown.
    let mut is_commit = true;
    let mut type_in_next_page = None;
    'segments: for first in BTreeSet::from([start_of(lsn.0.saturating_sub(1)), start_of(lsn.0)]) {
        let mut segment = match File::open(wal_dir.join(layout.file_name(timeline, first))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && first == lsn.0 => return Ok(false),
            opened => opened?,
        };
        for address in (first..first + layout.segment).step_by(page.len()) {
            segment.read_exact(&mut page)?;
            if field(&page, AT_ADDRESS).map(u64::from_ne_bytes) != Some(address) {
                return Ok(false);
            }
            let header = if address == first { SEGMENT_HEADER } else { PAGE_HEADER };
            if let Some(offset) = type_in_next_page.take() {
                is_commit = field(&page, header + offset) == Some(TRANSACTION);
            }
            let mut at = header + length(&page, AT_CONTINUED);
            if at > header && is_commit && address + at > lsn.0 {
                return Ok(true);
            }
            while at < layout.page {
                is_commit = field(&page, at + AT_RESOURCE_MANAGER) == Some(TRANSACTION);
                type_in_next_page = (at + AT_RESOURCE_MANAGER).checked_sub(layout.page);
                match length(&page, at) {
                    0 => return Ok(false),
                    SWITCH_LENGTH => continue 'segments,
                    length => at += length,
                }
                if is_commit && address + at > lsn.0 {
                    return Ok(true);
                }
            }
        }
    }
    Ok(true)
}

fn length(page: &[u8], at: u64) -> u64 {
    field(page, at).map_or(0, |bytes| u64::from(u32::from_ne_bytes(bytes)).next_multiple_of(8))
}

fn field<const N: usize>(page: &[u8], at: u64) -> Option<[u8; N]> {
    page.get(usize::try_from(at).ok()?..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of 256 bytes. `records` are offsets with lengths.
    fn page(address: u64, continued: u32, records: &[(usize, u32)]) -> Vec<u8> {
        let mut bytes = vec![0; 256];
        bytes[8..16].copy_from_slice(&address.to_ne_bytes());
        for (at, length) in [(16, continued)].iter().chain(records) {
            bytes[*at..at + 4].copy_from_slice(&length.to_ne_bytes());
        }
        bytes
    }

    #[test]
    fn the_end_is_found_to_the_byte() {
        let layout = Layout::new(256, 512).unwrap();
        let long = || page(1024, 0, &[(40, 300)]);
        for (case, pages, end) in [
            ("a new segment", [page(0, 0, &[]), page(0, 0, &[])], 1024),
            ("a recycled segment", [page(512, 0, &[(40, 999)]), page(768, 783, &[])], 1024),
            ("two records", [page(1024, 0, &[(40, 34), (80, 50)]), page(0, 0, &[])], 1024 + 136),
            ("a continued record", [long(), page(1280, 84, &[])], 1280 + 112),
            ("an incomplete record", [long(), page(768, 84, &[])], 1280),
            ("a record longer than the segment", [page(1024, u32::MAX, &[]), page(1280, 9000, &[])], 1536),
            ("a switch", [page(1024, 3, &[(48, 24)]), page(0, 0, &[])], 1536),
        ] {
            for last in 1024..1536 {
                assert_eq!(is_written(&pages.concat()[..], &layout, last).unwrap(), last < end, "{case}: {last}");
            }
        }
        assert!(is_written(&long()[..], &layout, 1300).is_err());
    }

    #[test]
    fn wal_without_a_commit_need_not_have_been_received() {
        let layout = Layout::new(256, 512).unwrap();
        let commit = |mut page: Vec<u8>, type_at: usize| {
            page[type_at] = 1;
            page
        };
        let (long, old) = (|| page(1024, 0, &[(40, 300)]), || page(0, 0, &[]));
        let (split, rest) = (|| page(1024, 0, &[(40, 208), (248, 40)]), || page(1280, 32, &[]));
        let full = || page(1280, 84, &[(112, 200)]);
        for (case, pages, lsn, expected) in [
            ("no commit", vec![long(), page(1280, 84, &[(112, 40)])], 1280, false),
            ("a later commit", vec![long(), commit(page(1280, 84, &[(112, 40)]), 129)], 1280, true),
            ("a received commit", vec![long(), commit(page(1280, 84, &[(112, 40), (152, 40)]), 129)], 1432, false),
            ("a partly received commit", vec![commit(long(), 57), page(1280, 84, &[])], 1280, true),
            ("a split header", vec![split(), rest()], 1064, false),
            ("a split header of a commit", vec![split(), commit(rest(), 33)], 1280, true),
            ("a record from an earlier segment", vec![page(1024, 300, &[]), page(1280, 84, &[])], 1280, true),
            ("a complete segment", vec![long(), full()], 1280, true),
            ("the next segment is missing", vec![long(), full()], 1536, false),
            ("it has no commit", vec![long(), full(), page(1536, 56, &[(96, 40)]), old()], 1536, false),
            ("it has one", vec![long(), full(), commit(page(1536, 56, &[(96, 40)]), 113), old()], 1536, true),
            ("a switch", vec![page(1024, 0, &[(40, 24)]), old()], 1064, true),
            ("a received switch", vec![page(1024, 0, &[(40, 24)]), old(), old(), old()], 1536, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for (segment, first) in pages.chunks(2).zip([1024, 1536]) {
                std::fs::write(dir.path().join(layout.file_name(Timeline(1), first)), segment.concat()).unwrap();
            }
            assert_eq!(may_have_commits_after(dir.path(), &layout, Timeline(1), Lsn(lsn)).unwrap(), expected, "{case}");
            assert!(may_have_commits_after(dir.path(), &layout, Timeline(2), Lsn(1100)).is_err());
        }
    }
}
