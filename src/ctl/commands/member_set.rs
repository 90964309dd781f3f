//! `patronictl member set`.

use super::{config, operation};
use crate::client_config::FIXED_LISTS;
use crate::cluster::Cluster;
use crate::cluster::purpose::{MemberRole, Purpose, PurposeChange};
use crate::ctl::context::Context;
use crate::ctl::member_args::Member;
use crate::ctl::{CtlError, config_check};
use crate::diagnosis::units::span;
use crate::ha::refusal::MembershipRefusal;
use serde_json::json;
use std::time::Duration;

pub(super) async fn run(
    context: &mut Context<'_>,
    scope: &str,
    cluster: &Cluster,
    name: &str,
    args: &Member,
) -> Result<(), CtlError> {
    let change = change(args)?;
    let entry = cluster.enrolled().and_then(|membership| membership.members.get(name));
    let entry = entry.ok_or_else(|| CtlError::message(MembershipRefusal::NotMember(name.to_owned()).to_string()))?;
    let (before, after) = (&entry.purpose, entry.purpose.changed(&change).map_err(CtlError::Message)?);
    if after == *before {
        context.console.line("Not changed");
        return Ok(());
    }
    let version = config::server_version(context, cluster).await;
    let changed: Vec<_> = change.parameters.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
    if let Some(problem) = changed.iter().find_map(|(name, value)| config_check::of_parameter(name, value, version)) {
        return Err(CtlError::message(format!("{problem}. Nothing was changed")));
    }
    let costs = costs(cluster, name, before, &after);
    if !costs.is_empty() {
        costs.iter().for_each(|cost| context.console.line(cost));
        operation::confirm(context, args.force, &format!("Change {name}?"))?;
    }
    let PurposeChange { role, delay, parameters } = &change;
    let request = json!({"kind": "set", "member": name, "role": role, "delay": delay, "parameters": parameters});
    operation::complete(context, scope, request).await?;
    let delay = if after.delay > 0 {
        format!(", with a delay of {}", span(Duration::from_secs(after.delay)))
    } else {
        String::new()
    };
    context.console.line(&format!("{name} has the role {}{delay}.", after.role.name()));
    if cluster.member(name).is_none() {
        context.console.line("Its agent is not running, and applies the change when it starts.");
    }
    if after.role != before.role {
        context.console.line(&format!("{FIXED_LISTS} must be printed again."));
    }
    let restarts = config_check::restarts(&changed, version).join(", ");
    if !restarts.is_empty() {
        context.console.line(&format!("A restart is needed for {restarts}: run patronictl restart {scope} {name}"));
    }
    Ok(())
}

fn change(args: &Member) -> Result<PurposeChange, CtlError> {
    let parameter = |pair: &String| {
        let (name, value) = pair.split_once('=').ok_or_else(|| CtlError::Usage("--pg takes NAME=VALUE".to_owned()))?;
        Ok((name.trim().to_ascii_lowercase(), (!value.is_empty()).then(|| value.to_owned())))
    };
    let parameters = args.pg.iter().map(parameter).collect::<Result<_, CtlError>>()?;
    let change = PurposeChange { role: args.role, delay: args.delay, parameters };
    if change == PurposeChange::default() {
        return Err(CtlError::Usage("Give --role, --delay or --pg".to_owned()));
    }
    Ok(change)
}

/// The effects that the operator must agree to.
fn costs(cluster: &Cluster, name: &str, before: &Purpose, after: &Purpose) -> Vec<String> {
    let steps_back = after.role == MemberRole::Reporting && before.role != after.role;
    let costs = [
        (
            steps_back && cluster.leader_name().is_some_and(|leader| *leader == name),
            "is the leader, so another member takes over first.",
        ),
        (
            steps_back && cluster.ends_strict_mode(name),
            "is one of three servers that confirm commits. With two, commits go on without a standby.",
        ),
        (
            after.delay < before.delay,
            "replays at once the commits that are older than the new delay. That cannot be undone.",
        ),
    ];
    costs.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| format!("{name} {text}")).collect()
}
