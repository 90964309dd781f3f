//! The parcel of a restore: a tar file with the history file and the segments of the prepared timeline. With the history
//! file alone, the second member would read the segment of the fork from the archive, and replay discarded WAL. These
//! functions block.

use super::archive::segment_name;
use super::work_directory::WorkDirectory;
use crate::cluster::operation::{Parcel, Restored};
use crate::postgres::data_dir::history;
use crate::postgres::data_dir::names::is_segment;
use crate::postgres::upgrade::{Hashed, transfer};
use crate::sys::durable;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub(super) const FILE: &str = "parcel";
/// The checkpoint record can continue on the next page, which can be in the next segment.
const WAL_PAGE: u64 = 8192;

/// The piece of the parcel that starts at `offset`.
///
/// # Errors
/// There is no parcel, or it cannot be read.
pub fn read(data_dir: &Path, offset: u64) -> io::Result<Vec<u8>> {
    transfer::read_piece(&WorkDirectory::new(data_dir, "restore").file(FILE), offset)
}

pub(super) fn pack(directory: &WorkDirectory, prepared: &Restored, segment_size: u64) -> io::Result<Parcel> {
    let wal_dir = directory.scratch().join("pg_wal");
    let fork = prepared.history.last().map_or(prepared.checkpoint, |(_, lsn)| *lsn);
    let numbers = fork.0 / segment_size..=(prepared.checkpoint.0 + WAL_PAGE) / segment_size;
    let segments = numbers.map(|number| segment_name(prepared.timeline, number, segment_size));
    let mut archive = tar::Builder::new(Hashed::create(&directory.file(FILE))?);
    for name in segments.filter(|name| wal_dir.join(name).exists()).chain([history::file_name(prepared.timeline)]) {
        archive.append_path_with_name(wal_dir.join(&name), &name)?;
    }
    let (size, digest) = archive.into_inner()?.finish()?;
    Ok(Parcel { size, digest })
}

pub(super) fn unpack(directory: &WorkDirectory, prepared: &Restored) -> io::Result<()> {
    let wal_dir = directory.scratch().join("pg_wal");
    for entry in tar::Archive::new(File::open(directory.file(FILE))?).entries()? {
        let mut entry = entry?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if !is_segment(&name) && name != history::file_name(prepared.timeline) {
            return Err(io::Error::other(format!("the parcel has the unexpected entry {name:?}")));
        }
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(wal_dir.join(name))?;
        io::copy(&mut entry, &mut file)?;
        file.sync_all()?;
    }
    durable::sync_directory(&wal_dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Lsn, Timeline};

    #[test]
    fn only_the_wal_of_the_prepared_timeline_is_passed_on() {
        let root = tempfile::tempdir().unwrap();
        let [first, second] = ["a", "b"].map(|name| WorkDirectory::new(&root.path().join(name), "restore"));
        let [from, to] = [&first, &second].map(|it| it.scratch().join("pg_wal"));
        [&from, &to].into_iter().for_each(|dir| std::fs::create_dir_all(dir).unwrap());
        let wanted = ["00000003.history", "000000030000000000000005", "000000030000000000000006"];
        for name in wanted.iter().chain(&["000000010000000000000005", "000000030000000000000007"]) {
            std::fs::write(from.join(name), name).unwrap();
        }
        let (checkpoint, history) = (Lsn(0x60_0028), vec![(Timeline(1), Lsn(0x50_1000))]);
        let prepared = Restored { system_id: String::new(), timeline: Timeline(3), checkpoint, history };
        let parcel = pack(&first, &prepared, 1 << 20).unwrap();
        let bytes = read(&root.path().join("a"), 0).unwrap();
        assert_eq!(bytes.len() as u64, parcel.size);
        std::fs::write(second.file(FILE), bytes).unwrap();
        unpack(&second, &prepared).unwrap();
        assert_eq!(std::fs::read_dir(&to).unwrap().count(), wanted.len());
        assert!(wanted.iter().all(|name| std::fs::read_to_string(to.join(name)).unwrap() == *name));
        assert!(unpack(&second, &Restored { timeline: Timeline(4), ..prepared }).is_err());
    }
}
