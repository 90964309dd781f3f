//! Hosts that can lose their power: all processes end, and the disks lose what was not synced.

use super::{Cluster, Node, wait_for};
use crate::common::process::{self, give_to_postgres};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

/// What a disk loses of the changes that were not synced. The values are the flags of `EXT4_IOC_SHUTDOWN`.
#[derive(Clone, Copy, Debug)]
pub enum Loss {
    /// The journal is committed, so the files have their new names but not their content.
    Contents = 1,
    Everything = 2,
}

#[track_caller]
fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// An ext4 file system on a loop device, mounted until dropped.
struct Disk {
    image: PathBuf,
    at: PathBuf,
}

impl Disk {
    fn new(at: &Path) -> Self {
        let disk = Self { image: at.with_extension("image"), at: at.to_owned() };
        fs::create_dir_all(at).unwrap();
        File::create(&disk.image).unwrap().set_len(2 << 30).unwrap();
        run(Command::new("mkfs.ext4").args(["-q", "-J", "size=16"]).arg(&disk.image));
        disk.mount();
        fs::remove_dir(at.join("lost+found")).unwrap();
        give_to_postgres(at);
        rustix::fs::syncfs(File::open(at).unwrap()).unwrap();
        disk
    }

    /// The options turn off what ext4 does for programs that forget to sync.
    fn mount(&self) {
        let options = "loop,noauto_da_alloc,commit=300,noinit_itable,discard";
        run(Command::new("mount").args(["-t", "ext4", "-o", options]).args([&self.image, &self.at]));
    }

    #[expect(unsafe_code, reason = "no safe interface shuts a file system down")]
    fn shut_down(&self, loss: Loss) {
        let (directory, flags) = (File::open(&self.at).unwrap(), loss as u32);
        // SAFETY: the descriptor is open, and the request only reads one u32.
        let result =
            unsafe { libc::ioctl(directory.as_raw_fd(), libc::_IOR::<u32>('X'.into(), 125), &raw const flags) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }

    /// Mounts a copy of the image, because other mount namespaces may still hold the file system that was shut down.
    fn start_again(&self) {
        let copy = self.at.with_extension("copy");
        run(Command::new("umount").arg("--lazy").arg(&self.at));
        run(Command::new("cp").arg("--sparse=always").args([&self.image, &copy]));
        fs::rename(copy, &self.image).unwrap();
        self.mount();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if !Command::new("umount").arg("--lazy").arg(&self.at).status().is_ok_and(|status| status.success()) {
            eprintln!("{} is still mounted", self.at.display());
        }
    }
}

/// A member's disks for its data directory, its WAL and a tablespace. Drop it before the cluster.
pub struct Host {
    disks: [Disk; 3],
}

impl Host {
    /// Call it before the member is added. The data directory is a mount point.
    pub fn new(cluster: &mut Cluster, number: usize) -> Self {
        cluster.uses_containers = true;
        let places = ["data/postgres", "wal", "spare"].map(|name| cluster.dir.join(format!("{name}-{number}")));
        Self { disks: places.map(|place| Disk::new(&place)) }
    }

    /// Like [`Self::new`], with the data directory below its mount point.
    pub fn with_writable_parent(cluster: &mut Cluster, number: usize) -> Self {
        cluster.uses_containers = true;
        let places = ["disk", "wal", "spare"].map(|name| cluster.dir.join(format!("{name}-{number}")));
        let parent = cluster.dir.join("data");
        fs::create_dir_all(&parent).unwrap();
        std::os::unix::fs::symlink(places[0].join("data"), parent.join(format!("postgres-{number}"))).unwrap();
        Self { disks: places.map(|place| Disk::new(&place)) }
    }

    pub fn wal(&self) -> PathBuf {
        self.disks[1].at.join("wal")
    }

    pub fn tablespace(&self) -> &Path {
        &self.disks[2].at
    }

    /// A patch for the member's configuration. System V memory ends with the container.
    pub fn config(&self) -> Value {
        json!({"bootstrap": {"initdb": [{"encoding": "UTF8"}, "data-checksums", {"waldir": self.wal()}]},
            "postgresql": {"basebackup": [{"waldir": self.wal()}],
                "parameters": {"fsync": "on", "dynamic_shared_memory_type": "sysv"}}})
    }

    /// Kills all processes of the member, without waiting for them.
    pub fn halt(node: &Node) {
        for init in patroni::sys::children_of(node.agent.pid().cast_signed()) {
            process::kill("KILL", init.pid.cast_unsigned());
        }
    }

    /// Cuts the power and mounts the disks again. `loss` is for the data directory; the other disks lose the opposite.
    pub fn cut(&self, node: &mut Node, loss: Loss) {
        Self::halt(node);
        wait_for("the host's processes to end", 30, || node.agent.ended().is_some());
        let other = if matches!(loss, Loss::Contents) { Loss::Everything } else { Loss::Contents };
        self.disks.iter().zip([loss, other, other]).for_each(|(disk, loss)| disk.shut_down(loss));
        self.disks.iter().for_each(Disk::start_again);
        // On a real host this is in memory.
        fs::remove_file(node.dir.join(format!(".s.PGSQL.{}.lock", node.pg_port))).ok();
    }
}
