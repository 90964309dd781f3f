//! `patronictl incidents`.

use crate::cluster::json_text;
use crate::ctl::CtlError;
use crate::ctl::ask::{self, TIMEOUT};
use crate::ctl::context::Context;
use crate::ctl::output::{Format, ReportFormat, Rows};
use crate::ctl::report_args::Incidents;
use crate::diagnosis::incident::{Incident, incidents, merge, parse_notes};
use crate::types::Wall;
use jiff::tz::TimeZone;
use serde_json::{Value, json};

/// Merges the notes of all members, so the list is complete even if they could not reach each other.
pub async fn run(context: &mut Context<'_>, args: &Incidents) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let cluster = context.load(&name).await?;
    let responses = ask::all(context, &cluster.members.iter().collect::<Vec<_>>(), "incidents", TIMEOUT).await;
    let lists: Vec<Value> =
        responses.iter().filter_map(|response| response.read::<Value>()?.get("notes").cloned()).collect();
    if lists.is_empty() {
        let text = format!("no member of {name} responds with incidents; Python Patroni and older agents keep none");
        return Err(CtlError::message(text));
    }
    let mut notes = Vec::new();
    merge(&mut notes, lists.iter().flat_map(parse_notes).collect());
    let all = incidents(&notes);
    context.console.line(&match (args.format, all.last()) {
        (ReportFormat::Json, _) => json_text(&json!(all)),
        (ReportFormat::Pretty, None) => "No incident is recorded.".to_owned(),
        (ReportFormat::Pretty, Some(last)) => format!("{}\n{}", table(&all), details(last)),
    });
    Ok(())
}

fn local(at: Wall, pattern: &str) -> String {
    at.to_zoned_datetime(TimeZone::system()).strftime(pattern).to_string()
}

fn downtime(incident: &Incident) -> String {
    match incident.downtime_seconds {
        Some(seconds) => format!("{}{seconds:.1} s", if incident.downtime_is_estimate { "~" } else { "" }),
        None if incident.ended_at.is_none() => "ongoing".to_owned(),
        None => String::new(),
    }
}

/// Names come from other members, and must not control the terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn table(all: &[Incident]) -> String {
    let row = |it: &Incident| {
        let [old, new] = [&it.old_leader, &it.new_leader].map(|name| name.clone().unwrap_or_default());
        let cells =
            [local(it.began_at, "%F %T"), it.cause.name().to_owned(), old, new, downtime(it), it.wal_lost.text.clone()];
        cells.iter().map(|text| json!(printable(text))).collect()
    };
    let columns = vec!["Began", "Cause", "Old Leader", "New Leader", "Downtime", "WAL Lost"];
    Rows { columns, right: &["Downtime"], rows: all.iter().map(row).collect(), ..Rows::default() }
        .render(Format::Pretty)
}

fn details(incident: &Incident) -> String {
    let kind = if incident.planned { "planned" } else { "unplanned" };
    let mut lines = vec![format!("The last incident was {kind}:"), format!("  {}", incident.summary)];
    lines.extend(incident.requested_by.iter().map(|by| format!("  Requested by {by}.")));
    let times = [
        ("Writes stopped at", incident.writes_stopped_at),
        (
            if incident.downtime_is_estimate { "Writes resumed by" } else { "Writes resumed at" },
            incident.writes_resumed_at,
        ),
        ("A standby streamed again at", incident.redundant_at),
    ];
    lines.extend(times.into_iter().filter_map(|(what, at)| Some(format!("  {what} {}.", local(at?, "%T%.3f")))));
    if incident.wal_lost.synchronous {
        lines.push("  No commit was lost that a synchronous standby had confirmed.".to_owned());
    }
    if !incident.wal_lost.unconfirmed_by.is_empty() {
        let names = incident.wal_lost.unconfirmed_by.join(", ");
        lines.push(format!("  Not ruled out as a leader in between: {names}."));
    }
    lines.extend(incident.others.iter().map(|other| format!("  {} did not win: {}.", other.member, other.reason)));
    lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
}
