//! Timeline history files of the server (`pg_wal/0000000N.history`).

use crate::cluster::{History, HistoryLine};
use crate::postgres::PgError;
use crate::postgres::instance::Instance;
use crate::types::{Lsn, Timeline};
use jiff::tz::TimeZone;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tracing::error;

/// The content of a history file that only makes PostgreSQL skip its number. Barman rejects a file without a line.
/// Timeline 0 does not exist, so no server or backup can follow this one.
pub const PLACEHOLDER: &str = "0\t0/0\tskipped by Patroni\n";

/// Also recognizes the empty files of earlier versions, and what a power cut leaves of an unfinished write.
#[must_use]
pub fn is_placeholder(content: &[u8]) -> bool {
    let is_intact_or_lost = |(byte, wanted): (&u8, u8)| *byte == wanted || *byte == 0;
    content.len() <= PLACEHOLDER.len() && content.iter().zip(PLACEHOLDER.bytes()).all(is_intact_or_lost)
}

/// The history of this timeline; empty if it has no history file. The last line (the parent timeline) gets the file's
/// modification time and the name of this member, which did the promotion.
///
/// # Errors
/// [`PgError::File`] if the file exists but cannot be read.
pub fn read(instance: &Instance, timeline: Timeline) -> Result<History, PgError> {
    let path = instance.wal_dir().join(file_name(timeline));
    let failed = |e: io::Error| PgError::File(format!("Failed to read and parse {}: {e}", path.display()));
    let text = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(History::default()),
        text => text.map_err(failed)?,
    };
    let meta = std::fs::metadata(&path).map_err(failed)?;
    let mut lines = parse(&text);
    if let Some(last) = lines.last_mut() {
        last.timestamp = local_time(meta.mtime(), meta.mtime_nsec());
        last.new_leader = Some(instance.settings().name.clone());
    }
    Ok(History { lines })
}

/// The name of a timeline's history file.
#[must_use]
pub fn file_name(timeline: Timeline) -> String {
    format!("{:08X}.history", timeline.0)
}

/// The history files of a WAL directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HistoryFiles {
    /// Those that PostgreSQL wrote, in ascending order.
    pub real: Vec<Timeline>,
    /// See [`PLACEHOLDER`]. In ascending order.
    pub placeholders: Vec<Timeline>,
}

