//! Whether the local server can accept writes. The fence, the guard, the invariants and the rules all use this answer.
//!
//! It does not depend on the published role, which any rule can set.

use super::{JobKind, JobPhase, ServerReport, View};
use crate::cluster::{ControlState, PgState, Readiness};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    Possible(Why),
    Impossible(Proof),
}

/// Why the server accepts writes, or can do so before the next report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    Primary,
    /// It may have been told to end recovery, which only a stop can undo.
    Signalled,
    /// A job starts it as a primary.
    Starting,
    /// A job is about to signal it, and can still be cancelled.
    BeforeSignal,
    /// It does not respond, and its files do not show that it is a standby.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    NoProcess,
    /// The shutdown checkpoint is written, although archiving may continue.
    ShutDown,
    UnsignalledStandby,
}

impl Writes {
    #[must_use]
    pub fn are_possible(self) -> bool {
        matches!(self, Self::Possible(_))
    }

    /// Whether a member that has lost the lock must stop the server. A server in an unknown state is left to the fence,
    /// because it is mostly a standby that does not listen yet.
    #[must_use]
    pub fn need_lock(self) -> bool {
        matches!(self, Self::Possible(Why::Primary | Why::Signalled | Why::Starting))
    }
}

impl View {
    #[must_use]
    pub fn writes(&self) -> Writes {
        self.server.writes(self.status.as_ref().map(|status| status.in_recovery))
    }
}

impl ServerReport {
    /// `in_recovery` is the result of a status query, which can be older or newer than this report.
    #[must_use]
    pub fn writes(&self, in_recovery: Option<bool>) -> Writes {
        let of_process = self.writes_of_process(in_recovery);
        if of_process.need_lock() {
            return of_process;
        }
        match self.job.as_ref().map(|running| running.job.kind()) {
            Some(JobKind::StartPrimary) => Writes::Possible(Why::Starting),
            Some(JobKind::Restart) if !self.facts.recovery_files => Writes::Possible(Why::Starting),
            Some(JobKind::Promote) => Writes::Possible(Why::BeforeSignal),
            _ => of_process,
        }
    }

    fn writes_of_process(&self, in_recovery: Option<bool>) -> Writes {
        let phase = self.job.as_ref().map(|running| &running.phase);
        if self.facts.postmaster.is_none() {
            return Writes::Impossible(Proof::NoProcess);
        }
        if matches!(phase, Some(JobPhase::ShutDown { .. })) {
            return Writes::Impossible(Proof::ShutDown);
        }
        if in_recovery == Some(false) {
            return Writes::Possible(Why::Primary);
        }
        if self.promote_signal.is_some() {
            return Writes::Possible(Why::Signalled);
        }
        let standby = Writes::Impossible(Proof::UnsignalledStandby);
        let makes_standby = self.job.as_ref().is_some_and(|running| running.job.kind().makes_no_primary());
        if makes_standby && phase == Some(&JobPhase::WaitReady) {
            return standby;
        }
        let Some(state) = self.facts.control.as_ref().map(|control| control.state) else {
            let is_standby = in_recovery == Some(true) && self.facts.recovery_files;
            return if is_standby { standby } else { Writes::Possible(Why::Unknown) };
        };
        if self.facts.recovery_files {
            // Someone can put these files beside a running primary. But the control file of a base backup also says "in
            // production", until its recovery has begun.
            let ran_as_primary = matches!(state, ControlState::InProduction | ControlState::ShuttingDown);
            let is_starting = self.state == PgState::Starting && self.readiness == Readiness::Rejecting;
            let is_in_doubt = ran_as_primary && in_recovery.is_none() && !is_starting;
            return if is_in_doubt { Writes::Possible(Why::Unknown) } else { standby };
        }
        match (state, in_recovery) {
            // The script of a copy can run a server of its own.
            (_, None) if makes_standby => Writes::Possible(Why::Unknown),
            // The promotion has ended since the query.
            (ControlState::InProduction, _) => Writes::Possible(Why::Primary),
            (_, Some(_)) => standby,
            (ControlState::InArchiveRecovery, None) => Writes::Possible(Why::Unknown),
            (_, None) => Writes::Possible(Why::Primary),
        }
    }
}
