//! Log destination and formatting, and suppression of heartbeat lines.

use super::LogError;
use super::date::DateFormat;
use super::file::{NAME, RotatingFile};
use super::filter::Filter;
use super::format::{self, Format};
use super::json::JsonFormat;
use super::level::Level;
use super::record::{Record, TRACEBACK};
use crate::config::settings::Log;
use crate::types::Wall;
use std::io::Write;
use std::sync::LazyLock;

/// The logger of the line that ends a cycle.
const CYCLE_LOGGER: &str = "patroni.__main__";

/// Writes records.
pub(super) struct Output {
    sink: Sink,
    look: Look,
    date: DateFormat,
    started: Wall,
    heartbeat: Heartbeat,
}

enum Sink {
    StandardError,
    File(Box<RotatingFile>),
    #[cfg(test)]
    Memory(Box<dyn Write + Send>),
}

enum Look {
    Plain(Format),
    Json(JsonFormat),
}

/// At level INFO, the line "Lock owner: ..." is written only if the next line is not the normal heartbeat.
#[derive(Default)]
struct Heartbeat {
    /// The level is INFO.
    quiet: bool,
    deduplicate: bool,
    held: Option<Record>,
    last: Option<String>,
}

/// Whether this line is held back until the next one arrives.
pub(super) fn waits_for_the_next(record: &Record) -> bool {
    record.message.starts_with("Lock owner: ")
}

/// Whether heartbeat lines are suppressed.
pub(super) fn is_quiet(filter: &Filter) -> bool {
    filter.root == Level::Info
}

impl Output {
    /// Standard error in Patroni's format.
    pub fn standard_error(started: Wall) -> Self {
        let (format, _) = format::plain(&serde_json::Value::Null);
        Self {
            sink: Sink::StandardError,
            look: Look::Plain(format),
            date: DateFormat::default(),
            started,
            heartbeat: Heartbeat { quiet: true, ..Heartbeat::default() },
        }
    }

    #[cfg(test)]
    pub fn set_memory(&mut self, writer: Box<dyn Write + Send>) {
        self.sink = Sink::Memory(writer);
    }

    /// Applies the settings and returns warnings.
    pub fn configure(&mut self, log: &Log, filter: &Filter) -> Result<Vec<String>, LogError> {
        self.open(log)?;
        let mut warnings = Vec::new();
        self.date = DateFormat::new(log.dateformat.as_deref()).unwrap_or_else(|reason| {
            warnings.push(format!("log.dateformat cannot be used: {reason}"));
            DateFormat::default()
        });
        self.look = if log.json {
            let (format, complaints) = JsonFormat::new(&log.format, &log.static_fields);
            warnings.extend(complaints);
            Look::Json(format)
        } else {
            let (format, complaint) = format::plain(&log.format);
            warnings.extend(complaint);
            Look::Plain(format)
        };
        self.heartbeat.quiet = is_quiet(filter);
        self.heartbeat.deduplicate = log.deduplicate_heartbeat_logs;
        Ok(warnings)
    }

    fn open(&mut self, log: &Log) -> Result<(), LogError> {
        match (&log.dir, &mut self.sink) {
            #[cfg(test)]
            (None, Sink::Memory(_)) => {}
            (None, sink) => *sink = Sink::StandardError,
            (Some(directory), Sink::File(file)) if file.is_in(directory) => file.set_mode(log.mode),
            (Some(directory), sink) => {
                let failed =
                    |error: std::io::Error| LogError::File { path: directory.join(NAME), reason: error.to_string() };
                *sink = Sink::File(Box::new(RotatingFile::open(directory, log.mode).map_err(failed)?));
            }
        }
        if let Sink::File(file) = &mut self.sink {
            file.limit = log.file_size;
            file.backups = log.file_num;
        }
        Ok(())
    }

    /// Writes a record, preceded by any held record, or holds it back.
    pub fn handle(&mut self, record: Record) {
        if !self.heartbeat.quiet {
            return self.write(&record);
        }
        if waits_for_the_next(&record) {
            self.heartbeat.held = Some(record);
            return;
        }
        let follows = self.heartbeat.held.as_ref().is_some_and(|held| held.thread == record.thread);
        // A standby's cycle has no such line.
        let held = self.heartbeat.held.take_if(|_| follows);
        if is_heartbeat(&record.message) {
            if self.heartbeat.deduplicate && self.heartbeat.last.as_ref() == Some(&record.message) {
                return;
            }
            self.heartbeat.last = Some(record.message.clone());
        } else if held.is_some() || record.name == CYCLE_LOGGER {
            self.heartbeat.last = None;
            held.iter().for_each(|held| self.write(held));
        }
        self.write(&record);
    }

    fn write(&mut self, record: &Record) {
        let asctime = || self.date.write(record.time);
        let field = |attribute| record.field(attribute, self.started, asctime);
        let mut line = match &self.look {
            Look::Plain(format) => format.write(field) + &traceback(record),
            Look::Json(format) => format.write(field, &record.fields),
        };
        line.push('\n');
        let written = match &mut self.sink {
            Sink::StandardError => to_standard_error(&line, record.level),
            // Fall back to standard error if the write fails, for example on a full disk.
            Sink::File(file) => file.write(line.as_bytes()).or_else(|_| to_standard_error(&line, record.level)),
            #[cfg(test)]
            Sink::Memory(writer) => writer.write_all(line.as_bytes()),
        };
        // There is nowhere to report a closed standard error.
        drop(written);
    }
}

/// The journal takes a line's priority from a prefix, which it removes.
fn to_standard_error(text: &str, level: Level) -> std::io::Result<()> {
    // The variable is also inherited by a process whose output was redirected.
    static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
        let Ok(own) = rustix::fs::fstat(std::io::stderr()) else { return false };
        std::env::var("JOURNAL_STREAM") == Ok(format!("{}:{}", own.st_dev, own.st_ino))
    });
    if !*IS_JOURNAL {
        return std::io::stderr().write_all(text.as_bytes());
    }
    let lines: Vec<String> = text.lines().map(|line| format!("<{}>{line}\n", level.priority())).collect();
    std::io::stderr().write_all(lines.concat().as_bytes())
}

/// The record's backtrace, if any, on separate lines.
fn traceback(record: &Record) -> String {
    let field = record.fields.iter().find(|(name, _)| name == TRACEBACK);
    field.and_then(|(_, text)| text.as_str()).map(|text| format!("\n{}", text.trim_end())).unwrap_or_default()
}

fn is_heartbeat(message: &str) -> bool {
    message.starts_with("no action. ") || message.starts_with("PAUSE: no action")
}
