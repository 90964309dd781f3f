//! `patronictl operation`, and what the commands that begin an operation share. The members do the work; patronictl only
//! sends requests and reads the record.

use crate::cluster::Operation;
use crate::cluster::operation::{OperationKind, OperationState, UpgradeStep, WAITS_FOR_COPY};
use crate::ctl::context::{Context, QUICK};
use crate::ctl::output::ReportFormat;
use crate::ctl::{CtlError, operation_args, select};
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(250);
/// How long to wait for a DCS that is unreachable.
const OUTAGE_TIMEOUT: Duration = Duration::from_mins(10);

pub async fn run(context: &mut Context<'_>, args: &operation_args::Operation) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let mut operation = match args.abort {
        true => Some(send(context, &name, Method::DELETE, None).await?),
        false if args.commit_alone => {
            Some(send(context, &name, Method::PATCH, Some(&json!({"action": "commit_alone"}))).await?)
        }
        false => context.load(&name).await?.operation.map(std::sync::Arc::unwrap_or_clone),
    };
    let is_pretty = args.format == ReportFormat::Pretty;
    if let Some(begun) = operation.take_if(|_| args.wait) {
        operation = Some(follow(context, &name, begun, is_pretty).await?);
    }
    match &operation {
        Some(operation) if is_pretty => context.console.write(&report(operation)),
        None if is_pretty => context.console.line("No operation has run in this cluster"),
        _ => context.console.line(operation.as_ref().map_or("null".to_owned(), Operation::to_json).as_str()),
    }
    operation.filter(|_| args.wait && !args.abort).as_ref().map_or(Ok(()), verdict)
}

fn report(operation: &Operation) -> String {
    let began = operation.started_at.strftime("%Y-%m-%d %H:%M:%S UTC");
    let mut lines = vec![operation.summary(), format!("Requested by {} at {began}", operation.requested_by)];
    lines.extend(
        operation.error.as_ref().filter(|_| operation.is_running()).map(|error| format!("Last error: {error}")),
    );
    if operation.commits_alone() {
        lines.push("The primary commits alone until a standby streams".to_owned());
    }
    if let Some(upgrade) = operation.upgrade() {
        lines.extend(upgrade.members.iter().map(|(name, member)| format!("  {name}: {}", member.progress.label())));
    }
    lines.extend(findings(operation));
    lines.join("\n") + "\n"
}

/// The obstacles and warnings of all members.
fn findings(operation: &Operation) -> Vec<String> {
    if let OperationKind::Restart(restart) = &operation.kind {
        return restart.remark().map(str::to_owned).into_iter().collect();
    }
    let members = operation.upgrade().into_iter().flat_map(|upgrade| &upgrade.members);
    let of_member = members.flat_map(|(name, member)| {
        let obstacles = member.obstacles.iter().map(move |text| format!("OBSTACLE {name}: {text}"));
        obstacles.chain(member.warnings.iter().map(move |text| format!("WARNING {name}: {text}")))
    });
    let of_restore = operation.restore().into_iter().flat_map(|restore| &restore.warnings);
    of_member.chain(of_restore.map(|text| format!("WARNING: {text}"))).collect()
}

pub(super) fn confirm(context: &mut Context<'_>, force: bool, prompt: &str) -> Result<(), CtlError> {
    if force || context.console.confirm(prompt)? {
        Ok(())
    } else {
        Err(CtlError::message("Aborted; nothing was changed"))
    }
}

/// Says that the new primary will have no standby, and returns whether the operator wants it to commit alone. Only a
/// terminal is asked, because a script has no answer for this question.
pub(super) fn offer_commit_alone(context: &mut Context<'_>, force: bool) -> Result<bool, CtlError> {
    context.console.line(WAITS_FOR_COPY);
    if force || !context.console.is_terminal() {
        return Ok(false);
    }
    context.console.confirm("Commit alone until then?")
}

/// Who runs the command.
pub(super) fn user() -> String {
    std::env::var("SUDO_USER").or_else(|_| std::env::var("USER")).unwrap_or_else(|_| "patronictl".to_owned())
}

/// Begins an operation.
pub(super) async fn begin(context: &mut Context<'_>, name: &str, mut body: Value) -> Result<Operation, CtlError> {
    if let Some(fields) = body.as_object_mut() {
        fields.insert("requested_by".to_owned(), json!(user()));
    }
    send(context, name, Method::POST, Some(&body)).await
}

/// Sends a request, and returns the record after it.
pub(super) async fn send(
    context: &mut Context<'_>,
    name: &str,
    method: Method,
    body: Option<&Value>,
) -> Result<Operation, CtlError> {
    let response = request(context, name, method, body).await?;
    let record = response.get("operation").and_then(|record| serde_json::from_value(record.clone()).ok());
    record.ok_or_else(|| CtlError::message("the response has no operation; see patronictl operation"))
}

