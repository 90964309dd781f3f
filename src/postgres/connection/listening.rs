//! Where the server listens. A change appears in the settings immediately, but in PostgreSQL only after a restart.

use crate::config::settings::Postgresql;
use crate::sys;
use indexmap::IndexMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listening {
    /// `listen_addresses`.
    pub addresses: String,
    /// Whether `addresses` is known to be complete.
    pub are_all_addresses: bool,
    pub port: u16,
    /// `unix_socket_directories`; `None` for PostgreSQL's default.
    pub socket_directories: Option<String>,
}

impl Listening {
    /// Where a server started with these settings will listen.
    #[must_use]
    pub fn planned(postgresql: &Postgresql) -> Self {
        Self {
            addresses: postgresql.listen_addresses.clone(),
            are_all_addresses: true,
            port: postgresql.port,
            socket_directories: postgresql.parameters.get("unix_socket_directories").cloned(),
        }
    }

    /// The PID in `postmaster.pid` and where that server listens. Values not in the file come from the settings. `None`
    /// if the file is missing or incomplete. A stale file left by a crash is read too.
    #[must_use]
    pub fn reported(postgresql: &Postgresql) -> Option<(i32, Self)> {
        let text = std::fs::read(postgresql.data_dir.join("postmaster.pid")).ok()?;
        let text = String::from_utf8_lossy(&text);
        let mut lines = text.lines().map(str::trim);
        let pid = lines.next()?.parse().ok()?;
        // Skip the data directory and the start time.
        let port = lines.nth(2)?.parse().ok()?;
        let (directory, address) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
        let planned = Self::planned(postgresql);
        // The file has only the first entry of each list. An address without a directory means that there is no socket.
        let is_known = directory.starts_with('/') || directory.is_empty() && !address.is_empty();
        let socket_directories = if is_known { Some(directory.to_owned()) } else { planned.socket_directories };
        let is_other = !address.is_empty() && !planned.addresses.split(',').any(|a| a.trim() == address);
        let listed = by_command_line(pid, "listen_addresses");
        let are_all_addresses = listed.is_some();
        let addresses = listed.or_else(|| is_other.then(|| address.to_owned())).unwrap_or(planned.addresses);
        Some((pid, Self { addresses, are_all_addresses, port, socket_directories }))
    }

    /// The host and port of the local server. With `socket`, the host is the first absolute path in
    /// `unix_socket_directories`. It is omitted if that parameter is not set, and TCP is used if it has no absolute
    /// path.
    #[must_use]
    pub fn local_address(&self, socket: bool) -> IndexMap<String, String> {
        let tcp = || Some(tcp_host(&self.addresses));
        let host = if socket {
            match &self.socket_directories {
                Some(dirs) => {
                    dirs.split(',').map(str::trim).find(|d| d.starts_with('/')).map(str::to_owned).or_else(tcp)
                }
                None => None,
            }
        } else {
            tcp()
        };
        let host = host.map(|host| ("host".to_owned(), host));
        host.into_iter().chain([("port".to_owned(), self.port.to_string())]).collect()
    }
}

/// The host at which a local client reaches a server with these listen addresses. Prefers localhost.
fn tcp_host(listen_addresses: &str) -> String {
    let addresses = || listen_addresses.split(',').map(str::trim);
    let local = |a: &str| ["*", "0.0.0.0", "127.0.0.1"].contains(&a) || a.eq_ignore_ascii_case("localhost");
    let first = addresses().next().filter(|a| !a.is_empty());
    if addresses().any(local) { "localhost".to_owned() } else { first.unwrap_or("localhost").to_owned() }
}

/// Reads a parameter that the agent passed on the server's command line.
fn by_command_line(pid: i32, name: &str) -> Option<String> {
    let option = format!("--{name}=");
    let value = |word: &Vec<u8>| Some(String::from_utf8_lossy(word.strip_prefix(option.as_bytes())?).into_owned());
    sys::arguments(pid).iter().find_map(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::test_settings::settings;
    use std::io::Read;
    use std::process::{Command, Stdio};

    /// Reads the file, with port 5433 in the settings.
    fn reported(file: &str, listen: &str, sockets: Option<&str>) -> Option<(i32, Listening)> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("postmaster.pid"), file).unwrap();
        let mut postgresql = settings(dir.path()).postgresql;
        (postgresql.listen_addresses, postgresql.port) = (listen.to_owned(), 5433);
        let sockets = sockets.map(|directories| ("unix_socket_directories".to_owned(), directories.to_owned()));
        postgresql.parameters.extend(sockets);
        Listening::reported(&postgresql)
    }

    #[test]
    fn the_pid_file_tells_where_its_server_listens() {
        let nobody = i32::MAX;
        for (lines, listen, sockets, expected) in [
            ("5432\n/run/pg\n*\n  1 2\nready\n", "*", Some("/run/pg"), ("*", Some("/run/pg"))),
            ("5432\n/run/pg\n10.0.0.1\n", "10.0.0.2", Some("/new, /run/pg"), ("10.0.0.1", Some("/run/pg"))),
            ("5432\n/run/pg\n10.0.0.1\n", "10.0.0.1, 127.0.0.1", None, ("10.0.0.1, 127.0.0.1", Some("/run/pg"))),
            ("5432\n@abstract\n*\n", "*", Some("@abstract, /run/pg"), ("*", Some("@abstract, /run/pg"))),
            ("5432\n\n10.0.0.1\n", "10.0.0.1", Some("/new"), ("10.0.0.1", Some(""))),
            // The server is not listening yet.
            ("5432\n\n", "10.0.0.1", Some("/run/pg"), ("10.0.0.1", Some("/run/pg"))),
        ] {
            let (pid, found) = reported(&format!("{nobody}\n/data\n1700000000\n{lines}"), listen, sockets).unwrap();
            assert_eq!((pid, found.port, found.are_all_addresses), (nobody, 5432, false));
            assert_eq!((found.addresses.as_str(), found.socket_directories.as_deref()), expected, "{lines:?}");
        }
        for unfinished in ["", "4711\n", "4711\n/data\n1700000000\n"] {
            assert_eq!(reported(unfinished, "*", None), None, "{unfinished:?}");
        }
    }

    #[test]
    fn the_command_line_has_all_addresses() {
        let mut server = Command::new("sh");
        server.args(["-c", "echo; read line", "postgres", "--port=5432", "--listen_addresses=10.0.0.1,10.0.0.2"]);
        let mut server = server.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // The command line may be empty until the process runs.
        server.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let file = format!("{}\n/data\n1700000000\n5432\n/run/pg\n10.0.0.1\n", server.id());
        let found = reported(&file, "127.0.0.1,10.0.0.1", None).unwrap().1;
        server.kill().unwrap();
        server.wait().unwrap();
        assert_eq!((found.addresses.as_str(), found.are_all_addresses), ("10.0.0.1,10.0.0.2", true));
    }

    #[test]
    fn localhost_is_preferred_for_local_connections() {
        for (listen, host) in [
            ("*", "localhost"),
            ("10.0.0.1,127.0.0.1", "localhost"),
            ("10.0.0.1, LocalHost", "localhost"),
            ("10.0.0.1,10.0.0.2", "10.0.0.1"),
            ("::1", "::1"),
            ("", "localhost"),
        ] {
            assert_eq!(tcp_host(listen), host, "{listen}");
        }
    }
}
