//! The beginning of a timeline: its history file and its first segment. With both in `pg_wal`, a standby that starts
//! before the fork replays this timeline, whatever it has of the parent.

use super::first_record::Layout;
use super::placeholders;
use crate::cluster::{Fork, Upstream};
use crate::postgres::connection::replication::{open_sender, sender_wal};
use crate::postgres::data_dir::history;
use crate::postgres::instance::Instance;
use crate::postgres::{PgError, files};
use crate::sys::durable;
use crate::types::Lsn;
use std::io;
use std::path::Path;

#[derive(Default)]
pub struct TimelineHead {
    history: String,
    /// The segment of the fork from its start, as far as it has been written.
    wal: Vec<u8>,
}

pub(super) async fn fetch(
    instance: &Instance,
    layout: &Layout,
    source: &Upstream,
    fork: Fork,
) -> Result<TimelineHead, PgError> {
    let sender = sender_wal(instance, source).await?;
    let end = sender.end_of(fork.child).filter(|end| sender.fork_of(fork.parent) == Some(fork) && *end > fork.lsn);
    let end = end.ok_or_else(|| PgError::Program(format!("it has no WAL of that timeline after {}", fork.lsn)))?;
    let start = fork.lsn.0 - fork.lsn.0 % layout.segment;
    let mut session = open_sender(instance, source).await?;
    let history = session.timeline_history(fork.child).await?;
    let wal = session.read_wal(fork.child, Lsn(start), end.0.min(start.saturating_add(layout.segment)) - start).await?;
    Ok(TimelineHead { history, wal })
}

impl TimelineHead {
    /// Blocks. The history file comes last, because with it alone the server would read the parent's segment.
    pub(super) fn install(mut self, data_dir: &Path, wal_dir: &Path, layout: &Layout, fork: Fork) -> io::Result<()> {
        let (name, mode) = (layout.file_name(fork.child, fork.lsn.0), files::data_file_mode(data_dir));
        let size = usize::try_from(layout.segment).map_err(io::Error::other)?;
        // The leader archives this segment. The WAL receiver marks an incomplete one when it has the rest.
        if self.wal.len() == size {
            durable::replace(&wal_dir.join(format!("archive_status/{name}.done")), b"", mode)?;
        }
        self.wal.resize(size, 0);
        durable::replace(&wal_dir.join(name), &self.wal, mode)?;
        // The search for the latest timeline ends at the first number without a file.
        placeholders::create(wal_dir, fork.parent, fork.child, mode);
        durable::replace(&wal_dir.join(history::file_name(fork.child)), self.history.as_bytes(), mode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Timeline;
    use std::fs;

    #[test]
    fn the_segment_gets_its_full_size_and_skipped_numbers_get_placeholders() {
        for (length, is_archived) in [(600, false), (1024, true)] {
            let (dir, layout) = (tempfile::tempdir().unwrap(), Layout::new(256, 1024).unwrap());
            let (wal, name) = (dir.path(), "000000030000000000000002");
            fs::create_dir(wal.join("archive_status")).unwrap();
            let head = TimelineHead { history: "1\t0/A00\tx\n".to_owned(), wal: vec![7; length] };
            head.install(wal, wal, &layout, Fork { parent: Timeline(1), lsn: Lsn(0xA00), child: Timeline(3) }).unwrap();
            assert_eq!(fs::read(wal.join(name)).unwrap(), [vec![7; length], vec![0; 1024 - length]].concat());
            assert_eq!(wal.join(format!("archive_status/{name}.done")).exists(), is_archived);
            let found = history::HistoryFiles::list(wal).unwrap();
            assert_eq!((found.placeholders, found.real), (vec![Timeline(2)], vec![Timeline(3)]));
        }
    }
}
