//! Counts incidents, and passes them and critical findings to the webhook.

use super::Keeper;
use super::webhook::post;
use crate::api::own_metrics;
use crate::api::ui::collect::Collector;
use crate::diagnosis::incident::{Fact, FindingReports, Incident, Note, Reporter, incidents, unposted};
use crate::types::digest::sha256;
use crate::types::{Mono, Wall};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// An incident is reported this long after its end, when the notes of the other members have arrived.
const DELAY: Duration = Duration::from_secs(5);

enum Work {
    Report(Box<Pending>),
    /// A report passes to this member if another one leaves the DCS.
    CheckAgain,
    None,
}

struct Pending {
    incident: Incident,
    resumed_at: Wall,
    preceding: Vec<Incident>,
}

/// Reports the incidents that are assigned to this member.
pub(super) async fn report_incidents(keeper: Keeper, started_at: Wall) {
    let mut changed = keeper.log.changed.subscribe();
    let mut learned: Option<(Wall, Mono)> = None;
    loop {
        changed.mark_unchanged();
        let next = match next_work(&keeper, started_at) {
            Work::Report(next) => *next,
            Work::CheckAgain => {
                drop(timeout(DELAY, changed.changed()).await);
                continue;
            }
            Work::None => {
                drop(changed.changed().await);
                continue;
            }
        };
        let now = keeper.gateway.clock().mono();
        learned.take_if(|(known, _)| *known != next.resumed_at);
        let mut due = learned.get_or_insert((next.resumed_at, now)).1 + DELAY;
        // Members confirm in their next cycle.
        if !next.incident.wal_lost.unconfirmed_by.is_empty() {
            due = due + keeper.gateway.snapshot().settings.global.loop_wait;
        }
        match due.since(now) {
            Duration::ZERO => report(&keeper, next).await,
            left => drop(timeout(left, changed.changed()).await),
        }
    }
}

fn next_work(keeper: &Keeper, started_at: Wall) -> Work {
    let (snapshot, notes, now) = (keeper.gateway.snapshot(), keeper.log.notes(), keeper.gateway.clock().wall());
    let reporter = Reporter {
        name: &snapshot.settings.name,
        cluster: snapshot
            .cluster
            .as_ref()
            .map(|(cluster, _)| &**cluster)
            .filter(|_| !keeper.gateway.latest().store_failed),
        started_at,
        has_earlier_notes: keeper.log.has_earlier_notes,
    };
    let (all, mut work) = (incidents(&notes), Work::None);
    for (index, incident) in all.iter().enumerate() {
        let Some(report) = incident.report.as_ref().filter(|report| report.is_recent(now)) else { continue };
        if reporter.is_responsible(incident, &notes) {
            let preceding = unposted(all.split_at(index).0, &notes).to_vec();
            return Work::Report(Box::new(Pending {
                incident: incident.clone(),
                resumed_at: report.resumed_at,
                preceding,
            }));
        }
        if report.member.is_none() {
            work = Work::CheckAgain;
        }
    }
    work
}

async fn report(keeper: &Keeper, Pending { incident, resumed_at, preceding }: Pending) {
    tracing::info!("Incident: {} WAL lost: {}", incident.summary, incident.wal_lost.text);
    if incident.changes_leader() {
        metrics::counter!(own_metrics::FAILOVERS, "cause" => incident.cause.name()).increment(1);
    }
    let settings = Arc::clone(&keeper.gateway.snapshot().settings);
    let note = |fact| {
        let at = keeper.gateway.clock().wall().max(resumed_at);
        keeper.log.add(vec![Note { at, member: settings.name.clone(), fact }]);
    };
    // Saved before the post, so that a restarted agent does not repeat it. If it fails, the next post has the incident.
    note(Fact::Reported { resumed_at });
    if settings.webhook.url.is_none() {
        return;
    }
    keeper.flush().await;
    let id = format!("incident-{}", resumed_at.as_microsecond());
    let content = vec![("id", json!(id)), ("incident", json!(incident)), ("preceding", json!(preceding))];
    if post(&settings, "incident", content).await {
        note(Fact::Posted { until: incident.ended_at.unwrap_or(resumed_at) });
    }
}

/// The text is left out, because it has figures that change.
fn hash(finding: &Value) -> u32 {
    let identity = json!(["check", "member", "subject", "advice"].map(|key| finding.get(key)));
    let [a, b, c, d, ..] = sha256(identity.to_string().as_bytes());
    u32::from_be_bytes([a, b, c, d])
}

fn runs_checks(keeper: &Keeper) -> bool {
    let snapshot = keeper.gateway.snapshot();
    let cluster = snapshot.cluster.as_ref().filter(|_| snapshot.settings.webhook.url.is_some());
    cluster
        .is_some_and(|(cluster, _)| FindingReports::is_assigned(&snapshot.settings.name, cluster, &keeper.log.notes()))
}

/// Reports each critical finding once until it is gone.
pub(super) async fn report_findings(keeper: Keeper) {
    let (gateway, mut state, mut webhook) = (&keeper.gateway, None, None);
    loop {
        let period = gateway.snapshot().settings.global.loop_wait * 3;
        sleep(period.clamp(Duration::from_secs(5), Duration::from_mins(1))).await;
        let settings = &Arc::clone(&gateway.snapshot().settings);
        if !runs_checks(&keeper) {
            state = None;
            continue;
        }
        let (collector, reports) =
            state.get_or_insert_with(|| (Collector::new(Arc::clone(gateway)), FindingReports::default()));
        if webhook.replace(settings.webhook.clone()).as_ref() != Some(&settings.webhook) {
            reports.retry_refused();
        }
        let is_complete = !gateway.latest().store_failed;
        let Some(found) = collector.critical_findings().await else { continue };
        let now = gateway.clock().wall();
        let share = |reports: &FindingReports| {
            if let Some(note) = reports.note(&settings.name, &keeper.log.notes(), now) {
                keeper.log.add(vec![note]);
            }
        };
        let mut due = reports.run(&found.iter().map(hash).collect(), is_complete, &keeper.log.notes());
        if is_complete {
            share(reports);
        }
        for finding in found.iter().filter(|finding| due.remove(&hash(finding))) {
            // The leader can have changed during the attempts for an earlier finding.
            if !runs_checks(&keeper) {
                reports.retry_refused();
                break;
            }
            let id = format!("finding-{}-{:08x}", now.as_microsecond(), hash(finding));
            if post(settings, "finding", vec![("id", json!(id)), ("finding", finding.clone())]).await {
                reports.set_accepted(hash(finding));
                share(reports);
                keeper.flush().await;
            }
        }
    }
}
