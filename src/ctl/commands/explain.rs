//! `patronictl explain`.

use crate::cluster::Cluster;
use crate::ctl::CtlError;
use crate::ctl::ask::{self, TIMEOUT};
use crate::ctl::context::Context;
use crate::ctl::groups::Clusters;
use crate::ctl::output::ReportFormat;
use crate::ctl::report_args::Explain;
use crate::diagnosis::explain::{ClusterExplanation, MemberExplanation};
use crate::diagnosis::response::Response;
use crate::ha::forecast::succession;
use crate::ha::site_loss::site_losses;

/// The cluster to explain and, optionally, a single member.
struct Asked<'a> {
    name: String,
    clusters: Clusters,
    member: Option<&'a str>,
}

/// Resolves the arguments. A single argument that matches no cluster is a member of the configured cluster.
async fn find<'a>(context: &mut Context<'_>, args: &'a Explain) -> Result<Asked<'a>, CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let member = args.member_name.as_deref();
    // The members know only their own cluster.
    let is_foreign = context.is_remote() && member.is_none() && context.scope() != Some(&name);
    let clusters = match is_foreign {
        true => Clusters::only(context.extent(), Cluster::default()),
        false => context.load_all(&name).await?,
    };
    let has = |clusters: &Clusters, member: &str| clusters.members().any(|m| m.name == member);
    if clusters.members().next().is_none() {
        if let (Some(only), None, Some(scope)) = (args.cluster_name.as_deref(), member, context.scope().cloned())
            && scope != name
        {
            let clusters = context.load_all(&scope).await?;
            if has(&clusters, only) {
                return Ok(Asked { name: scope, clusters, member: Some(only) });
            }
        }
        return Err(CtlError::message(format!("{name} cluster doesn't have any members")));
    }
    if let Some(member) = member
        && !has(&clusters, member)
    {
        return Err(CtlError::message(format!("{member} is not a member of cluster")));
    }
    Ok(Asked { name, clusters, member })
}

pub async fn run(context: &mut Context<'_>, args: &Explain) -> Result<(), CtlError> {
    let Asked { name, clusters, member } = find(context, args).await?;
    let (mut texts, mut objects) = (Vec::new(), Vec::new());
    for (group, cluster) in clusters.iter().filter(|(_, c)| member.is_none_or(|name| c.member(name).is_some())) {
        let explained = explain(context, &name, cluster, member).await;
        match args.format {
            ReportFormat::Pretty => texts.push(clusters.heading(group) + &explained.text()),
            ReportFormat::Json => objects.push((group, explained.json())),
        }
    }
    context.console.write(&match args.format {
        ReportFormat::Pretty => texts.join("\n"),
        ReportFormat::Json => crate::cluster::json_text(&clusters.by_group(objects)) + "\n",
    });
    Ok(())
}

/// `wanted` limits the explanation to one member.
async fn explain<'a>(
    context: &Context<'_>,
    name: &'a str,
    cluster: &'a Cluster,
    wanted: Option<&str>,
) -> ClusterExplanation<'a> {
    let members: Vec<_> = cluster.members.iter().collect();
    let quorum = async { context.nodes().ok()?.quorum(TIMEOUT).await };
    let (statuses, explanations, quorum) = tokio::join!(
        ask::all(context, &members, "patroni", TIMEOUT),
        ask::all(context, &members, "explain", TIMEOUT),
        quorum
    );
    let peers: Vec<_> = members.iter().zip(&statuses).map(|(m, response)| response.peer(m.name.as_str())).collect();
    let leader = members.iter().position(|m| Some(&m.name) == cluster.leader_name());
    let position = leader.and_then(|at| statuses.get(at)).and_then(Response::location);
    let (global, _) = cluster.global();
    let voters = quorum.unwrap_or_default().states();
    let chosen = |explained: &MemberExplanation<'_>| wanted.is_none_or(|name| explained.member.name == name);
    let stories =
        members.iter().zip(statuses.iter().zip(&explanations)).map(|(member, (status, body))| MemberExplanation {
            member,
            explanation: body.read(),
            status: status.read(),
            error: status.result.as_ref().err().cloned(),
        });
    ClusterExplanation {
        name,
        cluster,
        members: stories.filter(chosen).collect(),
        succession: succession(cluster, &global, position, &peers).with_voters(cluster, &voters),
        sites: site_losses(cluster, &global, position, &peers, &voters),
        now: context.local_now(),
    }
}
