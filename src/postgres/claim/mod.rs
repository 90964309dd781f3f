//! Ensures that a data directory has one agent and one server, even if several containers or hosts share the files and
//! cannot see each other's processes. The PID in `postmaster.pid` is meaningless in that case.
//!
//! The agent holds a lock in the data directory. While the directory is missing or being replaced, it locks a file next
//! to it instead. If the directory is a mount point, it locks the directory itself, because others may see nothing
//! else. The server holds a second lock through its standard input, since it outlives an agent that is killed. If locks
//! are not visible to other hosts, a heartbeat file replaces them.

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

/// The lock file in the data directory. It is not hidden, so that `rm -r *` removes it too.
const INSIDE: &str = "patroni.lock";
/// The byte of the file that each process locks.
const AGENT: i64 = 0;
const SERVER: i64 = 1;
/// Maximum number of attempts when the lock file is replaced concurrently.
const TRIES: usize = 10;
/// A waiting agent briefly takes one lock to try the next one, so a busy lock is retried after this delay.
const MOMENT: Duration = Duration::from_millis(2);
const MOMENTS: usize = 2;
/// How long to wait for a server's lock. An exiting process holds it briefly after its files have left `/proc`.
const SERVER_LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const SERVER_LOCK_POLL: Duration = Duration::from_millis(50);

/// This agent's exclusive claim to a data directory.
#[derive(Default)]
pub struct Claim {
    /// The holder's description, shown to waiting agents. `None` if this instance takes no locks.
    owner: RefCell<Option<String>>,
    inside: RefCell<Option<File>>,
    beside: RefCell<Option<File>>,
    /// Locking in the data directory is impossible, and the warning has been logged.
    without: Cell<bool>,
    heartbeat: RefCell<Option<Heartbeat>>,
}

enum Attempt {
    Held,
    /// The file was replaced in the meantime.
    Gone,
    /// Locking is not possible here.
    Impossible,
}

impl Claim {
    /// Enables locking for this agent.
    pub fn engage(&self, member: &str) {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        self.owner.replace(Some(format!("{member} on host {host} (pid {})", std::process::id())));
    }

    /// Extends the claim to hosts that cannot see this host's locks. `address` is where they can reach this member's
    /// server.
    pub fn extend_to_other_hosts(&self, data_dir: &Path, address: &str) {
        let text = format!("{}\n{address}", self.owner.borrow().as_deref().unwrap_or_default());
        let (inside, beside) = places(data_dir);
        if let Some(scope) = mounts::lock_scope(&inside) {
            self.heartbeat.borrow_mut().get_or_insert_with(|| Heartbeat::new(data_dir, &beside, &scope, text));
        }
    }

