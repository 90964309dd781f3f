//! `patronictl raft`: manages the nodes of the embedded store. Patroni leaves this to a tool of its Raft library.

use crate::ctl::CtlError;
use crate::ctl::args::{Raft, RaftAction};
use crate::ctl::ask::TIMEOUT;
use crate::ctl::context::{Context, store_error};
use crate::ctl::output::{Format, Rows};
use crate::dcs::raft::{Found, Nodes};
use serde_json::{Value, json};

/// Lists the nodes, or removes one.
pub async fn run(context: &mut Context<'_>, args: &Raft) -> Result<(), CtlError> {
    let nodes = context.nodes()?;
    match (args.action, &args.node) {
        (RaftAction::List, None) => {
            context.console.line(&render(&nodes.list(TIMEOUT).await, args.format));
            Ok(())
        }
        (RaftAction::List, Some(_)) => Err(CtlError::Usage("'list' takes no node".to_owned())),
        (RaftAction::Remove, None) => Err(CtlError::Usage("Missing argument 'NODE'.".to_owned())),
        (RaftAction::Remove, Some(address)) => remove(context, &nodes, address, args.force).await,
    }
}

async fn remove(context: &mut Context<'_>, nodes: &Nodes, address: &str, force: bool) -> Result<(), CtlError> {
    let found = nodes.list(TIMEOUT).await;
    if found.iter().all(|node| node.member.is_none()) {
        return Err(CtlError::StoreSilent("No node of the store responds, so its membership is unknown".to_owned()));
    }
    if !found.iter().any(|node| node.address == address && node.member.is_some()) {
        return Err(CtlError::message(format!("{address} is not a member of the store")));
    }
    if !force {
        context.console.line(&render(&found, Format::Pretty));
        if !context.console.confirm(&format!("Are you sure you want to remove {address} from the store?"))? {
            return Err(CtlError::message("Aborted"));
        }
    }
    let has_leader = found.iter().any(Found::leads);
    let failed = |error| if has_leader { store_error(error) } else { CtlError::StoreSilent(format!("{error}")) };
    nodes.remove(address, context.time_limit()).await.map_err(failed)?;
    context.console.line(&format!("Success: {address} is no longer a member of the store"));
    // The store may be unreadable for a moment, and a controller's configuration has no scope.
    if let Some(scope) = context.scope().cloned()
        && tokio::time::timeout(TIMEOUT / 2, context.load(&scope)).await.is_ok_and(|read| read.is_ok())
    {
        context.record_done("raft remove", address).await;
    }
    Ok(())
}

fn render(found: &[Found], format: Format) -> String {
    let is_known = found.iter().any(|node| node.member.is_some());
    let rows = found.iter().map(|node| row(node, is_known)).collect();
    let columns = vec!["Node", "Role", "State", "Term", "Applied"];
    Rows { columns, right: &["Term", "Applied"], rows, ..Rows::default() }.render(format)
}

/// `is_known`: at least one node has reported the membership.
fn row(found: &Found, is_known: bool) -> Vec<Value> {
    let role = match &found.member {
        Some(_) if found.leads() => "leader",
        Some(member) if member.voter => "voter",
        Some(_) => "learner",
        None if is_known => "not a member",
        None => "",
    };
    let (state, term, applied) = match &found.status {
        Ok(status) if status.initialized => ("running".to_owned(), json!(status.term), json!(status.applied)),
        Ok(_) => ("waiting for partners".to_owned(), json!(""), json!("")),
        Err(reason) => (reason.clone(), json!(""), json!("")),
    };
    vec![json!(found.address), json!(role), json!(state), term, applied]
}
