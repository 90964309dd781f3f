//! POST /switchover, POST /failover and DELETE /switchover.

use super::restart::parse_schedule;
use super::{Call, Refusal, info};
use crate::api::Reply;
use crate::api::call::Body;
use crate::cluster::{Cluster, Modes, NewerCommits};
use crate::config::python::{text, truth};
use crate::dcs::FailoverRequest;
use crate::diagnosis::handover::{self, PrimaryIsOff};
use crate::ha::election::Request;
use crate::types::{Mono, Wall};
use actix_web::web::Payload;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;

/// Polling interval for the snapshot during a switchover.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The DCS is also read at this interval, because the snapshots of an unhealthy agent may be stale.
const READ_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The leader hands over to another member.
    Switchover,
    /// A candidate takes over, with or without a current leader.
    Failover,
}

impl Action {
    fn name(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Failover => "failover",
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::Switchover => "Switchover",
            Self::Failover => "Failover",
        }
    }

    /// The stem of "Switched" or "Failed", capitalized and in lower case.
    fn verb(self) -> (&'static str, &'static str) {
        match self {
            Self::Switchover => ("Switch", "switch"),
            Self::Failover => ("Fail", "fail"),
        }
    }
}

/// A parsed request body.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SwitchoverRequest {
    leader: Option<String>,
    candidate: Option<String>,
    site: Option<String>,
    scheduled_at: Option<Value>,
    /// The operator states that the former primary cannot accept writes.
    is_primary_off: bool,
    newer_commits: NewerCommits,
}

impl SwitchoverRequest {
    /// Parses the body. A value that is falsy in Python counts as absent.
    #[must_use]
    pub fn read(body: &Map<String, Value>) -> Self {
        let text = |key: &str| body.get(key).filter(|v| truth(v)).map(text);
        let candidate = text("candidate").or_else(|| text("member"));
        Self {
            leader: text("leader"),
            site: text("site").filter(|_| candidate.is_none()),
            candidate,
            scheduled_at: body.get("scheduled_at").filter(|v| truth(v)).cloned(),
            is_primary_off: body.get("primary_is_off") == Some(&Value::Bool(true)),
            newer_commits: NewerCommits::of(body),
        }
    }

    /// Runs the checks that need no requests to other members. Returns the normalized schedule.
    ///
    /// # Errors
    /// The status code and message of the rejection.
    pub fn check(&self, action: Action, paused: bool, now: Wall) -> Result<Option<String>, (u16, String)> {
        let refuse = |text: &str| Err((400, text.to_owned()));
        match action {
            Action::Failover if self.candidate.is_none() => {
                return refuse("Failover could be performed only to a specific candidate");
            }
            Action::Switchover if self.leader.is_none() => {
                return refuse("Switchover could be performed only from a specific leader");
            }
            _ => {}
        }
        let scheduled = match &self.scheduled_at {
            None => None,
            Some(_) if action == Action::Failover => return refuse("Failover can't be scheduled"),
            Some(_) if paused => return refuse("Can't schedule switchover in the paused state"),
            Some(at) => Some(parse_schedule(at, action.name(), now)?.1),
        };
        if paused && self.candidate.is_none() {
            return refuse("Switchover is possible only to a specific candidate in a paused state");
        }
        if self.leader == self.candidate {
            return refuse("Switchover target and source are the same");
        }
        Ok(scheduled)
    }
}

/// Starts a switchover or failover and waits for the result, or schedules it.
pub async fn post(call: &Call<'_>, payload: Payload, action: Action) -> Result<Reply, Refusal> {
    let requested = SwitchoverRequest::read(&call.authorized_json(payload, Body::Required).await?);
    let mut cluster = info::load(call).await?;
    tracing::info!(
        "received {} request with leader={} candidate={} scheduled_at={}",
        action.name(),
        shown(requested.leader.as_deref()),
        shown(requested.candidate.as_deref()),
        shown(requested.scheduled_at.as_ref().and_then(|at| at.as_str())),
    );
    let gateway = &call.app.gateway;
    let scheduled_at = match requested.check(action, Modes::of(&cluster).paused, gateway.clock().wall()) {
        Ok(scheduled_at) => scheduled_at,
        Err((code, text)) => return Ok(Reply::text(code, text)),
    };
    let action = if action == Action::Failover && requested.leader.is_some() {
        tracing::warn!("received failover request with leader specified - performing switchover instead");
        Action::Switchover
    } else {
        action
    };
    let (leader, candidate) = (requested.leader.as_deref(), requested.candidate.as_deref());
    let site = requested.site.as_deref();
    let request = Request { leader, candidate, site };
    if let Err(text) = handover::check_site(&cluster, request) {
        return Ok(Reply::text(412, text));
    }
    let statement = match candidate {
        Some(candidate) if requested.is_primary_off => PrimaryIsOff::new(&cluster, candidate),
        _ => PrimaryIsOff::default(),
    };
    cluster = Arc::new(statement.applied_to(&cluster));
    if scheduled_at.is_none() {
        let responses = match handover::members_to_ask(&cluster, request) {
            Ok(members) => gateway.poll_peers(members).await,
            Err(text) => return Ok(Reply::text(412, text)),
        };
        if let Err(text) = handover::successors(&cluster, &responses, request) {
            return Ok(Reply::text(412, text));
        }
    }
    if let Err(text) = write_statement(call, statement, shown(candidate)).await {
        return Ok(Reply::text(503, text));
    }
    let scheduled = scheduled_at.is_some();
    let request = FailoverRequest {
        leader: requested.leader.clone(),
        candidate: requested.candidate.clone(),
        site: requested.site.clone(),
        scheduled_at,
        newer_commits: if action == Action::Failover { requested.newer_commits } else { NewerCommits::Keep },
    };
    if let Err(error) = gateway.write_failover(request, None).await {
        tracing::warn!("the failover key was not written: {error}");
        return Ok(Reply::text(503, "failed to write failover key into DCS"));
    }
    let written = gateway.clock().mono();
    call.wake();
    if scheduled {
        return Ok(Reply::text(202, format!("{} scheduled", action.title())));
    }
    let old_leader = cluster.leader_name().map(ToString::to_string);
    Ok(wait_for_result(
        call,
        Watch { old_leader, candidate: requested.candidate, site: requested.site, action, written },
    )
    .await)
}

