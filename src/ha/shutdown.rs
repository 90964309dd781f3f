//! How a stop continues after its signal. The job collects the facts and calls [`next_step`], which needs neither a
//! cycle nor the DCS. docs/internals/rules.md has the same rules as a table.

use crate::cluster::StopMode;
use crate::cluster::archive::ARCHIVER_TIMEOUT;
use crate::cluster::operation::LOGICAL_STALL_TIMEOUT;
use crate::reports::WalSender;
use std::time::Duration;

/// New clients wait through a shorter checkpoint, because the stop would end their sessions at once.
pub const LONG_CHECKPOINT: Duration = Duration::from_secs(2);
/// How long a member's WAL sender may stall if no commit depends on it.
pub(super) const SPARE_TIMEOUT: Duration = Duration::from_secs(3);
/// Default time between an immediate stop and SIGKILL.
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(10);
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// A standby that accepted no connection may be restarting after the crash of one of its processes.
const UNREADY_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a logical client that loses nothing if it is disconnected, plus one second per MiB of backlog.
const LOGICAL_GRACE: Duration = Duration::from_secs(5);
const MAX_LOGICAL_GRACE: Duration = Duration::from_secs(240);
/// Even with a short lease, a service stop waits this long for the clients that are no members.
const MIN_SERVICE_TIMEOUT: Duration = Duration::from_secs(20);

/// What is known about a server that has been signalled to stop. Progress that cannot be measured is no stall.
#[derive(Clone, Debug, PartialEq)]
pub struct StopFacts {
    pub mode: StopMode,
    /// `None`: a fast stop waits as long as it makes progress.
    pub timeout: Option<Duration>,
    /// A primary stops for a switchover, a restart, an operation or the end of its agent.
    pub is_planned: bool,
    pub is_restart: bool,
    /// `ttl` - `loop_wait`, after which Patroni's lease can expire in a service stop. `None` for an operation, which can
    /// leave even a permanent slot's WAL behind.
    pub service_timeout: Option<Duration>,
    /// `primary_stop_client_timeout`.
    pub client_timeout: Option<Duration>,
    /// The checkpointer has not been seen to wait for the WAL senders. It may be finishing an earlier checkpoint.
    pub is_checkpointer_busy: bool,
    /// The shutdown checkpoint is written.
    pub is_shut_down: bool,
    /// A standby that did not respond before the signal.
    pub is_unready_standby: bool,
    /// A primary is in crash recovery. It will write no shutdown checkpoint.
    pub in_crash_recovery: bool,
    /// How long the checkpointer and the senders, or after the shutdown checkpoint the senders and the archiver, have
    /// made no progress.
    pub stalled: Duration,
    pub archiver: ArchiverFacts,
    /// The WAL senders that were found before the signal and have not been terminated.
    pub senders: Vec<SenderFacts>,
}

/// The built-in `archive_command` after the shutdown checkpoint. A user's command is not observed, because it can leave
/// a partial file if it is interrupted.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ArchiverFacts {
    /// An upgrade, a restore or the new source of a standby cluster reads the last WAL from the archive.
    pub is_needed: bool,
    /// The files that wait to be archived.
    pub backlog: usize,
    /// How long it has been observed.
    pub waited: Duration,
    /// How long the backlog has been the same.
    pub stalled: Duration,
    /// All WAL senders have exited, so their standbys have the shutdown checkpoint.
    pub senders_are_gone: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct SenderFacts {
    pub sender: WalSender,
    /// The next primary has its slot, so the client can get the rest there.
    pub is_permanent: bool,
    /// The leader has seen that its logical slot has a usable copy on every successor.
    pub is_safe: bool,
    /// How long it has delayed the stop without progress.
    pub stalled: Duration,
    /// Set while the last cycle has found that no commit depends on this member's sender.
    pub spare_timeout: Option<Duration>,
    /// The last cycle has found that its client is no member and, unless the shutdown checkpoint is written, that the
    /// service is stopping and a successor has all WAL.
    pub is_dispensable: bool,
    /// It waits for room in its socket.
    pub is_blocked: bool,
    /// For a physical sender after the shutdown checkpoint: how long its client's host has had all WAL.
    pub unconfirmed: Duration,
}

impl SenderFacts {
    /// A sender of which nothing has been observed.
    #[must_use]
    pub fn new(sender: WalSender, is_permanent: bool) -> Self {
        Self {
            sender,
            is_permanent,
            is_safe: false,
            stalled: Duration::ZERO,
            spare_timeout: None,
            is_dispensable: false,
            is_blocked: false,
            unconfirmed: Duration::ZERO,
        }
    }

