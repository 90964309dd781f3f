//! `patronictl member` and `patronictl rotate`, for a cluster that `patroni init` created.

use super::operation;
use crate::cluster::Cluster;
use crate::cluster::membership::{Membership, Rotated};
use crate::cluster::purpose::Purpose;
use crate::ctl::CtlError;
use crate::ctl::ask::TIMEOUT;
use crate::ctl::context::Context;
use crate::ctl::member_args::{Member, MemberAction, Rotate, Secrets};
use crate::ctl::output::Rows;
use crate::dcs::raft::Found;
use crate::diagnosis::units::span;
use serde_json::json;
use std::time::Duration;

const TWO_MEMBERS: &str = "WARNING: with two members, the primary commits alone while its standby is down, and the loss of \
    its host loses those commits. To replace a host without that risk, let the new one join first.";

pub async fn run(context: &mut Context<'_>, args: &Member) -> Result<(), CtlError> {
    if args.action != MemberAction::Set && (args.role.is_some() || args.delay.is_some() || !args.pg.is_empty()) {
        return Err(CtlError::Usage("--role, --delay and --pg belong to patronictl member set".to_owned()));
    }
    let scope = context.cluster_name(None)?;
    let cluster = context.load(&scope).await?;
    let membership = cluster.require_enrolled().map_err(CtlError::message)?;
    match (args.action, &args.name) {
        (MemberAction::List, None) => {
            let has_witness = membership.members.values().any(|member| member.is_witness());
            let nodes = if has_witness { context.nodes()?.list(TIMEOUT).await } else { Vec::new() };
            context.console.line(&rows(&cluster, membership, &nodes).render(args.format));
            Ok(())
        }
        (MemberAction::List, Some(_)) => Err(CtlError::Usage("'list' takes no member".to_owned())),
        (MemberAction::Set, Some(name)) => super::member_set::run(context, &scope, &cluster, name, args).await,
        (MemberAction::Set | MemberAction::Remove, None) => Err(CtlError::Usage("Missing argument 'NAME'.".to_owned())),
        (MemberAction::Remove, Some(name)) => {
            if cluster.ends_strict_mode(name) {
                context.console.line(TWO_MEMBERS);
            }
            remove(context, &scope, membership, name, args.force).await
        }
    }
}

fn rows(cluster: &Cluster, membership: &Membership, nodes: &[Found]) -> Rows {
    let has_purposes = membership.members.values().any(|member| !member.purpose.is_default());
    let rows = membership.members.iter().map(|(name, member)| {
        let responds = |node: &Found| node.status.is_ok() && member.raft_address().as_ref() == Some(&node.address);
        let (kind, agent) = match (member.is_witness(), cluster.member(name)) {
            (true, _) if nodes.iter().any(responds) => ("witness", "running"),
            (true, _) => ("witness", "not running"),
            (false, Some(_)) => ("server", "running"),
            (false, None) => ("server", "not running"),
        };
        let expires = member.certificate.expires_at.strftime("%Y-%m-%d").to_string();
        let mut row = vec![json!(name), json!(member.address), json!(kind), json!(agent), json!(expires)];
        if has_purposes {
            let Purpose { role, delay, parameters } = &member.purpose;
            let role = if member.is_witness() { "" } else { role.name() };
            let delay = if *delay > 0 { span(Duration::from_secs(*delay)) } else { String::new() };
            let parameters: Vec<String> = parameters.iter().map(|(name, value)| format!("{name}={value}")).collect();
            row.extend([json!(role), json!(delay), json!(parameters.join(", "))]);
        }
        row
    });
    let mut columns = vec!["Member", "Address", "Type", "Agent", "Certificate expires"];
    columns.extend(["Role", "Delay", "Parameters"].into_iter().filter(|_| has_purposes));
    Rows { columns, rows: rows.collect(), ..Rows::default() }
}

async fn remove(
    context: &mut Context<'_>,
    scope: &str,
    membership: &Membership,
    name: &str,
    force: bool,
) -> Result<(), CtlError> {
    if context.own_name() == Some(name) {
        return Err(CtlError::message(format!(
            "this host is {name}, and would lose its access before the end; run the command on another member"
        )));
    }
    let mut rest = membership.clone();
    let entry = rest.members.remove(name);
    if let Some(address) = entry.as_ref().and_then(|entry| entry.raft_address()) {
        context.nodes()?.check_removal(&address, TIMEOUT).await.map_err(CtlError::message)?;
    }
    let prompt = format!("Remove {name} from {scope}? Its agent and PostgreSQL are stopped; its data stays.");
    operation::confirm(context, force || entry.is_none(), &prompt)?;
    operation::complete(context, scope, json!({"kind": "remove", "member": name})).await?;
    context.console.line(&format!("{name} was removed."));
    if let Some(entry) = entry.filter(|entry| !entry.is_witness()) {
        if !entry.is_reporting() {
            context.console.line(&format!("{} that name it must be printed again.", crate::client_config::FIXED_LISTS));
        }
        context.console.line(
            "If Prometheus uses the output of `patronictl dsn --prometheus`, print that again too, and reload Prometheus.",
        );
        let cluster = context.load(scope).await?;
        let authority = if rest.authority.is_some() { " and `patronictl rotate certificates --authority`" } else { "" };
        context.console.line(&match cluster.enrolled().is_some_and(|it| !it.exposed_passwords.contains(name)) {
            true => "It has erased the cluster's passwords, the authority's key and the secrets of the backups. Its \
                     disk still has the data, and any secrets file that you have put there."
                .to_owned(),
            false => format!(
                "It could not be reached, so its disk has the cluster's secrets. Run `patronictl rotate \
                 passwords`{authority}. If the cluster has backups, `patronictl doctor` says what to do for those."
            ),
        });
    }
    if let Some(advice) = rest.witness_advice(None) {
        context.console.line(advice);
    }
    Ok(())
}

pub async fn rotate(context: &mut Context<'_>, args: &Rotate) -> Result<(), CtlError> {
    let scope = context.cluster_name(None)?;
    let (what, effect) = match (args.what, args.authority) {
        (Secrets::Passwords, true) => return Err(CtlError::Usage("--authority belongs to certificates".to_owned())),
        (Secrets::Passwords, false) => (
            Rotated::Passwords,
            "Your own tools that use the password of the superuser or the REST API need the new one, from settings.yml in \
             membership.dir.",
        ),
        (Secrets::Certificates, false) => (Rotated::Certificates, "Clients keep their CA file."),
        (Secrets::Certificates, true) => (
            Rotated::Authority,
            "Give clients the new ca.crt from membership.dir. The old one keeps working, but trusts the replaced authority.",
        ),
    };
    let cluster = context.load(&scope).await?;
    cluster.require_enrolled().map_err(CtlError::message)?;
    let logins = Vec::from_iter(cluster.logins.iter().flat_map(|it| it.logins.keys()).map(String::as_str)).join(", ");
    if what == Rotated::Authority && !logins.is_empty() {
        context.console.line(&format!(
            "This revokes all named logins ({logins}), because an intruder can have created or copied them. Create them \
             again afterwards with patronictl login create."
        ));
    }
    if !args.force {
        context.console.line(effect);
    }
    operation::confirm(context, args.force, &format!("Rotate the secrets of {scope} now?"))?;
    operation::complete(context, &scope, json!({"kind": "rotate", "what": what})).await?;
    context.console.line(effect);
    Ok(())
}
