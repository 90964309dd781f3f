//! Passwords that the user keeps in libpq's password file (`passfile`, PGPASSFILE, `~/.pgpass`) instead of the
//! configuration.

use super::conninfo::Conninfo;
use super::wire::{Endpoint, SOCKET_DIRS};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tracing::warn;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Sql,
    Replication,
}

/// Same order as libpq: the connection's password, then PGPASSWORD, then the first match in the password file.
#[must_use]
pub fn password(conn: &Conninfo, endpoint: &Endpoint, purpose: Purpose) -> Option<Vec<u8>> {
    let given = conn.get("password").filter(|p| !p.is_empty());
    let by_environment = || std::env::var("PGPASSWORD").ok().filter(|p| !p.is_empty());
    if let Some(password) = given.cloned().or_else(by_environment) {
        return Some(password.into_bytes());
    }
    look_up(conn, endpoint, purpose, &read(&place(conn)?)?)
}

fn place(conn: &Conninfo) -> Option<PathBuf> {
    let named = conn.get("passfile").filter(|p| !p.is_empty()).map(PathBuf::from);
    let by_environment = || std::env::var_os("PGPASSFILE").filter(|p| !p.is_empty()).map(PathBuf::from);
    named.or_else(by_environment).or_else(|| Some(std::env::home_dir()?.join(".pgpass")))
}

/// Like libpq, ignores a file with group or world access.
fn read(place: &PathBuf) -> Option<Vec<u8>> {
    let meta = std::fs::metadata(place).ok().filter(std::fs::Metadata::is_file)?;
    if meta.permissions().mode() & 0o077 != 0 {
        let reason = "has group or world access; permissions should be u=rw (0600) or less";
        warn!("password file \"{}\" {reason}", place.display());
        return None;
    }
    std::fs::read(place).ok()
}

fn look_up(conn: &Conninfo, endpoint: &Endpoint, purpose: Purpose, file: &[u8]) -> Option<Vec<u8>> {
    let get = |name: &str| conn.get(name).filter(|value| !value.is_empty());
    let user = get("user").cloned().or_else(crate::sys::user_name).unwrap_or_default();
    let database = get("dbname").unwrap_or(&user).as_str();
    let databases: &[&str] = match purpose {
        Purpose::Sql => &[database],
        // A WAL receiver and pg_basebackup look for the first, other clients for the second.
        Purpose::Replication => &["replication", database],
    };
    let (Endpoint::Socket(_, port) | Endpoint::Tcp { port, .. }) = endpoint;
    for host in host_names(endpoint) {
        for database in databases {
            if let Some(password) = first_match(file, [host, &port.to_string(), database, &user]) {
                return (!password.is_empty()).then_some(password);
            }
        }
    }
    None
}

/// libpq looks for a socket's directory, or for `localhost` if that is its default directory. The default depends on
/// the build, so both are tried, the likelier one first.
fn host_names(endpoint: &Endpoint) -> Vec<&str> {
    match endpoint {
        Endpoint::Tcp { name, .. } => vec![name],
        Endpoint::Socket(dir, _) => {
            let dir = dir.to_str().unwrap_or_default();
            if SOCKET_DIRS.contains(&dir) { vec!["localhost", dir] } else { vec![dir, "localhost"] }
        }
    }
}

/// The file need not be valid UTF-8.
fn first_match(file: &[u8], keys: [&str; 4]) -> Option<Vec<u8>> {
    let mut lines = file.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
    let mut rest = lines.find_map(|line| keys.into_iter().try_fold(line, skip_field))?;
    while let Some(shorter) = rest.strip_suffix(b"\r") {
        rest = shorter;
    }
    let mut password = Vec::new();
    while !rest.starts_with(b":")
        && let Some(byte) = take_byte(&mut rest)
    {
        password.push(byte);
    }
    Some(password)
}

/// The rest of the line, if it begins with a field that matches. The colons of an IPv6 address need no backslash.
fn skip_field<'a>(mut line: &'a [u8], key: &str) -> Option<&'a [u8]> {
    if let Some(rest) = line.strip_prefix(b"*:") {
        return Some(rest);
    }
    for wanted in key.bytes() {
        if take_byte(&mut line)? != wanted {
            return None;
        }
    }
    line.strip_prefix(b":")
}

/// A backslash escapes the next byte, if there is one.
fn take_byte(text: &mut &[u8]) -> Option<u8> {
    let ([b'\\', byte, rest @ ..] | [byte, rest @ ..]) = *text else { return None };
    *text = rest;
    Some(*byte)
}

#[cfg(test)]
mod tests {
    use super::super::wire::endpoints;
    use super::*;

    fn conn(pairs: &[(&str, &str)]) -> Conninfo {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn the_first_line_that_fits_counts() {
        let text = "# a:b:c:d:e\nh:1:*:u:first\n*:*:*:u:sec\\:ond\nlocalhost:*:db:*:third\nh:1:*:w:fourth\nbroken\n";
        for (pairs, password) in [
            (&[("host", "h"), ("port", "1"), ("user", "u")][..], Some("first")),
            (&[("host", "h"), ("user", "u")], Some("sec:ond")),
            (&[("host", "/tmp"), ("user", "x"), ("dbname", "db")], Some("third")),
            (&[("user", "db")], Some("third")),
            (&[("host", "h"), ("user", "x")], None),
            (&[("host", "x,h"), ("port", "2,1"), ("user", "v")], None),
            (&[("host", "x, h"), ("port", "2,1"), ("user", "w")], Some("fourth")),
        ] {
            let last = endpoints(&conn(pairs)).unwrap().pop().unwrap();
            let found = look_up(&conn(pairs), &last, Purpose::Sql, text.as_bytes());
            assert_eq!(found.as_deref(), password.map(str::as_bytes), "{pairs:?}");
        }
    }

    #[test]
    fn a_file_that_others_may_read_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pass");
        std::fs::write(&file, "*:*:*:*:secret\n").unwrap();
        let conn = conn(&[("passfile", file.to_str().unwrap()), ("user", "u")]);
        let endpoint = Endpoint::Socket("/tmp".into(), 5432);
        let password = |conn: &Conninfo| String::from_utf8(password(conn, &endpoint, Purpose::Sql)?).ok();
        for (mode, expected) in [(0o644, None), (0o600, Some("secret".to_owned()))] {
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(password(&conn), expected, "{mode:o}");
        }
        let mut own = conn;
        own.insert("password".to_owned(), "own".to_owned());
        assert_eq!(password(&own).as_deref(), Some("own"));
    }
}
