//! `patronictl switchover` and `patronictl failover`.

use super::switchover_result::{self, Response};
use super::{candidate, promotion};
use crate::api::rights;
use crate::cluster::{Cluster, Member, Modes, NewerCommits};
use crate::ctl::args::{Failover, Switchover};
use crate::ctl::context::{Context, LONG, store_error};
use crate::ctl::groups::{Extent, NO_GROUP};
use crate::ctl::output::Format;
use crate::ctl::{CtlError, rows};
use crate::dcs::FailoverRequest;
use crate::diagnosis::handover::PrimaryIsOff;
use crate::ha::failsafe::unfenced_primary_advice;
use crate::net::http::{HttpError, HttpResponse};
use crate::reports::audit::Report;
use hyper::Method;
use serde_json::{Map, Value, json};

const REWINDS_LATER: &str = "Standbys with newer commits are rewound only after patronictl resume. In strict mode, commits \
    wait until one standby follows.";

/// The arguments common to both commands.
struct SwitchoverRequest<'a> {
    cluster: &'a str,
    switchover: bool,
    leader: Option<&'a str>,
    candidate: Option<&'a str>,
    site: Option<&'a str>,
    scheduled: Option<&'a str>,
    is_primary_off: bool,
    newer_commits: NewerCommits,
    dry_run: bool,
    force: bool,
}

impl SwitchoverRequest<'_> {
    fn action(&self) -> &'static str {
        if self.switchover { "switchover" } else { "failover" }
    }

    fn title(&self) -> &'static str {
        if self.switchover { "Switchover" } else { "Failover" }
    }
}

pub async fn switchover(context: &mut Context<'_>, args: &Switchover) -> Result<(), CtlError> {
    let cluster = &context.cluster_name(args.cluster_name.as_ref())?;
    context.console.set_format(args.format);
    let (leader, candidate) = (args.leader.as_deref(), args.candidate.as_deref());
    let (site, scheduled) = (args.site.as_deref(), args.scheduled.as_deref());
    let (dry_run, force) = (args.dry_run, args.force || args.dry_run);
    run(
        context,
        &SwitchoverRequest {
            cluster,
            switchover: true,
            leader,
            candidate,
            site,
            scheduled,
            is_primary_off: false,
            newer_commits: NewerCommits::Keep,
            dry_run,
            force,
        },
    )
    .await
}

pub async fn failover(context: &mut Context<'_>, args: &Failover) -> Result<(), CtlError> {
    let cluster = &context.cluster_name(args.cluster_name.as_ref())?;
    let (candidate, site) = (args.candidate.as_deref(), args.site.as_deref());
    let (dry_run, force) = (args.dry_run, args.force || args.dry_run);
    let requested = SwitchoverRequest {
        cluster,
        switchover: false,
        leader: None,
        candidate,
        site,
        scheduled: None,
        is_primary_off: args.primary_is_off,
        newer_commits: if args.discard_newer_commits { NewerCommits::Discard } else { NewerCommits::Keep },
        dry_run,
        force,
    };
    run(context, &requested).await
}

