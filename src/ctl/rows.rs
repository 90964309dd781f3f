//! Members and history of a cluster as rows.

use super::groups::{Clusters, Extent};
use super::output::{Format, Rows};
use super::progress::AtWork;
use super::topology;
use crate::cluster::{Cluster, ClusterView, GuardState, MemberView, Position, Positions, ReplicationFault};
use serde_json::{Value, json};
use std::collections::HashSet;

/// Columns shown if any member has a value, or with `--extended`.
const EXTRA: [&str; 4] = ["Pending restart", "Pending restart reason", "Scheduled restart", "Tags"];
/// Not in Patroni. Shown if a guard is broken, or with `--extended` if any member has a guard.
const GUARD: &str = "Guard";
/// Not in Patroni. Shown if any member has a fault.
const FAULT: &str = "Replication fault";
/// Longer reasons are hidden in tables.
const REASON_LIMIT: usize = 50;

/// The output of `patronictl list`, with the notes below the table.
#[must_use]
pub fn members(clusters: &Clusters, name: &str, extended: bool, format: Format) -> String {
    members_at_work(clusters, name, extended, format, &AtWork::new(), None)
}

/// Like [`members`], with a Progress column if `at_work` is not empty, and optionally for one site only.
#[must_use]
pub fn members_at_work(
    clusters: &Clusters,
    name: &str,
    extended: bool,
    format: Format,
    at_work: &AtWork,
    site: Option<&str>,
) -> String {
    let views: Vec<(u32, ClusterView)> = clusters.iter().map(|(group, c)| (group, ClusterView::of(c))).collect();
    let all: Vec<&MemberView> = views.iter().flat_map(|(_, view)| &view.members).collect();
    let anybody = |f: &dyn Fn(&MemberView) -> bool| all.iter().any(|m| m.host.is_some() && f(m));
    let mut extra: Vec<&'static str> = EXTRA.into_iter().filter(|c| extended || anybody(&|m| has(m, c))).collect();
    if anybody(&|m| m.guard.is_some_and(|guard| extended || guard == GuardState::Broken)) {
        extra.push(GUARD);
    }
    extra.extend(anybody(&|m| m.replication_fault.is_some()).then_some(FAULT));
    let with_port = needs_port(&all);
    let has_groups = clusters.extent != Extent::NoGroups;
    let lag = if format.is_table() { ["Lag", "Lag"] } else { ["Receive Lag", "Replay Lag"] };
    let mut columns = vec!["Cluster"];
    columns.extend(has_groups.then_some("Group"));
    let sites: HashSet<Option<String>> = all.iter().map(|m| m.site.clone()).collect();
    let only_site = sites.iter().flatten().next().filter(|_| sites.len() == 1 && format.is_table());
    let has_site_column = only_site.is_none() && sites.iter().any(Option::is_some);
    columns.extend(has_site_column.then_some("Site"));
    columns.extend(["Member", "Host", "Role", "State", "TL", "Receive LSN", lag[0], "Replay LSN", lag[1]]);
    columns.extend(&extra);
    columns.extend((!at_work.is_empty()).then_some("Progress"));
    columns.extend((format == Format::TopologyJson).then_some("Upstream"));
    let mut rows: Vec<Vec<Value>> = Vec::new();
    let mut notes_below = String::new();
    for (group, view) in views {
        let notes = if format.is_table() { notes(&view) } else { String::new() };
        if !notes.is_empty() {
            notes_below += &(clusters.heading(group) + &notes);
        }
        let members = if format == Format::Topology { topology::sort(view.members) } else { view.members };
        for member in members.iter().filter(|m| site.is_none() || m.site.as_deref() == site) {
            let mut row = vec![json!(name)];
            row.extend(has_groups.then(|| json!(group)));
            row.extend(has_site_column.then(|| json!(member.site.as_deref().unwrap_or_default())));
            row.extend(cells(member, format, with_port, &extra));
            if !at_work.is_empty() {
                // Names are indented in the topology format.
                let own = member.name.trim_start_matches([' ', '+']).to_owned();
                row.push(json!(at_work.get(&(group, own)).map_or("", String::as_str)));
            }
            if format == Format::TopologyJson {
                row.push(json!(topology::upstream(member, &members)));
            }
            rows.push(row);
        }
    }
    let (title, in_title) = title(clusters, name);
    let title = only_site.map(|site| format!(" Site: {site},")).unwrap_or_default() + &title;
    let rows = Rows { title, in_title, columns, right: &["Group", "Receive LSN", "Replay LSN", "Lag", "TL"], rows };
    format!("{}\n{notes_below}", rows.render(format))
}

/// The members without their positions.
#[must_use]
pub fn brief(cluster: &Cluster, name: &str) -> String {
    let view = ClusterView::of(cluster);
    let row = |member: &MemberView| {
        let [_, [_, lag]] = positions(member);
        let timeline = member.timeline.map_or_else(|| json!(""), |timeline| json!(timeline));
        vec![json!(member.name), json!(member.port), json!(title_case(member.role)), json!(member.state), timeline, lag]
    };
    let (title, rows) = (format!(" Cluster: {name} "), view.members.iter().map(row).collect());
    let columns = vec!["Member", "Port", "Role", "State", "TL", "Lag"];
    let table = Rows { title, in_title: 0, columns, right: &["Port", "TL", "Lag"], rows };
    format!("{}\n{}", table.render(Format::Pretty), notes(&view))
}

