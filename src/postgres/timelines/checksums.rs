//! Verifies the records of a WAL segment as recovery does, by their checksums and their links.

/// `XLOG_PAGE_MAGIC` of PostgreSQL 9.5, which introduced this format of a record.
const FIRST_MAGIC: u16 = 0xD087;
/// The offsets of `xlp_info` and `xlp_rem_len` in a page.
const AT_FLAGS: usize = 2;
const AT_CONTINUED: usize = 16;
/// `XLP_FIRST_IS_OVERWRITE_CONTRECORD`: a crash has left the record of the previous page incomplete.
const DROPS_RECORD: u16 = 8;
/// `SizeOfXLogRecord`, and the offsets of `xl_prev` and `xl_crc`.
const RECORD_HEADER: usize = 24;
const AT_PREVIOUS: usize = 8;
const AT_CRC: usize = 20;

/// The state between two pages. A record that begins in an earlier segment is skipped.
#[derive(Default)]
pub(super) struct Records {
    /// The position of the last record that has begun, its bytes so far, and how many it lacks.
    start: Option<u64>,
    bytes: Vec<u8>,
    missing: usize,
}

impl Records {
    /// Whether the next page has no damage. It may be cut off, even inside a record. `header` is the size of its header.
    pub(super) fn accept(&mut self, page: &[u8], address: u64, header: usize) -> bool {
        let short = |at| field(page, at).map_or(0, u16::from_ne_bytes);
        let Some(continued) = length(page, AT_CONTINUED) else { return true };
        if short(0) < FIRST_MAGIC {
            return true;
        }
        if short(AT_FLAGS) & DROPS_RECORD != 0 {
            *self = Self::default();
        }
        if self.start.is_some() && continued != self.missing {
            return false;
        }
        let mut at = if self.start.is_some() { header } else { header + continued.next_multiple_of(8) };
        while let Some(rest) = page.get(at..).filter(|rest| !rest.is_empty()) {
            if self.missing == 0 {
                let Some(total) = length(rest, 0) else { break };
                let previous = field(rest, AT_PREVIOUS).map(u64::from_ne_bytes);
                let is_unlinked = previous.is_some() && self.start.is_some() && previous != self.start;
                if total < RECORD_HEADER || is_unlinked {
                    return false;
                }
                (self.start, self.missing) = (Some(address + at as u64), total);
                self.bytes.clear();
            }
            let part = rest.get(..self.missing).unwrap_or(rest);
            self.bytes.extend_from_slice(part);
            self.missing -= part.len();
            at += part.len().next_multiple_of(8);
            if self.missing > 0 {
                break;
            }
            if field(&self.bytes, AT_CRC).map(u32::from_ne_bytes) != Some(checksum(&self.bytes)) {
                return false;
            }
            // Only `XLOG_SWITCH` has no data, and nothing follows it.
            if self.bytes.len() == RECORD_HEADER {
                break;
            }
        }
        true
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn length(bytes: &[u8], at: usize) -> Option<usize> {
    usize::try_from(u32::from_ne_bytes(field(bytes, at)?)).ok()
}

/// The CRC-32C of the record's data, and then of its header.
fn checksum(record: &[u8]) -> u32 {
    [record.get(RECORD_HEADER..), record.get(..AT_CRC)].into_iter().flatten().fold(0, crc32c::crc32c_append)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(flags: u16, continued: u32) -> Vec<u8> {
        [&FIRST_MAGIC.to_ne_bytes()[..], &flags.to_ne_bytes(), &[0; 12], &continued.to_ne_bytes(), &[0; 4]].concat()
    }

    fn record(total: u32, previous: u64) -> Vec<u8> {
        let mut bytes = [&total.to_ne_bytes()[..], &[0; 4], &previous.to_ne_bytes()].concat();
        bytes.resize(total as usize, 7);
        let crc = checksum(&bytes).to_ne_bytes();
        bytes[AT_CRC..RECORD_HEADER].copy_from_slice(&crc);
        bytes
    }

    /// The pages have 128 bytes.
    fn accepts(wal: &[u8]) -> bool {
        let mut records = Records::default();
        wal.chunks(128).zip((0..).step_by(128)).all(|(page, address)| records.accept(page, address, 24))
    }

    #[test]
    fn a_changed_byte_is_found_and_a_cut_is_no_damage() {
        let (first, long) = (record(40, 0), record(96, 32));
        let start = [&header(0, 5)[..], &[0; 8], &first, &long[..56]].concat();
        let wal = [&start[..], &header(0, 40), &long[56..], &record(32, 72)].concat();
        assert!((0..=wal.len()).all(|end| accepts(&wal[..end])));
        // The length of the last record can only seem to lead beyond the cut.
        for at in (32..128).chain(152..192).chain(196..wal.len()) {
            let mut damaged = wal.clone();
            damaged[at] ^= 0x40;
            assert!(!accepts(&damaged), "{at}");
        }
        for (flags, expected) in [(DROPS_RECORD, true), (0, false)] {
            assert_eq!(accepts(&[&start[..], &header(flags, 0), &record(32, 32)].concat()), expected);
        }
    }
}
