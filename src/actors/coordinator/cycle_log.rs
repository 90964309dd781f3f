//! The log output of a cycle. It uses Patroni's logger names, to which `log.loggers` refers.

use crate::api::own_metrics;
use crate::ha::invariant::check_round;
use crate::ha::{Command, Level, LogLine, Outcome, Round, View};

pub(in crate::actors) fn lines(lines: &[LogLine]) {
    for line in lines {
        let text = line.text.as_str();
        match line.level {
            Level::Debug => tracing::debug!(target: "patroni.ha", "{text}"),
            Level::Info => tracing::info!(target: "patroni.ha", "{text}"),
            Level::Warning => tracing::warn!(target: "patroni.ha", "{text}"),
            Level::Error => tracing::error!(target: "patroni.ha", "{text}"),
            Level::Critical => tracing::error!(target: "patroni.ha", critical = true, "{text}"),
        }
    }
}

/// Logs the summary line of a cycle.
pub(super) fn sentence(sentence: &str) {
    if !sentence.is_empty() {
        tracing::info!(target: "patroni.__main__", "{sentence}");
        crate::sys::notify::status(sentence);
    }
}

/// Logs and counts the invariant violations of a round, and returns their number. The rules have refused the
/// promotions, rewinds and deletions among them.
pub(super) fn violations(view: &View, round: &Round) -> usize {
    let found = check_round(view, round);
    for violation in &found {
        tracing::error!("Cycle {} violates an invariant: {violation}", view.cycle);
        metrics::counter!(own_metrics::VIOLATIONS).increment(1);
    }
    found.len()
}

/// Logs why the process exits.
pub(super) fn critical(text: &str) {
    tracing::error!(target: "patroni.__main__", critical = true, "{text}");
}

/// Logs the failure of a command whose outcome no rule reads.
pub(super) fn tail_outcome(command: &Command, outcome: &Outcome) {
    match outcome {
        Outcome::Unreachable(reason) | Outcome::Unknown(reason) | Outcome::Failed(reason) => {
            tracing::warn!("{} failed: {reason}", variant(command));
        }
        Outcome::Conflict => tracing::warn!("{} was rejected because of a concurrent change", variant(command)),
        _ => {}
    }
}

/// The name of an enum variant, without its fields.
pub(super) fn variant(value: &impl std::fmt::Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(char::is_ascii_alphanumeric).collect()
}