    /// The shutdown checkpoint waits until a logical sender has exited, which it does once its client has confirmed
    /// everything. A physical sender only has to empty its buffer.
    fn delays_checkpoint(&self) -> bool {
        self.sender.logical_backlog.is_some() || self.is_blocked
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StopStep {
    Wait,
    /// Terminate the sender at this index of [`StopFacts::senders`].
    EndSender(usize),
    /// A fast stop becomes an immediate one, and an immediate stop ends with SIGKILL.
    Escalate(Escalation),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Escalation {
    Timeout,
    NoProgress,
    Archiver,
    CrashRecovery,
}

/// Decides how the stop continues `elapsed` after the signal.
#[must_use]
pub fn next_step(facts: &StopFacts, elapsed: Duration) -> StopStep {
    if let Some(index) = facts.senders.iter().position(|sender| may_end(facts, sender, elapsed)) {
        return StopStep::EndSender(index);
    }
    let is_fast = facts.mode == StopMode::Fast;
    if elapsed >= facts.time_limit() {
        return StopStep::Escalate(Escalation::Timeout);
    }
    if facts.stalled >= facts.stall_timeout() {
        return StopStep::Escalate(Escalation::NoProgress);
    }
    // An immediate stop now changes neither the control file nor the `.ready` files.
    if is_fast && facts.is_archiver_overdue() && facts.archiver.senders_are_gone {
        return StopStep::Escalate(Escalation::Archiver);
    }
    // PostgreSQL never finishes a fast stop that arrives between the crash of a process and the start of redo.
    if is_fast && facts.in_crash_recovery {
        return StopStep::Escalate(Escalation::CrashRecovery);
    }
    StopStep::Wait
}

fn may_end(facts: &StopFacts, it: &SenderFacts, elapsed: Duration) -> bool {
    // The client may never find this server again. That includes a restart, because the service can be stopped next.
    let can_lose_changes = facts.is_planned && it.sender.logical_backlog.is_some() && !it.is_permanent;
    // Its rows come before the downtime, unless the operator has set a limit.
    let is_awaited = can_lose_changes && facts.client_timeout.is_none();
    if let Some(default) = facts.service_timeout
        && it.is_dispensable
        && !is_awaited
        && it.delays_checkpoint()
        && !facts.is_shut_down
        && !facts.is_checkpointer_busy
        && elapsed >= facts.client_limit(it, default.max(MIN_SERVICE_TIMEOUT))
    {
        return true;
    }
    // Each reply resets PostgreSQL's own timeout, even if it confirms nothing.
    if let Some(timeout) = it.sender.timeout
        && it.is_dispensable
        && it.unconfirmed >= facts.client_limit(it, timeout).max(timeout)
    {
        return true;
    }
    let Some(backlog) = it.sender.logical_backlog else {
        // A link that recovers before `wal_sender_timeout` still delivers the last commits.
        return facts.is_planned && it.spare_timeout.is_some_and(|timeout| it.stalled >= timeout);
    };
    if facts.is_planned && it.is_safe {
        return true;
    }
    if can_lose_changes {
        return it.stalled >= facts.client_limit(it, LOGICAL_STALL_TIMEOUT);
    }
    elapsed >= (LOGICAL_GRACE + Duration::from_secs(backlog >> 20)).min(MAX_LOGICAL_GRACE)
}

impl StopFacts {
    /// An unplanned stop, of which nothing has been observed.
    #[must_use]
    pub fn new(mode: StopMode, timeout: Option<Duration>) -> Self {
        Self {
            mode,
            timeout,
            is_planned: false,
            is_restart: false,
            service_timeout: None,
            client_timeout: None,
            is_checkpointer_busy: true,
            is_shut_down: false,
            is_unready_standby: false,
            in_crash_recovery: false,
            stalled: Duration::ZERO,
            archiver: ArchiverFacts::default(),
            senders: Vec::new(),
        }
    }

    /// The immediate stop that follows a fast one with this timeout.
    #[must_use]
    pub fn after_escalation(timeout: Option<Duration>) -> Self {
        Self::new(StopMode::Immediate, timeout.max(Some(IMMEDIATE_TIMEOUT)))
    }

    #[must_use]
    pub fn time_limit(&self) -> Duration {
        self.timeout.unwrap_or(if self.mode == StopMode::Fast { Duration::MAX } else { IMMEDIATE_TIMEOUT })
    }

    fn client_limit(&self, client: &SenderFacts, default: Duration) -> Duration {
        match self.client_timeout {
            None => default,
            Some(Duration::ZERO) if client.is_permanent => default,
            Some(Duration::ZERO) => Duration::MAX,
            Some(configured) => configured,
        }
    }

    #[must_use]
    pub fn stall_timeout(&self) -> Duration {
        if self.is_unready_standby { UNREADY_STALL_TIMEOUT } else { STALL_TIMEOUT }
    }

    #[must_use]
    pub fn is_archiver_overdue(&self) -> bool {
        let archiver = &self.archiver;
        // Clients wait for a restart, so progress does not extend it.
        let delay = if self.is_restart { archiver.waited } else { archiver.stalled };
        !archiver.is_needed && archiver.backlog > 0 && delay >= ARCHIVER_TIMEOUT
    }
}
