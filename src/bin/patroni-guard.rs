//! The guard binary. It contains only the guard, so that all of it can be locked in memory.

use patroni::fencing::guard::{self, GUARD_COMMAND};
use std::process::ExitCode;

fn main() -> ExitCode {
    let mut words = std::env::args_os().skip(1);
    let done = if words.next().is_some_and(|word| word == GUARD_COMMAND) {
        guard::run(words)
    } else {
        Err(std::io::Error::other("this program is started by patroni to guard a primary; do not run it directly"))
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("patroni-guard: {error}");
            ExitCode::FAILURE
        }
    }
}
