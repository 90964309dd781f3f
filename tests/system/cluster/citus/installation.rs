//! PostgreSQL with Citus: the installed extension if there is one, otherwise a copy of PostgreSQL with a stand-in.

use crate::cluster::harness::pg_bin;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

pub struct Installation {
    /// `bin_dir`
    pub bin: PathBuf,
    /// `false` for the stand-in.
    pub is_real: bool,
}

impl Installation {
    pub fn find(dir: &Path) -> Self {
        let bin = pg_bin();
        let (share, modules) = (pg_config(&bin, "--sharedir"), pg_config(&bin, "--pkglibdir"));
        if uses_extension(&bin) {
            return Self { bin, is_real: true };
        }
        // PostgreSQL locates its files relative to its binaries, so these must be copies, not links.
        let own = |path: &Path| dir.join("postgresql").join(path.strip_prefix("/").unwrap());
        std::fs::create_dir_all(own(&bin)).unwrap();
        for entry in std::fs::read_dir(&bin).unwrap().flatten() {
            std::fs::copy(entry.path(), own(&entry.path())).unwrap();
        }
        // Inner directories come first, so that they are not links to the original.
        for folder in [&share.join("extension"), &share, &modules, &bin.with_file_name("lib")] {
            link_all(folder, &own(folder));
        }
        // Any library that does nothing when it is loaded.
        symlink(modules.join("dict_int.so"), own(&modules).join("citus.so")).unwrap();
        for (name, text) in
            [("citus.control", include_str!("citus.control")), ("citus--1.0.sql", include_str!("citus--1.0.sql"))]
        {
            std::fs::write(own(&share).join("extension").join(name), text).unwrap();
        }
        Self { bin: own(&bin), is_real: false }
    }
}

/// `PATRONI_TEST_CITUS=stand-in` selects the stand-in even if Citus is installed.
pub fn uses_extension(bin: &Path) -> bool {
    let wants_real = std::env::var_os("PATRONI_TEST_CITUS").is_none_or(|kind| kind != "stand-in");
    wants_real && pg_config(bin, "--sharedir").join("extension/citus.control").exists()
}

/// Whether the extension is installed, or a copy of PostgreSQL looks for its files in its own directory.
pub fn is_available(bin: &Path) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join(bin.strip_prefix("/").unwrap());
    std::fs::create_dir_all(&copy).unwrap();
    std::fs::copy(bin.join("pg_config"), copy.join("pg_config")).unwrap();
    uses_extension(bin) || pg_config(&copy, "--sharedir").starts_with(dir.path())
}

fn pg_config(bin: &Path, option: &str) -> PathBuf {
    let output = Command::new(bin.join("pg_config")).arg(option).output().unwrap();
    PathBuf::from(String::from_utf8(output.stdout).unwrap().trim())
}

/// Links every entry of a directory, except existing entries and Citus.
fn link_all(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().flatten() {
        let target = to.join(entry.file_name());
        if target.symlink_metadata().is_err() && !entry.file_name().to_string_lossy().starts_with("citus") {
            symlink(entry.path(), target).unwrap();
        }
    }
}
