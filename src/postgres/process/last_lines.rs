//! Repeats the end of a failed program's output at level ERROR, because a higher `log.level` than INFO hides the rest.

use crate::types::secrets;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

const LINES: usize = 10;
const LONGEST_LINE: usize = 1000;

/// Shared with the reader of a pipe, which does not finish while a leftover process keeps that pipe open.
#[derive(Clone, Default)]
pub(super) struct LastLines(Arc<Mutex<VecDeque<String>>>);

impl LastLines {
    pub(super) fn push(&self, line: &str) {
        let mut lines = self.0.lock();
        if lines.len() == LINES {
            lines.pop_front();
        }
        lines.push_back(line.to_owned());
    }

    pub(super) fn text(&self) -> String {
        self.0.lock().make_contiguous().join("\n")
    }
}

pub fn log_failure(program: &str, stdout: &str, stderr: &str) {
    for line in reason(stdout, stderr) {
        tracing::error!("{program}: {line}");
    }
}

/// Some programs, such as pgBackRest, print their errors on standard output.
fn reason(stdout: &str, stderr: &str) -> Vec<String> {
    let output = if stderr.trim().is_empty() { stdout } else { stderr };
    let last: Vec<&str> = output.lines().rev().filter(|line| !line.trim().is_empty()).take(LINES).collect();
    // A secret that is cut may no longer be recognized, so it is masked first.
    last.into_iter().rev().map(|line| secrets::mask(line).chars().take(LONGEST_LINE).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_short_and_has_no_secrets() {
        assert_eq!(reason("out", "a\n\nb\n"), ["a", "b"]);
        assert_eq!(reason("out", "\n"), ["out"]);
        assert_eq!(reason("", &format!("first\n{}", "x\n".repeat(LINES))), ["x"; LINES]);
        let long = reason("", &format!("https://u:{0}@h/{0}", "p".repeat(LONGEST_LINE))).concat();
        assert!(long.starts_with("https://u:********@h/") && long.len() == LONGEST_LINE, "{long}");
    }
}
