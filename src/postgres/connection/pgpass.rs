//! The password file for libpq: `postgresql.pgpass`, by default `~/pgpass`.

use super::conninfo::Conninfo;
use crate::config::Settings;
use crate::postgres::PgError;
use crate::postgres::files;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The lines for the password in `conn`: one per host and port, plus one for localhost if a host is a socket directory
/// (libpq looks up that name). `None` if there is no password.
#[must_use]
pub fn content(conn: &Conninfo) -> Option<String> {
    let password = conn.get("password")?;
    let user = conn.get("user").filter(|u| !u.is_empty()).map_or_else(|| "*".to_owned(), |u| escape(u));
    let list = |keyword: &str| -> Vec<&str> {
        let text = conn.get(keyword).map_or("", |value| value.trim());
        if text.is_empty() { Vec::new() } else { text.split(',').map(str::trim).collect() }
    };
    let (hosts, ports) = (list("host"), list("port"));
    // A single port applies to all hosts. An empty entry in a list means libpq's default.
    let port = |index: usize| match ports.get(index).or(ports.first()) {
        None => "*",
        Some(&"") => "5432",
        Some(port) => port,
    };
    let mut places: Vec<(String, &str)> = Vec::new();
    for (index, host) in hosts.iter().enumerate().filter(|(_, host)| !host.is_empty()) {
        places.push((escape(host), port(index)));
    }
    for (index, _) in hosts.iter().enumerate().filter(|(_, host)| host.starts_with('/')) {
        let place = ("localhost".to_owned(), port(index));
        if !places.contains(&place) {
            places.push(place);
        }
    }
    if hosts.is_empty() {
        places.push(("*".to_owned(), port(0)));
    }
    let password = if password.is_empty() { "*".to_owned() } else { escape(password) };
    Some(places.iter().map(|(host, port)| format!("{host}:{port}:*:{user}:{password}\n")).collect())
}

/// Colons and backslashes are special in the file.
fn escape(value: &str) -> String {
    value.replace('\\', "\\\\").replace(':', "\\:")
}

#[must_use]
pub fn path(settings: &Settings) -> PathBuf {
    let given = settings.postgresql.pgpass.as_ref().filter(|p| !p.as_os_str().is_empty());
    let home = || std::env::home_dir().unwrap_or_else(|| PathBuf::from("/")).join("pgpass");
    let path = given.cloned().unwrap_or_else(home);
    std::path::absolute(&path).unwrap_or(path)
}

/// Writes the file for this connection with mode 0600 and returns its path, for `passfile` or `PGPASSFILE`. `None` if
/// there is no password.
///
/// # Errors
/// [`PgError::File`] if it cannot be written.
pub fn write(settings: &Settings, conn: &Conninfo) -> Result<Option<PathBuf>, PgError> {
    let Some(content) = content(conn) else { return Ok(None) };
    let path = path(settings);
    if path.exists() && !path.is_file() {
        let reason = "exists and it's not a file, check your `postgresql.pgpass` configuration";
        return Err(PgError::File(format!("'{}' {reason}", path.display())));
    }
    files::write_changed(&path, content.as_bytes(), 0o600)?;
    // libpq ignores a file with group or world access, which Kubernetes' `fsGroup` adds at each mount.
    if std::fs::metadata(&path).is_ok_and(|meta| meta.mode() & 0o077 != 0) {
        files::write(&path, content.as_bytes(), 0o600)?;
    }
    Ok(Some(path))
}

/// Whether a password file has exactly the lines that `conn` needs.
#[must_use]
pub fn fits(file: &str, conn: &Conninfo) -> bool {
    let Ok(text) = std::fs::read_to_string(file) else { return false };
    let lines = |text: &str| {
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines.dedup();
        lines
    };
    lines(&text) == lines(&content(conn).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(pairs: &[(&str, &str)]) -> Option<String> {
        content(&pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect())
    }

    #[test]
    fn a_line_for_each_host() {
        let given = [("host", "10.0.0.1, h2"), ("port", "5433"), ("user", "u:x"), ("password", "p\\w:d")];
        let expected = "10.0.0.1:5433:*:u\\:x:p\\\\w\\:d\nh2:5433:*:u\\:x:p\\\\w\\:d\n";
        assert_eq!(lines(&given).as_deref(), Some(expected));
        assert_eq!(lines(&[("password", "x")]).as_deref(), Some("*:*:*:*:x\n"));
        let socket = [("host", "/tmp"), ("port", "1"), ("user", "u"), ("password", "x")];
        assert_eq!(lines(&socket).as_deref(), Some("/tmp:1:*:u:x\nlocalhost:1:*:u:x\n"));
        assert_eq!(lines(&[("host", "h")]), None);
        for (port, expected) in [
            ("5432,5433", "a:5432:*:*:x\nb:5433:*:*:x\n"),
            ("5433,", "a:5433:*:*:x\nb:5432:*:*:x\n"),
            ("5433", "a:5433:*:*:x\nb:5433:*:*:x\n"),
            ("", "a:*:*:*:x\nb:*:*:*:x\n"),
        ] {
            assert_eq!(lines(&[("host", "a,b"), ("port", port), ("password", "x")]).as_deref(), Some(expected));
        }
    }

    #[test]
    fn lines_are_compared_without_order() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pass");
        let conn: Conninfo =
            [("host", "a,b"), ("password", "x")].map(|(k, v)| (k.to_owned(), v.to_owned())).into_iter().collect();
        std::fs::write(&file, "b:*:*:*:x\na:*:*:*:x\n").unwrap();
        assert!(fits(file.to_str().unwrap(), &conn));
        std::fs::write(&file, "b:*:*:*:x\n").unwrap();
        assert!(!fits(file.to_str().unwrap(), &conn));
        assert!(!fits("/nowhere", &conn));
    }
}
