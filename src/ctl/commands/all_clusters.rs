//! `patronictl list --all-clusters` and `patronictl doctor --all-clusters`.

use super::doctor::{RemainingDatabases, ask_members, check_dcs, gather, time_read};
use crate::cluster::{Cluster, ClusterView, Member, Modes, NamedCluster, json_text};
use crate::ctl::context::Context;
use crate::ctl::output::{ReportFormat, Rows};
use crate::ctl::report_args::{Doctor, List};
use crate::ctl::watch::Repeat;
use crate::ctl::{CtlError, ask};
use crate::diagnosis::doctor::{self, ClusterReport, Finding, Listed, Severity, worst};
use crate::diagnosis::response::Response;
use crate::diagnosis::units::server_version;
use crate::reports::MemberStatus;
use futures_util::stream::{self, StreamExt};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// `doctor` has three connections to each member, and a process has 1024 descriptors by default.
const MEMBERS_AT_ONCE: usize = 200;
/// As long as a member waits for another one.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// The clusters, and the names that could not be read with the reason.
async fn read(context: &Context<'_>, names: &[String]) -> Result<(Vec<NamedCluster>, Vec<(String, String)>), CtlError> {
    if names.is_empty() {
        let clusters = context.read_clusters("").await.map_err(|error| match error {
            CtlError::Message(reason) => CtlError::Message(format!(
                "The namespace cannot be listed: {reason}\nIf the DCS allows only single clusters, name them: \
                 --all-clusters NAME NAME ..."
            )),
            other => other,
        })?;
        let none = || CtlError::message("The namespace has no cluster. Check `namespace` in the configuration");
        return if clusters.is_empty() { Err(none()) } else { Ok((clusters, Vec::new())) };
    }
    // Each read has its own connection and login.
    let results = concurrently(names, 16, async |name| context.read_clusters(name).await).await;
    let (mut clusters, mut failures) = (Vec::new(), Vec::new());
    for (name, result) in names.iter().zip(results) {
        match result {
            Ok(found) if found.is_empty() => {
                failures.push((name.clone(), "the DCS has no cluster of this name".into()))
            }
            Ok(found) => clusters.extend(found),
            Err(error) => failures.push((name.clone(), error.to_string())),
        }
    }
    Ok((clusters, failures))
}

/// The results in the order of `items`. A slow item does not hold up the later ones.
async fn concurrently<T, R>(items: &[T], limit: usize, work: impl AsyncFn(&T) -> R) -> Vec<R> {
    let numbered = stream::iter(items.iter().enumerate()).map(async |(number, item)| (number, work(item).await));
    let mut results: Vec<_> = numbered.buffer_unordered(limit).collect().await;
    results.sort_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}

fn clusters_at_once(clusters: &[NamedCluster]) -> usize {
    let largest = clusters.iter().map(|it| it.cluster.members.len()).max().unwrap_or_default();
    (MEMBERS_AT_ONCE / largest.max(1)).max(1)
}

pub async fn list(context: &mut Context<'_>, args: &List) -> Result<(), CtlError> {
    context.drop_login();
    let (mut rounds, mut has_failed) = (Repeat::new(args.watch)?, false);
    while rounds.again(context).await {
        let (clusters, failures) = read(context, &args.cluster_names).await?;
        let has_groups = clusters.iter().any(|it| it.group.is_some());
        let rows = concurrently(&clusters, clusters_at_once(&clusters), async |it| {
            let members: Vec<_> = it.cluster.members.iter().collect();
            let statuses = ask::all(context, &members, "patroni", LIST_TIMEOUT).await;
            let group = has_groups.then(|| it.group.map_or(json!(""), Value::from));
            [json!(it.name)].into_iter().chain(group).chain(cells(&it.cluster, &statuses)).collect()
        });
        let rows = rows.await;
        let mut columns = vec!["Cluster"];
        columns.extend(has_groups.then_some("Group"));
        columns.extend(["Leader", "Members", "Responding", "Lag in MB", "Mode", "Agents", "PostgreSQL"]);
        let table = Rows { columns, right: &["Group", "Members", "Responding", "Lag in MB"], rows, ..Rows::default() };
        if rounds.is_endless() && context.console.is_terminal() {
            context.console.write("\x1b[2J\x1b[1;1H");
        }
        if args.timestamp {
            let now = context.timestamp(false);
            context.console.line(&now);
        }
        context.console.line(&table.render(args.format));
        failures.iter().for_each(|(name, reason)| context.console.complain(&format!("Error: {name}: {reason}")));
        has_failed = !failures.is_empty();
    }
    if has_failed { Err(CtlError::Verdict(1)) } else { Ok(()) }
}

