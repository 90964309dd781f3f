//! Saves the audit record, exchanges it with the other members, and adds the changes of the dynamic configuration that
//! no entry accounts for. The DCS is not involved, and neither a cycle nor a request waits for any of this.

use super::journal::recorder::Recorder;
use super::peers::{POLL_TIMEOUT, PeerTransport};
use crate::api::Snapshot;
use crate::api::audit::{AuditLog, Exchange};
use crate::clock::Clock;
use crate::cluster::{Member, Revision};
use crate::config::Settings;
use crate::reports::audit::{ConfigChange, Entry, Known};
use crate::types::address::api_endpoint;
use futures_util::future::join_all;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Collects the entries of one command, and leaves the disk and the network to a switchover.
const SETTLE: Duration = Duration::from_millis(500);
/// The pause after an exchange that did not reach every member doubles from the first to the second.
const RETRY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_mins(2));
/// How long an exit waits for the other members.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a count that keeps rising is logged and passed on.
const COUNT_EVERY: Duration = Duration::from_mins(1);
/// How long the entry for a change of the configuration may take to arrive.
const GRACE: Duration = Duration::from_secs(5);
/// The members take turns to record a change by another program, so that one does even if the first fails.
const TURN: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub struct AuditService {
    pub recorder: Arc<Recorder>,
    pub snapshots: watch::Receiver<Arc<Snapshot>>,
    pub clock: Clock,
    pub transport: fn(&Settings) -> Arc<dyn PeerTransport>,
}

/// The members that keep the record, by name.
fn keepers(snapshot: &Snapshot) -> impl Iterator<Item = &Member> {
    snapshot.cluster.iter().flat_map(|(cluster, _)| &cluster.members).filter(|member| !member.runs_python())
}

impl AuditService {
    /// Starts the tasks, which run as long as the agent.
    #[must_use]
    pub fn start(self) -> Self {
        let this = self.clone();
        actix::spawn(async move {
            let saving = this.recorder.audit_file.keep_saved(this.log().changed.subscribe(), SETTLE, || this.content());
            tokio::join!(saving, this.keep_exchanging(), this.keep_counts_published(), this.observe());
        });
        self
    }

    /// Called when the agent exits.
    pub async fn finish(&self) {
        self.log().publish_counts();
        if !self.log().has_recent(self.clock.wall()) {
            return;
        }
        let file = &self.recorder.audit_file;
        if let (Err(error), _) = tokio::join!(file.save(|| self.content()), timeout(FLUSH_TIMEOUT, self.exchange())) {
            file.log_unsaved(&error);
        }
    }

    fn log(&self) -> &AuditLog {
        &self.recorder.audit
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshots.borrow())
    }

    fn content(&self) -> Exchange {
        self.log().offer(&self.snapshot().settings.scope, Some(&Known::new()))
    }

    async fn keep_counts_published(&self) {
        loop {
            self.log().repeated.notified().await;
            sleep(COUNT_EVERY).await;
            self.log().publish_counts();
        }
    }

    async fn keep_exchanging(&self) {
        let (mut due, mut pause) = (self.log().to_exchange.subscribe(), None);
        loop {
            // The sender lives as long as the log.
            let has_news = timeout(pause.unwrap_or(Duration::MAX), due.changed()).await.is_ok();
            sleep(SETTLE).await;
            due.mark_unchanged();
            let next = pause.filter(|_| !has_news).map_or(RETRY.0, |pause| RETRY.1.min(pause * 2));
            pause = (!self.exchange().await).then_some(next);
        }
    }

    /// Returns whether every member was reached.
    async fn exchange(&self) -> bool {
        let snapshot = self.snapshot();
        let (settings, transport) = (&snapshot.settings, (self.transport)(&snapshot.settings));
        let with_member = async |member: &Member| {
            let url = api_endpoint(member.data.api_url.as_deref().unwrap_or_default(), "audit");
            // The first request asks what the member has, because it may have lost its file.
            let mut offer = self.log().offer(&settings.scope, None);
            for _ in 0..2 {
                let Ok(response) = transport.post(&url, &json!(offer), POLL_TIMEOUT).await else { return false };
                let theirs = serde_json::from_str::<Exchange>(&response.body).ok();
                // An older agent keeps no record, and gets it when it has been upgraded.
                let Some(theirs) = theirs.filter(|it| it.scope == settings.scope) else {
                    return response.status == 501;
                };
                self.log().merge(theirs.entries);
                offer = self.log().offer(&settings.scope, Some(&theirs.known));
                if offer.entries.is_empty() {
                    break;
                }
            }
            true
        };
        let others = keepers(&snapshot).filter(|member| member.name != settings.name.as_str());
        join_all(others.map(with_member)).await.into_iter().all(|is_reached| is_reached)
    }

    /// Watches the members and the configuration.
    async fn observe(&self) {
        let (mut snapshots, mut members, mut config) = (self.snapshots.clone(), Vec::new(), None);
        while snapshots.changed().await.is_ok() {
            let snapshot = self.snapshot();
            // A member that has joined or is back may lack entries, or have some.
            if !keepers(&snapshot).map(|member| &member.name).eq(&members) {
                members = keepers(&snapshot).map(|member| member.name.clone()).collect();
                self.log().to_exchange.send_replace(());
            }
            let Some(now) = snapshot.cluster.as_ref().and_then(|(cluster, _)| cluster.config.as_ref()) else {
                continue;
            };
            if let Some(before) = config.replace(Arc::clone(&now.data))
                && !Arc::ptr_eq(&before, &now.data)
                && before != now.data
            {
                let turn = members.iter().take_while(|name| **name != snapshot.settings.name.as_str()).count();
                actix::spawn(self.clone().attribute(ConfigChange::between(&before, &now.data), now.revision, turn));
            }
        }
    }

    async fn attribute(self, change: ConfigChange, revision: Revision, turn: usize) {
        let at = self.clock.wall();
        sleep(GRACE + TURN * u32::try_from(turn).unwrap_or_default()).await;
        if change.detail.is_empty() || self.log().accounts_for(&change.transition) {
            return;
        }
        self.exchange().await;
        if !self.log().accounts_for(&change.transition) {
            let entry = Entry::of_config("unknown".to_owned(), &self.snapshot().settings.name, change.detail);
            // Members that cannot reach each other each record it, and their entries merge later.
            let id = format!("config-{}-{}", revision.0, change.transition.to);
            self.log().add_seen(Entry { id, at, ..entry }, change.transition);
        }
    }
}
