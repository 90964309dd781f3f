//! `patronictl reinit`.

use super::report;
use crate::cluster::{Member, PgState};
use crate::ctl::args::Reinit;
use crate::ctl::context::{Context, QUICK};
use crate::ctl::select::{self, RoleChoice, Selection};
use crate::ctl::{CtlError, progress};
use hyper::Method;
use serde_json::json;
use std::collections::HashMap;
use std::time::Duration;

/// The polling interval for `--wait`.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// During this many initial polls, a stopped server is assumed to be about to start its clone.
const STOPPED_LOOKS: u32 = 5;

pub async fn run(context: &mut Context<'_>, args: &Reinit) -> Result<(), CtlError> {
    let clusters = context.load_all(&args.cluster_name).await?;
    let selection = Selection {
        cluster_name: &args.cluster_name,
        names: &args.member_names,
        role: RoleChoice::Replica,
        force: args.force,
        action: "reinitialize",
    };
    let members = select::members(context.console, &clusters, &selection)?;
    select::confirm(context.console, &members, args.force, "reinitialize")?;
    let mut started = Vec::new();
    for member in members {
        if start(context, args, member).await? && args.wait {
            started.push(member);
        }
    }
    wait(context, started).await
}

/// Starts the reinitialization of one member. Offers to cancel an operation that is running there.
async fn start(context: &mut Context<'_>, args: &Reinit, member: &Member) -> Result<bool, CtlError> {
    let mut force = args.force;
    loop {
        let body = json!({"force": force, "from_leader": args.from_leader});
        let response =
            context.call_only(&args.cluster_name, member, Method::POST, "reinitialize", Some(&body), QUICK).await?;
        if report(context, &response, member.name.as_str(), "reinitialize", false) {
            return Ok(true);
        }
        let busy = response.text().ends_with(" already in progress");
        if force || !busy || !context.console.confirm("Do you want to cancel it and reinitialize anyway?")? {
            context.console.fail();
            return Ok(false);
        }
        force = true;
    }
}

async fn wait(context: &mut Context<'_>, mut members: Vec<&Member>) -> Result<(), CtlError> {
    let (mut shown, mut looks) = (0, 0);
    let mut reported: HashMap<String, Option<u64>> = HashMap::new();
    while !members.is_empty() {
        if members.len() != shown {
            let names = select::names(&members);
            context.console.line(&format!("Waiting for reinitialize to complete on: {names}"));
            shown = members.len();
        }
        tokio::time::sleep(LOOK_EVERY).await;
        looks += 1;
        let mut left = Vec::new();
        for member in members {
            let response = context.call(member, Method::GET, "patroni", None, QUICK).await?;
            let status = response.json().unwrap_or_default();
            if let Some(done) = progress::of_status(&status)
                && reported.insert(member.name.to_string(), done.percent()) != Some(done.percent())
            {
                // Progress goes to standard error, so that standard output matches Patroni's.
                context.console.complain(&format!("{}: {}", member.name, progress::text(&done)));
            }
            let state = status.get("state").and_then(serde_json::Value::as_str).map(str::to_owned);
            // The clone starts after the old server has stopped. A response without a state is inconclusive.
            let goes_on = [PgState::Stopping, PgState::CreatingReplica].map(PgState::as_str);
            let begins = looks <= STOPPED_LOOKS && state.as_deref() == Some(PgState::Stopped.as_str());
            if begins || state.as_deref().is_none_or(|state| goes_on.contains(&state)) {
                left.push(member);
            } else {
                context.console.line(&format!("Reinitialize is completed on: {}", member.name));
                if state.is_some_and(|state| state == PgState::Stopped.as_str() || state.ends_with("failed")) {
                    context.console.fail();
                }
            }
        }
        members = left;
    }
    Ok(())
}
