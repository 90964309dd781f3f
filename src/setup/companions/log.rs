//! Log lines in Python's format: `2026-01-02 03:04:05,678 INFO: text`.

use crate::clock::Clock;
use crate::logging::{Level, asctime};
use anyhow::{Context as _, Result};
use std::fmt::Display;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

/// Writes to standard error, or to a file.
pub struct Log {
    clock: Clock,
    file: Option<File>,
}

impl Log {
    pub fn standard_error() -> Self {
        Self { clock: Clock::system(), file: None }
    }

    /// Appends to the file, if one is given.
    pub fn to(file: Option<&Path>) -> Result<Self> {
        let open = |path: &Path| {
            let opened = File::options().append(true).create(true).open(path);
            opened.with_context(|| format!("The log file {} cannot be opened", path.display()))
        };
        Ok(Self { file: file.map(open).transpose()?, ..Self::standard_error() })
    }

    pub fn info(&self, text: impl Display) {
        self.write(Level::Info, &text);
    }

    pub fn warning(&self, text: impl Display) {
        self.write(Level::Warning, &text);
    }

    pub fn error(&self, text: impl Display) {
        self.write(Level::Error, &text);
    }

    fn write(&self, level: Level, text: &dyn Display) {
        let line = format!("{} {}: {text}\n", asctime(self.clock.wall()), level.name());
        let written = match &self.file {
            Some(file) => (&*file).write_all(line.as_bytes()),
            None => std::io::stderr().lock().write_all(line.as_bytes()),
        };
        // A logging failure cannot be reported and must not stop the operation.
        drop(written);
    }
}
