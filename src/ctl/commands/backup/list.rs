//! `patronictl backup list`.

use crate::cluster::Cluster;
use crate::cluster::backup::{Backup, Catalog, Run, utc};
use crate::ctl::context::{Context, LONG};
use crate::ctl::output::ReportFormat;
use crate::ctl::table::{self, Align};
use crate::ctl::{CtlError, select};
use crate::diagnosis::backups::BackupStatus;
use crate::diagnosis::units::bytes;
use hyper::Method;
use serde_json::json;

pub(super) async fn run(
    context: &mut Context<'_>,
    name: &str,
    cluster: &Cluster,
    format: ReportFormat,
) -> Result<(), CtlError> {
    let (catalog, status) = (read(context, cluster).await?, BackupStatus::of(cluster, context.clock.wall()));
    let text = match format {
        ReportFormat::Pretty => report(name, &catalog, &status),
        _ => json!({"repo": status.repo, "backups": catalog.backups, "windows": catalog.windows, "running": status.running,
            "last_verification": status.last_verification, "backup_error": status.backup_error, "problems": status.problems,
            "earlier_backups": catalog.earlier, "archive_lag_seconds": status.archive_lag_seconds, "archive_failing": status.archive_failing})
        .to_string(),
    };
    context.console.line(&text);
    Ok(())
}

/// Any member can read the repository, also while no server runs.
async fn read(context: &Context<'_>, cluster: &Cluster) -> Result<Catalog, CtlError> {
    let (body, mut errors) = (json!({"action": "list"}), Vec::new());
    for member in select::leader_first(cluster) {
        let response = context.request(member, Method::POST, "backup", Some(&body), LONG).await;
        let catalog = response.map_err(|error| error.to_string()).and_then(|response| {
            let parsed =
                response.json().filter(|_| response.status == 200).and_then(|it| serde_json::from_value(it).ok());
            parsed.ok_or_else(|| response.text())
        });
        match catalog {
            Ok(catalog) => return Ok(catalog),
            Err(error) => errors.push(format!("\n  {}: {error}", member.name)),
        }
    }
    Err(CtlError::message(format!("no member can read the repository{}", errors.concat())))
}

pub(in crate::ctl::commands) fn archive_line(status: &BackupStatus) -> String {
    format!("{}Archive lag: {}.", if status.archive_is_late() { "WARNING: " } else { "" }, status.describe_lag())
}

pub(super) fn running(run: &Run) -> String {
    format!("{} on {}: {}", run.job.title(), run.member, run.activity)
}

pub(super) fn taken(backup: &Backup, seconds: f64) -> String {
    let (label, size, stored) = (&backup.label, bytes(backup.size), bytes(backup.stored));
    let damage =
        if backup.has_bad_pages { "\nWARNING: it has pages with a wrong checksum; see patronictl doctor." } else { "" };
    format!("The backup {label} took {seconds:.1} s: {size} of data, {stored} stored.{damage}")
}

fn report(name: &str, catalog: &Catalog, status: &BackupStatus) -> String {
    use Align::{Left, Right};
    let columns =
        [("Backup", Left), ("Type", Left), ("Finished", Left), ("TL", Right), ("Data", Right), ("Stored", Right)];
    let row = |it: &Backup| {
        let kind = format!(
            "{}{}",
            if it.is_full { "full" } else { "diff" },
            if it.has_bad_pages { ", bad pages" } else { "" }
        );
        vec![it.label.clone(), kind, utc(it.ended_at), it.timeline.to_string(), bytes(it.size), bytes(it.stored)]
    };
    let drawn =
        table::draw(&format!(" Backups of {name} "), &columns, &catalog.backups.iter().map(row).collect::<Vec<_>>());
    let mut lines = vec![drawn.trim_end().to_owned(), format!("Repository: {}", catalog.place)];
    for window in &catalog.windows {
        lines.push(format!("A restore is possible from {} to {}.", utc(window.from), utc(window.to)));
        lines.extend(
            window.missing.iter().map(|it| format!("WARNING: the next segment, {it}, is missing in the archive.")),
        );
    }
    if catalog.open_window().is_none() {
        lines.push("WARNING: the present state cannot be restored; run patronictl backup now.".to_owned());
    }
    lines.push(archive_line(status));
    if !catalog.earlier.is_empty() {
        lines.push("From before a major upgrade or its rollback, for --copy and --from-backup:".to_owned());
        lines.extend(catalog.earlier.iter().map(|it| format!("  {}, finished {}", it.label, utc(it.ended_at))));
    }
    lines.push(match status.last_verification.as_ref().map(|end| (end, &end.error)) {
        None => "Never verified; run patronictl backup verify.".to_owned(),
        Some((end, None)) => format!("Verified at {}: a restore took {:.1} s.", utc(end.at), end.seconds),
        Some((end, Some(error))) => format!("WARNING: the verification at {} has failed: {error}", utc(end.at)),
    });
    lines.extend(status.backup_error.iter().map(|error| format!("WARNING: the last backup has failed: {error}")));
    lines.extend(status.problems.iter().map(|(member, problem)| format!("WARNING {member}: {problem}")));
    lines.extend(status.running.iter().map(|run| format!("Running: {}", running(run))));
    lines.join("\n")
}
