//! Finds the binaries that a demo needs, and the account that runs them.

use super::error::DemoError;
use crate::sys::{self, Account};
use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Where Debian's packages install the binaries of each major version.
const PACKAGES: &str = "/usr/lib/postgresql";
/// The binaries that an agent runs.
const NEEDED: [&str; 5] = ["initdb", "postgres", "pg_ctl", "pg_basebackup", "pg_controldata"];

/// The account that runs the processes; `None` for the current user.
///
/// # Errors
/// The current user is root, and the user `postgres` does not exist.
pub fn account() -> Result<Option<Account>, DemoError> {
    if rustix::process::geteuid().is_root() {
        sys::account("postgres").map(Some).ok_or(DemoError::NoUser)
    } else {
        Ok(None)
    }
}

/// Checks that processes of the account can be started and identified, which is needed to stop them later.
///
/// # Errors
/// The required privileges are missing.
pub fn try_account(account: Option<Account>) -> Result<(), DemoError> {
    let Some(Account { uid, gid }) = account else { return Ok(()) };
    // The shell blocks on its input until it is killed.
    let mut command = Command::new("/bin/sh");
    command.args(["-c", "read line"]).stdin(Stdio::piped()).current_dir("/").uid(uid).gid(gid);
    let mut process = command.spawn().map_err(|error| DemoError::NoRights(error.to_string()))?;
    let seen = i32::try_from(process.id()).ok().and_then(sys::executable_name);
    process.kill()?;
    process.wait()?;
    seen.map(drop).ok_or_else(|| DemoError::NoRights("its processes cannot be seen in /proc".to_owned()))
}

/// The directory of the PostgreSQL binaries: those in PATH, else the newest packaged version.
///
/// # Errors
/// No complete installation was found.
pub fn postgres() -> Result<PathBuf, DemoError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    find_postgres(&path, Path::new(PACKAGES)).ok_or(DemoError::NoPostgres)
}

fn find_postgres(path: &OsStr, packages: &Path) -> Option<PathBuf> {
    let complete = |dir: &PathBuf| NEEDED.iter().all(|name| dir.join(name).is_file());
    // PATH may contain symbolic links to only some of the binaries.
    let in_path =
        sys::find_program_in(path, "initdb").and_then(|initdb| Some(initdb.canonicalize().ok()?.parent()?.to_owned()));
    in_path.filter(complete).or_else(|| {
        let versions = std::fs::read_dir(packages).into_iter().flatten().flatten();
        let versions = versions.filter_map(|entry| {
            let major: u32 = entry.file_name().to_str()?.parse().ok()?;
            Some((major, entry.path().join("bin")))
        });
        versions.filter(|(_, dir)| complete(dir)).max().map(|(_, dir)| dir)
    })
}

/// The etcd binary in PATH.
///
/// # Errors
/// It was not found.
pub fn etcd() -> Result<PathBuf, DemoError> {
    let found = sys::find_program("etcd");
    found.ok_or(DemoError::NoProgram("etcd", " (Debian, Ubuntu: apt-get install etcd-server), or use --dcs raft"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn install(dir: &Path, names: &[&str]) {
        std::fs::create_dir_all(dir).unwrap();
        for name in names {
            std::fs::write(dir.join(name), "").unwrap();
        }
    }

    #[test]
    fn postgres_is_found_in_path_and_then_by_its_version() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let (packages, own, links) = (dir.join("packages"), dir.join("own"), dir.join("links"));
        let find = |path: &Path| find_postgres(path.as_os_str(), &packages);
        assert_eq!(find(&own), None);
        for (version, names) in [("9.6", &NEEDED[..]), ("9", &NEEDED), ("15", &NEEDED), ("18", &NEEDED[1..])] {
            install(&packages.join(version).join("bin"), names);
        }
        assert_eq!(find(&own), Some(packages.join("15/bin")));
        install(&own, &NEEDED);
        assert_eq!(find(&own), Some(own.clone()));
        std::fs::create_dir(&links).unwrap();
        std::os::unix::fs::symlink(own.join("initdb"), links.join("initdb")).unwrap();
        assert_eq!(find(&links), Some(own));
    }
}
