//! Metrics of our own beside Patroni's: counted anywhere in the agent through the `metrics` crate, shown by /metrics.

use crate::dcs::measured;
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

/// HA cycles that came to their end.
pub const CYCLES: &str = "patroni_cycles_total";
/// HA cycles that were given up.
pub const CYCLES_GIVEN_UP: &str = "patroni_cycles_given_up_total";
/// Promises of the rules that a cycle has broken ([`crate::ha::invariant`]).
pub const VIOLATIONS: &str = "patroni_invariant_violations_total";
/// Answers that came too late for their cycle.
pub const LATE_ANSWERS: &str = "patroni_late_answers_total";
/// Cycles that are missing in the journal's file.
pub const JOURNAL_LINES_LOST: &str = "patroni_journal_lines_lost_total";
/// Seconds of an HA cycle from its start to its last command.
pub const CYCLE_DURATION: &str = "patroni_cycle_duration_seconds";
/// Cycles by the `rule` that ended them (the names of [`crate::ha::Rule`]).
pub const DECISIONS: &str = "patroni_decisions_total";
/// Answered REST requests by `method`, `endpoint` and `code`.
pub const REST_REQUESTS: &str = "patroni_rest_requests_total";
/// Seconds that a REST request took, by `endpoint`.
pub const REST_DURATION: &str = "patroni_rest_request_duration_seconds";
/// Whether the guard process keeps the lease's deadline.
pub const GUARD_ARMED: &str = "patroni_guard_armed";

/// Values that go up and down, with their meaning.
const GAUGES: [(&str, &str); 1] = [(GUARD_ARMED, "1 if the guard process keeps the deadline of the lease, else 0.")];

/// Counters without labels, which are there from the start, with their meaning.
const COUNTERS: [(&str, &str); 6] = [
    (CYCLES, "HA cycles that came to their end."),
    (CYCLES_GIVEN_UP, "HA cycles that were given up: a bug, or no news of the server."),
    (VIOLATIONS, "Promises of the HA rules that a cycle has broken: a bug."),
    (LATE_ANSWERS, "Answers that came after their cycle had stopped waiting for them."),
    (JOURNAL_LINES_LOST, "Cycles that could not be written to the journal's file."),
    (crate::logging::RECORDS_LOST, "Log records lost because the queue was full."),
];

const LABELLED: [(&str, &str); 3] = [
    (DECISIONS, "HA cycles by the rule that ended them."),
    (measured::REQUESTS, "Requests to the DCS by operation and result."),
    (REST_REQUESTS, "Answered REST requests by method, endpoint and code."),
];

/// Name, meaning, and the upper bounds of the buckets in seconds.
const HISTOGRAMS: [(&str, &str, &[f64]); 3] = [
    (CYCLE_DURATION, "Duration of HA cycles.", &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0]),
    (
        measured::DURATION,
        "Duration of requests to the DCS by operation.",
        &[0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 5.0, 10.0],
    ),
    (REST_DURATION, "Duration of REST requests by endpoint.", &[0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0, 5.0]),
];

/// First parts of paths that are a label's value of their own; anything else is `other`, so that no client can make
/// series without end.
const ENDPOINTS: [&str; 39] = [
    "patroni",
    "metrics",
    "primary",
    "master",
    "leader",
    "read-write",
    "replica",
    "read-only",
    "standby-leader",
    "standby_leader",
    "sync",
    "synchronous",
    "read-only-sync",
    "read-only-synchronous",
    "quorum",
    "read-only-quorum",
    "async",
    "asynchronous",
    "read-only-async",
    "read-only-asynchronous",
    "health",
    "liveness",
    "readiness",
    "cluster",
    "history",
    "config",
    "failsafe",
    "switchover",
    "failover",
    "restart",
    "reload",
    "reinitialize",
    "pgbouncer",
    "sigterm",
    "citus",
    "mpp",
    "doctor",
    "explain",
    "ui",
];

const METHODS: [&str; 7] = ["GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE"];

/// So many requests and cycles may pass before their durations are put into the buckets; until then each takes a few bytes.
const TIDY_EVERY: u32 = 512;

/// The recorder is the process's, as the `metrics` crate has it.
static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();
static RECORDED: AtomicU32 = AtomicU32::new(0);

