//! One agent and one server for a data directory, also where several containers or hosts have the same files and see none of each
//! other's processes. PostgreSQL's own `postmaster.pid` names a process, which says nothing there.
//!
//! The agent holds a lock in the data directory. While there is none, or it is being replaced, the lock is on a file beside it, and
//! on the directory itself where that is a mount point: then only the directory is what others see, too. The server holds another
//! lock, as its standard input: it outlives an agent that is killed. Where other hosts do not see locks, a heartbeat file stands in
//! for them.

mod heartbeat;
mod mounts;

use crate::clock::Clock;
use crate::postgres::PgError;
use crate::postgres::files::{behind_link, data_file_mode};
use crate::sys::{file_lock, has_as_input};
use heartbeat::Heartbeat;
use rustix::fs::{AtFlags, CWD, FlockOperation, StatxAttributes, StatxFlags};
use std::cell::{Cell, RefCell};
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::{debug, warn};

/// In the data directory. Not hidden: with all visible files it goes when somebody empties the directory by hand.
const INSIDE: &str = "patroni.lock";
/// Which byte of the file is whose.
const AGENT: i64 = 0;
const SERVER: i64 = 1;
/// How often a lock is tried whose file is replaced under our hands.
const TRIES: usize = 10;
/// An agent that waits takes a lock for a moment, to see whether it may have the next one. So a lock that is taken is tried again.
const MOMENT: Duration = Duration::from_millis(2);
const MOMENTS: usize = 2;

/// This agent's right to a data directory.
#[derive(Default)]
pub struct Claim {
    /// Who holds it, for those who wait; `None`: nothing is locked by this instance.
    owner: RefCell<Option<String>>,
    inside: RefCell<Option<File>>,
    beside: RefCell<Option<File>>,
    /// Nothing in the data directory can be locked, and that was said.
    without: Cell<bool>,
    heartbeat: RefCell<Option<Heartbeat>>,
}

enum Attempt {
    Held,
    /// The file was replaced meanwhile.
    Gone,
    /// No lock can be had here.
    Impossible,
}

impl Claim {
    /// From now on this agent is to be the only one.
    pub fn engage(&self, member: &str) {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        self.owner.replace(Some(format!("{member} on host {host} (pid {})", std::process::id())));
    }

    /// Extends the claim to hosts that do not see the locks of this one. `address`: where they reach this member's server.
    pub fn extend_to_other_hosts(&self, data_dir: &Path, address: &str) {
        let text = format!("{}\n{address}", self.owner.borrow().as_deref().unwrap_or_default());
        let (inside, beside) = places(data_dir);
        if let Some(scope) = mounts::lock_scope(&inside) {
            self.heartbeat.borrow_mut().get_or_insert_with(|| Heartbeat::new(data_dir, &beside, &scope, text));
        }
    }

    /// Holds the directory as it is now.
    ///
    /// # Errors
    /// Another agent has it.
    pub fn hold(&self, data_dir: &Path) -> Result<(), PgError> {
        if self.owner.borrow().is_none() {
            return Ok(());
        }
        let mut heartbeat = self.heartbeat.borrow_mut();
        let Some(heartbeat) = heartbeat.as_mut() else { return self.take_locks(data_dir) };
        let now = Clock::system().mono();
        heartbeat.refuse_others(now)?;
        self.take_locks(data_dir)?;
        heartbeat.start(now)
    }

    fn take_locks(&self, data_dir: &Path) -> Result<(), PgError> {
        let (inside, beside) = places(data_dir);
        for _ in 0..TRIES {
            // Whoever replaces the directory holds the file beside it. One that nobody holds was left by a crash.
            if beside.exists() && matches!(self.lock(&self.beside, &beside)?, Attempt::Gone) {
                continue;
            }
            if !inside.with_file_name("PG_VERSION").exists() {
                match self.lock(&self.beside, &beside)? {
                    Attempt::Gone => continue,
                    Attempt::Held | Attempt::Impossible => return Ok(()),
                }
            }
            match self.lock(&self.inside, &inside) {
                Ok(Attempt::Gone) => {}
                result => {
                    self.release_beside(&beside);
                    return result.map(|_| ());
                }
            }
        }
        Err(PgError::Program(format!("the lock on the data directory {} changes all the time", data_dir.display())))
    }

    /// Before the directory is changed or replaced without its server: the claim outlasts all that is in it.
    ///
    /// # Errors
    /// Another agent has it, or a server that is not among the processes here runs on it.
    pub fn hold_place(&self, data_dir: &Path) -> Result<(), PgError> {
        if self.owner.borrow().is_none() {
            return Ok(());
        }
        self.hold(data_dir)?;
        let (inside, beside) = places(data_dir);
        if let Ok(file) = OpenOptions::new().append(true).open(&inside) {
            self.refuse_server_elsewhere(&file, data_dir)?;
        }
        self.lock(&self.beside, &beside).map(|_| ())
    }

