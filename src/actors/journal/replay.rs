//! `patroni replay`: runs the rules on recorded cycles and reports whether the decisions match.

use super::Record;
use crate::PATRONI_VERSION;
use crate::ha::{Command, CycleResult, Round, View};
use std::io::{BufRead, Write};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// Number of cycles replayed.
    pub cycles: usize,
    /// Number of cycles with a different result.
    pub different: usize,
    /// Number of lines that this version cannot parse.
    pub unreadable: usize,
}

/// Replays all cycles of a journal, or those numbered `only`, and reports each on `out`.
///
/// # Errors
/// The journal cannot be read, or `out` cannot be written.
pub fn replay(
    journal: impl BufRead,
    only: Option<u64>,
    decide: fn(&View) -> Round,
    out: &mut impl Write,
) -> std::io::Result<Replayed> {
    let mut sum = Replayed::default();
    for (number, line) in journal.lines().enumerate() {
        let line = line?;
        if line.trim().is_empty() {
            continue;
        }
        match parse(&line) {
            Ok(record) if only.is_none_or(|cycle| cycle == record.view.cycle) => {
                let difference = compare(&record, decide);
                sum.cycles += 1;
                sum.different += usize::from(difference.is_some());
                tell(&record, difference.as_deref(), only.is_some(), out)?;
            }
            Ok(_) => {}
            Err(error) => {
                sum.unreadable += 1;
                writeln!(out, "line {}: not a cycle that this version can read: {error}", number + 1)?;
            }
        }
    }
    Ok(sum)
}

/// The version that the agent publishes is not a decision, so a record gets that of this agent.
fn parse(line: &str) -> serde_json::Result<Record> {
    let record: Record = serde_json::from_str(line)?;
    let published = record.finish.commands.iter().find_map(|command| match command {
        Command::TouchMember(data) => data.version.as_deref(),
        _ => None,
    });
    let Some(old) = published.filter(|version| *version != PATRONI_VERSION) else { return Ok(record) };
    let field = |version: &str| format!(r#""version":"{version}""#);
    serde_json::from_str(&line.replace(&field(old), &field(PATRONI_VERSION)))
}

/// The first difference, or `None` if the replay matches.
fn compare(record: &Record, decide: fn(&View) -> Round) -> Option<String> {
    let mut view = record.view.clone();
    let outcomes = std::mem::take(&mut view.done);
    let mut left = outcomes.into_iter();
    for (number, size) in record.rounds.iter().enumerate() {
        let recorded: Vec<_> = left.by_ref().take(*size).collect();
        let wanted: Vec<&Command> = recorded.iter().map(|(command, _)| command).collect();
        match decide(&view) {
            Round::Need { commands, .. } if commands.iter().eq(wanted.iter().copied()) => view.done.extend(recorded),
            other => return Some(format!("round {}: recorded {wanted:?}, now {}", number + 1, shown(&other))),
        }
    }
    match decide(&view) {
        // Events are not recorded.
        Round::Done(finish) if CycleResult { events: Vec::new(), ..CycleResult::clone(&finish) } == record.finish => {
            None
        }
        other => Some(format!("end: recorded {}, now {}", shown_finish(&record.finish), shown(&other))),
    }
}

fn shown(round: &Round) -> String {
    match round {
        Round::Need { commands, .. } => format!("{commands:?}"),
        Round::Done(finish) => shown_finish(finish),
    }
}

fn shown_finish(finish: &CycleResult) -> String {
    format!("{:?} with {:?}, memory {:?}", finish.rule, finish.commands, finish.memory)
}

fn tell(record: &Record, difference: Option<&str>, verbose: bool, out: &mut impl Write) -> std::io::Result<()> {
    let Record { view, finish, .. } = record;
    let verdict = if difference.is_none() { "same" } else { "DIFFERENT" };
    writeln!(out, "cycle {} at {}: {verdict}: {:?}: {}", view.cycle, view.wall, finish.rule, finish.sentence)?;
    if let Some(difference) = difference {
        writeln!(out, "  {difference}")?;
    }
    if verbose {
        for (command, outcome) in &view.done {
            writeln!(out, "  {command:?}\n    {outcome:?}")?;
        }
        for line in &finish.log {
            writeln!(out, "  {:?}: {}", line.level, line.text)?;
        }
        for command in &finish.commands {
            writeln!(out, "  at the end: {command:?}")?;
        }
    }
    Ok(())
}

#[cfg(test)]
#[path = "tests.rs"]
pub(in crate::actors) mod tests;
