//! File operations whose result survives a power cut. All of them block.

use super::user::Account;
use std::collections::HashSet;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// Creates or replaces a file, which has either the old or the new content at any time. A symlink is not followed.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    write(path, content, mode, None, |temporary| fs::rename(temporary, path))
}

/// Creates a file completely or not at all. Fails if it exists.
pub fn create(path: &Path, content: &[u8], mode: u32, owner: Option<Account>) -> io::Result<()> {
    write(path, content, mode, owner, |temporary| fs::hard_link(temporary, path))
}

fn write(
    path: &Path,
    content: &[u8],
    mode: u32,
    owner: Option<Account>,
    install: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let mut name = path.file_name().ok_or(ErrorKind::InvalidInput)?.to_owned();
    name.push(format!(".{}.tmp", std::process::id()));
    let temporary = path.with_file_name(name);
    // A crashed process may have had the same PID. In a shared directory, the entry could be another user's symlink.
    unlink(&temporary)?;
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
    let fill = || {
        file.set_permissions(Permissions::from_mode(mode))?;
        if let Some(owner) = owner {
            fchown(&file, Some(owner.uid), Some(owner.gid))?;
        }
        file.write_all(content)?;
        file.sync_all()?;
        install(&temporary)
    };
    let installed = fill();
    installed.and(unlink(&temporary))?;
    sync_parent(path)
}

/// Renames a file or a directory. The caller has synced its content.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)?;
    if from.parent() == to.parent() { Ok(()) } else { sync_parent(from) }
}

/// Removes a file or a symlink if it exists.
pub fn remove_file(path: &Path) -> io::Result<()> {
    if unlink(path)? { sync_parent(path) } else { Ok(()) }
}

/// Returns whether the file existed.
fn unlink(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        result => result.map(|()| true),
    }
}

/// Makes the creation or removal of this entry durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Like PostgreSQL, this accepts that some directories cannot be opened or synced. An I/O error is reported.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    const IMPOSSIBLE: [i32; 5] = [libc::EACCES, libc::EBADF, libc::EINVAL, libc::ENOSYS, libc::ENOTSUP];
    match File::open(directory).and_then(|opened| opened.sync_all()) {
        Err(error) if error.raw_os_error().is_some_and(|code| IMPOSSIBLE.contains(&code)) => Ok(()),
        result => result,
    }
}

/// Flushes each file system that holds one of these directories. That covers the files of other programs, and is faster
/// than syncing many files one by one.
pub fn sync_file_systems(directories: &[PathBuf]) -> io::Result<()> {
    let mut devices = HashSet::new();
    for directory in directories {
        if devices.insert(fs::metadata(directory)?.dev()) {
            rustix::fs::syncfs(File::open(directory)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_other_file_is_written_or_left() {
        let dir = tempfile::tempdir().unwrap();
        let (file, other) = (dir.path().join("file"), dir.path().join("other"));
        create(&other, b"other", 0o600, None).unwrap();
        assert_eq!(create(&other, b"again", 0o600, None).unwrap_err().kind(), ErrorKind::AlreadyExists);
        for link in [file.clone(), file.with_extension(format!("{}.tmp", std::process::id()))] {
            std::os::unix::fs::symlink(&other, link).unwrap();
        }
        replace(&file, b"new", 0o666).unwrap();
        assert_eq!([&file, &other].map(|path| fs::read_to_string(path).unwrap()), ["new", "other"]);
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o666);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