async fn run(context: &mut Context<'_>, requested: &SwitchoverRequest<'_>) -> Result<(), CtlError> {
    let (name, action, title) = (requested.cluster, requested.action(), requested.title());
    if requested.candidate.is_some() && requested.site.is_some() {
        return Err(CtlError::message("--candidate and --site are mutually exclusive options"));
    }
    let mut clusters = context.load_all(name).await?;
    context.console.line("Current cluster topology");
    context.console.write(&rows::members(&clusters, name, false, Format::Pretty));
    if clusters.extent == Extent::All {
        if requested.force {
            return Err(CtlError::message(NO_GROUP));
        }
        let group = context.console.prompt_number("Citus group")?;
        context.choose_group(group);
        clusters = context.load_all(name).await?;
    }
    let request = complete(context, &clusters.main, requested)?;
    let stated = request.candidate.as_deref().filter(|_| requested.is_primary_off);
    let statement = stated.map(|candidate| PrimaryIsOff::new(&clusters.main, candidate)).unwrap_or_default();
    if requested.dry_run {
        return super::dry_run::run(context, &statement.applied_to(&clusters.main), &request).await;
    }
    let behind =
        if requested.switchover { candidate::warn(context, &clusters.main, &request).await } else { Vec::new() };
    let former = clusters.main.leader_name().map(ToString::to_string);
    if !requested.force {
        confirm(context, requested, &clusters.main, &request)?;
    }
    if request.scheduled_at.is_none() {
        candidate::await_replay(context, &behind, requested.force.then_some(candidate::FORCED_WAIT)).await;
    }
    // After a fallback to the DCS, the table shows the previous state.
    let clusters = match send(context, &clusters.main, requested, &request).await {
        Ok(reply) => {
            let (mut response, mut note) = (Response { status: reply.status, text: reply.text() }, None);
            if let Some(leader) = clusters.main.leader_member().filter(|_| requested.switchover) {
                let members = (leader, request.candidate.as_deref());
                note = switchover_result::complete(context, name, members, &mut response).await;
            }
            let warning = promotion::complete(context, (name, &clusters.main), title, &mut response).await;
            let Response { status, text } = response;
            let discards = status == 200 && requested.newer_commits == NewerCommits::Discard;
            let warning = warning.or((discards && Modes::of(&clusters.main).paused).then(|| REWINDS_LATER.to_owned()));
            let text = Vec::from_iter([Some(text), note, warning].into_iter().flatten()).join("\n");
            if !matches!(status, 200 | 202) {
                context.console.failure(&format!("{title} failed, details: {status}, {text}"));
                context.console.result(&result("failed", former.as_deref(), None, &text));
                return Ok(());
            }
            // Print the result first, in case the DCS does not respond now.
            let now = context.timestamp(true);
            context.console.line(&format!("{now} {text}"));
            let after = context.load_all(name).await?;
            let leader = after.main.leader_name().map(|it| it.as_str());
            let outcome = if status == 200 { "done" } else { "scheduled" };
            context.console.result(&result(outcome, former.as_deref(), leader, &text));
            after
        }
        Err(reason) if context.is_remote() => {
            return Err(CtlError::message(format!(
                "{reason}. Check patronictl list before you try the {action} again"
            )));
        }
        Err(reason) => {
            tracing::error!("{reason}");
            tracing::warn!("Failing over to DCS");
            let now = context.timestamp(true);
            context.console.line(&format!("{now} Could not {action} using Patroni api, falling back to DCS"));
            write_request(context, (name, &clusters.main), statement, &request).await?;
            record_request(context, &clusters.main, requested, &request).await;
            context.console.result(&result("requested", former.as_deref(), None, &reason));
            clusters
        }
    };
    context.console.write(&rows::members(&clusters, name, false, Format::Pretty));
    Ok(())
}

/// Writes the request to the DCS. A leader that is off holds the lock until it expires, so no member has received it.
async fn write_request(
    context: &mut Context<'_>,
    (name, cluster): (&str, &Cluster),
    statement: PrimaryIsOff,
    request: &FailoverRequest,
) -> Result<(), CtlError> {
    let unfenced = statement.applied_to(cluster).timeline_state;
    let unfenced = unfenced.unfenced_beside(None, &cluster.global().0).map(unfenced_primary_advice);
    let store = context.store(name)?;
    if let Some(state) = statement.timeline {
        store.write_timeline(&state, context.time_limit()).await.map_err(store_error)?;
    }
    if let Some(members) = statement.failsafe {
        let map = members.into_iter().map(|(name, url)| (name, url.into())).collect();
        store.write_failsafe(&map, context.time_limit()).await.map_err(store_error)?;
    }
    store.write_failover(request, None, context.time_limit()).await.map_err(store_error)?;
    if let Some(advice) = unfenced {
        context.console.line(&format!("Warning: the request waits until that primary has stopped. {advice}."));
    } else if request.leader.is_none() && cluster.global().0.has_strict_failover() {
        let text =
            "Check the result with patronictl list. A standby that is ahead of the new leader is shown as diverged.";
        context.console.line(text);
    }
    Ok(())
}

async fn record_request(
    context: &Context<'_>,
    cluster: &Cluster,
    requested: &SwitchoverRequest<'_>,
    request: &FailoverRequest,
) {
    if let Some((action, detail)) = rights::describe("POST", requested.action(), &body(requested, request), "") {
        let result = "written to the DCS".to_owned();
        context.record(cluster, Report { result, ..Report::done(action.name(), detail) }).await;
    }
}

