//! Keeps the notes from which incidents are put together, and exchanges them with the other members. The DCS is not
//! involved, and no cycle waits for any of this.

mod isolation;
mod log;
mod reports;
mod webhook;
mod webhook_command;

pub use isolation::isolated_until;
pub use log::IncidentLog;
pub use webhook_command::WebhookTest;

use super::peers::{POLL_TIMEOUT, PeerTransport};
use crate::api::Gateway;
use crate::config::Settings;
use crate::diagnosis::incident::parse_notes;
use crate::types::address::api_endpoint;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Collects the notes of one failover, and leaves the disk and the network to the failover itself.
const SETTLE: Duration = Duration::from_millis(500);
/// The pauses after an exchange that did not reach every member. One that stays away asks when it is back.
const RETRIES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];
/// How long an exit or a post waits for the other members.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

struct Exchange {
    /// Every member was reached.
    is_complete: bool,
    /// The members that have sent their notes.
    responders: Vec<String>,
}

#[derive(Clone)]
pub struct IncidentService {
    pub log: Arc<IncidentLog>,
    pub gateway: Arc<dyn Gateway>,
    pub transport: fn(&Settings) -> Arc<dyn PeerTransport>,
}

impl IncidentService {
    /// Starts the tasks, which run as long as the agent.
    #[must_use]
    pub fn start(self) -> Self {
        actix::spawn(self.clone().keep_saved());
        actix::spawn(self.clone().keep_exchanging());
        actix::spawn(reports::report_incidents(self.clone(), self.gateway.clock().wall()));
        actix::spawn(reports::report_findings(self.clone()));
        actix::spawn(isolation::report_isolation(Arc::clone(&self.gateway)));
        self
    }

    /// Called when the agent exits.
    pub async fn finish(&self) {
        let is_recent = |at| self.gateway.clock().wall().duration_since(at).as_secs() < 60;
        if self.log.notes().last().is_some_and(|note| is_recent(note.at)) {
            self.flush().await;
        }
    }

    /// Saves the notes and sends them to the other members now.
    async fn flush(&self) {
        if let (Err(error), _) =
            tokio::join!(self.log.file.save(|| self.log.notes()), timeout(FLUSH_TIMEOUT, self.exchange()))
        {
            self.log.file.log_unsaved(&error);
        }
    }

    async fn keep_saved(self) {
        self.log.file.keep_saved(self.log.changed.subscribe(), SETTLE, || self.log.notes()).await;
    }

    async fn keep_exchanging(self) {
        let mut due = self.log.to_exchange.subscribe();
        while due.changed().await.is_ok() {
            sleep(SETTLE).await;
            for pause in RETRIES.map(Some).into_iter().chain([None]) {
                due.mark_unchanged();
                let is_complete = self.exchange().await.is_complete;
                let Some(pause) = pause.filter(|_| !is_complete) else { break };
                if timeout(pause, due.changed()).await.is_ok() {
                    due.mark_changed();
                    break;
                }
            }
        }
    }

    /// Sends all notes to each member and takes its notes.
    async fn exchange(&self) -> Exchange {
        let snapshot = self.gateway.snapshot();
        let (settings, transport) = (&snapshot.settings, (self.transport)(&snapshot.settings));
        let body = json!({"scope": settings.scope, "notes": self.log.notes()});
        let with_member = async |(name, api_url): (String, &str)| {
            let url = api_endpoint(api_url, "incidents");
            let response = transport.post(&url, &body, POLL_TIMEOUT).await.ok()?;
            // A member that does not admit this one can still be read.
            let is_refused = matches!(response.status, 401 | 403);
            let text =
                if is_refused { transport.get(&url, POLL_TIMEOUT).await.ok()? } else { response.body.into_bytes() };
            let theirs: Value = serde_json::from_slice(&text).unwrap_or_default();
            let has_notes = theirs.get("scope") == body.get("scope");
            if has_notes {
                self.log.merge(parse_notes(theirs.get("notes")?));
            }
            Some(has_notes.then_some(name))
        };
        let members = snapshot.cluster.iter().flat_map(|(cluster, _)| &cluster.members);
        let others = members.filter(|it| it.name != settings.name.as_str());
        let urls = others.filter_map(|it| Some((it.name.to_string(), it.data.api_url.as_deref()?)));
        let results = join_all(urls.map(with_member)).await;
        let is_complete = results.iter().all(Option::is_some);
        Exchange { is_complete, responders: results.into_iter().flatten().flatten().collect() }
    }
}