    /// Locks the data directory in its current state.
    ///
    /// # Errors
    /// Another agent holds it.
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
            // An agent that replaces the directory locks the file next to it. An unlocked file was left by a crash.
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
        Err(PgError::Program(format!("the lock file of the data directory {} keeps changing", data_dir.display())))
    }

    /// Takes a lock that outlasts the directory's contents, before they are changed or replaced with the server
    /// stopped.
    ///
    /// # Errors
    /// Another agent holds the directory, or a server in another host or container is running on it.
    pub async fn hold_place(&self, data_dir: &Path) -> Result<(), PgError> {
        if self.owner.borrow().is_none() {
            return Ok(());
        }
        self.hold(data_dir)?;
        let (inside, beside) = places(data_dir);
        if let Ok(file) = OpenOptions::new().append(true).open(&inside) {
            refuse_server_elsewhere(&file, data_dir).await?;
        }
        self.lock(&self.beside, &beside).map(|_| ())
    }

    /// The standard input for a server about to start. No other server can start while any of its processes holds this
    /// file. `None` if locking is not possible.
    ///
    /// # Errors
    /// See [`Self::hold_place`].
    pub async fn for_server(&self, data_dir: &Path) -> Result<Option<File>, PgError> {
        self.hold(data_dir)?;
        if self.inside.borrow().is_none() {
            return Ok(None);
        }
        let (inside, _) = places(data_dir);
        // Reading it returns end of file, like /dev/null.
        let Ok(file) = OpenOptions::new().read(true).append(true).open(inside) else { return Ok(None) };
        refuse_server_elsewhere(&file, data_dir).await?;
        // pg_rewind overwrites the file with the leader's content.
        self.sign(&file, data_dir);
        std::io::Seek::seek(&mut &file, std::io::SeekFrom::End(0)).map_err(|e| PgError::File(e.to_string()))?;
        Ok(Some(file))
    }

    fn release_beside(&self, beside: &Path) {
        // Remove the file before unlocking it, so that no agent locks a file that is about to disappear.
        if let Some(file) = self.beside.take()
            && !beside.is_dir()
            && is_at(&file, beside)
            && let Err(error) = fs::remove_file(beside)
        {
            debug!("could not remove {}: {error}", beside.display());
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

    /// A full disk must not prevent the server from running. If no file can be created next to the directory, the
    /// directory cannot be replaced either.
    fn go_without(&self, path: &Path, error: &std::io::Error) -> Attempt {
        if path.ends_with(INSIDE) && !self.without.replace(true) {
            warn!(
                "{} cannot be locked ({error}): this data directory is not protected against a second agent",
                path.display()
            );
        } else {
            debug!("{} cannot be locked: {error}", path.display());
        }
        Attempt::Impossible
    }

    /// Writes the holder's description to the file. The lock is valid even if this fails.
    fn sign(&self, mut file: &File, path: &Path) {
        let owner = self.owner.borrow().clone().unwrap_or_default();
        if let Err(error) = file.set_len(0).and_then(|()| writeln!(file, "{owner}")) {
            debug!("could not write the lock holder to {}: {error}", path.display());
        }
    }
}

/// Takes the server's lock, unless a local process holds it: an archive command may outlive its server.
async fn refuse_server_elsewhere(file: &File, data_dir: &Path) -> Result<(), PgError> {
    let is_held_here = || file.metadata().is_ok_and(|meta| has_as_input(meta.dev(), meta.ino()));
    let released = async {
        while matches!(file_lock::try_lock(file, SERVER), Ok(false)) && !is_held_here() {
            tokio::time::sleep(SERVER_LOCK_POLL).await;
        }
    };
    tokio::time::timeout(SERVER_LOCK_TIMEOUT, released).await.map_err(|_| {
        PgError::Program(format!(
            "a PostgreSQL server on another host or in another container runs on the data directory {}: \
             stop it, or give this member its own data directory",
            data_dir.display()
        ))
    })
}

/// The lock files inside and next to the directory. Symlinks are resolved, because other agents may use another path.
fn places(data_dir: &Path) -> (PathBuf, PathBuf) {
    let place = behind_link(data_dir).unwrap_or_else(|| data_dir.components().collect());
    let name = place.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let beside = if is_mount_point(&place) { place.clone() } else { place.with_file_name(format!(".{name}.{INSIDE}")) };
    (place.join(INSIDE), beside)
}

pub(super) fn is_mount_point(place: &Path) -> bool {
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

/// Also creates the parent directories, as the PostgreSQL binaries would.
fn create(path: &Path) -> std::io::Result<File> {
    let mode = path.parent().map_or(0o600, data_file_mode);
    let open = || -> std::io::Result<File> {
        let file = OpenOptions::new().create(true).read(true).append(true).mode(mode).open(path)?;
        // Backups that rely on group access must be able to read every file.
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

    /// A second agent is refused at every stage, from an empty path through a running server to a new clone.
    #[tokio::test(start_paused = true)]
    async fn a_data_directory_has_one_agent_from_before_it_is_made() {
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
        first.hold_place(&data).await.unwrap();
        fs::remove_dir_all(&data).unwrap();
        refused(second.hold(&data), "one");
        // A killed agent leaves its files but no lock.
        drop(first);
        second.hold(&data).unwrap();
        refused(agent("three").hold_place(&data).await, "two");
    }

    #[tokio::test(start_paused = true)]
    async fn the_lock_file_is_correct_after_a_rewind_and_group_readable() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o750)).unwrap();
        fs::write(dir.path().join("PG_VERSION"), "15\n").unwrap();
        let claim = agent("one");
        claim.hold(dir.path()).unwrap();
        // pg_rewind keeps the file and writes the leader's content.
        fs::write(dir.path().join(INSIDE), "leader on host far\n").unwrap();
        let input = claim.for_server(dir.path()).await.unwrap().unwrap();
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

    #[tokio::test(start_paused = true)]
    async fn a_server_keeps_others_away_when_its_agent_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().to_owned();
        fs::write(data.join("PG_VERSION"), "15\n").unwrap();
        let first = agent("one");
        let input = first.for_server(&data).await.unwrap().unwrap();
        drop(first);
        // This process holds the lock, but not as its standard input, so it looks like a server in another container.
        let second = agent("two");
        second.hold(&data).unwrap();
        let refusal = second.hold_place(&data).await.unwrap_err().to_string();
        assert!(refusal.contains("runs on the data directory"), "{refusal}");
        assert!(second.for_server(&data).await.is_err());
        // A server that is visible locally is handled by other checks.
        let mut server = Command::new("sleep").arg("60").stdin(Stdio::from(input)).spawn().unwrap();
        second.hold_place(&data).await.unwrap();
        server.kill().unwrap();
        server.wait().unwrap();
        assert!(second.for_server(&data).await.unwrap().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn what_cannot_be_locked_is_used_all_the_same() {
        let claim = agent("one");
        claim.hold(Path::new("/proc/none/data")).unwrap();
        claim.hold_place(Path::new("/proc/none/data")).await.unwrap();
        assert!(claim.for_server(Path::new("/proc/none/data")).await.unwrap().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn the_lock_of_a_server_that_is_exiting_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("PG_VERSION"), "15\n").unwrap();
        let claim = agent("one");
        let release_soon = |lock: Option<File>| async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(lock.unwrap());
        };
        let lock = claim.for_server(dir.path()).await.unwrap();
        let (lock, ()) = tokio::join!(claim.for_server(dir.path()), release_soon(lock));
        let (held, ()) = tokio::join!(claim.hold_place(dir.path()), release_soon(lock.unwrap()));
        held.unwrap();
    }
}
