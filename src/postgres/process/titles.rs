//! Recognizes the server's processes by their titles.

use regex_lite::Regex;
use std::sync::LazyLock;

/// Titles of server processes that have no connection, from 9.3 to 19.
const BACKGROUND: &str = "^postgres:( .*:)? ((archiver|startup|autovacuum launcher|autovacuum worker|checkpointer|\
    logger|stats collector|wal receiver|wal writer|writer)( process  )?|walreceiver|\
    walwriter|background writer|logical replication launcher|logical replication worker for subscription|\
    logical replication tablesync worker for subscription|\
    logical replication parallel apply worker for subscription|\
    logical replication apply worker for subscription|slotsync worker|walsummarizer|io worker|syslogger|\
    datachecksums launcher|datachecksums worker|bgworker:)( |$)";
const SENDER: &str = "^postgres:( .*:)? (wal sender process|walsender)( |$)";
const CLIENT_ADDRESS: &str = r" (\[local\]|\S+\([0-9]+\))( |$)";

/// The title of a session begins with its user, who can have the name of a background process.
pub(super) fn is_client(title: &str) -> bool {
    static PATTERNS: LazyLock<[Option<Regex>; 3]> =
        LazyLock::new(|| [BACKGROUND, SENDER, CLIENT_ADDRESS].map(|it| Regex::new(it).ok()));
    let [is_background, is_sender, has_address] =
        PATTERNS.each_ref().map(|pattern| pattern.as_ref().is_some_and(|it| it.is_match(title)));
    !title.is_empty() && !is_sender && (has_address || !is_background)
}

/// Any child of a postmaster.
pub(super) fn is_server_process(title: &str) -> bool {
    title.starts_with("postgres: ")
}

pub(in crate::postgres) fn is_sender(title: &str) -> bool {
    title.contains(": walsender ") || title.contains(": wal sender process ")
}

pub(in crate::postgres) fn is_receiver(title: &str) -> bool {
    title.contains(": walreceiver") || title.contains(": wal receiver process")
}

pub(in crate::postgres) fn is_checkpointer(title: &str) -> bool {
    title.trim_end().trim_end_matches(" process").ends_with(": checkpointer")
        || title.contains(": checkpointer performing")
}

pub(in crate::postgres) fn is_archiver(title: &str) -> bool {
    title.contains(": archiver ") || title.ends_with(": archiver")
}

/// The session of a user named `startup` has a similar title.
pub(in crate::postgres) fn is_startup(title: &str) -> bool {
    let mut words = title.rsplit(": ").next().unwrap_or_default().split_whitespace();
    words.next() == Some("startup") && matches!(words.next(), None | Some("process" | "recovering" | "waiting"))
}

/// The segment that the startup process is looking for.
pub(in crate::postgres) fn awaited_segment(title: &str) -> Option<&str> {
    Some(title.split_once("waiting for ")?.1.trim())
}

/// The segment that the startup process is replaying.
#[must_use]
pub fn replayed_segment(title: &str) -> Option<&str> {
    Some(title.split_once("recovering ")?.1.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn titles_tell_clients_from_the_rest() {
        for title in [
            "postgres: batman: checkpointer ",
            "postgres: checkpointer",
            "postgres: batman: logger ",
            "postgres: batman: walsender replicator 127.0.0.1(5000) streaming 0/3000060",
            "postgres: wal sender process replicator 127.0.0.1(5000) streaming",
            "postgres: a: b: startup recovering 000000010000000000000003",
            "postgres: archiver process   last was 1",
        ] {
            assert!(!is_client(title), "{title}");
        }
        for title in [
            "postgres: batman: postgres postgres [local] idle",
            "postgres: app db 10.0.0.1(1) SELECT",
            "postgres: batman: writer app ::1(5000) COMMIT",
            "postgres: logger app [local] idle",
            "postgres: background writer db.example(5000) INSERT",
            "x",
        ] {
            assert!(is_client(title), "{title}");
        }
    }
}
