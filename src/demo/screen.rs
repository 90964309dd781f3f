//! The demo's output: permanent lines, followed by a live area that is redrawn in place.

use super::scene::Hint;
use rustix::termios::tcgetwinsize;
use std::io::{self, IsTerminal, Write};

pub struct Screen {
    out: Box<dyn Write>,
    kind: Kind,
    /// The current content of the live area.
    live: String,
    /// The last output, when it is not redrawn in place.
    outline: String,
    hints: Vec<Hint>,
    stage: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Redraws in place.
    Terminal,
    /// Prints a new table for each change.
    Log,
    /// Prints only messages, because standard output is reserved for JSON.
    Messages,
}

/// The height of a terminal that does not report its size.
const DEFAULT_HEIGHT: u16 = 24;
const WIDTH: usize = 80;

impl Screen {
    /// Writes to standard output, or with `json` only messages to standard error.
    #[must_use]
    pub fn new(json: bool) -> Self {
        let (out, kind): (Box<dyn Write>, _) = match json {
            true => (Box::new(io::stderr()), Kind::Messages),
            false if io::stdout().is_terminal() => (Box::new(io::stdout()), Kind::Terminal),
            false => (Box::new(io::stdout()), Kind::Log),
        };
        Self::on(out, kind)
    }

    fn on(out: Box<dyn Write>, kind: Kind) -> Self {
        Self { out, kind, live: String::new(), outline: String::new(), hints: Vec::new(), stage: None }
    }

    /// Prints permanent lines above the live area.
    ///
    /// # Errors
    /// The output is closed.
    pub fn say(&mut self, text: &str) -> io::Result<()> {
        let live = std::mem::take(&mut self.live);
        self.erase(&live)?;
        writeln!(self.out, "{text}")?;
        self.draw(live)
    }

    /// Shows the startup stage, the member table and the hints. A log gets the table only when `outline` changes.
    ///
    /// # Errors
    /// The output is closed.
    pub fn show(&mut self, stage: Option<String>, table: &str, outline: &str, hints: &[Hint]) -> io::Result<()> {
        if self.kind != Kind::Terminal {
            if let Some(text) = stage.as_ref().filter(|_| stage != self.stage) {
                writeln!(self.out, "{text}")?;
            }
            if self.kind == Kind::Log && stage.is_none() && outline != self.outline {
                write!(self.out, "{table}")?;
                outline.clone_into(&mut self.outline);
                if hints != self.hints {
                    write!(self.out, "{}", listed(hints))?;
                    hints.clone_into(&mut self.hints);
                }
            }
            self.stage = stage;
            return self.out.flush();
        }
        let stage = stage.map(|text| format!("{text} ...\n")).unwrap_or_default();
        let content = format!("{table}{stage}{}", listed(hints));
        // Leave one line for the cursor: lines that scroll off the top cannot be redrawn.
        let height = tcgetwinsize(io::stdout()).map_or(DEFAULT_HEIGHT, |size| size.ws_row);
        let height = usize::from(if height == 0 { DEFAULT_HEIGHT } else { height }).saturating_sub(1);
        let live = content.split_inclusive('\n').take(height).collect();
        if live == self.live {
            return Ok(());
        }
        let before = std::mem::take(&mut self.live);
        self.erase(&before)?;
        self.draw(live)
    }

    /// Erases the live area. The cursor is below it.
    fn erase(&mut self, live: &str) -> io::Result<()> {
        match live.lines().count() {
            0 => Ok(()),
            lines => write!(self.out, "\x1b[{lines}A\r\x1b[J"),
        }
    }

    /// Long lines are truncated instead of wrapped, so that the line count is known.
    fn draw(&mut self, live: String) -> io::Result<()> {
        if !live.is_empty() {
            write!(self.out, "\x1b[?7l{live}\x1b[?7h")?;
        }
        self.live = live;
        self.out.flush()
    }

    /// Makes the live area permanent. Further output follows it.
    pub fn close(&mut self) {
        self.live.clear();
    }
}

