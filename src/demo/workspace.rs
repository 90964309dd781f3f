//! The directory of a demo.

use super::error::DemoError;
use crate::sys::Account;
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

/// Number of threads that remove files.
const REMOVERS: usize = 16;

/// The location of all files of the demo.
///
/// The directory itself, with configurations, logs and binaries, belongs to the caller. The processes can write only to
/// `data`, so a client of a demo server cannot change what root will run.
#[derive(Debug)]
pub struct Workspace {
    /// An absolute path.
    pub dir: PathBuf,
    /// The account that runs the processes, if it is not the caller.
    pub account: Option<Account>,
    /// The user has chosen the directory, so it is kept.
    pub keep: bool,
}

impl Workspace {
    /// Uses the requested directory, which must be empty or not exist, or creates a temporary one.
    ///
    /// # Errors
    /// The directory cannot be created or is not empty.
    pub fn make(asked: Option<&Path>, account: Option<Account>) -> Result<Self, DemoError> {
        let dir = match asked {
            Some(dir) => take(dir)?,
            None => new_temporary()?,
        };
        let workspace = Self { dir, account, keep: asked.is_some() };
        let data = workspace.data();
        workspace.open(&workspace.dir, 0o755)?;
        std::fs::create_dir(&data).map_err(failed(&data))?;
        if let Some(Account { uid, gid }) = account {
            chown(&data, Some(uid), Some(gid)).map_err(failed(&data))?;
        }
        Ok(workspace)
    }

    /// The directory that the processes write to.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Writes a file that the processes can read.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, name: &str, text: &str) -> Result<PathBuf, DemoError> {
        let file = self.dir.join(name);
        std::fs::write(&file, text).map_err(failed(&file))?;
        self.open(&file, 0o644)?;
        Ok(file)
    }

    /// Writes an executable script.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write_script(&self, name: &str, text: &str) -> Result<PathBuf, DemoError> {
        let file = self.write(name, text)?;
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o755)).map_err(failed(&file))?;
        Ok(file)
    }

    /// Copies one of our binaries for the account that runs it, which may have no access to the original. Without a
    /// separate account, returns the original path.
    ///
    /// # Errors
    /// The binary cannot be copied.
    pub fn program(&self, program: &Path) -> Result<PathBuf, DemoError> {
        let Some(name) = program.file_name().filter(|_| self.account.is_some()) else { return Ok(program.to_owned()) };
        let folder = self.dir.join("bin");
        let copy = folder.join(name);
        std::fs::create_dir_all(&folder).map_err(failed(&folder))?;
        std::fs::copy(program, &copy).map_err(failed(program))?;
        self.open(&folder, 0o755)?;
        self.open(&copy, 0o755)?;
        Ok(copy)
    }

    /// Removes the directory if it is temporary.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn leave(&self) -> Result<(), DemoError> {
        if self.keep {
            return Ok(());
        }
        match remove(&self.dir) {
            // The demo was killed just after removing the directory, and this is the cleaner.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.map_err(failed(&self.dir)),
        }
    }

    /// Makes the path readable for the other account, regardless of the umask.
    fn open(&self, path: &Path, mode: u32) -> Result<(), DemoError> {
        match self.account {
            None => Ok(()),
            Some(_) => std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).map_err(failed(path)),
        }
    }
}

/// Removes a directory with thousands of files, in parallel: with the mount option `discard`, each removal takes
/// milliseconds.
fn remove(dir: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    list(dir, &mut files)?;
    std::thread::scope(|scope| {
        for part in files.chunks(files.len().div_ceil(REMOVERS).max(1)) {
            // `remove_dir_all` below retries and reports any failure.
            let remove = || part.iter().for_each(|file| drop(std::fs::remove_file(file)));
            std::thread::Builder::new().spawn_scoped(scope, remove).ok();
        }
    });
    std::fs::remove_dir_all(dir)
}

fn list(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            list(&entry.path(), files)?;
        } else {
            files.push(entry.path());
        }
    }
    Ok(())
}

fn failed(path: &Path) -> impl Fn(io::Error) -> DemoError {
    |error| DemoError::File(path.to_owned(), error)
}

fn take(dir: &Path) -> Result<PathBuf, DemoError> {
    let failed = |error: io::Error| DemoError::Folder(dir.to_owned(), error.to_string());
    std::fs::create_dir_all(dir).map_err(failed)?;
    if std::fs::read_dir(dir).map_err(failed)?.next().is_some() {
        return Err(DemoError::Folder(dir.to_owned(), "the directory is not empty; choose another one".to_owned()));
    }
    dir.canonicalize().map_err(failed)
}

fn new_temporary() -> Result<PathBuf, DemoError> {
    let made = tempfile::TempDir::with_prefix("patroni-demo-");
    made.map(tempfile::TempDir::keep).map_err(failed(&std::env::temp_dir()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_directory_is_kept_and_must_be_empty() {
        let parent = tempfile::tempdir().unwrap();
        let wanted = parent.path().join("a/b");
        let workspace = Workspace::make(Some(&wanted), None).unwrap();
        let file = workspace.write("x.yml", "x").unwrap();
        workspace.leave().unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "x");
        let error = Workspace::make(Some(&wanted), None).unwrap_err().to_string();
        assert!(error.ends_with("b: the directory is not empty; choose another one"), "{error}");
        let error = Workspace::make(Some(&file), None).unwrap_err().to_string();
        assert!(error.starts_with("--dir "), "{error}");
    }

    #[test]
    fn a_temporary_directory_is_removed() {
        let workspace = Workspace::make(None, None).unwrap();
        workspace.write("x.yml", "x").unwrap();
        workspace.leave().unwrap();
        assert!(!workspace.dir.exists());
    }
}