/// Stores the operator's statement that the former primary is off. An error is the text of the response.
async fn write_statement(call: &Call<'_>, statement: PrimaryIsOff, candidate: &str) -> Result<(), String> {
    let gateway = &call.app.gateway;
    if let Some(state) = statement.timeline {
        tracing::warn!("The operator states that the former primary is off: removing its record from the timeline key");
        gateway
            .write_timeline(state)
            .await
            .map_err(|error| format!("failed to write timeline key into DCS: {error}"))?;
    }
    if let Some(map) = statement.failsafe {
        tracing::warn!("The operator states that the former primary is off: adding {candidate} to the failsafe key");
        gateway.write_failsafe(map).await.map_err(|error| format!("failed to write failsafe key into DCS: {error}"))?;
    }
    Ok(())
}

/// DELETE: cancels a scheduled switchover.
pub async fn delete(call: &Call<'_>) -> Result<Reply, Refusal> {
    call.authorize().await?;
    let cluster = info::load(call).await?;
    let Some(failover) = cluster.failover.as_ref().filter(|f| f.scheduled_at.is_some()) else {
        return Ok(Reply::text(404, "no switchover is scheduled"));
    };
    match call.app.gateway.write_failover(FailoverRequest::default(), Some(failover.revision)).await {
        Ok(()) => Ok(Reply::text(200, "scheduled switchover deleted")),
        Err(error) => {
            tracing::warn!("the failover key was not written: {error}");
            Ok(Reply::error(409))
        }
    }
}

/// A switchover in progress.
struct Watch {
    old_leader: Option<String>,
    candidate: Option<String>,
    site: Option<String>,
    action: Action,
    written: Mono,
}

/// Waits until the leader has changed or the failover key has been removed.
async fn wait_for_result(call: &Call<'_>, watch: Watch) -> Reply {
    let gateway = &call.app.gateway;
    let loop_wait = call.snapshot.settings.global.loop_wait;
    let end = watch.written + 2 * loop_wait.max(Duration::from_secs(10));
    let mut last_read = watch.written;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let now = gateway.clock().mono();
        let snapshot = gateway.snapshot();
        let newer = snapshot.cluster.as_ref().filter(|(_, at)| *at > watch.written);
        let hint = newer.is_some_and(|(cluster, _)| watch.result(cluster).is_some());
        // A snapshot published after the write may hold a view read before it, so only a fresh read counts.
        if hint || now.since(last_read) >= READ_EVERY {
            last_read = now;
            match gateway.load_cluster().await {
                Ok(cluster) => {
                    if let Some(reply) = watch.result(&cluster) {
                        if let Some(leader) = cluster.leader_name().filter(|_| reply.code == 200) {
                            note_successor(call, watch.candidate.as_deref(), leader.as_str());
                        }
                        return reply;
                    }
                }
                Err(error) => {
                    tracing::debug!("Exception occurred during polling {} result: {error}", watch.action.name());
                }
            }
        }
        if gateway.clock().mono() >= end {
            let (title, seconds) = (watch.action.title(), end.since(watch.written).as_secs());
            let text = format!("{title} status unknown after {seconds} seconds; operation may still be in progress");
            return Reply::text(503, text);
        }
    }
}

fn note_successor(call: &Call<'_>, candidate: Option<&str>, leader: &str) {
    let wanted = format!("-> {}", candidate.unwrap_or(super::rights::ANY_STANDBY));
    let instead =
        candidate.filter(|name| *name != leader).map(|name| format!(" instead of {name}")).unwrap_or_default();
    call.amend_entry(|it| it.entry.detail = it.entry.detail.replacen(&wanted, &format!("-> {leader}{instead}"), 1));
}

impl Watch {
    fn result(&self, cluster: &Cluster) -> Option<Reply> {
        let (title, verb) = self.action.verb();
        if let Some(leader) = cluster.leader_name()
            && Some(leader.as_str()) != self.old_leader.as_deref()
        {
            return Some(match (&self.candidate, &self.site) {
                (Some(candidate), _) if candidate != leader.as_str() => {
                    Reply::text(200, format!("{title}ed over to \"{leader}\" instead of \"{candidate}\""))
                }
                (_, Some(site)) if cluster.site_of(leader.as_str()) != Some(site) => {
                    Reply::text(200, format!("{title}ed over to \"{leader}\" instead of a member in site {site}"))
                }
                _ => Reply::text(200, format!("Successfully {verb}ed over to \"{leader}\"")),
            });
        }
        let pending = cluster.failover.as_ref().is_some_and(|f| !f.is_empty());
        (!pending).then(|| Reply::text(503, format!("{} failed", self.action.title())))
    }
}

fn shown(value: Option<&str>) -> &str {
    value.unwrap_or("None")
}

#[cfg(test)]
#[path = "switchover_tests.rs"]
mod tests;
