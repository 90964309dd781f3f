//! The real host behind `--validate-config`.

use crate::config::validate::{Found, Probe};
use crate::sys;
use std::ffi::OsStr;
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// For `postgres --version`.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(10);

/// Name resolution errors with the numbers that Python prints.
const RESOLVER_ERRORS: [(&str, i32); 4] = [
    ("Name or service not known", -2),
    ("Temporary failure in name resolution", -3),
    ("Non-recoverable failure in name resolution", -4),
    ("No address associated with hostname", -5),
];

pub struct System;

impl Probe for System {
    fn resolve(&self, host: &str, port: u16) -> Result<SocketAddr, String> {
        let addresses = resolve(host, port)?;
        addresses.first().copied().ok_or_else(|| "no address".to_owned())
    }

    fn accepts(&self, address: SocketAddr) -> bool {
        TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok()
    }

    fn look(&self, path: &Path) -> Found {
        match std::fs::metadata(path) {
            Ok(meta) if meta.is_dir() => Found::Directory,
            Ok(_) => Found::File,
            Err(_) => Found::Nothing,
        }
    }

    fn names(&self, directory: &Path) -> Result<Vec<String>, String> {
        let shown = |error: io::Error| file_error(&error, directory);
        let entries = std::fs::read_dir(directory).map_err(shown)?;
        entries.map(|entry| entry.map(|e| e.file_name().to_string_lossy().into_owned()).map_err(shown)).collect()
    }

    fn text(&self, file: &Path) -> Result<String, String> {
        std::fs::read_to_string(file).map_err(|error| file_error(&error, file))
    }

    fn has_program(&self, name: &str, directory: Option<&str>) -> bool {
        let executable = |path: PathBuf| {
            self.look(&path) == Found::File && rustix::fs::access(&path, rustix::fs::Access::EXEC_OK).is_ok()
        };
        if name.contains('/') {
            return executable(PathBuf::from(name));
        }
        match directory {
            Some(directory) => executable(Path::new(directory).join(name)),
            None => {
                let path = std::env::var_os("PATH");
                let path = path.as_deref().unwrap_or_else(|| OsStr::new("/bin:/usr/bin"));
                std::env::split_paths(path).any(|directory| executable(directory.join(name)))
            }
        }
    }

    fn postgres_version(&self, name: &str, directory: Option<&str>) -> Result<String, String> {
        let program = directory.map_or_else(|| PathBuf::from(name), |directory| Path::new(directory).join(name));
        let mut command = tokio::process::Command::new(&program);
        command.arg("--version");
        let failed = |error: &io::Error| format!("Failed to get postgres version: {}", file_error(error, &program));
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| failed(&error))?;
        let output = runtime.block_on(sys::output(&mut command, PROGRAM_TIMEOUT)).map_err(|error| failed(&error))?;
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        } else {
            let reason = String::from_utf8_lossy(&output.stderr);
            Err(format!("'{} --version' failed: {} {}", program.display(), output.status, reason.trim()))
        }
    }
}

/// All addresses of a host, in the resolver's order. The resolver has no timeout, so it runs in its own thread.
pub(super) fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    let (sender, receiver) = mpsc::channel();
    let name = host.to_owned();
    std::thread::spawn(move || {
        let found = (name.as_str(), port).to_socket_addrs().map(Iterator::collect).map_err(|e| resolver_error(&e));
        // The caller may have timed out.
        sender.send(found).ok();
    });
    receiver.recv_timeout(RESOLVE_TIMEOUT).unwrap_or_else(|_| Err("the name could not be resolved in time".to_owned()))
}

/// The C library's message with its error number.
fn resolver_error(error: &io::Error) -> String {
    let text = error.to_string();
    let reason = text.rsplit(": ").next().unwrap_or(&text);
    match RESOLVER_ERRORS.iter().find(|(known, _)| *known == reason) {
        Some((_, number)) => format!("[Errno {number}] {reason}"),
        None => reason.to_owned(),
    }
}

/// An OS error in Python's format: `[Errno 2] No such file or directory: 'x'`.
pub(super) fn file_error(error: &io::Error, path: &Path) -> String {
    let text = error.to_string();
    match error.raw_os_error() {
        Some(number) => {
            let reason = text.split(" (os error").next().unwrap_or(&text);
            format!("[Errno {number}] {reason}: '{}'", path.display())
        }
        None => format!("{text}: '{}'", path.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_shown_as_python_shows_them() {
        let error = System.text(Path::new("/nowhere/x")).unwrap_err();
        assert_eq!(error, "[Errno 2] No such file or directory: '/nowhere/x'");
        let error = System.names(Path::new("/proc/version")).unwrap_err();
        assert_eq!(error, "[Errno 20] Not a directory: '/proc/version'");
        let error = io::Error::other("failed to lookup address information: Name or service not known");
        assert_eq!(resolver_error(&error), "[Errno -2] Name or service not known");
        assert_eq!(System.resolve("127.0.0.1", 5).unwrap().to_string(), "127.0.0.1:5");
        let error = System.postgres_version("postgres", Some("/nowhere")).unwrap_err();
        let wanted = "Failed to get postgres version: [Errno 2] No such file or directory: '/nowhere/postgres'";
        assert_eq!(error, wanted);
    }

    #[test]
    fn programs_are_found_where_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().to_str().unwrap();
        std::fs::write(dir.path().join("plain"), "").unwrap();
        std::fs::create_dir(dir.path().join("folder")).unwrap();
        std::os::unix::fs::symlink("/bin/sh", dir.path().join("shell")).unwrap();
        for (name, directory, there) in [
            ("sh", None, true),
            ("no-such-program", None, false),
            ("shell", Some(folder), true),
            ("sh", Some(folder), false),
            ("plain", Some(folder), false),
            ("folder", Some(folder), false),
            ("/bin/sh", Some(folder), true),
        ] {
            assert_eq!(System.has_program(name, directory), there, "{name} in {directory:?}");
        }
    }

    #[test]
    fn a_port_in_use_is_seen() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert!(System.accepts(address));
        drop(listener);
        assert!(!System.accepts(address));
    }
}
