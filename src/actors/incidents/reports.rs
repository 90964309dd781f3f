//! Counts incidents, and passes them and critical findings to the webhook.

use super::IncidentService;
use super::webhook::{post, send};
use crate::api::own_metrics;
use crate::api::ui::collect::Collector;
use crate::config::Settings;
use crate::config::settings::WebhookFormat;
use crate::diagnosis::incident::post::Content;
use crate::diagnosis::incident::{
    Absences, Duty, Fact, FindingReports, Incident, Note, Report, Reporter, incidents, unposted,
};
use crate::types::digest::sha256;
use crate::types::{Mono, Wall};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The duty depends on the members in the DCS, which can change without a new note.
const RECHECK: Duration = Duration::from_secs(5);
/// The pause between two series of attempts for an incident, and when they end.
const REPOST_AFTER: Duration = Duration::from_mins(1);
const REPOST_FOR: Duration = Duration::from_hours(24);

struct Pending {
    duty: Duty,
    incident: Incident,
    report: Report,
    preceding: Vec<Incident>,
}

/// Reports the incidents that are assigned to this member.
pub(super) async fn report_incidents(service: IncidentService, started_at: Wall) {
    let (gateway, mut changed) = (&service.gateway, service.log.changed.subscribe());
    let (name, has_earlier_notes) = (gateway.snapshot().settings.name.clone(), service.log.has_earlier_notes);
    let mut reporter = Reporter { name, started_at, has_earlier_notes, ..Reporter::default() };
    let mut learned: Option<((Duty, Wall), Mono)> = None;
    loop {
        changed.mark_unchanged();
        reporter.made.retain(|report| report.is_recent(gateway.clock().wall()));
        let Some(next) = next_pending(&service, &reporter) else {
            drop(changed.changed().await);
            continue;
        };
        let (now, key) = (gateway.clock().mono(), (next.duty, next.report.resumed_at));
        learned.take_if(|(known, _)| *known != key);
        let delay = next.duty.delay(&gateway.snapshot().settings.global);
        let left = (learned.get_or_insert((key, now)).1 + delay).since(now);
        if !left.is_zero() {
            drop(timeout(left.min(RECHECK), changed.changed()).await);
            continue;
        }
        learned = None;
        match next.duty {
            Duty::None | Duty::Wait => {}
            Duty::Ask => reporter.responders.extend(service.exchange().await.responders),
            Duty::Report => {
                reporter.made.push(next.report.clone());
                report(&service, next).await;
            }
        }
    }
}

/// The oldest incident of those with the most urgent duty.
fn next_pending(service: &IncidentService, reporter: &Reporter) -> Option<Pending> {
    let (snapshot, notes, now) = (service.gateway.snapshot(), service.log.notes(), service.gateway.clock().wall());
    let cluster = snapshot.cluster.as_ref().filter(|_| !service.gateway.latest().store_failed);
    let all = incidents(&notes);
    let duties = all.iter().enumerate().filter_map(|(index, incident)| {
        let report = incident.report.as_ref().filter(|report| report.is_recent(now))?;
        let duty = reporter.duty(incident, cluster.map(|(cluster, _)| &**cluster), &notes);
        (duty != Duty::None).then_some((duty, index, incident, report))
    });
    let (duty, index, incident, report) = duties.min_by_key(|(duty, ..)| Reverse(*duty))?;
    let preceding = unposted(all.split_at(index).0, &notes).to_vec();
    Some(Pending { duty, incident: incident.clone(), report: report.clone(), preceding })
}

async fn report(service: &IncidentService, Pending { incident, report, preceding, .. }: Pending) {
    let (settings, resumed_at) = (Arc::clone(&service.gateway.snapshot().settings), report.resumed_at);
    let note = |fact| {
        let at = service.gateway.clock().wall().max(resumed_at);
        service.log.add(vec![Note { at, member: settings.name.clone(), fact }]);
    };
    if !report.is_retry {
        tracing::info!("Incident: {} WAL lost: {}", incident.summary, incident.wal_lost.text);
        if incident.changes_leader() {
            metrics::counter!(own_metrics::FAILOVERS, "cause" => incident.cause.name()).increment(1);
        }
        note(Fact::Reported { resumed_at });
    }
    if settings.webhook.url.is_none() {
        return;
    }
    // Saved before the post, so that only this member continues it, and with the same ID.
    let until = incident.ended_at.unwrap_or(resumed_at);
    note(Fact::Posting { resumed_at, until });
    service.flush().await;
    let id = format!("incident-{}", resumed_at.as_microsecond());
    let (gateway, content) = (&service.gateway, Content::Incident { incident: &incident, preceding: &preceding });
    let end = gateway.clock().mono() + REPOST_FOR;
    while !post(&gateway.snapshot().settings, &id, content).await {
        // The post of a later incident includes this one.
        let is_superseded = timeout(REPOST_AFTER, later_incident(service, resumed_at)).await.is_ok();
        if is_superseded || gateway.clock().mono() > end || gateway.snapshot().settings.webhook.url.is_none() {
            return;
        }
    }
    note(Fact::Posted { until });
    service.flush().await;
}

