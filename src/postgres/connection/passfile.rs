//! Passwords that the user keeps in libpq's password file (`passfile`, PGPASSFILE, `~/.pgpass`) instead of the
//! configuration.

use super::conninfo::Conninfo;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tracing::warn;

/// Same order as libpq: the connection's password, then PGPASSWORD, then the first match in the password file.
#[must_use]
pub fn password(conn: &Conninfo) -> Option<String> {
    let given = conn.get("password").filter(|p| !p.is_empty());
    let by_environment = || std::env::var("PGPASSWORD").ok().filter(|p| !p.is_empty());
    given.cloned().or_else(by_environment).or_else(|| look_up(conn, &read(&place(conn)?)?))
}

fn place(conn: &Conninfo) -> Option<PathBuf> {
    let named = conn.get("passfile").filter(|p| !p.is_empty()).map(PathBuf::from);
    let by_environment = || std::env::var_os("PGPASSFILE").filter(|p| !p.is_empty()).map(PathBuf::from);
    named.or_else(by_environment).or_else(|| Some(std::env::home_dir()?.join(".pgpass")))
}

/// Like libpq, ignores a file with group or world access.
fn read(place: &PathBuf) -> Option<String> {
    let meta = std::fs::metadata(place).ok().filter(std::fs::Metadata::is_file)?;
    if meta.permissions().mode() & 0o077 != 0 {
        let reason = "has group or world access; permissions should be u=rw (0600) or less";
        warn!("password file \"{}\" {reason}", place.display());
        return None;
    }
    std::fs::read_to_string(place).ok()
}

/// The driver takes one password for all hosts, so use that of the first host with a match.
fn look_up(conn: &Conninfo, text: &str) -> Option<String> {
    let hosts = conn.get("host").map_or(1, |hosts| hosts.split(',').count());
    (0..hosts).find_map(|index| look_up_host(conn, index, text))
}

fn look_up_host(conn: &Conninfo, index: usize, text: &str) -> Option<String> {
    let whole = |name: &str| conn.get(name).filter(|v| !v.is_empty()).cloned();
    let item = |name: &str| -> Option<String> {
        let list = whole(name)?;
        let items: Vec<&str> = list.split(',').map(str::trim).collect();
        items.get(index).or(items.first()).filter(|item| !item.is_empty()).map(|item| (*item).to_owned())
    };
    // Socket connections match the name localhost.
    let host = item("host").filter(|h| !h.starts_with('/')).unwrap_or_else(|| "localhost".to_owned());
    let user = whole("user").unwrap_or_default();
    let database = whole("dbname").unwrap_or_else(|| user.clone());
    // The "database" of a replication connection is `replication`. The agent's own files use `*` in that field.
    let wanted = [host, item("port").unwrap_or_else(|| "5432".to_owned()), database, user];
    text.lines().filter(|line| !line.starts_with('#')).find_map(|line| {
        let fields = fields(line);
        let (keys, password) = (fields.get(..4)?, fields.get(4)?);
        let fits = keys.iter().zip(&wanted).all(|(key, value)| key == "*" || key == value);
        fits.then(|| password.clone())
    })
}

/// Splits a line at colons. A backslash escapes the next character.
fn fields(line: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        let literal = match character {
            ':' => {
                fields.push(String::new());
                continue;
            }
            '\\' => characters.next(),
            other => Some(other),
        };
        if let Some(field) = fields.last_mut() {
            field.extend(literal);
        }
    }
    fields
}

#[cfg(test)]
mod tests {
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
            assert_eq!(look_up(&conn(pairs), text).as_deref(), password, "{pairs:?}");
        }
    }

    #[test]
    fn a_file_that_others_may_read_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pass");
        std::fs::write(&file, "*:*:*:*:secret\n").unwrap();
        let conn = conn(&[("passfile", file.to_str().unwrap()), ("user", "u")]);
        for (mode, expected) in [(0o644, None), (0o600, Some("secret".to_owned()))] {
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(password(&conn), expected, "{mode:o}");
        }
        let mut own = conn;
        own.insert("password".to_owned(), "own".to_owned());
        assert_eq!(password(&own).as_deref(), Some("own"));
    }
}
