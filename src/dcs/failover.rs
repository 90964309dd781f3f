//! Endpoint failover: which endpoint to try, with what timeout, and when to give up. The caller supplies the time.

use crate::types::Mono;
use std::time::Duration;

/// The minimum timeout of an attempt, as long as the timeout allows it.
const MIN_TRY: Duration = Duration::from_secs(1);
/// No attempt is started with less time left than this.
const TOO_LITTLE: Duration = Duration::from_millis(5);
/// The first pause between rounds. It doubles up to [`MAX_PAUSE`].
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The retry policy of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retries {
    /// Try every endpoint once (two or three times if there are few), then give up.
    OneRound,
    /// Repeat rounds until the timeout is spent.
    UntilTimeout,
}

/// Whether a request that got no response may have changed something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Read,
    Write,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Try the current endpoint with this timeout.
    Try(Duration),
    /// All endpoints have failed: wait this long before the next round.
    Pause(Duration),
    GiveUp,
}

/// The attempts of one operation.
#[derive(Clone, Debug)]
pub struct Attempts {
    deadline: Mono,
    endpoints: usize,
    retries: Retries,
    left_in_round: usize,
    pause: Duration,
}

impl Attempts {
    #[must_use]
    pub fn new(now: Mono, time_limit: Duration, endpoints: usize, retries: Retries) -> Self {
        let endpoints = endpoints.max(1);
        let left_in_round = tries_in_round(endpoints, time_limit);
        Self { deadline: now + time_limit, endpoints, retries, left_in_round, pause: MIN_PAUSE }
    }

    /// Returns the next step. Call it at the start, and after each failed attempt or pause.
    pub fn next(&mut self, now: Mono) -> Next {
        let remaining = self.deadline.since(now);
        if remaining < TOO_LITTLE {
            return Next::GiveUp;
        }
        if let Some(after) = self.left_in_round.checked_sub(1) {
            let share = remaining / u32::try_from(self.left_in_round).unwrap_or(u32::MAX);
            self.left_in_round = after;
            return Next::Try(share.max(MIN_TRY).min(remaining));
        }
        if self.retries == Retries::OneRound {
            return Next::GiveUp;
        }
        let pause = self.pause.min(remaining);
        self.pause = (self.pause * 2).min(MAX_PAUSE);
        self.left_in_round = tries_in_round(self.endpoints, remaining.saturating_sub(pause));
        Next::Pause(pause)
    }

    /// Does not count the last attempt.
    pub fn once_more(&mut self) {
        self.left_in_round += 1;
    }

    #[must_use]
    pub fn remaining(&self, now: Mono) -> Duration {
        self.deadline.since(now)
    }
}

/// A round tries a single endpoint three times, two endpoints twice each, and more endpoints once each. It has fewer
/// attempts if they would otherwise be too short.
fn tries_in_round(endpoints: usize, time_limit: Duration) -> usize {
    let per_endpoint = 4 - endpoints.min(3);
    let affordable = usize::try_from(time_limit.as_millis() / MIN_TRY.as_millis()).unwrap_or(usize::MAX);
    (per_endpoint * endpoints).min(affordable).max(1)
}

/// The known endpoints, and the one in use.
#[derive(Clone, Debug)]
pub struct Rotation {
    configured: Vec<String>,
    /// Endpoints from DNS SRV records.
    named: Vec<String>,
    endpoints: Vec<String>,
    current: usize,
}

impl Rotation {
    /// Starts at index `start` (modulo the length), so that members spread over the endpoints.
    #[must_use]
    pub fn new(configured: Vec<String>, start: usize) -> Self {
        let current = start.checked_rem(configured.len()).unwrap_or(0);
        Self { endpoints: configured.clone(), configured, named: Vec::new(), current }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.endpoints.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.endpoints.is_empty()
    }

    #[must_use]
    pub fn current(&self) -> Option<&str> {
        self.endpoints.get(self.current).map(String::as_str)
    }

    /// Moves on from `endpoint`, unless another operation has already done so.
    pub fn failed(&mut self, endpoint: &str) {
        if self.current() == Some(endpoint) {
            self.current = (self.current + 1).checked_rem(self.endpoints.len()).unwrap_or(0);
        }
    }

