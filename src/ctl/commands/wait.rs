//! `patronictl wait`.

use crate::cluster::{Cluster, Member};
use crate::ctl::CtlError;
use crate::ctl::ask::{self, TIMEOUT};
use crate::ctl::context::Context;
use crate::ctl::report_args::Wait;
use crate::dcs::raft::quorum::Quorum;
use crate::diagnosis::response::Response;
use crate::diagnosis::succession::{reason, successor};
use crate::ha::forecast::{Standstill, succession};
use crate::ha::operation::is_in_service;
use crate::reports::MemberStatus;
use std::time::Duration;
use tracing::Dispatch;
use tracing::instrument::WithSubscriber;

const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, Default, PartialEq)]
struct Findings {
    missing: Vec<String>,
    /// The cluster has too few members for a failover.
    is_too_small: bool,
}

pub async fn run(context: &mut Context<'_>, args: &Wait) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let deadline = context.started() + Duration::from_secs(args.timeout.into());
    let mut shown = Vec::new();
    loop {
        // Failed requests are expected while the cluster starts, and the findings name those that last.
        let Findings { missing, is_too_small } = look(context, &name).with_subscriber(Dispatch::none()).await;
        if missing.is_empty() {
            let failover =
                if is_too_small { ". There are too few for a failover" } else { ", and a failover is possible" };
            context.console.line(&format!("The members are in service{failover}."));
            return Ok(());
        }
        if context.clock.mono() >= deadline {
            let list: String = missing.iter().map(|line| format!("\n  {line}")).collect();
            return Err(CtlError::message(format!("{name} is not ready after {} s:{list}", args.timeout)));
        }
        if missing != shown && context.console.is_terminal() {
            context.console.complain(&format!("Waiting: {}", missing.join("; ")));
        }
        shown = missing;
        tokio::time::sleep(POLL).await;
    }
}

async fn look(context: &mut Context<'_>, name: &str) -> Findings {
    let clusters = match context.load_all(name).await {
        Ok(clusters) => clusters,
        Err(error) => {
            return Findings { missing: vec![format!("the DCS cannot be read: {error}")], is_too_small: false };
        }
    };
    let mut all = Findings::default();
    for (_, cluster) in clusters.iter() {
        let members: Vec<_> = cluster.members.iter().filter(|it| !cluster.is_reporting(it.name.as_str())).collect();
        // Only the embedded store has nodes.
        let quorum = async { context.nodes().ok()?.quorum(TIMEOUT).await };
        let (responses, quorum) = tokio::join!(ask::all(context, &members, "patroni", TIMEOUT), quorum);
        let found =
            examine(cluster, &members, &responses, (!context.is_remote()).then(|| quorum.unwrap_or_default()).as_ref());
        all.missing.extend(found.missing);
        all.is_too_small |= found.is_too_small;
    }
    all
}

/// `members` are the running members that are not reporting ones. Without `quorum`, the voters of the embedded store are
/// left out.
fn examine(cluster: &Cluster, members: &[&Member], responses: &[Response], quorum: Option<&Quorum>) -> Findings {
    let voters = quorum.map(Quorum::states).unwrap_or_default();
    let mut missing = Vec::new();
    missing.extend(cluster.leader_member().is_none().then(|| "no member is the leader".to_owned()));
    let operation = cluster.running_operation().filter(|operation| !operation.awaits_operator());
    missing.extend(operation.map(|operation| format!("an operation is under way ({})", operation.summary())));
    let hosts = cluster.enrolled().into_iter().flat_map(|membership| &membership.members);
    for (name, host) in hosts.filter(|(_, host)| !host.is_reporting()) {
        let is_down = quorum.and(host.raft_address()).is_some_and(|own| !voters.contains(&(own, true)));
        if !host.is_witness() && cluster.member(name).is_none() {
            missing.push(format!("the agent of {name} is not running"));
        } else if is_down {
            missing.push(format!("{name} does not vote in the embedded store"));
        }
    }
    missing.extend(members.iter().zip(responses).filter_map(|(member, response)| fault(cluster, member, response)));
    let has_successor = members.iter().any(|it| Some(&it.name) != cluster.leader_name() && !it.data.tags.nofailover());
    let mut is_too_small = !has_successor;
    if missing.is_empty() && has_successor {
        let peers: Vec<_> =
            members.iter().zip(responses).map(|(it, response)| response.peer(it.name.as_str())).collect();
        let forecast = succession(cluster, &cluster.global().0, None, &peers).with_voters(cluster, &voters);
        match forecast.standstill {
            None => {}
            Some(Standstill::DcsLosesMajority { total: ..3, .. }) => is_too_small = true,
            Some(_) => {
                missing.push(successor(&forecast));
                let standbys = forecast.candidates.iter().filter(|it| !cluster.is_reporting(&it.name));
                missing.extend(standbys.filter_map(|it| Some(format!("{}: {}", it.name, reason(it.obstacle?)))));
            }
        }
    }
    Findings { missing, is_too_small }
}

/// A member key outlives its host by up to `ttl`, so the member must confirm it.
fn fault(cluster: &Cluster, member: &Member, response: &Response) -> Option<String> {
    let name = &member.name;
    let Some(status) = response.read::<MemberStatus>() else { return Some(format!("{name} does not respond")) };
    let state = status.state.as_deref().unwrap_or("unknown");
    if state != "running" {
        return Some(format!("PostgreSQL on {name} is not running (state: {state})"));
    }
    let mut present = member.clone();
    present.data.replication_state = status.replication_state;
    let is_promoting = cluster.leader_name() == Some(name) && member.data.role == Some(crate::cluster::Role::Replica);
    let serves = is_in_service(cluster, member) && is_in_service(cluster, &present) && !is_promoting;
    (!serves).then(|| format!("{name} is not {}", if is_promoting { "promoted yet" } else { "streaming" }))
}
