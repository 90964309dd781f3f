//! Prompts for a password without echo.

use crate::sys::terminal::{hidden_answer, obey_interrupts};
use std::fs::File;
use std::io;

/// Prompts on the terminal or, without one, reads a line from standard input. An empty line is an empty password.
///
/// # Errors
/// End of input, or a read error.
pub(super) fn ask(prompt: &str) -> io::Result<String> {
    let ended = || io::Error::new(io::ErrorKind::UnexpectedEof, "no password was given");
    if let Ok(terminal) = File::options().read(true).write(true).open("/dev/tty") {
        obey_interrupts();
        return hidden_answer(terminal, prompt)
            .map_err(|error| if error.kind() == io::ErrorKind::UnexpectedEof { ended() } else { error });
    }
    eprint!("{prompt}");
    let mut password = String::new();
    match io::stdin().read_line(&mut password)? {
        0 => Err(ended()),
        _ => Ok(password.trim_end_matches(['\n', '\r']).to_owned()),
    }
}
