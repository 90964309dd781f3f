//! The bodies of the webhook's posts. No I/O.

use super::Incident;
use crate::config::settings::WebhookFormat;
use crate::types::Wall;
use serde_json::{Value, json};

pub struct Post<'a> {
    /// Identifies the post in all attempts.
    pub id: String,
    pub scope: &'a str,
    pub sender: &'a str,
    pub content: Content<'a>,
}

#[derive(Clone, Copy)]
pub enum Content<'a> {
    Incident {
        incident: &'a Incident,
        preceding: &'a [Incident],
    },
    Finding {
        key: u32,
        finding: &'a Value,
    },
    /// `finding` is null if only an earlier sender has seen it.
    Resolved {
        key: u32,
        finding: &'a Value,
        at: Wall,
    },
    Test,
}

/// One message for people.
struct Alert {
    name: &'static str,
    severity: &'static str,
    key: String,
    text: String,
}

impl Content<'_> {
    #[must_use]
    pub fn kind(self) -> &'static str {
        match self {
            Self::Incident { .. } => "incident",
            Self::Finding { .. } => "finding",
            Self::Resolved { .. } => "resolved",
            Self::Test => "test",
        }
    }
}

impl Post<'_> {
    #[must_use]
    pub fn body(&self, format: WebhookFormat) -> Value {
        match format {
            WebhookFormat::Json => self.json(),
            WebhookFormat::Slack => self.slack(),
            WebhookFormat::Alertmanager => self.alerts().iter().map(|alert| self.alertmanager(alert)).collect(),
        }
    }

    fn json(&self) -> Value {
        let head = [("type", self.content.kind()), ("scope", self.scope), ("sender", self.sender), ("id", &self.id)];
        let content = match self.content {
            Content::Incident { incident, preceding } => {
                vec![("incident", json!(incident)), ("preceding", json!(preceding))]
            }
            Content::Finding { key, finding } | Content::Resolved { key, finding, .. } => {
                vec![("key", json!(format!("{key:08x}"))), (self.content.kind(), finding.clone())]
            }
            Content::Test => Vec::new(),
        };
        head.into_iter().map(|(name, text)| (name, json!(text))).chain(content).collect()
    }

    fn slack(&self) -> Value {
        let line = |alert: &Alert| {
            let state = if matches!(self.content, Content::Resolved { .. }) { "resolved" } else { alert.severity };
            format!("[{state}] {}: {}\n", self.scope, alert.text)
        };
        let text = format!("{}({} from {})", self.alerts().iter().map(line).collect::<String>(), self.id, self.sender);
        json!({"text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")})
    }

    /// The labels identify an alert, so they have only what a later sender knows too.
    fn alertmanager(&self, alert: &Alert) -> Value {
        let labels =
            json!({"alertname": alert.name, "scope": self.scope, "severity": alert.severity, "key": alert.key});
        let annotations = json!({"summary": alert.text, "sender": self.sender, "id": self.id});
        match self.content {
            Content::Resolved { at, .. } => json!({"labels": labels, "annotations": annotations, "endsAt": at}),
            _ => json!({"labels": labels, "annotations": annotations}),
        }
    }

    fn alerts(&self) -> Vec<Alert> {
        match self.content {
            Content::Incident { incident, preceding } => preceding.iter().chain([incident]).map(of_incident).collect(),
            Content::Finding { key, finding } | Content::Resolved { key, finding, .. } => {
                vec![of_finding(key, finding)]
            }
            Content::Test => {
                let text = "This is a test of the webhook.".to_owned();
                vec![Alert { name: "PatroniTest", severity: "info", key: self.id.clone(), text }]
            }
        }
    }
}

fn of_incident(incident: &Incident) -> Alert {
    let downtime = incident.downtime_seconds.map(|seconds| format!(" Downtime: {seconds:.1} s.")).unwrap_or_default();
    Alert {
        name: "PatroniIncident",
        severity: if incident.planned { "info" } else { "warning" },
        key: incident.ended_at.unwrap_or(incident.began_at).to_string(),
        text: format!("{}{downtime} WAL lost: {}.", incident.summary, incident.wal_lost.text),
    }
}

fn of_finding(key: u32, finding: &Value) -> Alert {
    let field = |name: &str| finding.get(name).and_then(Value::as_str);
    let member = field("member").map(|name| format!(" of {name}")).unwrap_or_default();
    let text = match (field("check"), field("text")) {
        (Some(check), Some(text)) => format!("{check}{member}: {text}. {}", field("advice").unwrap_or_default()),
        _ => format!("the finding {key:08x}"),
    };
    Alert { name: "PatroniFinding", severity: "critical", key: format!("{key:08x}"), text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sender_that_knows_only_the_key_resolves_the_same_alert() {
        let finding = &json!({"check": "disk", "member": "<!here>", "text": "full", "advice": "Free it."});
        let body = |content, format| Post { id: "1".into(), scope: "prod", sender: "a", content }.body(format);
        let found = Content::Finding { key: 10, finding };
        let gone = Content::Resolved { key: 10, finding: &Value::Null, at: Wall::UNIX_EPOCH };
        let [firing, resolved] = [found, gone].map(|it| body(it, WebhookFormat::Alertmanager)[0].clone());
        assert!(firing["labels"] == resolved["labels"] && firing["endsAt"].is_null() && resolved["endsAt"].is_string());
        assert_eq!([found, gone].map(|it| body(it, WebhookFormat::Json)["key"].clone()), ["0000000a"; 2]);
        assert_eq!(
            [found, gone].map(|it| body(it, WebhookFormat::Slack)["text"].clone()),
            [
                "[critical] prod: disk of &lt;!here&gt;: full. Free it.\n(1 from a)",
                "[resolved] prod: the finding 0000000a\n(1 from a)"
            ]
        );
    }
}
