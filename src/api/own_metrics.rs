//! Metrics that Patroni does not have. The agent records them through the `metrics` crate, and /metrics shows them.

use crate::dcs::measured;
use crate::dcs::raft::quorum;
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

/// Completed HA cycles.
pub const CYCLES: &str = "patroni_cycles_total";
/// Aborted HA cycles.
pub const CYCLES_GIVEN_UP: &str = "patroni_cycles_given_up_total";
/// Violations of the rules' invariants ([`crate::ha::invariant`]).
pub const VIOLATIONS: &str = "patroni_invariant_violations_total";
/// Replies that arrived after their deadline.
pub const LATE_RESPONSES: &str = "patroni_late_answers_total";
/// Cycles that are missing from the journal file.
pub const JOURNAL_LINES_LOST: &str = "patroni_journal_lines_lost_total";
/// Duration of an HA cycle in seconds, from its start to its last command.
pub const CYCLE_DURATION: &str = "patroni_cycle_duration_seconds";
/// Cycles by the `rule` that ended them (the names of [`crate::ha::Decision`]).
pub const DECISIONS: &str = "patroni_decisions_total";
/// Completed REST requests by `method`, `endpoint` and `code`.
pub const REST_REQUESTS: &str = "patroni_rest_requests_total";
/// Duration of a REST request in seconds, by `endpoint`.
pub const REST_DURATION: &str = "patroni_rest_request_duration_seconds";
/// Whether the guard process is enforcing the lease deadline.
pub const GUARD_ARMED: &str = "patroni_guard_armed";
/// Changes of the leader to this member, by `cause`.
pub const FAILOVERS: &str = "patroni_failovers_total";
/// The write downtime of the last incident.
pub const LAST_DOWNTIME: &str = "patroni_last_write_downtime_seconds";

/// Names and help texts of the gauges.
const GAUGES: [(&str, &str); 4] = [
    (LAST_DOWNTIME, "Write downtime of the last incident in seconds; 0 if none is known."),
    (GUARD_ARMED, "1 if the guard process is enforcing the lease deadline, else 0."),
    (quorum::VOTERS_DOWN, "Voters of the embedded store that are down; 0 if this agent runs no Raft node."),
    (quorum::FAILURE_TOLERANCE, "Further voters the embedded store can lose; 0 if this agent runs no Raft node."),
];

/// Counters without labels, which are exported from the start.
const COUNTERS: [(&str, &str); 6] = [
    (CYCLES, "Completed HA cycles."),
    (CYCLES_GIVEN_UP, "HA cycles aborted because of a bug or because inspecting the server timed out."),
    (VIOLATIONS, "Violations of the HA rules' invariants. Any increase indicates a bug."),
    (LATE_RESPONSES, "Internal replies that arrived after their deadline in an HA cycle."),
    (JOURNAL_LINES_LOST, "HA cycles missing from the journal file because its queue was full."),
    (crate::logging::RECORDS_LOST, "Log records lost because the queue was full."),
];

const LABELLED: [(&str, &str); 4] = [
    (FAILOVERS, "Failovers and switchovers that made this member the leader, by cause."),
    (DECISIONS, "HA cycles by the rule that ended them."),
    (measured::REQUESTS, "Requests to the DCS by operation and result."),
    (REST_REQUESTS, "Completed REST requests by method, endpoint and status code."),
];

/// Name, help text, and the upper bounds of the buckets in seconds.
const HISTOGRAMS: [(&str, &str, &[f64]); 3] = [
    (
        CYCLE_DURATION,
        "Duration of HA cycles in seconds.",
        &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0],
    ),
    (
        measured::DURATION,
        "Duration of DCS requests in seconds, by operation.",
        &[0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 5.0, 10.0],
    ),
    (
        REST_DURATION,
        "Duration of REST requests in seconds, by endpoint.",
        &[0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0, 5.0],
    ),
];

/// The path segments that are used as label values. Any other becomes `other`, so that clients cannot create an
/// unbounded number of series.
const ENDPOINTS: [&str; 52] = [
    "audit",
    "state",
    "targets",
    "wake",
    "wakeup",
    "incidents",
    "join",
    "probe",
    "operation",
    "backup",
    "parcel",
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
    "pg_hba",
    "sessions",
    "sigterm",
    "citus",
    "mpp",
    "doctor",
    "explain",
    "ui",
];

const METHODS: [&str; 7] = ["GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE"];

/// Number of requests and cycles after which their durations are moved into the buckets. Until then each takes a few
/// bytes.
const TIDY_EVERY: u32 = 512;

/// The `metrics` crate has one recorder per process.
static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();
static RECORDED: AtomicU32 = AtomicU32::new(0);

/// Installs the recorder. Every series is labelled with the cluster and member names. A second call has no effect.
///
/// # Errors
/// Another recorder is already installed.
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
    // `increase` does not see the first increment of a new series.
    for (_, cause, _) in crate::diagnosis::incident::Cause::ALL {
        metrics::counter!(FAILOVERS, "cause" => cause).increment(0);
    }
    for (name, meaning, _) in HISTOGRAMS {
        metrics::describe_histogram!(name, meaning);
    }
    RECORDER.get_or_init(|| handle);
    Ok(())
}

/// Records a completed REST request.
pub(super) fn request(method: &str, endpoint: &str, code: u16, seconds: f64) {
    let known = |values: &'static [&'static str], value: &str| values.iter().find(|v| **v == value).copied();
    let method = known(&METHODS, method).unwrap_or("other");
    let endpoint = if endpoint.is_empty() { "/" } else { known(&ENDPOINTS, endpoint).unwrap_or("other") };
    metrics::counter!(REST_REQUESTS, "method" => method, "endpoint" => endpoint, "code" => code.to_string())
        .increment(1);
    metrics::histogram!(REST_DURATION, "endpoint" => endpoint).record(seconds);
    tidy();
}

/// Records a completed cycle and the rule that ended it.
pub fn cycle(rule: &str, seconds: f64) {
    metrics::counter!(CYCLES).increment(1);
    metrics::counter!(DECISIONS, "rule" => rule.to_owned()).increment(1);
    metrics::histogram!(CYCLE_DURATION).record(seconds);
    tidy();
}

/// Names and types of these metrics, for the test of the manual.
#[cfg(test)]
pub(super) fn families() -> impl Iterator<Item = (&'static str, &'static str)> {
    let counters = COUNTERS.iter().chain(&LABELLED).map(|(name, _)| (*name, "counter"));
    let gauges = GAUGES.iter().map(|(name, _)| (*name, "gauge"));
    counters.chain(gauges).chain(HISTOGRAMS.iter().map(|(name, ..)| (*name, "histogram")))
}

/// Periodically moves durations into their buckets, so that they do not accumulate when /metrics is never read.
fn tidy() {
    if RECORDED.fetch_add(1, Ordering::Relaxed) % TIDY_EVERY == TIDY_EVERY - 1
        && let Some(recorder) = RECORDER.get()
    {
        recorder.run_upkeep();
    }
}

/// The series in the Prometheus text format; empty if no recorder is installed.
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
