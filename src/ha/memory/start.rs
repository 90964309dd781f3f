//! Attempts to start the server.
//!
//! A start is a job that outlasts the cycle, and it can fail without an error: PostgreSQL can exit a moment later. So
//! an attempt stays unchecked until the first cycle without a job, which [takes](StartMemory::take_attempt) it. If the
//! server is down then, a leader releases its lock, because another start would only prolong the outage. A demotion, a
//! promotion, a requested copy or an operation [abandons](StartMemory::abandon) the attempt, because it is no longer
//! the start that keeps the server down.
//!
//! Each failure of a job that starts, stops, rewinds or copies the server delays the next start, so that a lasting
//! fault does not fill the log. Crash recovery in single-user mode runs once in an outage: if it fails, it would fail
//! again.

use crate::types::Mono;
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StartMemory {
    /// A start after a failure was attempted. The next cycle without a job checks the result.
    recovering: bool,
    /// When crash recovery in single-user mode was tried in this outage.
    crash_recovery: Option<Mono>,
    /// The timeout of the current start, from a restart request.
    #[serde(rename = "start_timeout")]
    timeout: Option<Duration>,
    /// The number of consecutive failed starts.
    #[serde(rename = "failed_starts")]
    failures: u32,
    /// The earliest time for a retry of a failed start.
    #[serde(rename = "start_not_before")]
    not_before: Option<Mono>,
}

impl StartMemory {
    /// A job starts a server that was down.
    pub fn attempt(&mut self) {
        self.recovering = true;
    }

    /// A job restarts the server on request. Its failure counts like that of any start.
    pub fn attempt_restart(&mut self, timeout: Duration) {
        (self.recovering, self.timeout) = (true, Some(timeout));
    }

    /// Whether an attempt has to be checked now.
    pub fn take_attempt(&mut self) -> bool {
        std::mem::take(&mut self.recovering)
    }

    /// The result of the attempt no longer matters.
    pub fn abandon(&mut self) {
        self.recovering = false;
    }

    /// The start that the requested timeout was meant for is over.
    pub fn end_timeout(&mut self) {
        self.timeout = None;
    }

    pub fn begin_crash_recovery(&mut self, now: Mono) {
        self.crash_recovery = Some(now);
    }

    /// The next outage may run crash recovery again.
    pub fn end_outage(&mut self) {
        self.crash_recovery = None;
    }

    /// Delays the next attempt by 1, 2, 4, ... seconds, up to `limit`.
    pub fn fail(&mut self, now: Mono, limit: Duration) {
        self.not_before = Some(now + Duration::from_secs(1 << self.failures.min(10)).min(limit));
        self.failures = self.failures.saturating_add(1);
    }

    /// A job has succeeded, or the data that failed has been replaced.
    pub fn forget_failures(&mut self) {
        (self.failures, self.not_before) = (0, None);
    }

    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// The earliest time for a retry, if that is in the future.
    #[must_use]
    pub fn delayed_until(&self, now: Mono) -> Option<Mono> {
        self.not_before.filter(|moment| *moment > now)
    }

    #[must_use]
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    #[must_use]
    pub fn crash_recovery(&self) -> Option<Mono> {
        self.crash_recovery
    }
}