/// Sends a request to the first member that can be reached, and returns the response if it was accepted.
pub(super) async fn request(
    context: &mut Context<'_>,
    name: &str,
    method: Method,
    body: Option<&Value>,
) -> Result<Value, CtlError> {
    let cluster = context.load(name).await?;
    // A restore is needed when hosts are lost, and the request itself has a long timeout.
    let is_restore = body.is_some_and(|body| body.get("kind") == Some(&json!("restore")))
        || cluster.running_operation().is_some_and(|operation| operation.restore().is_some());
    for member in select::leader_first(&cluster) {
        if is_restore && context.request(member, Method::GET, "liveness", None, crate::ctl::ask::TIMEOUT).await.is_err()
        {
            tracing::warn!("Member {} is not accessible", member.name);
            continue;
        }
        let response = match context.request(member, method.clone(), "operation", body, QUICK).await {
            Ok(response) => response,
            Err(error) => {
                tracing::warn!("Member {} is not accessible: {error}", member.name);
                continue;
            }
        };
        return response.json().filter(|_| matches!(response.status, 200 | 202)).ok_or_else(|| {
            CtlError::message(match response.status {
                400 | 409 | 412 => response.text(),
                501 => format!(
                    "{} cannot take part: it runs Python Patroni or an older agent; replace its agent first",
                    member.name
                ),
                status => format!("member {} responded with status {status}: {}", member.name, response.text()),
            })
        });
    }
    Err(CtlError::message("Can not find accessible cluster member"))
}

/// Prints the progress until the operation ends or waits for the operator, and returns the last record.
pub(super) async fn watch(context: &mut Context<'_>, name: &str, begun: Operation) -> Result<Operation, CtlError> {
    follow(context, name, begun, true).await
}

async fn follow(
    context: &mut Context<'_>,
    name: &str,
    mut operation: Operation,
    prints: bool,
) -> Result<Operation, CtlError> {
    let (mut shown, mut read_at, mut is_reachable) = (String::new(), context.clock.mono(), true);
    // Findings from before this command are not repeated.
    let mut known = if operation.upgrade().is_some_and(|it| it.step == UpgradeStep::Check) {
        Vec::new()
    } else {
        findings(&operation)
    };
    loop {
        let activity = operation.restore().map(|restore| restore.activity.clone()).filter(|text| !text.is_empty());
        let progress = activity.unwrap_or_else(|| operation.progress());
        let mut lines: Vec<String> = findings(&operation).into_iter().filter(|line| !known.contains(line)).collect();
        known.extend(lines.clone());
        if progress != shown && matches!(operation.state, OperationState::Running | OperationState::Done) {
            lines.push(format!("{} {progress}", context.timestamp(false)));
            shown = progress;
        }
        lines.iter().filter(|_| prints).for_each(|line| context.console.line(line));
        if !operation.is_running() || operation.awaits_operator() || operation.delay().is_some() {
            return Ok(operation);
        }
        tokio::time::sleep(POLL).await;
        // A rotation replaces this host's certificate, and then revokes the old one.
        if matches!(operation.kind, OperationKind::Rotate(_)) {
            context.disconnect();
        }
        let (store, time_limit) = (context.store(name)?, context.time_limit());
        match store.load_now(time_limit).await {
            Ok(cluster) => {
                let current = cluster.operation.as_deref().filter(|current| current.id == operation.id);
                operation = current
                    .cloned()
                    .ok_or_else(|| CtlError::message("the operation is no longer in the DCS; see patronictl list"))?;
                (read_at, is_reachable) = (context.clock.mono(), true);
            }
            Err(error) if context.clock.mono().since(read_at) >= OUTAGE_TIMEOUT => {
                return Err(CtlError::message(format!(
                    "{error}. The operation continues when the DCS is back; see patronictl operation"
                )));
            }
            Err(error) if std::mem::take(&mut is_reachable) => tracing::warn!("Waiting for the DCS: {error}"),
            Err(_) => {}
        }
    }
}

/// An error if the operation has failed, was aborted or has timed out.
pub(super) fn verdict(operation: &Operation) -> Result<(), CtlError> {
    match operation.state {
        OperationState::Running | OperationState::Done => {
            operation.delay().map_or(Ok(()), |delay| Err(CtlError::message(delay)))
        }
        OperationState::Failed | OperationState::Aborted => Err(CtlError::message(operation.summary())),
    }
}

/// Begins an operation and waits for its end.
pub(super) async fn complete(context: &mut Context<'_>, name: &str, request: Value) -> Result<(), CtlError> {
    let begun = begin(context, name, request).await?;
    verdict(&watch(context, name, begun).await?)
}
