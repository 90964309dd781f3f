//! A small tmpfs for one node, which can be filled without affecting the others.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Mounted until dropped.
pub struct Small {
    at: PathBuf,
}

impl Small {
    /// `size` has the syntax of mount.
    pub fn mount(at: &Path, size: &str) -> Self {
        std::fs::create_dir_all(at).unwrap();
        let size = format!("size={size}");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "patroni-test"]).arg(at).status();
        assert!(mounted.unwrap().success());
        Self { at: at.to_owned() }
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let ended = Command::new("umount").arg("--lazy").arg(&self.at).status();
        if !ended.is_ok_and(|status| status.success()) {
            eprintln!("{} is still mounted", self.at.display());
        }
    }
}

/// Writes to a file until its file system is full.
pub fn fill(file: &Path) {
    let mut file = File::create(file).unwrap();
    for size in [1 << 20, 4096, 1] {
        let block = vec![0; size];
        while file.write_all(&block).is_ok() {}
    }
}

/// Overwrites all of a file except its beginning.
pub fn damage(file: &Path) {
    let length = usize::try_from(file.metadata().unwrap().len()).unwrap();
    let beginning = std::fs::read(file).unwrap().into_iter().take(4096);
    let noise = std::iter::repeat_with(|| fastrand::u8(..));
    std::fs::write(file, beginning.chain(noise).take(length).collect::<Vec<u8>>()).unwrap();
}