fn result(result: &str, former_leader: Option<&str>, leader: Option<&str>, message: &str) -> Value {
    json!({"result": result, "former_leader": former_leader, "leader": leader, "message": message})
}

/// Validates the request and prompts for missing values.
fn complete(
    context: &mut Context<'_>,
    cluster: &Cluster,
    requested: &SwitchoverRequest<'_>,
) -> Result<FailoverRequest, CtlError> {
    let modes = Modes::of(cluster);
    requested
        .site
        .map_or(Ok(()), |site| super::require_site(cluster.sites().contains(site), site, requested.cluster))?;
    let current = cluster.leader_name().map(|n| n.as_str());
    let leader = if requested.switchover { Some(ask_leader(context, current, modes, requested)?) } else { None };
    let candidate = ask_candidate(context, cluster, current, requested)?;
    if let Some(candidate) = candidate.as_deref().filter(|_| !requested.force && !requested.switchover) {
        let asynchronous = modes.synchronous && !cluster.sync.is_empty() && !cluster.sync.matches(candidate, true);
        let text = format!("Are you sure you want to failover to the asynchronous node {candidate}?");
        if asynchronous && !context.console.confirm(&text)? {
            return Err(CtlError::message("Aborting failover"));
        }
    }
    let scheduled_at = if requested.switchover { ask_time(context, modes, requested)? } else { None };
    let site = requested.site.filter(|_| candidate.is_none()).map(str::to_owned);
    Ok(FailoverRequest { leader, candidate, site, scheduled_at, newer_commits: requested.newer_commits })
}

fn ask_leader(
    context: &mut Context<'_>,
    current: Option<&str>,
    modes: Modes,
    requested: &SwitchoverRequest<'_>,
) -> Result<String, CtlError> {
    let current = current.ok_or_else(|| CtlError::message("This cluster has no leader"))?;
    let leader = match requested.leader {
        Some(leader) => leader.to_owned(),
        None if requested.force => current.to_owned(),
        None => {
            let prompt = if modes.standby_cluster { "Standby Leader" } else { "Primary" };
            context.console.prompt(prompt, Some(current))?
        }
    };
    if leader == current {
        return Ok(leader);
    }
    Err(CtlError::message(format!("Member {leader} is not the leader of cluster {}", requested.cluster)))
}

fn ask_candidate(
    context: &mut Context<'_>,
    cluster: &Cluster,
    current: Option<&str>,
    requested: &SwitchoverRequest<'_>,
) -> Result<Option<String>, CtlError> {
    let fit = |m: &&Member| Some(m.name.as_str()) != current && !m.data.tags.nofailover();
    let in_site = |m: &&Member| requested.site.is_none() || m.data.site.as_deref() == requested.site;
    let mut names: Vec<&str> = cluster.members.iter().filter(fit).filter(in_site).map(|m| m.name.as_str()).collect();
    names.sort_unstable();
    if names.is_empty() {
        return Err(CtlError::message(format!("No candidates found to {} to", requested.action())));
    }
    let candidate = match requested.candidate {
        None if requested.switchover && requested.site.is_some() => String::new(),
        None if !requested.force => {
            let list = crate::config::python::repr(&json!(names));
            context.console.prompt(&format!("Candidate {list}"), Some(""))?
        }
        given => given.unwrap_or_default().to_owned(),
    };
    if candidate.is_empty() {
        if requested.switchover || requested.dry_run {
            return Ok(None);
        }
        return Err(CtlError::message("Failover could be performed only to a specific candidate"));
    }
    if names.contains(&candidate.as_str()) {
        return Ok(Some(candidate));
    }
    let name = requested.cluster;
    Err(CtlError::message(if Some(candidate.as_str()) == current {
        format!("Member {candidate} is already the leader of cluster {name}")
    } else {
        let site = requested.site.map(|site| format!("site {site} of ")).unwrap_or_default();
        format!("Member {candidate} does not exist in {site}cluster {name} or is tagged as nofailover")
    }))
}

