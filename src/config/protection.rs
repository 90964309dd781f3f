//! Security settings. If one cannot take effect, the agent does not start and a reload keeps the previous settings.

use super::keys::{self, State};
use super::known::{self, Unknown};
use super::python;
use super::reader::Section;
use serde_json::{Map, Value};

/// libpq options with enumerated values.
const WORDS: [(&str, &[&str]); 3] = [
    ("sslmode", &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"]),
    ("channel_binding", &["disable", "prefer", "require"]),
    ("gssencmode", &["disable", "prefer", "require"]),
];

/// Records the problems in the agent's sections.
pub(super) fn check(root: &Section<'_>) {
    restapi(&root.section("restapi"));
    let users = root.section("postgresql").section("authentication");
    for user in ["superuser", "replication", "rewind"] {
        let user = users.section(user);
        for (key, words) in WORDS {
            if let Some(word) = user.text(key).filter(|word| !words.contains(&word.as_str())) {
                user.problem(key, &format!("'{word}' is not one of {}", words.join(", ")));
            }
        }
    }
}

fn restapi(section: &Section<'_>) {
    if section.text("certfile").is_none() {
        let verify = section.text("verify_client").filter(|mode| !mode.eq_ignore_ascii_case("none"));
        for (key, given) in
            [("verify_client", verify), ("keyfile", section.text("keyfile")), ("ciphers", section.text("ciphers"))]
        {
            if given.is_some() {
                section.problem(key, "has no effect, because TLS is off without restapi.certfile");
            }
        }
    }
    let login = section.section("authentication");
    if login.raw("password").is_some_and(|password| password == "") {
        login.problem("password", "must not be empty");
    }
    let is_blank = |text: &str| text.split(',').all(|entry| entry.trim().is_empty());
    let text = section.raw("allowlist").and_then(Value::as_str);
    let names_nobody = section.is_blank("allowlist") || text.is_some_and(is_blank);
    if names_nobody && !section.flag("allowlist_include_members") {
        // As in Patroni, an empty list means no allowlist.
        section.warn("restapi.allowlist is empty, so all clients are allowed".to_owned());
    }
}

/// Unknown local keys that have a value and resemble a security key that is not set.
pub(super) fn misspelt(local: &Map<String, Value>) -> Vec<Unknown> {
    known::unknown(local).into_iter().filter(|key| is_misspelt(key, local)).collect()
}

/// The error message for a key from [`misspelt`].
pub(super) fn refusal(key: &Unknown) -> String {
    let (path, meant) = (key.path.join("."), key.meant.unwrap_or_default());
    format!("unknown key {path} looks like the security setting {meant}, which is not set: correct or remove it")
}

fn is_misspelt(unknown: &Unknown, local: &Map<String, Value>) -> bool {
    let (Some(meant), Some((key, section))) = (unknown.meant, unknown.path.split_last()) else { return false };
    let Some(map) = section.iter().try_fold(local, |map, key| map.get(key)?.as_object()) else { return false };
    let value = |key: &str| map.get(key).is_some_and(python::truth);
    let default = keys::default(&format!("{}.{meant}", section.join(".")));
    let is_tls_file = known::TLS_FILES.iter().any(|names| names.contains(&meant));
    let changes_nothing = map.get(key) == Some(&default) || is_tls_file && chooses_transport(map);
    protects(section, meant) && value(key) && !value(meant) && !changes_nothing
}

/// Whether a DCS section turns TLS on or off explicitly. A missing TLS file then does not disable TLS.
fn chooses_transport(section: &Map<String, Value>) -> bool {
    let has = |key: &str| section.get(key).is_some_and(|value| !value.is_null());
    let has_scheme = |key: &str| section.get(key).is_some_and(|value| python::text(value).contains("://"));
    ["protocol", "scheme", "use_ssl", "srv"].into_iter().any(has)
        || ["url", "proxy", "host", "hosts"].into_iter().any(has_scheme)
}

/// Whether a key is a security setting of this member.
fn protects(section: &[String], key: &str) -> bool {
    let section = section.join(".");
    let path = if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") };
    let (root, _) = path.split_once('.').unwrap_or((&path, ""));
    let is_in_force = root != "bootstrap" && keys::find(root).is_some_and(|row| row.state == State::Obeyed);
    // Without a `rewind` user, pg_rewind uses the superuser.
    is_in_force && section != "postgresql.authentication.rewind" && keys::find(&path).is_some_and(|row| row.protects)
}
