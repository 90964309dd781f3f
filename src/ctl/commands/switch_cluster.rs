//! `patronictl switch-cluster`. It begins the operation on both clusters; their members do the rest.

use super::operation::{self, confirm};
use crate::cluster::operation::{OtherCluster, RemoteServer, SwitchStep};
use crate::cluster::{Cluster, Member, Operation, host_and_port, slot_name};
use crate::config::settings::SynchronousMode;
use crate::ctl::console::Console;
use crate::ctl::context::Context;
use crate::ctl::operation_args::SwitchCluster;
use crate::ctl::{CtlError, setup};
use hyper::Method;
use serde_json::{Value, json};

/// This many WAL files can wait for an archiver that keeps up.
const NORMAL_BACKLOG: u64 = 2;

pub async fn run(context: &mut Context<'_>, args: &SwitchCluster) -> Result<(), CtlError> {
    let SwitchCluster { source, target, .. } = args;
    if source == target && args.target_config_file.is_none() {
        return Err(CtlError::Usage("Name two clusters, or give --target-config-file if their names are equal".into()));
    }
    let mut console = Console::standard();
    let setup =
        args.target_config_file.as_ref().map(|file| setup::of_file(file, context.ctl().insecure)).transpose()?;
    let mut other = setup.map(|setup| Context::new(setup, &mut console));

    let from = load(context, source).await?;
    let to = match &mut other {
        Some(other) => load(other, target).await?,
        None => load(context, target).await?,
    };
    if from.initialize != to.initialize {
        return Err(CtlError::message(format!(
            "{source} and {target} have different system identifiers, so one is no copy of the other"
        )));
    }
    let slot =
        args.slot.clone().or_else(|| (from.global().0.use_slots && to.global().0.use_slots).then(|| slot_name(source)));
    let of_source = json!({"kind": "switch", "side": "source", "other": describe(target, &to)?, "slot": slot});
    let of_target = json!({"kind": "switch", "side": "target", "other": describe(source, &from)?, "slot": slot});
    let mut on_target = async |context: &mut Context<'_>, method: Method, body: Option<Value>| match &mut other {
        Some(other) => request(other, target, method, body).await,
        None => request(context, target, method, body).await,
    };

    let on_source = request(context, source, Method::POST, Some(with(&of_source, "check", json!(true)))).await?;
    let checked = on_target(context, Method::POST, Some(with(&of_target, "check", json!(true)))).await?;
    context.console.write(&plan(args, [&from, &to], slot.as_deref(), &checked));
    if let Some(files) =
        on_source.get("archive_backlog").and_then(Value::as_u64).filter(|files| *files > NORMAL_BACKLOG)
    {
        context.console.line(&format!(
            "WARNING {files} WAL files of {source} are not archived yet. Writes stop until they are, and the switch is \
             reverted if that takes a minute. Let the archiver catch up first."
        ));
    }
    if args.check {
        return Ok(());
    }
    confirm(context, args.force, &format!("Switch from {source} to {target} now?"))?;

    let id = on_target(context, Method::POST, Some(of_target)).await?.pointer("/operation/id").cloned();
    let begun = match operation::begin(context, source, with(&of_source, "id", json!(id))).await {
        Ok(begun) => begun,
        Err(error) => {
            // Without this request, the target reverts when it has not found the source's record in time.
            on_target(context, Method::DELETE, None).await.ok();
            return Err(CtlError::message(format!("{source}: {error}")));
        }
    };
    let ended = operation::watch(context, source, begun).await?;
    context.console.line(&outcome(args, &ended));
    operation::verdict(&ended)
}

async fn load(context: &mut Context<'_>, name: &str) -> Result<Cluster, CtlError> {
    let cluster = context.load(name).await.map_err(|error| match error {
        CtlError::StoreSilent(reason) => CtlError::StoreSilent(format!("{name}: {reason}")),
        other => CtlError::message(format!("{name}: {other}")),
    })?;
    match cluster.members.is_empty() {
        true => Err(CtlError::message(format!(
            "{name} has no members in this DCS; check the name, and -c or --target-config-file"
        ))),
        false => Ok(cluster),
    }
}

async fn request(
    context: &mut Context<'_>,
    name: &str,
    method: Method,
    body: Option<Value>,
) -> Result<Value, CtlError> {
    let body = body.map(|body| with(&body, "requested_by", json!(operation::user())));
    let response = operation::request(context, name, method, body.as_ref()).await;
    response.map_err(|error| CtlError::message(format!("{name}: {error}")))
}

fn with(body: &Value, key: &str, value: Value) -> Value {
    let mut fields = body.as_object().cloned().unwrap_or_default();
    fields.insert(key.to_owned(), value);
    fields.into()
}

fn describe(name: &str, cluster: &Cluster) -> Result<OtherCluster, CtlError> {
    let server = |member: &Member| {
        let (host, port) = host_and_port(member.data.conn_url.as_deref()?);
        Some(RemoteServer { host: host?, port: port?, api_url: member.data.api_url.clone()? })
    };
    let servers = cluster.members.iter().map(|member| {
        server(member).ok_or_else(|| CtlError::message(format!("{name}: {} publishes no address", member.name)))
    });
    Ok(OtherCluster { name: name.to_owned(), servers: servers.collect::<Result<_, _>>()? })
}

fn plan(args: &SwitchCluster, [from, to]: [&Cluster; 2], slot: Option<&str>, checked: &Value) -> String {
    let SwitchCluster { source, target, .. } = args;
    let leader = |cluster: &Cluster| cluster.leader_name().map(ToString::to_string).unwrap_or_default();
    let through = slot.map_or("without a slot".to_owned(), |slot| format!("through the permanent slot {slot}"));
    let mut lines = vec![
        "No obstacles were found. The switch would do this:".to_owned(),
        format!("  {source}: hold its clients and stop the primary on {}", leader(from)),
        format!("  {target}: replay the shutdown checkpoint and promote {}", leader(to)),
        format!("  {source}: follow {target} as a standby cluster, {through}"),
    ];
    let lost = checked.get("lost_slots").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
    lines.extend(lost.map(|slot| {
        format!("WARNING the logical slot {slot} does not move to {target}. Its consumer loses the changes that it has not read.")
    }));
    let is_synchronous = |cluster: &Cluster| cluster.global().0.synchronous_mode != SynchronousMode::Off;
    if is_synchronous(from) && !is_synchronous(to) {
        lines.push(format!("WARNING {source} has synchronous_mode on, and {target} does not."));
    }
    lines.join("\n") + "\n"
}

fn outcome(args: &SwitchCluster, ended: &Operation) -> String {
    let SwitchCluster { source, target, .. } = args;
    match ended.switch().map(|switch| switch.step) {
        Some(SwitchStep::Follow) if operation::verdict(ended).is_ok() => {
            format!("{target} has the primary, and {source} follows it.")
        }
        Some(SwitchStep::Revert) => format!("The switch was reverted: {source} keeps the primary."),
        _ if ended.is_running() => format!("The switch has not ended, and {source} has no primary."),
        _ => format!("{source} is a standby cluster. Check {target} with patronictl operation and patronictl list."),
    }
}
