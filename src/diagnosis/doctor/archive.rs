//! Checks that WAL is archived, and that the archive has no gap.

use super::{Check, ClusterReport, Findings, Severity};
use crate::cluster::archive::ArchiveGap;
use crate::cluster::archive_gaps;
use crate::diagnosis::units::span;
use crate::reports::ServerCheckup;
use std::time::Duration;

const STALL_CRITICAL: Duration = Duration::from_secs(300);
/// The cycles, beyond `ttl`, that the members get to close a gap. Most changes of the primary leave one for a moment.
const GRACE_CYCLES: u32 = 10;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    for member in &report.members {
        if let Some(checkup) = &member.checkup {
            archiver(member.name(), &checkup.server, out);
            interrupted(member.name(), &checkup.server.archive_interrupted_at, out);
            placeholders(member.name(), &checkup.server.unarchived_placeholders, out);
        }
    }
    let Some(record) = archive_gaps::published(report.cluster) else { return };
    for each in &record.gaps {
        let age = Duration::try_from(report.now.duration_since(each.since)).unwrap_or_default();
        let is_overdue = age >= report.global.ttl + report.global.loop_wait * GRACE_CYCLES;
        out.about(&format!("timeline {}", each.files.timeline), |out| gap(each, record.segment_size, is_overdue, out));
    }
}

fn archiver(member: &str, server: &ServerCheckup, out: &mut Findings) {
    let stall = server.archiver_stall_seconds.map(Duration::from_secs).filter(|stall| *stall >= STALL_CRITICAL);
    let (severity, text) = match (&server.archiver_fails_at, stall) {
        (None, None) => return,
        (Some(file), None) => (Severity::Warning, format!("{file} cannot be archived")),
        (Some(file), Some(stall)) => {
            (Severity::Critical, format!("{file} cannot be archived, for {} now", span(stall)))
        }
        (None, Some(stall)) => (Severity::Critical, format!("WAL has waited {} for the archiver", span(stall))),
    };
    let advice =
        "Test archive_command manually, and remove a partial copy from the archive. WAL accumulates until it succeeds.";
    out.add(severity, Check::Archiving, Some(member), text, advice);
}

fn interrupted(member: &str, files: &[String], out: &mut Findings) {
    if files.is_empty() {
        return;
    }
    let text =
        format!("archive_command was terminated during {}: the archive can have a partial copy", files.join(", "));
    let advice = "Check the archived file. If it is truncated, replace it from a member's pg_wal or take a new base \
                  backup. Then remove pg_wal/patroni.interrupted on this member.";
    out.warning(Check::Archive, Some(member), text, advice);
}

/// Only a warning: `archive_command` also fails if the archive has the real file of that number.
fn placeholders(member: &str, files: &[String], out: &mut Findings) {
    if files.is_empty() {
        return;
    }
    let text =
        format!("{} could not be archived: a restore can end before that timeline without an error", files.join(", "));
    let advice = "Copy the file from this member's pg_wal to the archive, unless the archive has one of that name. \
                  Then create pg_wal/archive_status/FILE.done.";
    out.warning(Check::Archive, Some(member), text, advice);
}

fn gap(gap: &ArchiveGap, segment_size: u64, is_overdue: bool, out: &mut Findings) {
    let names = gap.files.names(segment_size);
    if gap.is_superseded {
        return out.ok(Check::Archive, None, format!("the archive lacks {names}, which the last backup does not need"));
    }
    if !is_overdue {
        return out.ok(Check::Archive, None, format!("the members are archiving {names} of a former primary"));
    }
    let text =
        format!("{names} of a former primary cannot be found in the archive: a restore can end there without an error");
    let advice = "Take a new base backup on the primary. To close the gap, check archive_command and restore_command \
                  in the agents' logs, or start the former primary.";
    out.critical(Check::Archive, None, text, advice);
}

#[cfg(test)]
mod tests {
    use super::super::tests::{server, sick};
    use super::*;
    use crate::cluster::archive::WalRange;
    use crate::types::{Timeline, Wall};

    #[test]
    fn only_what_lasts_is_critical() {
        let mut out = Findings::default();
        for (file, seconds) in [(None, 9), (Some("x"), 299), (Some("x"), 300), (None, 300)] {
            let (archiver_fails_at, archiver_stall_seconds) = (file.map(str::to_owned), Some(seconds));
            let server = ServerCheckup { archiver_fails_at, archiver_stall_seconds, ..ServerCheckup::default() };
            archiver("a", &server, &mut out);
        }
        let files = WalRange { timeline: Timeline(1), start: 4, end: 6 };
        for (is_superseded, is_overdue) in [(false, false), (true, true), (false, true)] {
            gap(&ArchiveGap { files, since: Wall::UNIX_EPOCH, is_superseded }, 16 << 20, is_overdue, &mut out);
        }
        let severities: Vec<Severity> = out.0.iter().map(|finding| finding.severity).collect();
        assert_eq!(
            severities,
            [Severity::Warning, Severity::Critical, Severity::Critical, Severity::Ok, Severity::Ok, Severity::Critical]
        );
        assert!(out.0[5].text.starts_with("000000010000000000000004 to 000000010000000000000005 "));
    }

    #[test]
    fn a_placeholder_that_is_not_archived_is_named() {
        let problems = sick(|report| {
            server(report, 0).unarchived_placeholders = vec!["00000002.history".to_owned()];
            assert!(super::super::examine(report).iter().any(|it| it.text.starts_with("00000002.history ")));
        });
        assert_eq!(problems.len(), 1, "{problems:?}");
    }
}