    /// Whether this endpoint comes from the configuration or from DNS, rather than from the DCS's member list.
    #[must_use]
    pub fn is_configured(&self, endpoint: &str) -> bool {
        self.configured.iter().chain(&self.named).any(|e| e == endpoint)
    }

    /// The endpoints from DNS and from the configuration.
    #[must_use]
    pub fn configured(&self) -> Vec<String> {
        self.known_besides(Vec::new())
    }

    /// Sets the endpoints from DNS SRV records, in order of priority. The configured endpoints remain as a last resort.
    pub fn named(&mut self, endpoints: Vec<String>) {
        self.current = 0;
        self.named = endpoints;
        self.endpoints = self.known_besides(Vec::new());
    }

    /// Appends the endpoints from DNS and from the configuration.
    fn known_besides(&self, mut endpoints: Vec<String>) -> Vec<String> {
        for endpoint in self.named.iter().chain(&self.configured) {
            if !endpoints.contains(endpoint) {
                endpoints.push(endpoint.clone());
            }
        }
        endpoints
    }

    /// Sets the endpoints from the DCS's member list. The order is: DNS, member list, configuration. The configured
    /// endpoints remain as a last resort, because advertised addresses may be wrong. The current endpoint does not
    /// change.
    pub fn discovered(&mut self, members: Vec<String>) {
        let present = self.current().map(str::to_owned);
        let mut unique: Vec<String> = self.named.clone();
        for member in members {
            if !unique.contains(&member) {
                unique.push(member);
            }
        }
        let endpoints = self.known_besides(unique);
        self.current = present.and_then(|p| endpoints.iter().position(|e| *e == p)).unwrap_or(0);
        self.endpoints = endpoints;
    }
}

/// If no server reports the highest known term for this long, the etcd cluster was recreated or restored under the same
/// ID.
const REPLACED_AFTER: Duration = Duration::from_secs(3);

/// Detects stale etcd servers by their Raft term.
#[derive(Clone, Copy, Debug, Default)]
pub struct TermGuard {
    cluster: u64,
    term: u64,
    /// The start of the current series of rejected replies.
    refusing_since: Option<Mono>,
}

impl TermGuard {
    /// The term of the last accepted reply, or 0.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Whether the accepted replies came from a different cluster.
    #[must_use]
    pub fn is_other_cluster(&self, cluster: u64) -> bool {
        self.cluster != 0 && self.cluster != cluster
    }

