//! Parses WAL-E's description of its latest backup.

use crate::config::python;
use crate::types::Lsn;
use serde_json::{Map, Value};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The uncompressed size in bytes.
    pub size: u64,
    /// The start position: the upper and lower half of the segment number, and the offset in the segment.
    high: u64,
    low: u64,
    offset: u64,
}

/// Why no backup can be used, with the log message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unusable {
    /// WAL-E did not list exactly one backup.
    Warn(String),
    /// A retry may succeed.
    Later(String),
    /// A retry will not help.
    Never(String),
}

impl Backup {
    /// Parses `wal-e backup-list --detail LATEST`: a header line and one tab-separated line per backup.
    pub fn read(text: &str) -> Result<Self, Unusable> {
        let mut lines = text.lines().filter(|line| !line.is_empty()).map(|line| line.split('\t'));
        let names: Vec<&str> = lines.next().into_iter().flatten().collect();
        let rows: Vec<Map<String, Value>> =
            lines.map(|row| names.iter().map(|name| (*name).to_owned()).zip(row.map(Value::from)).collect()).collect();
        let row = match rows.as_slice() {
            [] => return Err(Unusable::Warn("wal-e did not find any backups".to_owned())),
            [row] => row,
            _ => {
                let rows = python::repr(&rows.into_iter().map(Value::Object).collect());
                return Err(Unusable::Warn(format!("wal-e returned more than one row of backups: {rows}")));
            }
        };
        let field = |name: &str| {
            let missing =
                || Unusable::Later(format!("unable to get some of WALE backup parameters\n{name} is missing"));
            if names.contains(&name) {
                Ok(row.get(name).and_then(Value::as_str).unwrap_or_default())
            } else {
                Err(missing())
            }
        };
        let number = |text: &str| {
            text.parse().map_err(|_| Unusable::Never(format!("wal-e returned '{text}' instead of a number")))
        };
        let size = number(field("expanded_size_bytes")?)?;
        let segment = field("wal_segment_backup_start")?;
        let part = |from, to| {
            let number = segment.get(from..to).and_then(|digits| u64::from_str_radix(digits, 16).ok());
            number.ok_or_else(|| Unusable::Never(format!("wal-e returned '{segment}' instead of a WAL segment name")))
        };
        let offset = number(field("wal_segment_offset_backup_start")?)?;
        Ok(Self { size, high: part(8, 16)?, low: part(16, 24)?, offset })
    }

    /// The start LSN, given the server's WAL segment size.
    pub fn start(&self, segment_size: u64) -> Lsn {
        let low = self.low.saturating_mul(segment_size).saturating_add(self.offset);
        Lsn((self.high << 32).saturating_add(low))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: &str =
        "name\tlast_modified\texpanded_size_bytes\twal_segment_backup_start\twal_segment_offset_backup_start";

    fn listed(rows: &[&str]) -> Result<Backup, Unusable> {
        Backup::read(&format!("{NAMES}\n{}\n", rows.join("\n")))
    }

    #[test]
    fn the_start_of_a_backup_is_a_position() {
        let backup = listed(&["base_1\t2026\t1000\t00000001000000160000000B\t00000040"]).unwrap();
        assert_eq!((backup.size, backup.start(16 << 20).to_string()), (1000, "16/B000028".to_owned()));
        assert_eq!(backup.start(64 << 20).to_string(), "16/2C000028");
    }

    #[test]
    fn missing_multiple_and_malformed_backups_are_distinguished() {
        assert_eq!(listed(&[]), Err(Unusable::Warn("wal-e did not find any backups".to_owned())));
        assert_eq!(Backup::read(""), Err(Unusable::Warn("wal-e did not find any backups".to_owned())));
        let Err(Unusable::Warn(reason)) = listed(&["a\tb", "c\td"]) else { panic!() };
        let shown = "[{'name': 'a', 'last_modified': 'b'}, {'name': 'c', 'last_modified': 'd'}]";
        assert_eq!(reason, format!("wal-e returned more than one row of backups: {shown}"));
        assert!(matches!(Backup::read("name\texpanded_size_bytes\nx\t1\n"), Err(Unusable::Later(_))));
        for bad in ["b\t2026\tmany\t00000001000000160000000B\t1", "b\t2026\t1\tä00000010000\t1", "b\t2026\t1"] {
            assert!(matches!(listed(&[bad]), Err(Unusable::Never(_))), "{bad}");
        }
    }
}
