//! Terminal handling for the command-line tools: hidden input, and Ctrl-C, which prints "Aborted!", restores the
//! terminal and exits with code 1.

use parking_lot::Mutex;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The maximum wait for the signal handler to be installed.
const REGISTRATION: Duration = Duration::from_secs(1);

/// The number of running programs (editor, pager) that own the terminal and handle Ctrl-C themselves.
static FOREIGN: AtomicUsize = AtomicUsize::new(0);
/// The terminal whose echo is off, and its previous settings.
static ECHO_OFF: Mutex<Option<(File, Termios)>> = Mutex::new(None);

/// Prompts for one line with echo off. Call [`obey_interrupts`] first, or Ctrl-C leaves echo off.
///
/// # Errors
/// The input has ended (`UnexpectedEof`), or the file is not a terminal.
pub fn hidden_answer(mut terminal: File, prompt_text: &str) -> io::Result<String> {
    let before = tcgetattr(&terminal)?;
    let mut no_echo = before.clone();
    no_echo.local_modes.remove(LocalModes::ECHO);
    echo_is_off(terminal.try_clone()?, before);
    let mut line = String::new();
    let read = tcsetattr(&terminal, OptionalActions::Flush, &no_echo)
        .map_err(io::Error::from)
        .and_then(|()| write!(terminal, "{prompt_text}"))
        .and_then(|()| BufReader::new(&terminal).read_line(&mut line));
    restore_echo();
    // The newline was not echoed either.
    writeln!(terminal).ok();
    match read? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line.trim_end_matches(['\n', '\r']).to_owned()),
    }
}

/// Starts a thread that handles Ctrl-C. If that fails, the signal simply kills the process.
pub fn obey_interrupts() {
    let (ready, waiting) = channel();
    let started = std::thread::Builder::new().name("interrupt".to_owned()).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        if let Ok(runtime) = runtime {
            runtime.block_on(obey(ready));
        }
    });
    match started {
        // Until the handler is installed, Ctrl-C at a prompt would kill the process.
        Ok(_) => drop(waiting.recv_timeout(REGISTRATION)),
        Err(error) => tracing::debug!("cannot create the thread for Ctrl-C: {error}"),
    }
}

async fn obey(ready: Sender<()>) {
    let Ok(mut interrupts) = signal(SignalKind::interrupt()) else { return };
    ready.send(()).ok();
    while interrupts.recv().await.is_some() {
        if FOREIGN.load(Ordering::SeqCst) == 0 {
            restore_echo();
            // A failure to write to standard error cannot be reported.
            writeln!(std::io::stderr(), "\nAborted!").ok();
            std::process::exit(1);
        }
    }
}

/// While it exists, Ctrl-C is left to another program.
pub struct Foreign(());

impl Foreign {
    #[must_use]
    pub fn program() -> Self {
        FOREIGN.fetch_add(1, Ordering::SeqCst);
        Self(())
    }
}

impl Drop for Foreign {
    fn drop(&mut self) {
        FOREIGN.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Saves the terminal settings for [`restore_echo`].
fn echo_is_off(terminal: File, before: Termios) {
    *ECHO_OFF.lock() = Some((terminal, before));
}

/// Restores the settings that [`echo_is_off`] saved, if any.
fn restore_echo() {
    if let Some((terminal, before)) = ECHO_OFF.lock().take()
        && let Err(error) = tcsetattr(&terminal, OptionalActions::Flush, &before)
    {
        tracing::debug!("failed to restore the terminal's echo: {error}");
    }
}
