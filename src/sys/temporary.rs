//! Private temporary directories.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use tempfile::{Builder, TempDir};

/// Creates a directory with a short path that only this user can enter, and that is removed when it is dropped.
///
/// # Errors
/// It cannot be created. The message names the path.
pub fn private_directory() -> io::Result<TempDir> {
    Builder::new().prefix("patroni-").permissions(Permissions::from_mode(0o700)).tempdir()
}