/// Breaks the text between words, so that no line is cut off. `mark` continues a line of a command.
fn wrapped(text: &str, indent: usize, mark: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ').filter(|_| !text.is_empty()) {
        match lines.last_mut().filter(|line| indent + line.len() + 1 + word.len() + mark.len() < WIDTH) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(word.to_owned()),
        }
    }
    let margin = " ".repeat(indent);
    if lines.is_empty() { String::new() } else { format!("{margin}{}\n", lines.join(&format!("{mark}\n{margin}"))) }
}

fn listed(hints: &[Hint]) -> String {
    let mut text = String::new();
    for Hint { command, then } in hints {
        text += &wrapped(command, 2, " \\");
        text += &wrapped(then, if command.is_empty() { 2 } else { 6 }, "");
    }
    if text.is_empty() { text } else { format!("Try in another terminal:\n{text}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Mutex};

    #[derive(Clone, Default)]
    struct Paper(Arc<Mutex<Vec<u8>>>);

    impl Write for Paper {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Paper {
        fn taken(&self) -> String {
            String::from_utf8(std::mem::take(&mut self.0.lock().unwrap())).unwrap()
        }
    }

    fn hints() -> Vec<Hint> {
        vec![Hint { command: "kill 1".into(), then: "it ends".into() }]
    }

    const SHOWN: &str = "Try in another terminal:\n  kill 1\n      it ends\n";

    #[test]
    fn long_hints_are_wrapped_and_their_commands_can_still_be_pasted() {
        let (command, then) = (format!("ctl {}", "--option ".repeat(12).trim()), "a word ".repeat(30));
        let text = listed(&[Hint { command: command.clone(), then }]);
        assert!(text.lines().all(|line| line.len() < WIDTH), "{text}");
        assert!(text.replace("\\\n  ", "").contains(&command), "{text}");
    }

    #[test]
    fn a_log_gets_each_change_once() {
        let paper = Paper::default();
        let mut screen = Screen::on(Box::new(paper.clone()), Kind::Log);
        screen.show(Some("Starting".into()), "a\n", "a\n", &[]).unwrap();
        screen.show(Some("Starting".into()), "b\n", "b\n", &[]).unwrap();
        assert_eq!(paper.taken(), "Starting\n");
        screen.show(None, "b\n", "b\n", &hints()).unwrap();
        screen.show(None, "b\n", "b\n", &hints()).unwrap();
        assert_eq!(paper.taken(), format!("b\n{SHOWN}"));
        screen.show(None, "c\n", "c\n", &hints()).unwrap();
        assert_eq!(paper.taken(), "c\n");
    }

    #[test]
    fn beside_json_there_are_messages_alone() {
        let paper = Paper::default();
        let mut screen = Screen::on(Box::new(paper.clone()), Kind::Messages);
        screen.show(Some("Starting".into()), "a\n", "a\n", &[]).unwrap();
        screen.show(None, "b\n", "b\n", &hints()).unwrap();
        screen.say("news").unwrap();
        assert_eq!(paper.taken(), "Starting\nnews\n");
    }

    #[test]
    fn a_terminal_is_redrawn_below_the_messages() {
        let paper = Paper::default();
        let mut screen = Screen::on(Box::new(paper.clone()), Kind::Terminal);
        let drawn = |lines: &str| format!("\x1b[?7l{lines}\x1b[?7h");
        screen.show(Some("Starting".into()), "a\n", "a\n", &[]).unwrap();
        assert_eq!(paper.taken(), drawn("a\nStarting ...\n"));
        screen.show(Some("Starting".into()), "a\n", "a\n", &[]).unwrap();
        assert_eq!(paper.taken(), "");
        let now = drawn(&format!("b\n{SHOWN}"));
        screen.show(None, "b\n", "b\n", &hints()).unwrap();
        assert_eq!(paper.taken(), format!("\x1b[2A\r\x1b[J{now}"));
        screen.say("news").unwrap();
        assert_eq!(paper.taken(), format!("\x1b[4A\r\x1b[Jnews\n{now}"));
        screen.close();
        screen.say("end").unwrap();
        assert_eq!(paper.taken(), "end\n");
    }
}