    /// The standard input of a server that is to be started: as long as it or a process of it lives, no other one starts.
    /// `None`: nothing can be locked here.
    ///
    /// # Errors
    /// As [`Self::hold_place`].
    pub fn for_server(&self, data_dir: &Path) -> Result<Option<File>, PgError> {
        self.hold(data_dir)?;
        if self.inside.borrow().is_none() {
            return Ok(None);
        }
        let (inside, _) = places(data_dir);
        // Reading it gives the end of the file, as /dev/null does.
        let Ok(file) = OpenOptions::new().read(true).append(true).open(inside) else { return Ok(None) };
        self.refuse_server_elsewhere(&file, data_dir)?;
        // pg_rewind writes what the leader's file says.
        self.sign(&file, data_dir);
        std::io::Seek::seek(&mut &file, std::io::SeekFrom::End(0)).map_err(|e| PgError::File(e.to_string()))?;
        Ok(Some(file))
    }

    /// Takes the server's lock, unless a process here has it: an archive command may outlive its server.
    fn refuse_server_elsewhere(&self, file: &File, data_dir: &Path) -> Result<(), PgError> {
        match file_lock::try_lock(file, SERVER) {
            Ok(false) if !file.metadata().is_ok_and(|meta| has_as_input(meta.dev(), meta.ino())) => {
                Err(PgError::Program(format!(
                    "a PostgreSQL server that is not among the processes of this host or container runs on the data directory {}: \
                     stop it, or give this member a data directory of its own",
                    data_dir.display()
                )))
            }
            _ => Ok(()),
        }
    }

    fn release_beside(&self, beside: &Path) {
        // Removed before it is let go: nobody may lock a file that is about to vanish.
        if let Some(file) = self.beside.take()
            && !beside.is_dir()
            && is_at(&file, beside)
            && let Err(error) = fs::remove_file(beside)
        {
            debug!("{} stays: {error}", beside.display());
        }
    }

    fn lock(&self, held: &RefCell<Option<File>>, path: &Path) -> Result<Attempt, PgError> {
        if held.borrow().as_ref().is_some_and(|file| is_at(file, path)) {
            return Ok(Attempt::Held);
        }
        let directory = path.is_dir();
        let opened = match directory {
            true => File::open(path),
            false => create(path),
        };
        let file = match opened {
            Ok(file) => file,
            Err(error) => return Ok(self.go_without(path, &error)),
        };
        let attempt = || if directory { lock_directory(&file) } else { file_lock::try_lock(&file, AGENT) };
        let mut result = attempt();
        for _ in 0..MOMENTS {
            if !matches!(result, Ok(false)) {
                break;
            }
            std::thread::sleep(MOMENT);
            result = attempt();
        }
        match result {
            Ok(true) if is_at(&file, path) => {
                if !directory {
                    self.sign(&file, path);
                }
                held.replace(Some(file));
                Ok(Attempt::Held)
            }
            Ok(true) => Ok(Attempt::Gone),
            Ok(false) => Err(taken(path)),
            Err(error) => Ok(self.go_without(path, &error)),
        }
    }

    /// A full disk is no reason to have no server. Where no file can be made beside the directory, nobody can replace it either.
    fn go_without(&self, path: &Path, error: &std::io::Error) -> Attempt {
        if path.ends_with(INSIDE) && !self.without.replace(true) {
            warn!(
                "{} cannot be locked ({error}): nothing keeps a second agent from this data directory",
                path.display()
            );
        } else {
            debug!("{} cannot be locked: {error}", path.display());
        }
        Attempt::Impossible
    }

    /// Says whose it is. A lock that does not say so counts, too.
    fn sign(&self, mut file: &File, path: &Path) {
        let owner = self.owner.borrow().clone().unwrap_or_default();
        if let Err(error) = file.set_len(0).and_then(|()| writeln!(file, "{owner}")) {
            debug!("{} does not say who holds it: {error}", path.display());
        }
    }
}

/// The lock's files: in the directory, and beside it. A link in its place is followed, for others may come by another way.
fn places(data_dir: &Path) -> (PathBuf, PathBuf) {
    let place = behind_link(data_dir).unwrap_or_else(|| data_dir.components().collect());
    let name = place.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let beside = if is_mount_point(&place) { place.clone() } else { place.with_file_name(format!(".{name}.{INSIDE}")) };
    (place.join(INSIDE), beside)
}

