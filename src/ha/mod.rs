//! The HA rules: a pure function from the known state to the next actions. No I/O, no clock, no randomness.
//!
//! A rule that needs the outcome of a command returns [`Round::Need`]. [`decide`] is then called again with the same
//! [`View`], except that [`View::done`] has the new outcomes. It takes the same path through the rules and continues
//! from there.

pub mod backup;
mod call;
pub mod citus_nodes;
pub mod command;
mod cycle;
pub mod election;
mod event;
pub mod explanation;
pub mod facts;
pub mod failsafe;
pub mod forecast;
pub mod invariant;
mod job;
pub mod membership;
pub mod memory;
pub mod operation;
pub mod permanent_slots;
mod plain;
pub mod quorum;
pub mod refusal;
pub mod request;
pub mod rewind;
pub mod rule;
mod rules;
pub mod sentence;
pub mod short_leases;
pub mod shutdown;
pub mod site_loss;
mod slot_plan;
pub mod sync;
pub mod upstream;
pub mod view;
pub mod vip;
mod writes;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use command::{Command, Outcome};
pub use event::{Cause, Event, Victory};
pub use job::{Job, JobEnd, JobId, JobKind, JobPhase, JobReport, JobResult};
pub use memory::Memory;
pub use request::{PendingRequest, Request, RequestId, Response, ResponseKind};
pub use rule::Decision;
pub use view::{FlushState, Me, ServerReport, StatusError, StoreFailure, View, WatchdogReport};
pub use writes::{Proof, Why, Writes};

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// More rounds than this in one cycle indicate a bug. It is counted, and the cycle ends.
pub const MAX_ROUNDS: usize = 16;

/// Decides what to do next. Deterministic: the same view gives the same round.
#[must_use]
pub fn decide(view: &View) -> Round {
    rules::walk(view)
}

/// Like [`decide`] for a witness, whose cycle only follows the `membership` key and the operations on it.
#[must_use]
pub fn decide_as_witness(view: &View) -> Round {
    rules::walk_as_witness(view)
}

/// The name and description of each stage of a cycle, in order of precedence.
pub fn precedence() -> impl Iterator<Item = (&'static str, &'static str)> {
    rules::precedence()
}

/// The result of one call of [`decide`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Round {
    /// Execute these commands in parallel, append each with its outcome to [`View::done`], and call [`decide`] again.
    /// The fence must be notified of an [`Outcome::Leased`] immediately, because a promotion may follow in the same
    /// cycle.
    Need {
        commands: Vec<Command>,
        /// All lines logged so far in this cycle (a prefix of those of the next round).
        log: Vec<LogLine>,
    },
    Done(Box<CycleResult>),
}

/// The result of a cycle.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CycleResult {
    /// The rule that ended the cycle.
    pub rule: Decision,
    /// The cycle's log line (Patroni's text), rendered from the rule; empty for none.
    pub sentence: String,
    /// The other log lines of this cycle.
    pub log: Vec<LogLine>,
    /// In the order of the decisions. The journal omits them, because they follow from the view.
    #[serde(skip)]
    pub events: Vec<Event>,
    /// The state for the next cycle.
    pub memory: Memory,
    /// Commands to execute now, in order; the member key is last. Their outcomes are only reported.
    pub commands: Vec<Command>,
    /// Responses to REST requests.
    #[serde(rename = "answers")]
    pub responses: Vec<(RequestId, Response)>,
    /// The next cycle starts after this at the latest (`None`: on schedule, `loop_wait` after the start of this one).
    pub wake_in: Option<Duration>,
    /// Set when the agent must exit.
    pub exit: Option<Exit>,
    /// The cycle has ended because a job would have violated this invariant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<invariant::Violation>,
}

/// Makes the agent exit after the commands of [`CycleResult`] have been executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    pub code: i32,
    /// Logged at level CRITICAL.
    pub reason: String,
    /// Do not stop PostgreSQL.
    pub leave_postgres: bool,
}

/// The levels of Python's `logging` module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Level {
    Debug,
    Info,
    Warning,
    Error,
    Critical,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    pub level: Level,
    pub text: String,
}
