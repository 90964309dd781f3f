//! Whether the WAL of a stopped primary reaches a position. One segment is read; pg_waldump would need the start of a
//! record, and the nearest known one can be gigabytes earlier.

use super::first_record::{Layout, PAGE_HEADER, SEGMENT_HEADER};
use crate::types::{Lsn, Timeline};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The offsets of `xlp_pageaddr` and `xlp_rem_len` in a page.
const AT_ADDRESS: u64 = 8;
const AT_CONTINUED: u64 = 16;
/// The length of `XLOG_SWITCH`, the only record without data. The rest of its segment is unused.
const SWITCH_LENGTH: u64 = 24;

/// `lsn` must be later than the last checkpoint. Checksums are not verified.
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
    for address in (first..=last).step_by(page.len()) {
        segment.read_exact(&mut page)?;
        // A recycled segment has pages with older addresses.
        if field(&page, AT_ADDRESS).map(u64::from_ne_bytes) != Some(address) {
            return Ok(false);
        }
        let length = |at| field(&page, at).map_or(0, |bytes| u64::from(u32::from_ne_bytes(bytes)).next_multiple_of(8));
        let mut at = if address == first { SEGMENT_HEADER } else { PAGE_HEADER } + length(AT_CONTINUED);
        while at < layout.page && at <= last - address {
            match length(at) {
                0 => return Ok(false),
                SWITCH_LENGTH => return Ok(true),
                length => at += length,
            }
        }
    }
    Ok(true)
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
}
