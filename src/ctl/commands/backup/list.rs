//! `patronictl backup list`.

use super::Place;
use crate::cluster::Cluster;
use crate::cluster::backup::{Backup, Catalog, KeptBackup, Run, RunEnd, utc};
use crate::ctl::context::{Context, LONG};
use crate::ctl::output::ReportFormat;
use crate::ctl::table::{self, Align};
use crate::ctl::{CtlError, select};
use crate::diagnosis::backups::{BackupStatus, SUSPENDED, SUSPENDED_ADVICE, addressed, foreign_timeline};
use crate::diagnosis::units::bytes;
use hyper::Method;
use serde_json::{Map, Value, json};

/// Lists one repository, or the first and then all others. It fails only if the one at the top cannot be read.
pub(super) async fn run(
    context: &mut Context<'_>,
    place: Place<'_>,
    cluster: &Cluster,
    format: ReportFormat,
    verifications: bool,
) -> Result<(), CtlError> {
    let (status, mut result, mut listing) = (BackupStatus::of(cluster, context.clock.wall()), Ok(()), Map::new());
    let mut others = Map::new();
    for (repository, status) in
        status.all().filter(|(name, it)| it.enabled && place.repository.is_none_or(|own| Some(own) == *name))
    {
        let (own, is_top) = (Place { repository, ..place }, repository == place.repository);
        let catalog = read(context, own, cluster).await.and_then(|catalog| match &catalog.verifications {
            Some(Err(error)) if verifications => Err(format!("the list of verifications cannot be read: {error}")),
            None if verifications => Err("the leader's agent is too old to list verifications".to_owned()),
            _ => Ok(catalog),
        });
        let described = if verifications { described_verifications } else { described };
        match (&catalog, repository) {
            (Err(error), _) if is_top => result = Err(CtlError::message(error)),
            _ if format != ReportFormat::Pretty => {}
            (Ok(catalog), _) if verifications => context.console.line(&verification_table(own, catalog)),
            (Ok(catalog), _) => context.console.line(&addressed(&report(own, catalog, status), repository)),
            (Err(error), name) => context.console.line(&format!("WARNING {}: {error}", name.unwrap_or_default())),
        }
        match (is_top, catalog) {
            (true, Ok(catalog)) => listing = described(&catalog, status),
            (true, Err(_)) => {}
            (false, catalog) => {
                let own = catalog.map_or_else(
                    |error| json!({"repo": status.repo, "error": error}),
                    |it| described(&it, status).into(),
                );
                others.insert(repository.unwrap_or_default().to_owned(), own);
            }
        }
    }
    if format != ReportFormat::Pretty && !(listing.is_empty() && others.is_empty()) {
        listing.insert("repositories".to_owned(), others.into());
        context.console.line(&Value::from(listing).to_string());
    }
    result
}

fn described(catalog: &Catalog, status: &BackupStatus) -> Map<String, Value> {
    let fields = json!({"repo": status.repo, "backups": catalog.backups, "windows": catalog.windows, "running": status.running,
        "last_verification": status.last_verification, "backup_error": status.backup_error, "problems": status.problems,
        "earlier_backups": catalog.earlier, "archive_lag_seconds": status.archive_lag_seconds,
        "archive_failing": status.archive_failing, "kept_backups": catalog.kept,
        "kept_backups_of_other_stanzas": catalog.kept_elsewhere, "foreign_timeline": catalog.foreign_timeline,
        "expiry_suspended": status.expiry_suspended});
    fields.as_object().cloned().unwrap_or_default()
}

fn verifications_in(catalog: &Catalog) -> impl Iterator<Item = &RunEnd> {
    catalog.verifications.iter().flatten().flatten()
}

fn described_verifications(catalog: &Catalog, status: &BackupStatus) -> Map<String, Value> {
    let entry = |end: &RunEnd| {
        json!({"at": end.at, "member": end.member, "backup": end.tested.backup, "kept": end.tested.kept,
            "seconds": end.error.is_none().then_some(end.seconds), "last_commit": end.tested.last_commit,
            "passed": end.error.is_none(), "error": end.error})
    };
    let fields =
        json!({"repo": status.repo, "verifications": verifications_in(catalog).map(entry).collect::<Vec<_>>()});
    fields.as_object().cloned().unwrap_or_default()
}

fn title(what: &str, place: Place<'_>) -> String {
    format!(" {what} of {}{} ", place.cluster, place.repository.map(|it| format!(" in {it}")).unwrap_or_default())
}