    /// Records a reply. Returns `false` if it comes from a server that missed an election.
    pub fn accept(&mut self, cluster: u64, term: u64, now: Mono) -> bool {
        if cluster == self.cluster && term < self.term {
            if now.since(*self.refusing_since.get_or_insert(now)) < REPLACED_AFTER {
                return false;
            }
            tracing::warn!("Etcd was recreated or restored: raft term {term} instead of {}", self.term);
        }
        if self.is_other_cluster(cluster) {
            tracing::warn!("Connected to another Etcd cluster: {:x} instead of {:x}", cluster, self.cluster);
        }
        *self = Self { cluster, term, refusing_since: None };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(n: f64) -> Duration {
        Duration::from_secs_f64(n)
    }

    /// The steps of an operation whose attempts all time out (`mute`) or all fail immediately.
    fn trace(time_limit: f64, endpoints: usize, retries: Retries, mute: bool) -> Vec<Next> {
        let mut now = Mono(seconds(100.0));
        let mut attempts = Attempts::new(now, seconds(time_limit), endpoints, retries);
        let mut trace = Vec::new();
        loop {
            let next = attempts.next(now);
            trace.push(next);
            match next {
                Next::Try(time) if mute => now = now + time,
                Next::Try(_) => {}
                Next::Pause(time) => now = now + time,
                Next::GiveUp => return trace,
            }
            assert!(trace.len() < 1000);
        }
    }

    #[test]
    fn unreachable_endpoints_share_the_timeout() {
        let tries = |time_limit, endpoints| {
            let all = trace(time_limit, endpoints, Retries::OneRound, true);
            all.iter()
                .filter_map(|n| if let Next::Try(t) = n { Some(t.as_secs_f64()) } else { None })
                .collect::<Vec<_>>()
        };
        assert_eq!(tries(10.0, 5), [2.0; 5]);
        assert_eq!(tries(10.0, 2), [2.5; 4]);
        assert_eq!(tries(9.0, 1), [3.0; 3]);
        // The timeout is too short for all endpoints: the first ones get a second each.
        assert_eq!(tries(3.0, 5), [1.0; 3]);
        assert_eq!(tries(2.0, 1), [1.0; 2]);
        assert_eq!(tries(0.5, 3), [0.5]);
        assert_eq!(tries(0.0, 3), [0.0; 0]);
    }

    #[test]
    fn the_budget_is_never_overrun() {
        for endpoints in 1..7 {
            for time_limit in [0.2, 1.0, 3.0, 7.7, 10.0] {
                for retries in [Retries::OneRound, Retries::UntilTimeout] {
                    let total: Duration = trace(time_limit, endpoints, retries, true)
                        .iter()
                        .map(|n| match n {
                            Next::Try(t) | Next::Pause(t) => *t,
                            Next::GiveUp => Duration::ZERO,
                        })
                        .sum();
                    assert!(total <= seconds(time_limit), "{endpoints} {time_limit} {total:?}");
                }
            }
        }
    }

    #[test]
    fn dead_endpoints_are_asked_again_with_growing_pauses() {
        let all = trace(3.0, 2, Retries::UntilTimeout, false);
        let pauses: Vec<f64> =
            all.iter().filter_map(|n| if let Next::Pause(t) = n { Some(t.as_secs_f64()) } else { None }).collect();
        assert_eq!(pauses[..4], [0.1, 0.2, 0.4, 0.8]);
        assert!(matches!(
            trace(3.0, 2, Retries::OneRound, false)[..],
            [Next::Try(_), Next::Try(_), Next::Try(_), Next::GiveUp]
        ));
    }

    #[test]
    fn a_failed_endpoint_is_left_once() {
        let mut r = Rotation::new(vec!["a".into(), "b".into(), "c".into()], 4);
        assert_eq!(r.current(), Some("b"));
        r.failed("b");
        r.failed("b");
        assert_eq!(r.current(), Some("c"));
        r.discovered(vec!["x".into(), "c".into()]);
        assert_eq!((r.current(), r.len()), (Some("c"), 4));
        r.failed("c");
        r.failed("a");
        r.failed("b");
        assert_eq!(r.current(), Some("x"));
        assert!(r.is_configured("c") && !r.is_configured("x"));
        assert_eq!(Rotation::new(Vec::new(), 3).current(), None);
        // SRV records replace the current endpoint.
        r.named(vec!["s".into(), "t".into()]);
        assert_eq!((r.current(), r.len()), (Some("s"), 5));
        r.discovered(vec!["u".into(), "t".into(), "u".into()]);
        assert_eq!((r.current(), r.len()), (Some("s"), 6));
        // SRV records are ordered; the member list is not.
        r.failed("s");
        assert_eq!(r.current(), Some("t"));
        assert!(r.is_configured("s") && r.is_configured("a") && !r.is_configured("u"));
    }

    #[test]
    fn servers_that_missed_an_election_are_detected() {
        let mut guard = TermGuard::default();
        let mut accept = |cluster, term, at| guard.accept(cluster, term, Mono(seconds(at)));
        assert!(accept(1, 5, 0.0) && accept(1, 5, 0.0) && accept(1, 6, 0.0));
        // One of several servers is stale.
        for at in [1.0, 3.0, 5.0] {
            assert!(!accept(1, 5, at) && accept(1, 6, at + 1.0));
        }
        // All servers are behind: the cluster was recreated.
        assert!(!accept(1, 2, 20.0) && !accept(1, 2, 22.9) && accept(1, 2, 23.0) && accept(1, 2, 23.0));
        // Another cluster has its own terms.
        assert!(accept(2, 1, 24.0) && accept(2, 2, 24.0));
        assert!(guard.is_other_cluster(1) && !guard.is_other_cluster(2));
    }
}
