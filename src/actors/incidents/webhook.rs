//! Counts incidents, and posts them and critical findings to `webhook.url`. One member reports each.

use super::log::IncidentLog;
use crate::api::ui::collect::Collector;
use crate::api::{Gateway, own_metrics};
use crate::config::Settings;
use crate::diagnosis::incident::{Fact, Incident, Note, incidents};
use crate::net::{ClientTls, HttpClient, HttpOptions, HttpRequest};
use crate::types::address::UrlParts;
use crate::types::conn_url::decode_lossy;
use crate::types::{Mono, Wall};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// An incident is reported this long after its end, when the notes of the other members have arrived.
const DELAY: Duration = Duration::from_secs(5);
/// An agent that was down for longer does not report it any more.
const MAX_AGE: Duration = Duration::from_hours(1);
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before each attempt, in seconds.
const ATTEMPTS: [u64; 5] = [0, 1, 2, 8, 30];

/// Reports the incidents that are assigned to this member.
pub(super) async fn report_incidents(log: Arc<IncidentLog>, gateway: Arc<dyn Gateway>) {
    let mut changed = log.changed.subscribe();
    let mut due: Option<(Wall, Mono)> = None;
    loop {
        changed.mark_unchanged();
        let (settings, now) = (Arc::clone(&gateway.snapshot().settings), gateway.clock().wall());
        let notes = log.notes();
        let next = incidents(&notes).into_iter().find_map(|mut incident| {
            let resumed_at = incident.report.take().filter(|report| report.member == settings.name)?.resumed_at;
            let age = Duration::try_from(now.duration_since(resumed_at)).unwrap_or_default();
            (age < MAX_AGE).then_some((incident, resumed_at))
        });
        drop(notes);
        // The delay counts from when this member learned of it, since another one can have reported it long before.
        let moment = gateway.clock().mono();
        due = next.as_ref().map(|(_, at)| due.filter(|(known, _)| known == at).unwrap_or((*at, moment + DELAY)));
        let left = due.map(|(_, at)| at.since(moment)).unwrap_or_default();
        match next {
            None => drop(changed.changed().await),
            Some(_) if !left.is_zero() => drop(timeout(left, changed.changed()).await),
            Some((incident, resumed_at)) => {
                report(&incident, &settings).await;
                let note = Note {
                    at: now.max(resumed_at),
                    member: settings.name.clone(),
                    fact: Fact::Reported { resumed_at },
                };
                log.add(vec![note]);
            }
        }
    }
}

async fn report(incident: &Incident, settings: &Settings) {
    tracing::info!("Incident: {} WAL lost: {}", incident.summary, incident.wal_lost.text);
    if incident.changes_leader() {
        metrics::counter!(own_metrics::FAILOVERS, "cause" => incident.cause.name()).increment(1);
    }
    post(settings, "incident", json!(incident)).await;
}

/// Reports each critical finding that two checks in a row have, once until it is gone.
pub(super) async fn report_findings(gateway: Arc<dyn Gateway>) {
    let (mut collector, mut before, mut reported) = (None, Vec::new(), Vec::new());
    let identity = |finding: &Value| ["check", "member", "advice"].map(|key| finding.get(key).cloned());
    loop {
        let period = gateway.snapshot().settings.global.loop_wait * 3;
        sleep(period.clamp(Duration::from_secs(5), Duration::from_mins(1))).await;
        let snapshot = gateway.snapshot();
        let settings = &snapshot.settings;
        let sender = snapshot.cluster.as_ref().and_then(|(cluster, _)| {
            cluster.leader_name().or(cluster.members.first().map(|member| &member.name)).map(ToString::to_string)
        });
        if settings.webhook.url.is_none() || sender.as_ref() != Some(&settings.name) {
            (collector, before) = (None, Vec::new());
            continue;
        }
        let collector: &Arc<Collector> = collector.get_or_insert_with(|| Collector::new(Arc::clone(&gateway)));
        let Some(found) = collector.critical_findings().await else { continue };
        let now: Vec<_> = found.iter().map(identity).collect();
        reported.retain(|known| now.contains(known));
        for finding in found {
            if before.contains(&identity(&finding)) && !reported.contains(&identity(&finding)) {
                reported.push(identity(&finding));
                post(settings, "finding", finding).await;
            }
        }
        before = now;
    }
}

/// The URL is not logged, because it often contains a token.
async fn post(settings: &Settings, kind: &str, content: Value) {
    let Some(parts) = settings.webhook.url.as_ref().and_then(|url| UrlParts::of(url.reveal())) else { return };
    let login = parts.login.map(|login| login.split_once(':').unwrap_or((login, "")));
    let client = HttpClient::new(HttpOptions {
        tls: ClientTls { ca_file: settings.webhook.cacert.clone(), ..ClientTls::default() },
        basic_auth: login.map(|(user, password)| (decode_lossy(user), decode_lossy(password))),
    });
    let url = format!("{}://{}{}", parts.scheme, parts.address, parts.path);
    let body = json!({"type": kind, "scope": settings.scope, "sender": settings.name, kind: content});
    let mut failure = String::new();
    for pause in ATTEMPTS {
        sleep(Duration::from_secs(pause)).await;
        let request = HttpRequest { method: hyper::Method::POST, url: &url, body: Some(&body), timeout: TIMEOUT };
        failure = match client.send(request).await {
            Ok(answer) if (200..300).contains(&answer.status) => return,
            Ok(answer) => format!("status {}", answer.status),
            Err(error) => error.to_string().replace(&url, "webhook.url"),
        };
    }
    tracing::warn!(
        "The webhook did not accept this {kind} in {} attempts ({failure}); check webhook.url",
        ATTEMPTS.len()
    );
}
