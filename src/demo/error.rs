//! The errors that prevent or end a demo.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    /// Running as root, without a `postgres` user.
    #[error(
        "PostgreSQL does not run as root, and there is no user 'postgres': install PostgreSQL or run as another user"
    )]
    NoUser,
    /// Running as root, without the required capabilities.
    #[error(
        "PostgreSQL has to run as user 'postgres', but root lacks the privileges for that here: {0}. Run as another \
         user, or give the container the capabilities SETUID, SETGID and KILL, which it has by default"
    )]
    NoRights(String),
    /// The binaries are neither in PATH nor in Debian's package directories.
    #[error(
        "The PostgreSQL binaries (initdb, postgres, pg_ctl, ...) are neither in PATH nor in /usr/lib/postgresql/*/bin: \
         install PostgreSQL (Debian, Ubuntu: apt-get install postgresql)"
    )]
    NoPostgres,
    /// Another required binary is not in PATH.
    #[error("{0} is not in PATH: install it{1}")]
    NoProgram(&'static str, &'static str),
    /// `--dir`.
    #[error("--dir {}: {}", .0.display(), .1)]
    Folder(PathBuf, String),
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    #[error("no free port at or above {0}: choose others with --ports")]
    NoPort(u16),
    #[error("{} cannot be started in {}: {}", .program.display(), .dir.display(), .error)]
    Start {
        program: PathBuf,
        /// The working directory.
        dir: PathBuf,
        error: io::Error,
    },
    /// A process exited unexpectedly.
    #[error("{name} exited unexpectedly ({how}); the end of its log:\n{tail}")]
    Ended {
        /// The member or the DCS process.
        name: String,
        /// Exit code or signal.
        how: String,
        /// The last lines of its log.
        tail: String,
    },
    /// These processes survived SIGKILL.
    #[error("these processes cannot be killed: {0:?}")]
    Left(Vec<i32>),
    #[error("the DCS cannot be read: {0}")]
    Store(String),
    /// An error of the runtime or of signal handling.
    #[error("{0}")]
    System(#[from] io::Error),
}
