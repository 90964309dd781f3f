//! Detects mounts whose file locks are local, although other hosts may share the files.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A name for the set of processes that see locks taken in `folder`. `None` if all hosts that share the files see them.
pub(super) fn lock_scope(folder: &Path) -> Option<String> {
    let device = folder.ancestors().find_map(|path| path.metadata().ok())?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let mounts = std::fs::read("/proc/self/mountinfo").ok()?;
    if !has_local_locks(&String::from_utf8_lossy(&mounts), &format!("{major}:{minor}")) {
        return None;
    }
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("{}-{major}-{minor}", boot.trim()))
}

fn has_local_locks(mountinfo: &str, device: &str) -> bool {
    let line = mountinfo.lines().find(|line| line.split(' ').nth(2) == Some(device));
    let Some((_, file_system)) = line.and_then(|line| line.split_once(" - ")) else { return false };
    let mut fields = file_system.split(' ');
    let (kind, options) = (fields.next().unwrap_or_default(), fields.nth(1).unwrap_or_default());
    let has_any = |wanted: &[&str]| options.split(',').any(|option| wanted.contains(&option));
    match kind {
        "nfs" | "nfs4" => has_any(&["nolock", "local_lock=all", "local_lock=posix", "local_lock=flock"]),
        "cifs" | "smb3" => has_any(&["nobrl"]),
        // The root file system of one container.
        "fuse.fuse-overlayfs" => false,
        // These do not report whether they forward locks.
        "fuse" | "virtiofs" | "9p" | "vboxsf" => true,
        other => other.starts_with("fuse."),
    }
}

#[cfg(test)]
mod tests {
    use super::has_local_locks;

    #[test]
    fn mounts_are_judged_by_kind_and_options() {
        for (file_system, expected) in [
            ("ext4 /dev/vda rw", false),
            ("nfs4 nas:/pg rw,vers=4.2,hard,local_lock=none", false),
            ("nfs nas:/pg rw,vers=3,nolock,local_lock=all", true),
            ("nfs nas:/pg rw,vers=3,local_lock=posix", true),
            ("cifs //nas/pg rw,nobrl", true),
            ("cifs //nas/nobrl rw", false),
            ("fuse.sshfs nas:/pg rw", true),
            ("fuse.fuse-overlayfs fuse-overlayfs rw", false),
        ] {
            let mounts =
                format!("20 1 0:5 / / rw - 9p root rw\n36 20 0:53 / /my\\040data rw shared:1 - {file_system}\n");
            assert_eq!(has_local_locks(&mounts, "0:53"), expected, "{file_system}");
            assert!(!has_local_locks(&mounts, "0:54"));
        }
    }
}
