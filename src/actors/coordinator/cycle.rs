//! The state of an open cycle: requests sent, replies received and replies outstanding. No I/O, no timers.

use crate::actors::messages::Ticket;
use crate::cluster::{Cluster, NodeStatus};
use crate::ha::{Command, CycleResult, Outcome, ServerReport, StoreFailure, View};
use std::collections::VecDeque;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct OpenCycle {
    pub number: u64,
    /// Number of this cycle's log lines that have been written.
    pub printed: usize,
    /// Number of commands in each round.
    pub rounds: Vec<usize>,
    next_index: usize,
    pub phase: Phase,
}

#[derive(Debug)]
pub(super) enum Phase {
    /// The view is being assembled.
    Gather(Box<Gather>),
    /// The commands of a round are running.
    Round { view: Box<View>, asked: Vec<Asked> },
    /// The decision is made; its commands run sequentially.
    Tail { view: Box<View>, finish: Box<CycleResult>, left: VecDeque<Command>, current: Box<Option<Asked>> },
}

/// The parts of a view that are requested in every cycle. `None` means outstanding.
#[derive(Debug, Default)]
pub(super) struct Gather {
    pub cluster: Option<Result<Arc<Cluster>, StoreFailure>>,
    /// `Some(None)`: the report timed out.
    pub server: Option<Option<ServerReport>>,
    pub status: Option<Option<NodeStatus>>,
    /// The dynamic configuration read in this cycle has been applied or is unchanged.
    pub configured: bool,
}

impl Gather {
    pub(super) fn is_complete(&self) -> bool {
        self.cluster.is_some() && self.server.is_some() && self.status.is_some() && self.configured
    }
}

/// A command in progress.
#[derive(Debug)]
pub(super) struct Asked {
    pub index: usize,
    pub command: Command,
    pub outcome: Option<Outcome>,
}

/// The effect of an outcome on the cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The outcome is not, or no longer, expected.
    Stray,
    /// More outcomes are outstanding.
    Waiting,
    /// All outcomes of the round have arrived.
    RoundComplete,
    /// The current command of the tail has completed.
    TailStep,
}

impl OpenCycle {
    pub(super) fn new(number: u64) -> Self {
        Self { number, printed: 0, rounds: Vec::new(), next_index: 0, phase: Phase::Gather(Box::default()) }
    }

    /// Allocates a ticket that is unique within this cycle.
    pub(super) fn ticket(&mut self) -> Ticket {
        let index = self.next_index;
        self.next_index += 1;
        Ticket { cycle: self.number, index }
    }

    pub(super) fn gather(&mut self) -> Option<&mut Gather> {
        match &mut self.phase {
            Phase::Gather(gather) => Some(gather),
            Phase::Round { .. } | Phase::Tail { .. } => None,
        }
    }

    /// Records an outcome.
    pub(super) fn outcome(&mut self, index: usize, outcome: Outcome) -> Progress {
        match &mut self.phase {
            Phase::Gather(_) => Progress::Stray,
            Phase::Round { asked, .. } => {
                let Some(one) = asked.iter_mut().find(|a| a.index == index && a.outcome.is_none()) else {
                    return Progress::Stray;
                };
                one.outcome = Some(outcome);
                if asked.iter().all(|a| a.outcome.is_some()) { Progress::RoundComplete } else { Progress::Waiting }
            }
            Phase::Tail { current, .. } => match current.as_mut() {
                Some(one) if one.index == index && one.outcome.is_none() => {
                    one.outcome = Some(outcome);
                    Progress::TailStep
                }
                _ => Progress::Stray,
            },
        }
    }

    /// Whether this command is in progress.
    pub(super) fn awaits(&self, command: &Command) -> bool {
        let open = |a: &Asked| a.command == *command && a.outcome.is_none();
        match &self.phase {
            Phase::Gather(_) => false,
            Phase::Round { asked, .. } => asked.iter().any(open),
            Phase::Tail { current, .. } => (**current).as_ref().is_some_and(open),
        }
    }

    /// The command with this index, if it has no outcome yet.
    pub(super) fn awaited(&self, index: usize) -> Option<&Command> {
        let open = |a: &&Asked| a.index == index && a.outcome.is_none();
        match &self.phase {
            Phase::Gather(_) => None,
            Phase::Round { asked, .. } => asked.iter().find(open).map(|a| &a.command),
            Phase::Tail { current, .. } => (**current).as_ref().filter(open).map(|a| &a.command),
        }
    }
}

/// Appends the outcomes of a complete round to the view, in request order.
pub(super) fn complete_round(mut view: Box<View>, asked: Vec<Asked>) -> Box<View> {
    view.done.extend(asked.into_iter().filter_map(|a| a.outcome.map(|outcome| (a.command, outcome))));
    view
}
