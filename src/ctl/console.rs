//! Output and prompts.

use super::CtlError;
use super::output::ReportFormat;
use crate::config::{decode, read_text};
use crate::sys::terminal::hidden_answer;
use std::io::{BufRead, IsTerminal, Write};

/// The input and output streams of a command.
pub struct Console {
    input: Box<dyn BufRead>,
    output: Box<dyn Write>,
    error: Box<dyn Write>,
    terminal: bool,
    /// `--strict`.
    pub is_strict: bool,
    /// Standard output is reserved for [`Self::result`].
    is_json: bool,
    has_failed: bool,
    is_closed: bool,
}

impl Console {
    /// Standard input, output and error.
    #[must_use]
    pub fn standard() -> Self {
        Self {
            input: Box::new(std::io::BufReader::new(std::io::stdin())),
            output: Box::new(std::io::stdout()),
            error: Box::new(std::io::stderr()),
            terminal: std::io::stdout().is_terminal(),
            is_strict: false,
            is_json: false,
            has_failed: false,
            is_closed: false,
        }
    }

    /// A console with predefined answers and captured output.
    #[cfg(test)]
    pub fn scripted(answers: &'static str, output: impl Write + 'static, error: impl Write + 'static) -> Self {
        Self {
            input: Box::new(answers.as_bytes()),
            output: Box::new(output),
            error: Box::new(error),
            terminal: false,
            is_strict: false,
            is_json: false,
            has_failed: false,
            is_closed: false,
        }
    }

    #[must_use]
    pub fn is_terminal(&self) -> bool {
        self.terminal
    }

    pub fn line(&mut self, text: &str) {
        self.write(&format!("{text}\n"));
    }

    /// With JSON, all text and prompts go to standard error from here on.
    pub fn set_format(&mut self, format: ReportFormat) {
        self.is_json = format == ReportFormat::Json;
    }

    /// Prints the command's result if its format is JSON.
    pub fn result(&mut self, result: &serde_json::Value) {
        self.document(&(crate::cluster::json_text(result) + "\n"));
    }

    /// Prints the command's result if standard output is reserved for it.
    pub fn document(&mut self, text: &str) {
        if std::mem::take(&mut self.is_json) {
            self.write(text);
            self.is_json = true;
        }
    }

    /// Prints the command's result in its format.
    pub fn report(&mut self, text: &str, result: &serde_json::Value) {
        if self.is_json { self.result(result) } else { self.write(text) }
    }

    /// Prints why an action was refused or has failed.
    pub fn failure(&mut self, text: &str) {
        self.line(text);
        self.fail();
    }

    /// Records that an action was not carried out. As in Patroni, the exit code is still 0, except with `--strict`.
    pub fn fail(&mut self) {
        self.has_failed = true;
    }

    /// # Errors
    /// An action has failed, and `--strict` is set.
    pub fn verdict(&self) -> Result<(), CtlError> {
        if self.is_strict && self.has_failed { Err(CtlError::Verdict(1)) } else { Ok(()) }
    }

    /// Prints without adding a newline. A closed pipe (`patronictl list | head`) is not an error.
    pub fn write(&mut self, text: &str) {
        let output = if self.is_json { &mut self.error } else { &mut self.output };
        let written = output.write_all(text.as_bytes()).and_then(|()| output.flush());
        if let Err(error) = written {
            self.is_closed |= error.kind() == std::io::ErrorKind::BrokenPipe;
            tracing::debug!("output: {error}");
        }
    }

    /// Whether the reader of the output has gone.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Prints a line to standard error.
    pub fn complain(&mut self, text: &str) {
        if let Err(error) = writeln!(self.error, "{text}") {
            tracing::debug!("error output: {error}");
        }
    }

    /// Prompts for a string. An empty answer gives `default` or, without one, repeats the prompt.
    ///
    /// # Errors
    /// End of input.
    pub fn prompt(&mut self, prompt_text: &str, default: Option<&str>) -> Result<String, CtlError> {
        let shown = default.map_or_else(|| format!("{prompt_text}: "), |d| format!("{prompt_text} [{d}]: "));
        loop {
            self.write(&shown);
            let answer = self.answer()?;
            match (answer.is_empty(), default) {
                (false, _) => return Ok(answer),
                (true, Some(default)) => return Ok(default.to_owned()),
                (true, None) => {}
            }
        }
    }

    /// Prompts until the answer is a number.
    ///
    /// # Errors
    /// End of input.
    pub fn prompt_number(&mut self, prompt_text: &str) -> Result<u32, CtlError> {
        loop {
            let answer = self.prompt(prompt_text, None)?;
            match answer.trim().parse() {
                Ok(number) => return Ok(number),
                Err(_) => self.line(&format!("Error: '{answer}' is not a valid integer.")),
            }
        }
    }

    /// Prompts for yes or no. An empty answer is no.
    ///
    /// # Errors
    /// End of input.
    pub fn confirm(&mut self, prompt_text: &str) -> Result<bool, CtlError> {
        loop {
            self.write(&format!("{prompt_text} [y/N]: "));
            match self.answer()?.to_lowercase().trim() {
                "y" | "yes" => return Ok(true),
                "" | "n" | "no" => return Ok(false),
                _ => self.line("Error: invalid input"),
            }
        }
    }

    /// Prompts without echo on the controlling terminal or, without one, reads standard input.
    ///
    /// # Errors
    /// End of input.
    pub fn prompt_hidden(&mut self, prompt_text: &str) -> Result<String, CtlError> {
        let shown = format!("{prompt_text}: ");
        loop {
            let answer = match std::fs::OpenOptions::new().read(true).write(true).open("/dev/tty") {
                Ok(terminal) => hidden_answer(terminal, &shown).map_err(|error| match error.kind() {
                    std::io::ErrorKind::UnexpectedEof => CtlError::Aborted,
                    _ => CtlError::message(format!("the terminal: {error}")),
                }),
                Err(_) => {
                    write!(self.error, "{shown}").ok();
                    let answer = self.answer();
                    writeln!(self.error).ok();
                    answer
                }
            };
            // Without echo, the newline was not printed.
            let answer = answer.inspect_err(|_| self.line(""))?;
            if !answer.is_empty() {
                return Ok(answer);
            }
        }
    }

    /// Reads all of standard input.
    ///
    /// # Errors
    /// The input is unreadable.
    pub fn read_all(&mut self) -> Result<String, CtlError> {
        let mut bytes = Vec::new();
        let read = self.input.read_to_end(&mut bytes).map_err(|e| e.to_string());
        read.and_then(|_| decode(bytes)).map_err(|reason| CtlError::message(format!("standard input: {reason}")))
    }

    /// Reads a configuration from standard input.
    ///
    /// # Errors
    /// The input is unreadable or too large.
    pub fn read_config(&mut self) -> Result<String, CtlError> {
        read_text(&mut self.input).map_err(|reason| CtlError::message(format!("standard input: {reason}")))
    }

    fn answer(&mut self) -> Result<String, CtlError> {
        let mut line = String::new();
        match self.input.read_line(&mut line) {
            Ok(0) | Err(_) => Err(CtlError::Aborted),
            Ok(_) => Ok(line.trim_end_matches(['\n', '\r']).to_owned()),
        }
    }
}
