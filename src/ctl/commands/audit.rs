//! `patronictl audit`.

use crate::cluster::{ScheduleTime, json_text};
use crate::ctl::CtlError;
use crate::ctl::ask::{self, TIMEOUT};
use crate::ctl::context::Context;
use crate::ctl::login_args::Audit;
use crate::ctl::output::ReportFormat;
use crate::reports::audit::Entry;
use crate::types::Wall;
use crate::types::quantity::parse_seconds;
use jiff::tz::TimeZone;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// A longer action does not push the results of the other lines to the right.
const MAX_COLUMN: usize = 50;

#[derive(Deserialize)]
struct Listing {
    scope: String,
    entries: Vec<Entry>,
}

/// Merges the records of all members, so the list is complete even if they could not reach each other.
pub async fn run(context: &mut Context<'_>, args: &Audit) -> Result<(), CtlError> {
    let since = args.since.as_deref().map(|text| since(text, context.clock.wall())).transpose()?;
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let cluster = context.load(&name).await?;
    let members: Vec<_> = cluster.members.iter().filter(|member| !member.runs_python()).collect();
    let (mut entries, mut problems, mut has_read) = (BTreeMap::<String, Entry>::new(), Vec::new(), false);
    for (member, response) in members.iter().zip(ask::all(context, &members, "audit", TIMEOUT).await) {
        let listing = response.read::<Listing>().filter(|it| it.scope.trim_matches('/') == name.trim_matches('/'));
        has_read |= listing.is_some();
        match (listing, &response.result) {
            (Some(listing), _) => {
                for entry in listing.entries.into_iter().map(Entry::cleaned) {
                    let known = entries.entry(entry.id.clone()).or_insert_with(|| entry.clone());
                    known.count = known.count.max(entry.count);
                }
            }
            (_, Ok(reply)) if matches!(reply.status, 401 | 403) => {
                problems.push(format!("{}: {}", member.name, reply.text()))
            }
            (_, Ok(_)) => problems.push(format!("{}: its agent keeps no audit record; upgrade it", member.name)),
            (_, Err(error)) => problems.push(format!("{}: {error}", member.name)),
        }
    }
    if !has_read {
        let reasons = if members.is_empty() {
            "; Python Patroni keeps none".to_owned()
        } else {
            format!("\n  {}", problems.join("\n  "))
        };
        return Err(CtlError::message(format!("no member of {name} has sent its audit record{reasons}")));
    }
    problems
        .iter()
        .for_each(|problem| context.console.complain(&format!("WARNING: entries may be missing: {problem}")));
    let mut entries: Vec<Entry> = entries.into_values().filter(|entry| Some(entry.at) >= since).collect();
    entries.sort_by_key(|entry| entry.at);
    context.console.line(&match args.format {
        ReportFormat::Json => json_text(&entries),
        ReportFormat::Pretty if entries.is_empty() => "Nothing is recorded.".to_owned(),
        ReportFormat::Pretty => lines(&entries),
    });
    Ok(())
}

fn since(text: &str, now: Wall) -> Result<Wall, CtlError> {
    let is_number = text.trim().parse::<f64>().is_ok();
    let age = parse_seconds(text).filter(|_| !is_number).map(Duration::from_secs);
    let time = || ScheduleTime::parse(text).filter(|_| !is_number)?.in_zone(&TimeZone::system())?.moment();
    let usage = "--since must be an age with its unit, such as 30min or 7d, or a time such as '2030-01-31 14:00'";
    age.map(|age| now.checked_sub(age).unwrap_or(Wall::UNIX_EPOCH))
        .or_else(time)
        .ok_or_else(|| CtlError::Usage(usage.to_owned()))
}

fn lines(entries: &[Entry]) -> String {
    let width = |text: fn(&Entry) -> String| {
        entries.iter().map(|entry| text(entry).chars().count()).filter(|it| *it <= MAX_COLUMN).max().unwrap_or(0)
    };
    let (who_width, what_width) = (width(|entry| entry.who.clone()), width(Entry::what));
    let line = |entry: &Entry| {
        let time = entry.at.to_zoned_datetime(TimeZone::system()).strftime("%F %T").to_string();
        format!("{time}  {:who_width$}  {:what_width$}  {}", entry.who, entry.what(), entry.outcome())
    };
    Vec::from_iter(entries.iter().map(line)).join("\n")
}
