//! POST /switchover, POST /failover and DELETE /switchover.

use super::restart::parse_schedule;
use super::{Call, Refusal, info};
use crate::api::Reply;
use crate::api::allowlist::MembersCount;
use crate::api::call::Body;
use crate::cluster::{Cluster, Modes, PeerStatus};
use crate::config::Global;
use crate::config::python::{text, truth};
use crate::dcs::FailoverRequest;
use crate::diagnosis::succession::reason;
use crate::ha::election::{Choice, Election, Obstacle, Occasion, Request, WaitReason, elect};
use crate::types::{Mono, Wall};
use actix_web::web::Payload;
use indexmap::IndexMap;
use serde_json::{Map, Value};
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
pub struct Wish {
    leader: Option<String>,
    candidate: Option<String>,
    site: Option<String>,
    scheduled_at: Option<Value>,
}

impl Wish {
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
    call.authorize(MembersCount::AsConfigured).await?;
    let wish = Wish::read(&call.json(payload, Body::Required).await?);
    let cluster = info::load(call).await?;
    tracing::info!(
        "received {} request with leader={} candidate={} scheduled_at={}",
        action.name(),
        shown(wish.leader.as_deref()),
        shown(wish.candidate.as_deref()),
        shown(wish.scheduled_at.as_ref().and_then(|at| at.as_str())),
    );
    let gateway = &call.app.gateway;
    let scheduled_at = match wish.check(action, Modes::of(&cluster).paused, gateway.clock().wall()) {
        Ok(scheduled_at) => scheduled_at,
        Err((code, text)) => return Ok(Reply::text(code, text)),
    };
    let action = if action == Action::Failover && wish.leader.is_some() {
        tracing::warn!("received failover request with leader specified - performing switchover instead");
        Action::Switchover
    } else {
        action
    };
    let (leader, candidate) = (wish.leader.as_deref(), wish.candidate.as_deref());
    let site = wish.site.as_deref();
    if let Some(site) = site.filter(|site| !cluster.sites().contains(site)) {
        return Ok(Reply::text(412, format!("{} is not possible: can not find members in site {site}", action.name())));
    }
    if scheduled_at.is_none() {
        let mut members = match good_members(&cluster, leader, candidate, action) {
            Ok(members) => members,
            Err(text) => return Ok(Reply::text(412, text)),
        };
        // The election explains why the members of that site cannot take over.
        let of_site = cluster.members.iter().filter(|m| site.is_some() && m.data.site.as_deref() == site);
        let of_site = of_site.filter(|m| Some(m.name.as_str()) != leader);
        members.extend(of_site.map(|m| (m.name.to_string(), m.data.api_url.clone().unwrap_or_default())));
        // Without a leader, any member may still be running as a primary.
        let others = cluster.members.iter().filter(|_| cluster.is_unlocked());
        let others = others.map(|m| (m.name.to_string(), m.data.api_url.clone().unwrap_or_default()));
        let asked: IndexMap<String, String> = members.into_iter().chain(others).collect();
        let answers = gateway.poll_peers(asked.into_iter().collect()).await;
        let request = Request { leader, candidate, site };
        if let Some(text) = refusal(&cluster, &answers, request, action) {
            return Ok(Reply::text(412, text));
        }
    }
    let scheduled = scheduled_at.is_some();
    let request = FailoverRequest {
        leader: wish.leader.clone(),
        candidate: wish.candidate.clone(),
        site: wish.site.clone(),
        scheduled_at,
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
    Ok(wait_for_result(call, Watch { old_leader, candidate: wish.candidate, site: wish.site, action, written }).await)
}

/// DELETE: cancels a scheduled switchover.
pub async fn delete(call: &Call<'_>) -> Result<Reply, Refusal> {
    call.authorize(MembersCount::AsConfigured).await?;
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

/// The names and API URLs of the members that could take over according to the DCS.
fn good_members(
    cluster: &Cluster,
    leader: Option<&str>,
    candidate: Option<&str>,
    action: Action,
) -> Result<Vec<(String, String)>, String> {
    let modes = Modes::of(cluster);
    let by_list = modes.synchronous && !modes.quorum;
    let current = cluster.leader_name().map(|n| n.as_str());
    if leader.is_some() && current != leader {
        return Err("leader name does not match".to_owned());
    }
    let pick = |test: &dyn Fn(&str) -> bool| -> Vec<(String, String)> {
        let members = cluster.members.iter().filter(|m| test(m.name.as_str()));
        members.map(|m| (m.name.to_string(), m.data.api_url.clone().unwrap_or_default())).collect()
    };
    let (members, reason) = match candidate {
        Some(name) => {
            if action == Action::Switchover && by_list && !cluster.sync.matches(name, false) {
                return Err("candidate name does not match with sync_standby".to_owned());
            }
            (pick(&|m| m == name), "candidate does not exists".to_owned())
        }
        None if by_list => {
            let reason = format!("{} is not possible: can not find sync_standby", action.name());
            (pick(&|m| cluster.sync.matches(m, false)), reason)
        }
        None => {
            let mut members = pick(&|m| Some(m) != current);
            members.retain(|(_, url)| current.is_none() || !url.is_empty());
            let reason = format!("{} is not possible: cluster does not have members except leader", action.name());
            (members, reason)
        }
    };
    if members.is_empty() { Err(reason) } else { Ok(members) }
}

/// Why the election would not honour the request, if so.
fn refusal(cluster: &Cluster, answers: &[PeerStatus], request: Request<'_>, action: Action) -> Option<String> {
    let (global, _) = &Global::of_dynamic(cluster.config.as_ref().map_or(&Map::new(), |config| &config.data));
    let occasion = match cluster.is_unlocked() {
        true => Occasion::Vacancy { former_leader: None, elapsed: Duration::ZERO },
        false => Occasion::Handover { reached: None },
    };
    let result = elect(&Election { cluster, global, answers, request: Some(request), occasion });
    let is_requested = |name: &String| {
        request.candidate.is_none_or(|candidate| candidate == name)
            && request.site.is_none_or(|site| cluster.site_of(name) == Some(site))
    };
    // An elected primary reacquires the lock and then hands over.
    let is_primary = |name: &String| answers.iter().any(|peer| peer.name == *name && peer.in_recovery == Some(false));
    let is_fit =
        result.candidates.iter().any(|candidate| is_requested(&candidate.name) && candidate.obstacle().is_none());
    let leads = |name: &String| is_requested(name) || is_fit && is_primary(name);
    if result.winners().iter().any(leads)
        || request.candidate.is_some_and(|name| cluster.leader_name().is_some_and(|l| *l == name))
    {
        return None;
    }
    let head = format!("{} is not possible", action.name());
    if let Choice::Wait { member, reason: WaitReason::StillPrimary | WaitReason::Unfenced } = &result.choice {
        return Some(format!(
            "{head}: PostgreSQL of {member} still accepts writes. Stop it (pg_ctl stop) and try again"
        ));
    }
    let obstacles =
        result.candidates.iter().filter(|c| is_requested(&c.name)).filter_map(|c| Some((&c.name, c.obstacle()?)));
    let details = obstacles.filter_map(|(name, obstacle)| {
        let remedy = match obstacle {
            // No details for these, because clients compare the message with Patroni's.
            Obstacle::NotReachable | Obstacle::NoServer | Obstacle::NoFailover | Obstacle::NoWatchdog => return None,
            Obstacle::Lagging { .. } => " Wait until it has caught up, or raise that setting.".to_owned(),
            Obstacle::Diverged | Obstacle::NotSynchronous | Obstacle::NoQuorum { .. } => {
                format!(
                    " `patronictl failover --candidate {name}` overrides this and accepts the loss of what it lacks."
                )
            }
            _ => String::new(),
        };
        Some(format!("\n{name}: {}.{remedy}", reason(obstacle)))
    });
    Some(format!("{head}: no good candidates have been found{}", details.collect::<String>()))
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
        let news = snapshot.cluster.as_ref().filter(|(_, at)| *at > watch.written);
        let hint = news.is_some_and(|(cluster, _)| watch.result(cluster).is_some());
        // A snapshot published after the write may hold a view read before it, so only a fresh read counts.
        if hint || now.since(last_read) >= READ_EVERY {
            last_read = now;
            match gateway.load_cluster().await {
                Ok(cluster) => {
                    if let Some(reply) = watch.result(&cluster) {
                        return reply;
                    }
                }
                Err(error) => {
                    tracing::debug!("Exception occurred during polling {} result: {error}", watch.action.name());
                }
            }
        }
        if gateway.clock().mono() >= end {
            return Reply::text(503, format!("{} status unknown", watch.action.title()));
        }
    }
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
