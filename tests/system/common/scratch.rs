//! The temporary files of the tests, and those that they share.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

/// Space for all concurrent clusters, and for the copies of the largest relation that a test creates.
const MIN_CAPACITY: u64 = 8 << 30;

/// Puts the temporary directories of this process on tmpfs, unless `TMPDIR` is set or `/dev/shm` is not suitable.
pub fn use_memory() {
    let Ok(memory) = rustix::fs::statvfs("/dev/shm") else { return };
    // The free space would give each test a different result.
    let is_large = memory.f_blocks * memory.f_frsize >= MIN_CAPACITY;
    let runs_programs = !memory.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC);
    if is_large && runs_programs && std::env::var_os("TMPDIR").is_none() {
        tempfile::env::override_temp_dir(Path::new("/dev/shm")).unwrap();
    }
}

/// A new, empty and world-readable directory. `scripts/test` removes it if the test is killed.
pub fn directory(name: &str) -> PathBuf {
    let directory = tempfile::env::temp_dir().join(format!("patroni-test-{name}-{}", std::process::id()));
    if directory.exists() {
        std::fs::remove_dir_all(&directory).unwrap();
    }
    std::fs::create_dir(&directory).unwrap();
    directory
}

fn hash(value: impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// A directory that the first test fills with `make`, and that later tests use until one of the `sources` changes.
pub fn shared(name: &str, sources: &[PathBuf], make: impl FnOnce(&Path)) -> PathBuf {
    let user = rustix::process::geteuid().as_raw();
    let directory = tempfile::env::temp_dir().join(format!("patroni-test-{name}-{}", hash((user, sources))));
    let (content, stamp) = (directory.join("content"), directory.join("stamp"));
    let modified: Vec<_> = sources.iter().map(|file| file.metadata().unwrap().modified().unwrap()).collect();
    std::fs::create_dir_all(&directory).unwrap();
    let lock = File::create(directory.join("lock")).unwrap();
    lock.lock().unwrap();
    if std::fs::read_to_string(&stamp).ok() != Some(hash(&modified)) {
        if content.exists() {
            std::fs::remove_dir_all(&content).unwrap();
        }
        std::fs::create_dir(&content).unwrap();
        make(&content);
        std::fs::write(stamp, hash(&modified)).unwrap();
    }
    content
}

/// Puts our programs into a directory from [`directory`]. The user postgres may have no access to the checkout.
pub fn link_programs(bin: &Path) {
    let programs = [
        env!("CARGO_BIN_EXE_patroni"),
        env!("CARGO_BIN_EXE_patronictl"),
        env!("CARGO_BIN_EXE_patroni-guard"),
        env!("CARGO_BIN_EXE_patroni_raft_controller"),
    ]
    .map(PathBuf::from);
    let names = || programs.iter().map(|program| program.file_name().unwrap());
    let staged = shared("programs", &programs, |staged| {
        for (program, name) in programs.iter().zip(names()) {
            std::fs::copy(program, staged.join(name)).unwrap();
        }
    });
    std::fs::create_dir_all(bin).unwrap();
    // With hard links, /proc shows which test a process belongs to.
    names().for_each(|name| std::fs::hard_link(staged.join(name), bin.join(name)).unwrap());
}