async fn later_incident(service: &IncidentService, after: Wall) {
    let is_later = |it: &Incident| it.began_at > after || it.report.as_ref().is_some_and(|it| it.resumed_at > after);
    while !incidents(&service.log.notes()).iter().any(is_later) {
        sleep(RECHECK).await;
    }
}

/// The text is left out, because it has figures that change.
pub(super) fn hash(finding: &Value) -> u32 {
    let identity = json!(["check", "member", "subject", "advice"].map(|key| finding.get(key)));
    let [a, b, c, d, ..] = sha256(identity.to_string().as_bytes());
    u32::from_be_bytes([a, b, c, d])
}

pub(super) fn check_period(settings: &Settings) -> Duration {
    (settings.global.loop_wait * 3).clamp(Duration::from_secs(5), Duration::from_mins(1))
}

fn runs_checks(service: &IncidentService) -> bool {
    let snapshot = service.gateway.snapshot();
    let cluster = snapshot.cluster.as_ref().filter(|_| snapshot.settings.webhook.url.is_some());
    cluster
        .is_some_and(|(cluster, _)| FindingReports::is_assigned(&snapshot.settings.name, cluster, &service.log.notes()))
}

/// Reports each critical finding once, and again when it is gone.
pub(super) async fn report_findings(service: IncidentService) {
    let (gateway, mut state) = (&service.gateway, None);
    loop {
        sleep(check_period(&gateway.snapshot().settings)).await;
        if !runs_checks(&service) {
            state = None;
            continue;
        }
        let (collector, sender) = state.get_or_insert_with(|| (Collector::new(Arc::clone(gateway)), Sender::default()));
        let is_complete = !gateway.latest().store_failed;
        let Some(mut found) = collector.findings().await else { continue };
        found.retain(|finding| finding["grade"] == "critical");
        if is_complete {
            found.extend(sender.absent_standbys(&service));
        }
        sender.run(&service, found.into_iter().map(|finding| (hash(&finding), finding)).collect(), is_complete).await;
    }
}

/// The state of the member that posts the findings.
#[derive(Default)]
struct Sender {
    reports: FindingReports,
    absences: Absences,
    /// When it first knew of each finding, for the IDs, and its content then.
    seen: BTreeMap<u32, (Wall, Value)>,
}

impl Sender {
    fn absent_standbys(&mut self, service: &IncidentService) -> Vec<Value> {
        let (snapshot, now) = (service.gateway.snapshot(), service.gateway.clock().mono());
        let Some((cluster, _)) = &snapshot.cluster else { return Vec::new() };
        let is_paused = snapshot.settings.global.pause;
        let found = self.absences.findings(cluster, is_paused, now, |it| self.reports.is_accepted(hash(&json!(it))));
        found.iter().map(|finding| json!(finding)).collect()
    }

    async fn run(&mut self, service: &IncidentService, found: BTreeMap<u32, Value>, is_complete: bool) {
        let (settings, now) = (&Arc::clone(&service.gateway.snapshot().settings), service.gateway.clock().wall());
        let ended = self.reports.ended();
        self.reports.retry_refused();
        let due = self.reports.run(&found.keys().copied().collect(), is_complete, &service.log.notes());
        self.seen.retain(|key, _| self.reports.is_accepted(*key) || found.contains_key(key) && !ended.contains(key));
        if is_complete {
            self.share(service);
        }
        // Alertmanager ends an alert that is not repeated.
        let mut repeats = settings.webhook.format == WebhookFormat::Alertmanager;
        // The leader can change during the attempts for an earlier finding.
        for (&key, finding) in found.iter().take_while(|_| runs_checks(service)) {
            let (since, _) = self.seen.entry(key).or_insert_with(|| (now, finding.clone()));
            let (id, content) =
                (format!("finding-{}-{key:08x}", since.as_microsecond()), Content::Finding { key, finding });
            if due.contains(&key) && post(settings, &id, content).await {
                self.reports.set_accepted(key);
                self.share(service);
                service.flush().await;
            } else if repeats && self.reports.is_accepted(key) {
                repeats = send(settings, &id, content).await.is_ok();
            }
        }
        // One attempt in each run, so that a receiver that refuses these does not delay new findings.
        for key in self.reports.ended().into_iter().take_while(|_| runs_checks(service)) {
            let (since, finding) = self.seen.entry(key).or_insert((now, Value::Null));
            let id = format!("resolved-{}-{key:08x}", since.as_microsecond());
            if let Err(reason) = send(settings, &id, Content::Resolved { key, finding, at: now }).await {
                return tracing::debug!("The webhook did not accept the end of a finding: {reason}");
            }
            self.seen.remove(&key);
            self.reports.set_resolved(key);
            self.share(service);
        }
    }

    fn share(&self, service: &IncidentService) {
        let (snapshot, now) = (service.gateway.snapshot(), service.gateway.clock().wall());
        if let Some(note) = self.reports.note(&snapshot.settings.name, &service.log.notes(), now) {
            service.log.add(vec![note]);
        }
    }
}
