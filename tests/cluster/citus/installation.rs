//! PostgreSQL with Citus: the installed extension if there is one, otherwise a copy of PostgreSQL with a stand-in.

use crate::harness::pg_bin;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

pub struct Installation {
    /// `bin_dir`
    pub bin: PathBuf,
    /// `false` for the stand-in.
    pub is_real: bool,
}

impl Installation {
    /// `PATRONI_TEST_CITUS=stand-in` selects the stand-in even if Citus is installed.
    pub fn find(dir: &Path) -> Self {
        let bin = pg_bin();
        let version = bin.parent().and_then(Path::file_name).unwrap().to_owned();
        let share = Path::new("/usr/share/postgresql").join(&version);
        let wants_real = std::env::var_os("PATRONI_TEST_CITUS").is_none_or(|kind| kind != "stand-in");
        if wants_real && share.join("extension/citus.control").exists() {
            return Self { bin, is_real: true };
        }
        // PostgreSQL locates its files relative to its binaries, so these must be copies, not links.
        let root = dir.join("postgresql/usr");
        let own = root.join("lib/postgresql").join(&version);
        let own_share = root.join("share/postgresql").join(&version);
        for folder in [own.join("bin"), own.join("lib"), own_share.join("extension")] {
            std::fs::create_dir_all(folder).unwrap();
        }
        for entry in std::fs::read_dir(&bin).unwrap().flatten() {
            std::fs::copy(entry.path(), own.join("bin").join(entry.file_name())).unwrap();
        }
        link_all(&bin.parent().unwrap().join("lib"), &own.join("lib"));
        link_all(&share, &own_share);
        link_all(&share.join("extension"), &own_share.join("extension"));
        // Any library that does nothing when it is loaded.
        symlink(bin.parent().unwrap().join("lib/dict_int.so"), own.join("lib/citus.so")).unwrap();
        for (name, text) in
            [("citus.control", include_str!("citus.control")), ("citus--1.0.sql", include_str!("citus--1.0.sql"))]
        {
            std::fs::write(own_share.join("extension").join(name), text).unwrap();
        }
        Self { bin: own.join("bin"), is_real: false }
    }
}

/// Links every entry of a directory, except existing entries and Citus.
fn link_all(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap().flatten() {
        let target = to.join(entry.file_name());
        if !target.exists() && !entry.file_name().to_string_lossy().starts_with("citus") {
            symlink(entry.path(), target).unwrap();
        }
    }
}
