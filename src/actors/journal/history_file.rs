//! The history on disk: JSON lines that are appended, and compacted when the file has grown.

use crate::api::ui::history::{Event, History, Sample};
use crate::sys::durable;
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const MAX_BYTES: u64 = 512 * 1024;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    Event(Box<Event>),
    Sample(Sample),
}

impl Line {
    pub fn add_to(&self, history: &mut History) {
        match self {
            Self::Event(event) => history.add_event(Event::clone(event)),
            Self::Sample(sample) => history.add_sample(*sample),
        }
    }
}

/// Never inside the data directory: base backups and rewinds would copy it to other members.
pub fn path(journal_dir: Option<&Path>, data_dir: &Path) -> Option<PathBuf> {
    match journal_dir {
        Some(directory) => Some(directory.join("patroni.history")),
        None => Some(data_dir.with_file_name(format!(".{}.patroni.history", data_dir.file_name()?.display()))),
    }
}

/// The directory may be shared with other users, so do not follow symbolic links or block on a FIFO.
fn options() -> OpenOptions {
    let mut options = File::options();
    options.mode(0o600).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    options
}

/// Reads the file, and skips lines that are damaged.
pub fn load(path: &Path) -> io::Result<History> {
    let mut history = History::default();
    for line in BufReader::new(options().read(true).open(path)?.take(MAX_BYTES * 4)).split(b'\n') {
        if let Ok(line) = serde_json::from_slice::<Line>(&line?) {
            line.add_to(&mut history);
        }
    }
    Ok(history)
}

/// Appends without fsync, which would compete with PostgreSQL during a failover.
pub fn append(path: &Path, lines: &[Line]) -> io::Result<()> {
    let file = options().create(true).append(true).open(path)?;
    write(&file, lines)?;
    if file.metadata()?.len() <= MAX_BYTES {
        return Ok(());
    }
    let History { events, samples, .. } = load(path)?;
    let events = events.into_iter().map(|event| Line::Event(Box::new(event)));
    let mut content = Vec::new();
    write(&mut content, &events.chain(samples.into_iter().map(Line::Sample)).collect::<Vec<_>>())?;
    durable::replace(path, &content, 0o600)
}

fn write(file: impl Write, lines: &[Line]) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    for line in lines {
        // The newline comes first, so that it also terminates a line truncated by a crash.
        out.write_all(b"\n")?;
        serde_json::to_writer(&mut out, line)?;
    }
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ui::history::Kind;
    use crate::types::Wall;

    #[test]
    fn the_file_survives_damage_and_stays_small() {
        let directory = tempfile::tempdir().unwrap();
        let path = path(None, &directory.path().join("main/")).unwrap();
        assert_eq!(path, directory.path().join(".main.patroni.history"));
        std::fs::write(&path, b"\xff\0\n{\"event\":{\"at\":1").unwrap();
        let event = Event::new(Wall::UNIX_EPOCH, Kind::Role, "a", "is being promoted", "line\nbreak");
        append(&path, &[Line::Event(Box::new(event.clone()))]).unwrap();
        let samples: Vec<_> = (0..20_000).map(|at| Line::Sample(Sample { at, lag: Some(7), lease: None })).collect();
        append(&path, &samples).unwrap();
        assert!(path.metadata().unwrap().len() < MAX_BYTES / 10);
        let history = load(&path).unwrap();
        assert_eq!((history.events, history.samples.last().unwrap().at), (vec![event], 19_990));
    }
}