fn verification_table(place: Place<'_>, catalog: &Catalog) -> String {
    use Align::{Left, Right};
    let columns = [
        ("Finished", Left),
        ("Member", Left),
        ("Backup", Left),
        ("Restore", Right),
        ("Last commit", Left),
        ("Result", Left),
    ];
    let row = |end: &RunEnd| {
        let backup: Vec<&str> = end.tested.kept.iter().chain(&end.tested.backup).map(String::as_str).collect();
        let (took, result) =
            if end.error.is_none() { (format!("{:.1} s", end.seconds), "passed") } else { (String::new(), "FAILED") };
        let commit = end.tested.last_commit.map(utc).unwrap_or_default();
        vec![utc(end.at), end.member.clone(), backup.join(", "), took, commit, result.to_owned()]
    };
    let drawn =
        table::draw(&title("Verifications", place), &columns, &verifications_in(catalog).map(row).collect::<Vec<_>>());
    let failures =
        verifications_in(catalog).filter_map(|end| Some(format!("\n{}: {}", utc(end.at), end.error.as_ref()?)));
    drawn.trim_end().to_owned() + &failures.collect::<String>()
}

/// Any member can read a repository, also while no server runs.
pub(super) async fn read(context: &Context<'_>, place: Place<'_>, cluster: &Cluster) -> Result<Catalog, String> {
    let (body, mut errors) = (json!({"action": "list", "repository": place.repository}), Vec::new());
    let (mut members, problems) = (select::leader_first(cluster), place.state(cluster).problems);
    members.sort_by_key(|member| problems.contains_key(member.name.as_str()));
    for member in members {
        let response = context.request(member, Method::POST, "backup", Some(&body), LONG).await;
        let has_tried = response.as_ref().is_ok_and(|response| response.status == 503);
        // The others would refuse it too, and each would record that.
        if let Ok(response) = &response
            && response.status == 403
            && context.is_remote()
        {
            return Err(format!("{}: {}", member.name, response.text()));
        }
        let catalog = response.map_err(|error| error.to_string()).and_then(|response| {
            let parsed = response
                .json()
                .filter(|_| response.status == 200)
                .and_then(|it| serde_json::from_value::<Catalog>(it).ok());
            parsed.ok_or_else(|| response.text())
        });
        match catalog {
            Ok(catalog) => return Ok(catalog),
            Err(error) => errors.push(format!("\n  {}: {error}", member.name)),
        }
        // Each member would wait for a remote repository that is down.
        if has_tried && place.repository.is_some() {
            return Err(format!("the repository cannot be read{}", errors.concat()));
        }
    }
    Err(format!("no member can read the repository{}", errors.concat()))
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

fn kept_line(kept: &KeptBackup) -> String {
    let backup = kept.backup.as_ref().map(|it| format!(", finished {}, {} stored", utc(it.ended_at), bytes(it.stored)));
    let major = kept.major.map(|major| format!(", PostgreSQL {major}"));
    let error = kept.error.as_ref().map(|error| format!(". WARNING: {error}"));
    format!("  {}{}", kept.name, [backup, major, error].into_iter().flatten().collect::<String>())
}

fn report(place: Place<'_>, catalog: &Catalog, status: &BackupStatus) -> String {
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
    let drawn = table::draw(&title("Backups", place), &columns, &catalog.backups.iter().map(row).collect::<Vec<_>>());
    let mut lines = vec![drawn.trim_end().to_owned(), format!("Repository: {}", catalog.place)];
    for window in &catalog.windows {
        lines.push(format!("A restore is possible from {} to {}.", utc(window.from), utc(window.to)));
        let what = if window.lacks_history() { "history file of the next timeline" } else { "next segment" };
        lines.extend(window.missing.iter().map(|it| format!("WARNING: the {what}, {it}, is missing in the archive.")));
    }
    if catalog.open_window().is_none() {
        lines.push("WARNING: the present state cannot be restored; run patronictl backup now.".to_owned());
    }
    lines.extend(catalog.foreign_timeline.map(|timeline| format!("WARNING: {}", foreign_timeline(timeline))));
    lines.extend(status.expiry_suspended.then(|| format!("WARNING: {SUSPENDED}. {SUSPENDED_ADVICE}")));
    lines.push(archive_line(status));
    if !catalog.earlier.is_empty() {
        lines.push("From before a major upgrade or its rollback, for --copy and --from-backup:".to_owned());
        lines.extend(catalog.earlier.iter().map(|it| format!("  {}, finished {}", it.label, utc(it.ended_at))));
    }
    if !catalog.kept.is_empty() {
        lines.push("Kept backups, for restore --backup NAME:".to_owned());
        lines.extend(catalog.kept.iter().map(kept_line));
    }
    for (stanza, names) in &catalog.kept_elsewhere {
        lines.push(format!(
            "Kept backups of another stanza, for restore --stanza {stanza} --backup NAME --copy DIRECTORY:"
        ));
        lines.push(format!("  {}", names.join(", ")));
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
