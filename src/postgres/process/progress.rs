//! Parses the `--progress` output of pg_basebackup and pg_rewind.

use crate::reports::{Progress, Work};
use std::sync::Arc;
use tokio::sync::watch;

/// Publishes the current progress; `None` if no operation is running.
pub type ProgressBoard = Arc<watch::Sender<Option<Progress>>>;

/// Reads one command's output. Clears the board when it is dropped.
#[derive(Debug)]
pub struct ProgressReader {
    board: ProgressBoard,
    work: Work,
}

impl ProgressReader {
    #[must_use]
    pub fn new(board: &ProgressBoard, work: Work) -> Self {
        board.send_replace(Some(Progress { work, bytes: 0, total_bytes: None }));
        Self { board: Arc::clone(board), work }
    }

    /// Processes a line of output. Returns whether it was a progress line.
    pub fn take(&self, line: &str) -> bool {
        let Some((bytes, total)) = parse(line) else { return false };
        self.set(bytes, total);
        true
    }

    pub fn set(&self, bytes: u64, total: u64) {
        self.board.send_replace(Some(Progress { work: self.work, bytes, total_bytes: Some(total) }));
    }
}

impl Drop for ProgressReader {
    fn drop(&mut self) {
        self.board.send_replace(None);
    }
}

/// Parses `12345/67890 kB (18%), 0/1 tablespace` or `12345/67890 kB (18%) copied`, in any locale. Returns (bytes done,
/// total bytes).
fn parse(line: &str) -> Option<(u64, u64)> {
    let (done, rest) = line.trim().split_once('/')?;
    let end = rest.find(|c: char| !c.is_ascii_digit())?;
    let (total, rest) = rest.split_at_checked(end)?;
    let (unit, rest) = rest.split_once('(')?;
    let (percent, _) = rest.split_once('%')?;
    let one_word = !unit.trim().is_empty() && !unit.trim().contains(' ');
    if !one_word || percent.trim().parse::<u8>().is_err() {
        return None;
    }
    let bytes = |text: &str| text.parse::<u64>().ok()?.checked_mul(1024);
    Some((bytes(done)?, bytes(total)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_both_programs_are_read_and_no_others() {
        for (line, wanted) in [
            ("  23040/46080 kB (50%), 0/1 tablespace", Some((23040 * 1024, 46080 * 1024))),
            ("46080/46080 kB (100%), 1/1 tablespace\n", Some((46080 * 1024, 46080 * 1024))),
            ("    0/66 kB (0%), 0/1 tablespace (/data/base/1/2)", Some((0, 66 * 1024))),
            (" 512/1024 kB (50%) copied", Some((512 * 1024, 1024 * 1024))),
            ("512/1024 Ko (50 %), 0/1 espace logique de tables", Some((512 * 1024, 1024 * 1024))),
            ("pg_rewind: servers diverged at WAL location 0/3000000 on timeline 1", None),
            ("could not open file \"pg_wal/000\": 1/2 (3%)", None),
            ("1/2 of all files (3%)", None),
            ("1/2 kB", None),
            ("99999999999999999999/1 kB (1%)", None),
            ("", None),
        ] {
            assert_eq!(parse(line), wanted, "{line}");
        }
    }

    #[test]
    fn the_board_is_wiped_at_the_end() {
        let board: ProgressBoard = Arc::new(watch::channel(None).0);
        let reader = ProgressReader::new(&board, Work::Rewind);
        assert_eq!(board.borrow().and_then(|p| p.percent()), None);
        assert!(reader.take("1/4 kB (25%) copied") && !reader.take("done"));
        assert_eq!(board.borrow().and_then(|p| p.percent()), Some(25));
        drop(reader);
        assert!(board.borrow().is_none());
    }

    proptest::proptest! {
        #[test]
        fn no_line_breaks_the_reader(line: String) {
            let _ = parse(&line);
        }
    }
}