impl HistoryFiles {
    /// Lists the files. A missing directory has none.
    pub fn list(wal_dir: &Path) -> io::Result<Self> {
        let mut files = Self::default();
        for (timeline, entry) in entries(wal_dir)? {
            match holds_placeholder(&entry) {
                Ok(true) => files.placeholders.push(timeline),
                Ok(false) => files.real.push(timeline),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(files)
    }

    /// The newest timeline with a real history file, or 0.
    #[must_use]
    pub fn newest(&self) -> Timeline {
        self.real.last().copied().unwrap_or_default()
    }

    /// Like [`Self::newest`], but does not examine the older files. PostgreSQL never removes a history file, so there can
    /// be thousands, and a standby asks in every cycle.
    pub fn newest_in(wal_dir: &Path) -> io::Result<Timeline> {
        for (timeline, entry) in entries(wal_dir)?.into_iter().rev() {
            match holds_placeholder(&entry) {
                Ok(false) => return Ok(timeline),
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(Timeline(0))
    }
}

/// The history files in ascending order.
fn entries(wal_dir: &Path) -> io::Result<Vec<(Timeline, std::fs::DirEntry)>> {
    let all = match std::fs::read_dir(wal_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        all => all?,
    };
    let mut found = Vec::new();
    for entry in all {
        let entry = entry?;
        found.extend(entry.file_name().to_str().and_then(timeline_of).map(|timeline| (timeline, entry)));
    }
    found.sort_unstable_by_key(|(timeline, _)| *timeline);
    Ok(found)
}

fn holds_placeholder(entry: &std::fs::DirEntry) -> io::Result<bool> {
    match entry.metadata()?.len() {
        0 => Ok(true),
        size if size > PLACEHOLDER.len() as u64 => Ok(false),
        _ => Ok(is_placeholder(&std::fs::read(entry.path())?)),
    }
}

/// The timeline that a history file name refers to.
fn timeline_of(name: &str) -> Option<Timeline> {
    let number = name.strip_suffix(".history").filter(|number| number.len() == 8)?;
    u32::from_str_radix(number, 16).ok().map(Timeline)
}

/// Parses tab-separated lines of timeline, switch point and reason. Other lines and placeholders are skipped.
#[must_use]
pub fn parse(text: &str) -> Vec<HistoryLine> {
    let line = |line: &str| {
        let mut fields = line.trim().split('\t');
        let (timeline, lsn, reason) = (fields.next()?, fields.next()?, fields.next()?);
        if fields.next().is_some() {
            return None;
        }
        match (timeline.parse().map(Timeline), lsn.parse::<Lsn>()) {
            (Ok(Timeline(0)), _) => None,
            (Ok(timeline), Ok(lsn)) => {
                Some(HistoryLine { timeline, lsn, reason: reason.to_owned(), timestamp: None, new_leader: None })
            }
            _ => {
                error!("Exception when parsing timeline history line \"{line}\"");
                None
            }
        }
    };
    text.lines().filter_map(line).collect()
}

/// Formats a local time as ISO 8601 with a time zone, and with microseconds unless they are zero.
fn local_time(seconds: i64, nanoseconds: i64) -> Option<String> {
    let moment = jiff::Timestamp::new(seconds, i32::try_from(nanoseconds).ok()?).ok()?;
    let zoned = moment.to_zoned_datetime(TimeZone::system());
    let format = if nanoseconds < 1000 { "%Y-%m-%dT%H:%M:%S%:z" } else { "%Y-%m-%dT%H:%M:%S.%6f%:z" };
    Some(zoned.strftime(format).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::postgres::test_settings::settings;
    use std::sync::Arc;

    #[test]
    fn the_last_line_is_completed_with_the_promoting_member() {
        let dir = tempfile::tempdir().unwrap();
        let instance = Instance::new(Arc::new(settings(dir.path())), Clock::system());
        assert_eq!(read(&instance, Timeline(3)), Ok(History::default()));
        std::fs::create_dir(dir.path().join("pg_wal")).unwrap();
        let file = dir.path().join("pg_wal/00000003.history");
        std::fs::write(&file, "1\t0/40001F8\tno recovery target specified\n\n2\t0/5000000\tx\nrubbish\n").unwrap();
        let history = read(&instance, Timeline(3)).unwrap();
        assert_eq!(history.lines.len(), 2);
        assert_eq!(history.lines[0].lsn, Lsn(0x400_01F8));
        assert_eq!(history.lines[0].new_leader, None);
        assert_eq!(history.lines[1].new_leader.as_deref(), Some("node1"));
        let time = history.lines[1].timestamp.clone().unwrap();
        assert!(time.parse::<jiff::Timestamp>().is_ok(), "{time}");
        std::fs::rename(&file, file.with_file_name("00000005.history")).unwrap();
        assert_eq!(read(&instance, Timeline(5)).unwrap(), history, "after skipped numbers");
    }

    #[test]
    fn postgresqls_file_is_read() {
        let file = "1\t0/3000060\tno recovery target specified\n\n# comment\n2\t0/40000A0\tat restore point \"x\"\n\
                    x\t0/1\ty\n3\tz\ty\n";
        let history = History { lines: parse(file) };
        assert_eq!(
            history.to_json(),
            r#"[[1,50331744,"no recovery target specified"],[2,67109024,"at restore point \"x\""]]"#
        );
    }

    #[test]
    fn a_placeholder_has_no_history() {
        for text in [PLACEHOLDER, "", "0\t0/", "\0\0\0"] {
            assert!(is_placeholder(text.as_bytes()) && parse(text).is_empty(), "{text:?}");
        }
        assert!(!is_placeholder(b"1\t0/1\tx\n"));
    }

    #[test]
    fn bad_lines_are_left_out() {
        assert!(parse("a\t0/1\tx\n1\t0-1\tx\n1\t0/1\n1\t0/1\tx\ty\n").is_empty());
    }

    #[test]
    fn times_are_written_as_python_does() {
        let text = local_time(1_700_000_000, 123_456_789).unwrap();
        assert!(text.contains(".123456"), "{text}");
        assert!(text.ends_with(":00") || text.ends_with(":30") || text.ends_with(":45"), "{text}");
        assert_eq!(local_time(1_700_000_000, 0).unwrap().len(), "2023-11-14T22:13:20+00:00".len());
    }

    proptest::proptest! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]

        #[test]
        fn no_text_breaks_the_reader(text in "((.|\t){0,12}\n){0,4}") {
            for line in parse(&text) {
                proptest::prop_assert!(!line.reason.contains('\t'));
            }
        }

        #[test]
        fn what_the_server_writes_is_read(lines in proptest::collection::vec((1u32.., 0u64.., "[!-~]([ -~]{0,20}[!-~])?"), 0..5)) {
            let text: String = lines.iter().map(|(timeline, lsn, reason)| format!("{timeline}\t{}\t{reason}\n\n", Lsn(*lsn))).collect();
            let read: Vec<_> = parse(&text).into_iter().map(|l| (l.timeline.0, l.lsn.0, l.reason)).collect();
            proptest::prop_assert_eq!(read, lines);
        }
    }
}