fn is_mount_point(place: &Path) -> bool {
    let found = rustix::fs::statx(CWD, place, AtFlags::empty(), StatxFlags::BASIC_STATS);
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

fn lock_directory(directory: &File) -> std::io::Result<bool> {
    match rustix::fs::flock(directory, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Also the folders that PostgreSQL's programs would make on the way to the data directory.
fn create(path: &Path) -> std::io::Result<File> {
    let mode = path.parent().map_or(0o600, data_file_mode);
    let open = || -> std::io::Result<File> {
        let file = OpenOptions::new().create(true).read(true).append(true).mode(mode).open(path)?;
        // Backups that are taken by the group have to read every file.
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        Ok(file)
    };
    match open() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let folder = path.parent().ok_or(error)?;
            fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
            open()
        }
        result => result,
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    let same = |held: fs::Metadata, there: fs::Metadata| (held.dev(), held.ino()) == (there.dev(), there.ino());
    file.metadata().ok().zip(fs::metadata(path).ok()).is_some_and(|(held, there)| same(held, there))
}

fn taken(path: &Path) -> PgError {
    let owner = fs::read_to_string(path).unwrap_or_default();
    let owner = match owner.trim() {
        "" => "another agent",
        owner => owner,
    };
    PgError::Program(format!("the data directory is in use by {owner}: it holds the lock on {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    fn agent(name: &str) -> Claim {
        let claim = Claim::default();
        claim.engage(name);
        claim
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn refused(result: Result<(), PgError>, by: &str) {
        let text = result.unwrap_err().to_string();
        assert!(text.contains(&format!("in use by {by} on host ")), "{text}");
    }

    /// From an empty place to a server, and to another copy: at no moment a second agent is let in.
    #[test]
    fn a_data_directory_has_one_agent_from_before_it_is_made() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("not/there/yet");
        let data = dir.join("data");
        let (first, second) = (agent("one"), agent("two"));
        first.hold(&data).unwrap();
        refused(second.hold(&data), "one");
        fs::create_dir(&data).unwrap();
        refused(second.hold(&data), "one");
        fs::write(data.join("PG_VERSION"), "15\n").unwrap();
        refused(second.hold(&data), "one");
        first.hold(&data).unwrap();
        assert_eq!((names(&dir), names(&data)), (vec!["data".into()], vec!["PG_VERSION".into(), INSIDE.into()]));
        refused(second.hold(&data), "one");
        first.hold_place(&data).unwrap();
        fs::remove_dir_all(&data).unwrap();
        refused(second.hold(&data), "one");
        // A killed one leaves its files, and no lock.
        drop(first);
        second.hold(&data).unwrap();
        refused(agent("three").hold_place(&data), "two");
    }

    #[test]
    fn what_it_says_is_right_after_a_rewind_and_for_the_group_to_read() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o750)).unwrap();
        fs::write(dir.path().join("PG_VERSION"), "15\n").unwrap();
        let claim = agent("one");
        claim.hold(dir.path()).unwrap();
        // pg_rewind keeps the file and writes the leader's content.
        fs::write(dir.path().join(INSIDE), "leader on host far\n").unwrap();
        let input = claim.for_server(dir.path()).unwrap().unwrap();
        refused(agent("two").hold(dir.path()), "one");
        assert_eq!(input.metadata().unwrap().mode() & 0o777, 0o640);
        assert_eq!(std::io::read_to_string(input).unwrap(), "");
    }

    #[test]
    fn links_lead_to_the_same_lock() {
        let dir = tempfile::tempdir().unwrap();
        let (data, link) = (dir.path().join("data"), dir.path().join("link"));
        std::os::unix::fs::symlink("data", &link).unwrap();
        let first = agent("one");
        first.hold(&link).unwrap();
        refused(agent("two").hold(&data), "one");
    }

    #[test]
    fn a_server_keeps_others_away_when_its_agent_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().to_owned();
        fs::write(data.join("PG_VERSION"), "15\n").unwrap();
        let first = agent("one");
        let input = first.for_server(&data).unwrap().unwrap();
        drop(first);
        // This process holds it as another file than its input, as a server does in another container.
        let second = agent("two");
        second.hold(&data).unwrap();
        let refusal = second.hold_place(&data).unwrap_err().to_string();
        assert!(refusal.contains("runs on the data directory"), "{refusal}");
        assert!(second.for_server(&data).is_err());
        // One that is seen here is for others to judge.
        let mut server = Command::new("sleep").arg("60").stdin(Stdio::from(input)).spawn().unwrap();
        second.hold_place(&data).unwrap();
        server.kill().unwrap();
        server.wait().unwrap();
        assert!(second.for_server(&data).unwrap().is_some());
    }

    #[test]
    fn what_cannot_be_locked_is_used_all_the_same() {
        let claim = agent("one");
        claim.hold(Path::new("/proc/none/data")).unwrap();
        claim.hold_place(Path::new("/proc/none/data")).unwrap();
        assert!(claim.for_server(Path::new("/proc/none/data")).unwrap().is_none());
    }
}
