//! The catalog archive: what makes a standby a copy of the upgraded primary. It is a tar file of the new data
//! directory in which each data file is a hard link entry that names the file's path in the old data directory.

use super::layout::{CATALOG_ARCHIVE, Layout, is_of_any_version, tablespace_prefix};
use crate::postgres::data_dir::directory;
use crate::postgres::files;
use crate::sys::durable;
use crate::types::digest::hex;
use openssl::sha::Sha256;
use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use tar::{Archive, Builder, EntryType, Header};

/// A file that is hashed as it is written.
pub(in crate::postgres) struct Hashed {
    file: BufWriter<File>,
    digest: Sha256,
    size: u64,
}

impl Hashed {
    /// A parcel holds password hashes, so only the owner can read it.
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        Ok(Self { file: BufWriter::with_capacity(1 << 18, file), digest: Sha256::new(), size: 0 })
    }

    /// Returns the size and the SHA-256.
    pub fn finish(mut self) -> io::Result<(u64, String)> {
        self.file.flush()?;
        Ok((self.size, hex(&self.digest.finish())))
    }
}

impl Write for Hashed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes)?;
        self.digest.update(bytes);
        self.size += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Whether a path in a data directory of this major version may be in the archive. It cannot leave the directory and
/// its tablespaces, and cannot name a configuration file.
fn is_allowed(path: &Path, major: u32) -> bool {
    let name = |component| if let Component::Normal(name) = component { name.to_str() } else { None };
    match path.components().map(name).collect::<Option<Vec<&str>>>().as_deref() {
        Some(["pg_tblspc", _, version, ..]) => version.starts_with(&tablespace_prefix(major)),
        // The primary's logical slots and its last command line are not the standby's.
        Some(["pg_replslot", _, ..] | ["postmaster.opts"]) => false,
        Some(["pg_wal", segment]) => segment.bytes().all(|byte| byte.is_ascii_hexdigit()),
        Some([first, ..]) => is_of_any_version(first),
        _ => false,
    }
}

/// Visits the allowed entries below `root.join(relative)`, each directory before its contents.
pub(super) fn walk(
    (root, major): (&Path, u32),
    relative: &Path,
    visit: &mut impl FnMut(&Path, &fs::Metadata) -> io::Result<()>,
) -> io::Result<()> {
    for entry in fs::read_dir(root.join(relative))? {
        let path = relative.join(entry?.file_name());
        if is_allowed(&path, major) {
            let found = fs::metadata(root.join(&path))?;
            visit(&path, &found)?;
            if found.is_dir() {
                walk((root, major), &path, visit)?;
            }
        }
    }
    Ok(())
}

/// Writes the archive after `pg_upgrade --link`. Of the WAL it has only `segment`. Returns its size and SHA-256.
pub(super) fn pack(layout: &Layout, segment: &str) -> io::Result<(u64, String)> {
    let (old, new) = (layout.old(), layout.next());
    let mut linked: HashMap<(u64, u64), Box<Path>> = HashMap::new();
    walk((&old, layout.from), Path::new(""), &mut |path, found| {
        if found.is_file() && found.nlink() > 1 {
            linked.insert((found.dev(), found.ino()), path.into());
        }
        Ok(())
    })?;
    let mut archive = Builder::new(Hashed::create(&layout.work().join(CATALOG_ARCHIVE))?);
    let mut add = |path: &Path, found: &fs::Metadata| {
        let mut header = Header::new_gnu();
        header.set_size(0);
        if let Some(source) = linked.get(&(found.dev(), found.ino())) {
            header.set_entry_type(EntryType::Link);
            archive.append_link(&mut header, path, source)
        } else if found.is_dir() {
            header.set_entry_type(EntryType::Directory);
            archive.append_data(&mut header, path, io::empty())
        } else {
            header.set_size(found.len());
            archive.append_data(&mut header, path, BufReader::with_capacity(1 << 18, File::open(new.join(path))?))
        }
    };
    walk((&new, layout.to), Path::new(""), &mut add)?;
    let segment = Path::new("pg_wal").join(segment);
    add(&segment, &fs::metadata(new.join(&segment))?)?;
    archive.into_inner()?.finish()
}

/// Builds the new data directory from the archive and this standby's old data files, durably. Removes the archive.
pub(super) fn unpack(layout: &Layout) -> io::Result<()> {
    let (new, archive) = (layout.next(), layout.work().join(CATALOG_ARCHIVE));
    // It tells a revert that the tablespaces may have new directories.
    durable::sync_parent(&archive)?;
    layout.clear_next()?;
    layout.make_directory(&new)?;
    layout.make_directory(&layout.next_wal().join("archive_status"))?;
    symlink(layout.next_wal(), new.join("pg_wal"))?;
    let mode = files::data_file_mode(&layout.data);
    for entry in Archive::new(BufReader::with_capacity(1 << 18, File::open(&archive)?)).entries()? {
        let mut entry = entry?;
        let path = checked(&entry.path()?, layout.to)?;
        let (target, own) = (new.join(&path), layout.old().join(&path));
        let unpacked = match entry.header().entry_type() {
            // The standby keeps its own tablespace locations.
            EntryType::Directory if path.parent() == Some(Path::new("pg_tblspc")) && own.is_symlink() => {
                fs::read_link(own).and_then(|location| symlink(location, &target))
            }
            EntryType::Directory => layout.make_directory(&target),
            EntryType::Link => {
                link(&layout.old().join(checked(&entry.link_name()?.unwrap_or_default(), layout.from)?), &target)
            }
            EntryType::Regular => {
                OpenOptions::new().write(true).create_new(true).mode(mode).open(&target).and_then(|file| {
                    let mut file = BufWriter::with_capacity(1 << 18, file);
                    io::copy(&mut entry, &mut file).and_then(|_| file.flush())
                })
            }
            _ => Err(io::Error::other("it is not a file or a directory")),
        };
        unpacked.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
    }
    // Only its name is still needed. The flush would otherwise write the whole catalog twice.
    File::create(&archive)?;
    directory::sync_disks(&new)?;
    fs::remove_file(archive)
}

fn checked(path: &Path, major: u32) -> io::Result<PathBuf> {
    match is_allowed(path, major) {
        true => Ok(path.components().collect()),
        false => Err(io::Error::other(format!("the path {} is not allowed", path.display()))),
    }
}

/// A standby may lack a free space map or a visibility map, and has only the init fork of an unlogged relation.
fn link(source: &Path, target: &Path) -> io::Result<()> {
    let name = source.file_name().unwrap_or_default().to_string_lossy();
    let relation = name.split(['.', '_']).next().unwrap_or_default();
    let is_optional =
        || name.contains("_fsm") || name.contains("_vm") || source.with_file_name(format!("{relation}_init")).exists();
    match fs::hard_link(source, target) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && is_optional() => Ok(()),
        result => result,
    }
}

#[cfg(test)]
#[path = "catalog_archive_tests.rs"]
mod tests;