/// Counts from now on; every series carries the cluster's and the member's name. A second call changes nothing.
///
/// # Errors
/// Another recorder is there already.
pub fn install(scope: &str, name: &str) -> Result<(), BuildError> {
    if RECORDER.get().is_some() {
        return Ok(());
    }
    let mut builder = PrometheusBuilder::new().add_global_label("scope", scope).add_global_label("name", name);
    for (name, _, bounds) in HISTOGRAMS {
        builder = builder.set_buckets_for_metric(Matcher::Full(name.to_owned()), bounds)?;
    }
    let handle = builder.install_recorder()?;
    for (name, meaning) in COUNTERS {
        metrics::describe_counter!(name, meaning);
        metrics::counter!(name).increment(0);
    }
    for (name, meaning) in GAUGES {
        metrics::describe_gauge!(name, meaning);
        metrics::gauge!(name).set(0.0);
    }
    for (name, meaning) in LABELLED {
        metrics::describe_counter!(name, meaning);
    }
    for (name, meaning, _) in HISTOGRAMS {
        metrics::describe_histogram!(name, meaning);
    }
    RECORDER.get_or_init(|| handle);
    Ok(())
}

/// Counts a REST request that was answered after so many seconds.
pub(super) fn request(method: &str, endpoint: &str, code: u16, seconds: f64) {
    let known = |values: &'static [&'static str], value: &str| values.iter().find(|v| **v == value).copied();
    let method = known(&METHODS, method).unwrap_or("other");
    let endpoint = if endpoint.is_empty() { "/" } else { known(&ENDPOINTS, endpoint).unwrap_or("other") };
    metrics::counter!(REST_REQUESTS, "method" => method, "endpoint" => endpoint, "code" => code.to_string())
        .increment(1);
    metrics::histogram!(REST_DURATION, "endpoint" => endpoint).record(seconds);
    tidy();
}

/// Counts a cycle that was ended by this rule after so many seconds.
pub fn cycle(rule: &str, seconds: f64) {
    metrics::counter!(CYCLES).increment(1);
    metrics::counter!(DECISIONS, "rule" => rule.to_owned()).increment(1);
    metrics::histogram!(CYCLE_DURATION).record(seconds);
    tidy();
}

/// Name and type of what is counted here, for the test of the manual.
#[cfg(test)]
pub(super) fn families() -> impl Iterator<Item = (&'static str, &'static str)> {
    let counters = COUNTERS.iter().chain(&LABELLED).map(|(name, _)| (*name, "counter"));
    let gauges = GAUGES.iter().map(|(name, _)| (*name, "gauge"));
    counters.chain(gauges).chain(HISTOGRAMS.iter().map(|(name, ..)| (*name, "histogram")))
}

/// Puts the durations into their buckets now and then, so that nothing piles up when nobody reads /metrics.
fn tidy() {
    if RECORDED.fetch_add(1, Ordering::Relaxed) % TIDY_EVERY == TIDY_EVERY - 1
        && let Some(recorder) = RECORDER.get()
    {
        recorder.run_upkeep();
    }
}

/// The series in Prometheus' text form; empty when nothing counts.
#[must_use]
pub fn render() -> String {
    RECORDER.get().map_or_else(String::new, |recorder| {
        recorder.run_upkeep();
        recorder.render()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(page: &str, series: &str, label: &str) -> f64 {
        let line = page.lines().find(|l| l.starts_with(series) && l.contains(label)).unwrap_or_default();
        line.rsplit(' ').next().and_then(|v| v.parse().ok()).unwrap_or_default()
    }

    #[test]
    fn what_is_counted_is_shown_with_the_names() {
        install("batman", "robin").unwrap();
        install("batman", "robin").unwrap();
        cycle("Leader", 0.02);
        request("GET", "primary", 200, 0.003);
        request("BREW", "coffee/../pot", 501, 0.003);
        request("GET", "", 200, 0.003);
        let page = render();
        let line = page.lines().find(|l| l.starts_with("patroni_cycles_total{")).unwrap();
        assert!(line.contains("scope=\"batman\"") && line.contains("name=\"robin\""), "{line}");
        assert!(!line.ends_with(" 0"), "{line}");
        assert!(page.contains("# TYPE patroni_late_answers_total counter"), "{page}");
        assert!(value(&page, DECISIONS, "rule=\"Leader\"") >= 1.0, "{page}");
        assert!(value(&page, "patroni_cycle_duration_seconds_bucket", "le=\"0.025\"") >= 1.0, "{page}");
        assert!(value(&page, REST_REQUESTS, "endpoint=\"primary\"") >= 1.0, "{page}");
        assert!(value(&page, REST_REQUESTS, "method=\"other\"") >= 1.0, "{page}");
        assert!(value(&page, "patroni_rest_request_duration_seconds_count", "endpoint=\"/\"") >= 1.0, "{page}");
        assert!(!page.contains("coffee"), "{page}");
    }
}