/// The table title, and the number of leading columns that it replaces.
fn title(clusters: &Clusters, name: &str) -> (String, usize) {
    let initialize = match clusters.main.initialize.as_deref() {
        None => "uninitialized",
        Some("") => "initializing",
        Some(id) => id,
    };
    match clusters.extent {
        Extent::NoGroups => (format!(" Cluster: {name} ({initialize}) "), 1),
        Extent::One(group) => (format!(" Citus cluster: {name} (group: {group}, {initialize}) "), 2),
        Extent::All => (format!(" Citus cluster: {name} "), 1),
    }
}

#[must_use]
pub fn history(cluster: &Cluster, format: Format) -> String {
    let lines = cluster.history.as_ref().map(|h| h.lines.as_slice()).unwrap_or_default();
    let rows = lines
        .iter()
        .map(|line| {
            let text = |t: &Option<String>| json!(t.as_deref().unwrap_or_default());
            vec![
                json!(line.timeline),
                json!(line.lsn),
                json!(line.reason),
                text(&line.timestamp),
                text(&line.new_leader),
            ]
        })
        .collect();
    let columns = vec!["TL", "LSN", "Reason", "Timestamp", "New Leader"];
    Rows { columns, right: &["TL", "LSN"], rows, ..Rows::default() }.render(format)
}

fn has(member: &MemberView, column: &str) -> bool {
    match column {
        "Pending restart" => member.pending_restart == Some(true),
        "Pending restart reason" => member.pending_restart_reason.as_ref().is_some_and(|r| !r.is_empty()),
        "Scheduled restart" => member.scheduled_restart.is_some(),
        _ => !member.tags.is_empty(),
    }
}

/// Ports are shown if one is not 5432 or two members share a host.
fn needs_port(members: &[&MemberView]) -> bool {
    let hosts: Vec<&str> = members.iter().filter_map(|m| m.host.as_deref()).collect();
    let different: HashSet<&&str> = hosts.iter().collect();
    different.len() < hosts.len() || members.iter().any(|m| m.port.is_some_and(|p| p != 5432))
}

/// The cells after the cluster and group columns.
fn cells(member: &MemberView, format: Format, with_port: bool, extra: &[&str]) -> Vec<Value> {
    let host = match (&member.host, member.port) {
        (Some(host), Some(port)) if with_port => format!("{host}:{port}"),
        (host, _) => host.clone().unwrap_or_default(),
    };
    let [receive, replay] = positions(member);
    let mut row = vec![
        json!(member.name),
        json!(host),
        json!(title_case(member.role)),
        json!(member.state),
        member.timeline.map_or_else(|| json!(""), |t| json!(t)),
    ];
    row.extend(receive);
    row.extend(replay);
    row.extend(extra.iter().map(|column| match *column {
        "Pending restart" => json!(if member.pending_restart == Some(true) { "*" } else { "" }),
        "Pending restart reason" => json!(reason(member, format)),
        "Scheduled restart" => json!(scheduled(member)),
        GUARD => json!(member.guard.and_then(GuardState::word).unwrap_or_default()),
        FAULT => json!(member.replication_fault.map_or("", ReplicationFault::label)),
        _ if member.tags.is_empty() => json!(""),
        _ => json!(member.tags),
    }));
    row
}

/// The receive and replay positions, each with its lag in MB. Also handles members that publish only one position.
fn positions(member: &MemberView) -> [[Value; 2]; 2] {
    let cells = |position: Position| match position {
        Some((lsn, lag)) => [json!(lsn.to_string()), json!((lag as f64 / 1_048_576.0).round_ties_even() as u64)],
        None => [json!("unknown"), json!("")],
    };
    match member.positions {
        None => [[json!(""), json!("")], [json!(""), json!("")]],
        Some(Positions { receive: None, replay: None, own }) if own.is_some() => {
            if member.state == "streaming" {
                [cells(own), cells(None)]
            } else {
                [cells(None), cells(own)]
            }
        }
        Some(Positions { receive, replay, .. }) => [cells(receive), cells(replay)],
    }
}

fn reason(member: &MemberView, format: Format) -> String {
    let reasons = member.pending_restart_reason.iter().flatten().map(|(name, change)| {
        let full = format!("{name}: {}->{}", change.old_value, change.new_value);
        if format.is_table() && full.chars().count() > REASON_LIMIT {
            format!("{name}: [hidden - too long]")
        } else {
            full
        }
    });
    reasons.collect::<Vec<_>>().join("\n")
}

fn scheduled(member: &MemberView) -> String {
    let Some(restart) = &member.scheduled_restart else { return String::new() };
    match restart.rest.get("postgres_version") {
        Some(version) => format!("{} if version < {}", restart.schedule, crate::config::python::text(version)),
        None => restart.schedule.clone(),
    }
}

fn title_case(role: &str) -> String {
    let capital = |word: &str| {
        let mut letters = word.chars();
        letters.next().map(|c| c.to_uppercase().chain(letters).collect::<String>()).unwrap_or_default()
    };
    role.split('_').map(capital).collect::<Vec<_>>().join(" ")
}

fn notes(view: &ClusterView) -> String {
    let mut out = String::new();
    if view.pause {
        out += " Maintenance mode: on\n";
    }
    if let Some(operation) = &view.operation {
        out += &format!(" Operation: {operation}\n");
    }
    if let Some(scheduled) = &view.scheduled_switchover {
        out += &format!(" Switchover scheduled at: {}\n", scheduled.at);
        for (key, name) in [("from", &scheduled.from), ("to", &scheduled.to)] {
            if let Some(name) = name {
                out += &format!("{key:>24}: {name}\n");
            }
        }
    }
    out
}

#[cfg(test)]
#[path = "rows_tests.rs"]
mod tests;
