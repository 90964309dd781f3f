//! The proof that a stopping server can never commit again, before it has written its shutdown checkpoint.

use crate::cluster::{Postmaster, SenderProcess};
use crate::sys::{self, ProcessStat};
use std::path::Path;
use std::sync::LazyLock;

/// The titles of the processes, other than WAL senders, that outlast the sessions and workers of a fast stop. They are
/// matched to their end, because the title of a session begins with the name of its user.
static AUXILIARY: LazyLock<Option<regex_lite::Regex>> = LazyLock::new(|| {
    regex_lite::Regex::new(
        "^postgres:( [^:]*:)? ((checkpointer|logger|syslogger|stats collector)( process)?|io worker( [0-9]+)?|\
         checkpointer performing shutdown checkpoint|\
         archiver( process)?( +(archiving|last was|failed on) [0-9A-F]{8}[^ ]*)?) *$",
    )
    .ok()
});

/// Whether the postmaster has begun to stop, and only `senders` and auxiliary processes are left. This holds only
/// after a request for a fast stop. A login that is being refused makes the result `false` for a moment.
#[must_use]
pub fn writes_have_ended(data_dir: &Path, postmaster: Postmaster, senders: &[SenderProcess]) -> bool {
    let is_harmless = |child: &ProcessStat| {
        let process = SenderProcess { pid: child.pid, start_ticks: child.start_ticks };
        senders.contains(&process) || sys::command_line(child.pid).is_some_and(|title| is_auxiliary(&title))
    };
    // In this order, no session can begin unseen. The children of a dead postmaster would not be listed.
    is_stopping(data_dir, postmaster)
        && sys::children_of(postmaster.pid).iter().all(is_harmless)
        && sys::stat(postmaster.pid).is_some_and(|it| !it.ended && it.start_ticks == postmaster.start_ticks)
}

/// The eighth line of `postmaster.pid` is the status, since PostgreSQL 10.
fn is_stopping(data_dir: &Path, postmaster: Postmaster) -> bool {
    let Ok(bytes) = std::fs::read(data_dir.join("postmaster.pid")) else { return false };
    let text = String::from_utf8_lossy(&bytes);
    let line = |number| text.lines().nth(number).map(str::trim);
    line(0) == Some(&postmaster.pid.to_string()) && line(7) == Some("stopping")
}

fn is_auxiliary(title: &str) -> bool {
    AUXILIARY.as_ref().is_some_and(|titles| titles.is_match(title))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_processes_that_cannot_commit_are_auxiliary() {
        for title in [
            "checkpointer ",
            "checkpointer process   ",
            "checkpointer performing shutdown checkpoint",
            "archiver ",
            "archiver last was 000000010000000000000003.00000028.backup",
            "archiver process   archiving 00000002.history",
            "logger ",
            "stats collector ",
            "io worker 2",
        ] {
            for prefix in ["postgres: ", "postgres: 15/main: "] {
                assert!(is_auxiliary(&format!("{prefix}{title}")), "{prefix}{title}");
            }
        }
        for title in [
            "app shop 10.0.0.1(4711) COMMIT",
            "archiver shop [local] idle",
            "logger checkpointer ::1(4711) INSERT",
            "logical replication apply worker for subscription 16400 ",
            "pg_cron launcher ",
            "bgworker: logger",
            "autovacuum worker shop",
            "startup recovering 000000010000000000000003",
            "walsender app shop [local] INSERT",
        ] {
            assert!(!is_auxiliary(&format!("postgres: prod: {title}")), "{title}");
        }
        assert!(!is_auxiliary("/usr/lib/postgresql/15/bin/postgres") && !is_auxiliary(""));
    }

    #[test]
    fn the_proof_needs_a_stopping_postmaster_without_other_children() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = std::process::Command::new("sh");
        let mut parent = command.args(["-c", "cat; true"]).stdin(std::process::Stdio::piped()).spawn().unwrap();
        let process = sys::stat(parent.id().cast_signed()).unwrap();
        let postmaster = Postmaster { pid: process.pid, start_ticks: process.start_ticks };
        let child = std::iter::repeat_with(|| sys::children_of(process.pid).pop()).flatten().next().unwrap();
        let sender = [SenderProcess { pid: child.pid, start_ticks: child.start_ticks }];
        let proves = |status: &str, senders| {
            let text = format!("{}\n/data\n1\n5432\n/tmp\n*\n 1 2\n{status}\n", process.pid);
            std::fs::write(dir.path().join("postmaster.pid"), text).unwrap();
            writes_have_ended(dir.path(), postmaster, senders)
        };
        assert!(proves("stopping", &sender));
        assert!(!proves("ready   ", &sender) && !proves("stopping", &[]));
        parent.wait().unwrap();
        assert!(!proves("stopping", &sender));
    }
}
