//! Masks passwords and tokens in text that is logged or recorded.

use regex_lite::Regex;
use std::borrow::Cow;
use std::sync::LazyLock;

pub const MASK: &str = "********";
/// The keys of the configuration whose values are commands, although their names do not say so.
pub const SCRIPTS: [&str; 3] = ["callbacks", "before_stop", "pre_promote"];

/// Matches `NAME=`, `--option ` or `Bearer ` as group 1. The rest of the match is the secret.
const ASSIGNMENT: &str = concat!(
    r"(?i)((?:passwd|password|passphrase|secret|token|apikey|[_-]key|[_-]pass)s?=",
    r"|--[\w-]*(?:password|secret|token) +|\bbearer +)",
    r#"(?:\\?"[^"]*"|'[^']*'|[^\s'"`]+)"#
);
/// A password in SQL. An error message can end in the middle of it.
const SQL_PASSWORD: &str = r"(?im)(\bpassword\s+)(?:(?:E|U&)?'(?:[^'\\\n]|''|\\.)*(?:'|$)|\$\w*\$.*?(?:\$\w*\$|$))";
const URL_LOGIN: &str = r"(://[^\s:/@]*:)[^\s/]+@";

/// Masks what is marked as a secret in a command, a line of pg_hba.conf, a connection string, a URL or SQL.
#[must_use]
pub fn mask(text: &str) -> Cow<'_, str> {
    static PATTERNS: LazyLock<[Option<Regex>; 3]> =
        LazyLock::new(|| [SQL_PASSWORD, ASSIGNMENT, URL_LOGIN].map(|pattern| Regex::new(pattern).ok()));
    // The fast path, which most log lines take.
    let has_password = || text.as_bytes().windows(8).any(|word| word.eq_ignore_ascii_case(b"password"));
    if !["=", "@", "--", "earer "].iter().any(|sign| text.contains(sign)) && !has_password() {
        return text.into();
    }
    let [Some(sql), Some(assignment), Some(login)] = &*PATTERNS else { return MASK.into() };
    let text = assignment.replace_all(text, format!("${{1}}{MASK}"));
    let text = sql.replace_all(&text, format!("${{1}}{MASK}"));
    login.replace_all(&text, format!("${{1}}{MASK}@")).into_owned().into()
}

/// Whether the entire value of a setting is hidden. A command can hold a secret in any form.
#[must_use]
pub fn is_sensitive(name: &str) -> bool {
    const ENDINGS: [&str; 10] =
        ["command", "conninfo", "password", "passwd", "passphrase", "secret", "secrets", "token", "_key", "-key"];
    let name = name.to_ascii_lowercase();
    ENDINGS.iter().any(|ending| name.ends_with(ending))
}

/// The value of a setting as it may be shown.
#[must_use]
pub fn shown<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    if is_sensitive(name) && !value.is_empty() { MASK.into() } else { mask(value) }
}

/// Whether the mask stands in for a secret in the value of a setting. Asterisks in a comment or a banner do not count.
#[must_use]
pub fn is_masked(name: &str, value: &str) -> bool {
    /// Every pattern takes this for a secret.
    const PROBE: &str = "'\u{1}'";
    let has_mask = |text: &str| text.split(|c| c != '*').any(|run| run == MASK);
    value.lines().map(without_comment).filter(|line| has_mask(line)).any(|line| {
        if is_sensitive(name) {
            // A tool may have wrapped the masked command in another.
            let prints = |command: &str| matches!(command.split_whitespace().next(), Some("echo" | "printf"));
            return line.split([';', '&', '|', '(', '`']).any(|command| has_mask(command) && !prints(command));
        }
        let probed = line.replace(MASK, PROBE);
        mask(&probed).matches(PROBE).count() < probed.matches(PROBE).count()
    })
}

/// A line of pg_hba.conf or of a shell command, up to its comment.
fn without_comment(line: &str) -> &str {
    let is_code = |code: &&str| {
        let is_unquoted = ['"', '\''].iter().all(|quote| code.matches(*quote).count().is_multiple_of(2));
        is_unquoted && code.chars().next_back().is_none_or(char::is_whitespace)
    };
    line.match_indices('#').filter_map(|(at, _)| line.get(..at)).find(is_code).unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_secrets_are_masked() {
        for (text, masked) in [
            (
                "host all all all ldap ldapbindpasswd=\"a b\" ldapport=1",
                "host all all all ldap ldapbindpasswd=# ldapport=1",
            ),
            ("create role a login password 'it''s' valid until 'x'", "create role a login password # valid until 'x'"),
            ("LINE 1: ALTER ROLE a PASSWORD E'a\\'b...\n ^", "LINE 1: ALTER ROLE a PASSWORD #\n ^"),
            ("prompt='Enter password ' password='s3'", "prompt='Enter password #"),
            ("PASSWORD $p$a'b$p$ LOGIN", "PASSWORD # LOGIN"),
            ("password authentication failed for 'a'", "password authentication failed for 'a'"),
            ("radiussecrets=a,b", "radiussecrets=#"),
            (
                "TOKEN=a AWS_SECRET_ACCESS_KEY='b c' wal-g wal-fetch %f",
                "TOKEN=# AWS_SECRET_ACCESS_KEY=# wal-g wal-fetch %f",
            ),
            ("x --repo1-cipher-pass=a --api-token b -v", "x --repo1-cipher-pass=# --api-token # -v"),
            (
                "curl -H 'Authorization: Bearer a' https://u:p@q@h:1/x",
                "curl -H 'Authorization: Bearer #' https://u:#@h:1/x",
            ),
            (
                "password_encryption=md5 passfile=/p http://h:1/a@b",
                "password_encryption=md5 passfile=/p http://h:1/a@b",
            ),
        ] {
            assert_eq!(mask(text), masked.replace('#', MASK));
            assert_eq!((is_masked("", text), is_masked("", &mask(text))), (false, masked.contains('#')), "{text}");
        }
    }

    #[test]
    fn commands_are_hidden_entirely() {
        assert_eq!(shown("archive_command", "sshpass -p a scp %p h:"), MASK);
        assert_eq!(shown("archive_command", ""), "");
        assert_eq!(shown("password_encryption", "md5"), "md5");
        assert_eq!(shown("ssl_key_file", "/k"), "/k");
    }
}