fn ask_time(
    context: &mut Context<'_>,
    modes: Modes,
    requested: &SwitchoverRequest<'_>,
) -> Result<Option<String>, CtlError> {
    let asked = match requested.scheduled {
        None if !requested.force => {
            let prompt = format!("When should the switchover take place (e.g. {} ) ", context.next_hour());
            Some(context.console.prompt(&prompt, Some("now"))?)
        }
        given => given.map(str::to_owned),
    };
    let time = context.schedule(asked.as_deref())?;
    if time.is_some() && modes.paused {
        return Err(CtlError::message("Can't schedule switchover in the paused state"));
    }
    Ok(time.map(|t| t.isoformat()))
}

fn confirm(
    context: &mut Context<'_>,
    requested: &SwitchoverRequest<'_>,
    cluster: &Cluster,
    request: &FailoverRequest,
) -> Result<(), CtlError> {
    let (name, action) = (requested.cluster, requested.action());
    let mut demoting = cluster.leader_name().map(|c| format!(", demoting current leader {c}")).unwrap_or_default();
    let candidate = request.candidate.as_deref().and_then(|name| cluster.member(name));
    let target = candidate.map_or(requested.site, |member| member.data.site.as_deref());
    let current = cluster.status.current_site.as_deref().filter(|site| !site.is_empty());
    if let Some((from, to)) = current.zip(target).filter(|(from, to)| from != to) {
        demoting += &format!(" in site {from} and switching to site {to}");
    }
    let (prompt, refusal) = match &request.scheduled_at {
        Some(at) => (
            format!("Are you sure you want to schedule switchover of cluster {name} at {at}{demoting}?"),
            format!("Aborting scheduled {action}"),
        ),
        None => (format!("Are you sure you want to {action} cluster {name}{demoting}?"), format!("Aborting {action}")),
    };
    if context.console.confirm(&prompt)? { Ok(()) } else { Err(CtlError::message(refusal)) }
}

/// Sends the request to the leader or, without one, to the candidate. `Err`: no member could be reached.
async fn send(
    context: &Context<'_>,
    cluster: &Cluster,
    requested: &SwitchoverRequest<'_>,
    request: &FailoverRequest,
) -> Result<HttpResponse, String> {
    let action = requested.action();
    // If the leader's member key is missing, the request is not sent to another member.
    let member = match cluster.leader_name() {
        Some(_) => cluster.leader_member(),
        None => request.candidate.as_deref().and_then(|c| cluster.member(c)),
    };
    let member = member.ok_or("there is no member to send the request to")?;
    let body = Value::Object(body(requested, request));
    let shown = |e: HttpError| e.to_string();
    let mut reply = context.request(member, Method::POST, action, Some(&body), LONG).await;
    // Without the DCS to fall back on, another member writes the request, if the first has certainly not got it.
    for other in cluster.members.iter().filter(|other| context.is_remote() && other.name != member.name) {
        if matches!(reply, Err(HttpError::Connect { .. })) {
            reply = context.request(other, Method::POST, action, Some(&body), LONG).await;
        }
    }
    let reply = reply.map_err(shown)?;
    // Very old members support only `/failover`.
    let unknown = reply.status == 501 && reply.text().contains("Server does not support this operation");
    if unknown && action == "switchover" {
        return context.request(member, Method::POST, "failover", Some(&body), LONG).await.map_err(shown);
    }
    Ok(reply)
}

fn body(requested: &SwitchoverRequest<'_>, request: &FailoverRequest) -> Map<String, Value> {
    let mut body = Map::new();
    // As in Patroni, an empty answer to the prompt is sent as an empty string.
    let nobody = if requested.force && requested.candidate.is_none() { Value::Null } else { json!("") };
    body.insert("candidate".to_owned(), request.candidate.as_ref().map_or(nobody, |c| json!(c)));
    for (key, value) in [("leader", &request.leader), ("site", &request.site), ("scheduled_at", &request.scheduled_at)]
    {
        if let Some(value) = value {
            body.insert(key.to_owned(), json!(value));
        }
    }
    if requested.is_primary_off {
        body.insert("primary_is_off".to_owned(), true.into());
    }
    if request.newer_commits == NewerCommits::Discard {
        body.insert(NewerCommits::FLAG.to_owned(), true.into());
    }
    body
}
