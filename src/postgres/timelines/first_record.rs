//! The WAL record with which a promotion begins a timeline. Its CRC is the identity of the timeline.

use crate::types::{Lsn, Timeline};

/// Enough for a change of `full_page_writes` and the record after it.
pub const WANTED_BYTES: u64 = 96;

/// `SizeOfXLogShortPHD` and `SizeOfXLogLongPHD`.
pub(super) const PAGE_HEADER: u64 = 24;
pub(super) const SEGMENT_HEADER: u64 = 40;
/// Offsets in a WAL record. The timelines are at the same offset in `xl_end_of_recovery` and in `CheckPoint`.
const AT_INFO: usize = 16;
const AT_RESOURCE_MANAGER: usize = 17;
const AT_CRC: usize = 20;
const AT_TIMELINE: usize = 34;
const AT_PARENT: usize = 38;
/// Record types of the XLOG resource manager.
const CHECKPOINT_SHUTDOWN: u8 = 0x00;
const FPW_CHANGE: u8 = 0x80;
const END_OF_RECOVERY: u8 = 0x90;

/// Sizes in bytes.
pub struct Layout {
    pub(super) page: u64,
    pub(super) segment: u64,
}

impl Layout {
    /// `None` if the sizes are invalid.
    pub fn new(page: u64, segment: u64) -> Option<Self> {
        (page > WANTED_BYTES && segment >= page).then_some(Self { page, segment })
    }

    /// The file, offset and length of the bytes at this position, in two parts: those on its page and the rest on the
    /// next.
    pub fn parts(&self, timeline: Timeline, from: Lsn) -> [(String, u64, u64); 2] {
        let first = self.behind_header(from.0);
        let length = WANTED_BYTES.min(self.page - first % self.page);
        let second = self.behind_header(first.saturating_add(length));
        [(first, length), (second, WANTED_BYTES - length)]
            .map(|(at, length)| (self.file_name(timeline, at), at % self.segment, length))
    }

    /// How many bytes of records fit between two positions, without the page headers.
    pub fn capacity(&self, from: Lsn, until: Lsn) -> u64 {
        let first = self.behind_header(from.0);
        let boundaries = |size: u64| (until.0.saturating_sub(1) / size).saturating_sub(first / size);
        let headers = boundaries(self.page) * PAGE_HEADER + boundaries(self.segment) * (SEGMENT_HEADER - PAGE_HEADER);
        until.0.saturating_sub(first + headers)
    }

    /// The name of the segment that contains this byte.
    pub(super) fn file_name(&self, timeline: Timeline, at: u64) -> String {
        format!("{:08X}{:08X}{:08X}", timeline.0, at >> 32, (at & 0xFFFF_FFFF) / self.segment)
    }

    fn behind_header(&self, at: u64) -> u64 {
        match (at % self.segment, at % self.page) {
            (0, _) => at + SEGMENT_HEADER,
            (_, 0) => at + PAGE_HEADER,
            _ => at,
        }
    }
}

/// The record must name both timelines, because bytes that a standby has not received yet may be left from a recycled
/// segment.
pub fn crc_of_promotion(bytes: &[u8], timeline: Timeline, parent: Timeline) -> Option<u32> {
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
    fn page_headers_hold_no_record() {
        let layout = Layout::new(256, 1024).unwrap();
        for (from, until, capacity) in [(100, 256, 156), (256, 512, 232), (100, 768, 620), (1000, 1536, 472)] {
            assert_eq!(layout.capacity(Lsn(from), Lsn(until)), capacity, "{from} to {until}");
        }
    }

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
