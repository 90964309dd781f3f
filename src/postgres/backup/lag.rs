//! Finds the oldest completed segment that the repository lacks. `archive_command` can succeed without storing anything
//! there, so the repository itself is asked.

use super::archive::Archive;
use super::on_disk;
use super::pgbackrest::Repository;
use super::target::local_history;
use crate::cluster::ControlData;
use crate::cluster::backup::{ArchiveLag, Window};
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::instance::Instance;
use crate::postgres::provision::archive::ready_segments;
use crate::types::{Lsn, Timeline, Wall};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(15);
/// A busy primary always has a segment on its way. Reporting it would change the DCS with each measurement.
const IN_TRANSIT_SECONDS: i64 = 5;
const IS_FAILING: &str =
    "SELECT last_failed_time > COALESCE(last_archived_time, '-infinity') FROM pg_catalog.pg_stat_archiver";

#[must_use]
pub fn segment_size(control: &ControlData) -> Option<u64> {
    let (_, size) = control.lines.iter().find(|(label, _)| label == "Bytes per WAL segment")?;
    size.parse().ok().filter(|size| *size > 0)
}

/// It remembers what it has found, so an idle primary sends no requests to the repository.
#[derive(Default)]
pub struct Meter {
    /// The directory of the archive, and the first segment that was not found there.
    directory: Option<String>,
    next: u64,
    /// The server can recycle the segment, whose file has this time.
    lacking: Option<(String, Wall)>,
}

impl Meter {
    /// For a new catalog or timeline.
    pub fn start_again(&mut self) {
        (self.directory, self.next) = (None, 0);
    }

    /// Compares the WAL from the end of `window` to the primary's position. `None`: the lag is unknown.
    pub async fn measure(
        &mut self,
        instance: &Instance,
        repository: &Repository,
        window: Option<&Window>,
        (timeline, lsn, segment_size): (Timeline, Lsn, u64),
    ) -> Option<ArchiveLag> {
        let (data_dir, wal_dir) = (instance.data_dir(), instance.wal_dir());
        let history = on_disk("read the history", move || Ok(local_history(&data_dir, timeline))).await.ok()?;
        let archive = Archive::new(segment_size, timeline, &history.unwrap_or_default());
        let (end, measured_at) = (archive.number(lsn), instance.clock().wall());
        let none = ArchiveLag { timeline, measured_at, lacking: None, is_failing: false };
        let name = match tokio::time::timeout(TIMEOUT, self.advance(repository, &archive, window, end)).await {
            Ok(Some(())) if self.next >= end => return Some(none),
            Ok(Some(())) => archive.name(self.next),
            // Without a listing, only a segment that still waits for the archiver is known to be lacking.
            _ => {
                let marks = wal_dir.join("archive_status");
                on_disk("read archive_status", move || ready_segments(&marks)).await.ok()?.into_iter().min()?
            }
        };
        let path = wal_dir.join(&name);
        let written = on_disk("read a segment's time", move || path.metadata()?.modified()).await.ok();
        let known = self.lacking.take().filter(|(known, _)| *known == name).map(|(_, at)| at);
        let since =
            known.or(written.and_then(|time| Wall::try_from(time).ok())).or(window.map(|it| it.to))?.min(measured_at);
        self.lacking = Some((name, since));
        let is_failing = is_failing(instance).await.unwrap_or(false);
        let is_in_transit = !is_failing && measured_at.duration_since(since).as_secs() < IN_TRANSIT_SECONDS;
        Some(if is_in_transit { none } else { ArchiveLag { lacking: self.lacking.clone(), is_failing, ..none } })
    }

    /// Moves `next` to the first segment that is lacking, or to `end`. `None`: there is no listing.
    async fn advance(
        &mut self,
        repository: &Repository,
        archive: &Archive,
        window: Option<&Window>,
        end: u64,
    ) -> Option<()> {
        self.next = self.next.max(archive.number(window?.to_lsn));
        let (mut listed, mut files) = (String::new(), Vec::new());
        while self.next < end {
            if self.directory.is_none() {
                self.directory = Some(repository.read_stanza().await.ok()??.archive);
            }
            let name = archive.name(self.next);
            let directory = format!("{}/{}", self.directory.as_ref()?, name.get(..16)?);
            if directory != listed {
                files = repository.files(&directory, "^[0-9A-F]{24}-").await.ok()?.into_keys().collect();
                listed = directory;
            }
            if !files.iter().any(|file| file.starts_with(&name) && !file.ends_with(".tmp")) {
                break;
            }
            self.next += 1;
        }
        Some(())
    }
}

async fn is_failing(instance: &Instance) -> Option<bool> {
    let session = local::open(instance, &SessionOptions::unlimited()).await.ok()?;
    Some(session.query_within(IS_FAILING, TIMEOUT).await.ok()?.first()?.flag(0))
}