fn cells(cluster: &Cluster, responses: &[Response]) -> [Value; 7] {
    let joined = |words: BTreeSet<String>| json!(Vec::from_iter(words).join(", "));
    let statuses: Vec<MemberStatus> = responses.iter().filter_map(Response::read).collect();
    let servers = statuses.iter().filter_map(|it| Some(server_version(it.server_version??.0.into())));
    let agent = |member: &Member| {
        let language = if member.runs_python() { "Python" } else { "Rust" };
        Some(format!("{language} {}", member.data.version.as_deref()?))
    };
    let view = ClusterView::of(cluster);
    let positions = view.members.iter().filter_map(|member| member.positions);
    let lag = positions.filter_map(|it| Some(it.replay.or(it.own)?.1)).max();
    [
        json!(cluster.leader_name().map_or("", |name| name.as_str())),
        json!(cluster.members.len()),
        json!(statuses.len()),
        lag.map_or(json!(""), |bytes| json!((bytes + (1 << 19)) >> 20)),
        json!(mode(cluster)),
        joined(cluster.members.iter().filter_map(agent).collect()),
        joined(servers.collect()),
    ]
}

fn mode(cluster: &Cluster) -> String {
    let modes = Modes::of(cluster);
    let replication = match modes {
        Modes { standby_cluster: true, .. } => "standby cluster",
        Modes { quorum: true, .. } => "quorum",
        Modes { synchronous: true, .. } => "sync",
        _ => "async",
    };
    let is_strict = modes.synchronous && cluster.needs_standby();
    let words = [Some(replication), is_strict.then_some("strict"), modes.paused.then_some("paused")];
    words.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// The name, the Citus group and the findings.
type Examined = (String, Option<u32>, Vec<Finding>);

pub async fn doctor(context: &mut Context<'_>, args: &Doctor) -> Result<(), CtlError> {
    context.drop_login();
    let names: Vec<String> = args.cluster_name.iter().chain(&args.more_names).cloned().collect();
    let (clusters, failures) = read(context, &names).await?;
    let mut examined = examine(context, &clusters, args.expect).await?;
    examined.extend(failures.into_iter().map(|(name, reason)| (name, None, doctor::unexamined(&reason))));
    let severity = worst(examined.iter().flat_map(|(.., findings)| findings));
    match args.format {
        ReportFormat::Pretty => context.console.write(&text(&examined, severity, args.all)),
        ReportFormat::Json => {
            let report = |(name, group, findings): &Examined| {
                let mut report = doctor::report(name, findings);
                report["group"] = json!(group);
                report
            };
            let clusters: Vec<Value> = examined.iter().map(report).collect();
            context
                .console
                .line(&json_text(&json!({"grade": severity, "code": severity.code(), "clusters": clusters})));
        }
    }
    if severity == Severity::Ok { Ok(()) } else { Err(CtlError::Verdict(severity.code())) }
}

async fn examine(
    context: &mut Context<'_>,
    clusters: &[NamedCluster],
    expected: Option<usize>,
) -> Result<Vec<Examined>, CtlError> {
    // All share the DCS, so it is checked once, with the keys of the configuration's own cluster if possible.
    let own = clusters.iter().find(|it| Some(&it.name) == context.scope()).or(clusters.first());
    let Some(own) = own else { return Ok(Vec::new()) };
    own.group.into_iter().for_each(|group| context.choose_group(group));
    let dcs = check_dcs(context, &own.name)?.await;
    let store = time_read(context, &own.name).await?;
    if context.console.is_terminal() {
        context.console.complain(&format!("Checking {} clusters", clusters.len()));
    }
    let findings =
        concurrently(clusters, clusters_at_once(clusters), async |NamedCluster { name, cluster, .. }| {
            if cluster.members.is_empty() {
                return doctor::unexamined("the cluster has no members. If it was retired, run `patronictl remove`");
            }
            let responses = ask_members(context, cluster).await;
            let mut report = ClusterReport { expected, ..gather(context, name, cluster, responses, store, &dcs) };
            let mut remaining = RemainingDatabases::of(&mut report.members);
            while remaining.count().is_some() {
                remaining.check(context).await;
            }
            doctor::examine(&report)
        });
    Ok(clusters.iter().zip(findings.await).map(|(it, findings)| (it.name.clone(), it.group, findings)).collect())
}

/// A summary for monitoring, and then each cluster's report, the worst first.
fn text(examined: &[Examined], severity: Severity, lists_all: bool) -> String {
    let count = |severity| examined.iter().filter(|(.., findings)| worst(findings) == severity).count();
    let [critical, warning, unknown] = [Severity::Critical, Severity::Warning, Severity::Unknown].map(count);
    let total = examined.len();
    let mut out =
        format!("{}: {total} clusters: {critical} critical, {warning} warning, {unknown} unknown\n", severity.name());
    let mut sorted: Vec<&Examined> = examined.iter().collect();
    sorted.sort_by_key(|(.., findings)| std::cmp::Reverse(worst(findings)));
    for (name, group, findings) in sorted {
        let name = group.map_or_else(|| name.clone(), |group| format!("{name}, Citus group {group}"));
        let listed = if lists_all { Listed::All } else { Listed::Problems };
        out += &format!("\n{}", doctor::text(&name, &[(String::new(), findings.clone())], listed));
    }
    out
}
