//! `patronictl sessions`, and the part of `switchover --dry-run` that concerns the session port.

use crate::cluster::Member;
use crate::ctl::context::Context;
use crate::ctl::output::Rows;
use crate::ctl::report_args::Sessions;
use crate::ctl::{CtlError, ask};
use crate::reports::sessions::{Listing, SessionInfo};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// Longer than the highest `proxy.hold_timeout`.
const CHECK_TIMEOUT: Duration = Duration::from_secs(130);

#[derive(Default)]
struct Survey<'a> {
    /// The members that have the port.
    ports: Vec<&'a str>,
    /// Each with the member of its proxy.
    sessions: Vec<(&'a str, SessionInfo)>,
    problems: Vec<String>,
}

async fn survey<'a>(context: &Context<'_>, members: &[&'a Member], listing: Listing) -> Survey<'a> {
    let responses = match listing {
        Listing::Plain => ask::all(context, members, "sessions", ask::TIMEOUT).await,
        Listing::Checked => ask::all(context, members, "sessions?check=true", CHECK_TIMEOUT).await,
    };
    let mut survey = Survey::default();
    for (member, response) in members.iter().zip(responses) {
        let name = member.name.as_str();
        let unknown = |reason: &str| format!("The sessions of {name} are not known: {reason}");
        match (response.read::<Vec<SessionInfo>>(), &response.result) {
            (Some(sessions), _) => survey.sessions.extend(sessions.into_iter().map(|session| (name, session))),
            (None, Ok(reply)) if matches!(reply.status, 401 | 403 | 504) => {
                survey.problems.push(unknown(&reply.text()))
            }
            // Agents that do not know the path respond as to a health check.
            (None, Ok(_)) => continue,
            (None, Err(error)) => survey.problems.push(unknown(error)),
        }
        survey.ports.extend(response.result.is_ok().then_some(name));
    }
    survey.sessions.sort_by_key(|(name, session)| (*name, session.client));
    survey
}

pub async fn run(context: &mut Context<'_>, args: &Sessions) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let cluster = context.load(&name).await?;
    let listing = if args.check { Listing::Checked } else { Listing::Plain };
    let survey = survey(context, &Vec::from_iter(&cluster.members), listing).await;
    if survey.ports.is_empty() && survey.problems.is_empty() {
        return Err(CtlError::message("No member has a session port; set proxy.session_listen"));
    }
    let mut columns = vec!["Proxy", "Client", "User", "Database", "TLS", "Server", "PID", "Held", "Moves"];
    columns.extend(args.check.then_some("Obstacle"));
    let row = |(proxy, it): &(&str, SessionInfo)| {
        let mut row = vec![json!(proxy), json!(it.client), json!(it.user), json!(it.database), json!(it.tls)];
        row.extend([json!(it.server), json!(it.pid), json!(it.held), json!(it.moves)]);
        row.extend(args.check.then(|| json!(it.obstacle.as_ref().map(ToString::to_string).unwrap_or_default())));
        row
    };
    let rows =
        Rows { columns, right: &["PID", "Moves"], rows: survey.sessions.iter().map(row).collect(), ..Rows::default() };
    context.console.line(&rows.render(args.format));
    if survey.problems.is_empty() { Ok(()) } else { Err(CtlError::message(survey.problems.join("\n"))) }
}

/// Nothing if none of these members has a session port.
pub(super) async fn forecast(context: &Context<'_>, members: &[&Member], leader: &str) -> Vec<String> {
    let Survey { ports, sessions, problems } = survey(context, members, Listing::Checked).await;
    if ports.is_empty() {
        return Vec::new();
    }
    if !ports.contains(&leader) {
        let count = sessions.len();
        return vec![format!(
            "On the session port, all {count} sessions may be closed: turn the port on for {leader} too."
        )];
    }
    let mut counts = BTreeMap::new();
    for obstacle in sessions.iter().filter_map(|(_, session)| session.obstacle.as_ref()) {
        *counts.entry(obstacle).or_insert(0_usize) += 1;
    }
    let closed: usize = counts.values().sum();
    let mut lines = vec![format!("On the session port, {closed} of {} sessions would be closed.", sessions.len())];
    lines.extend(counts.iter().map(|(obstacle, count)| format!("  {count}: {obstacle}")).chain(problems));
    lines
}
