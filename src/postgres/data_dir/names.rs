//! The exact forms of the names that PostgreSQL gives its files. An entry with any other name is the operator's.

/// The agent creates the last three.
const IN_WAL_DIRECTORY: [&str; 7] = [
    "archive_status",
    "summaries",
    "RECOVERYXLOG",
    "RECOVERYHISTORY",
    "patroni.interrupted",
    "patroni.restore",
    "xlogtemp.patroni",
];

fn is_hex(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

pub(crate) fn is_segment(name: &str) -> bool {
    is_hex(name, 24)
}

/// Whether PostgreSQL or the agent has created this entry of the WAL directory.
pub(crate) fn is_wal(name: &str) -> bool {
    if IN_WAL_DIRECTORY.contains(&name) {
        return true;
    }
    match name.split('.').collect::<Vec<_>>().as_slice() {
        [segment] | [segment, "partial"] => is_segment(segment),
        [segment, offset, "backup"] => is_segment(segment) && is_hex(offset, 8),
        [timeline, "history"] | [timeline, "history", "tmp"] => is_hex(timeline, 8),
        ["xlogtemp", pid] | ["patroni", "restore", pid, "tmp"] => is_number(pid),
        _ => false,
    }
}

/// Whether PostgreSQL has created this entry of `archive_status`.
pub(crate) fn is_archive_status(name: &str) -> bool {
    matches!(name.rsplit_once('.'), Some((file, "ready" | "done")) if is_wal(file))
}

/// Whether this is the directory of a major version, as `PG_VERSION` spells it, in a tablespace.
pub(crate) fn is_tablespace_of(major: &str, name: &str) -> bool {
    name.strip_prefix(&format!("PG_{major}_")).is_some_and(is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_similar_name_is_the_operator_s() {
        let full = |name: &str| name.replace("SEGMENT", "0000000100000000000000AB");
        for name in ["SEGMENT", "SEGMENT.partial", "SEGMENT.00000028.backup", "0000000A.history", "xlogtemp.7"] {
            assert!(is_wal(&full(name)), "{name}");
        }
        for name in ["SEGMENT.backup", "archive_status.old", "summaries.txt", "RECOVERY_NOTES", "commands.history"] {
            assert!(!is_wal(&full(name)), "{name}");
        }
        assert!(is_archive_status(&full("SEGMENT.ready")) && !is_archive_status("backup.done"));
    }
}
