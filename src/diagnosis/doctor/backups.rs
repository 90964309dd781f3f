//! Checks the backups, and a restore that is under way.

use super::members::WAL_STREAMERS;
use super::{Check, ClusterReport, Findings, Severity};
use crate::cluster::Operation;
use crate::cluster::backup::{Job, utc};
use crate::cluster::operation::RestoreStep;
use crate::diagnosis::backups::{
    BackupStatus, STOPPED, STOPPED_ADVICE, SUSPENDED, SUSPENDED_ADVICE, addressed, foreign_timeline,
};

const CRITICAL_LAG_SECONDS: u64 = 300;
const ARCHIVER_ADVICE: &str = "Check the primary's log for errors of archive_command. If the repository is full, lower \
    the retention. If the segment is lost, run `patronictl backup now`.";
const RELAY_ADVICE: &str = "The leader's agent copies the WAL from the first repository, so check its log, and the lag \
    of that repository. If the segment is lost, run `patronictl backup now`.";

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    if let Some(operation) = report.cluster.running_operation() {
        restore(operation, out);
    }
    source_secrets(report, out);
    let status = BackupStatus::of(report.cluster, report.now);
    match (status.enabled, report.global.standby_cluster.is_some()) {
        (true, false) => {
            let leader = report.cluster.leader_name().map(|name| name.as_str());
            enabled(&status, leader, ARCHIVER_ADVICE, out);
            status.repositories.iter().for_each(|(name, status)| further(name, status, leader, out));
            overrides(report, out);
        }
        (true, true) => out.ok(Check::Backup, None, "none is taken while this is a standby cluster"),
        (false, false) if status.stopped => out.critical(Check::Backup, None, STOPPED, STOPPED_ADVICE),
        (false, false) if keeps_no_wal(report) => {
            let advice = "Enable them with patronictl backup enable --repo URL. If you need no WAL archive, set \
                          archive_mode to off.";
            out.warning(Check::Backup, None, "this cluster has no backups", advice);
        }
        (false, _) => {}
    }
}

/// Whether archiving is prepared, as by `patroni init`, but no tool archives or streams the WAL. Without `archive_mode`,
/// the operator may rely on dumps or snapshots, of which nothing is known.
fn keeps_no_wal(report: &ClusterReport<'_>) -> bool {
    let mut clients = report.members.iter().flat_map(|member| member.replication_clients());
    let known =
        || report.members.iter().filter_map(|it| Some((&it.member.name, it.checkup.as_ref()?.server.archives?)));
    known().any(|(name, _)| Some(name) == report.cluster.leader_name())
        && !known().any(|(_, archives)| archives)
        && report.members.iter().any(|it| it.setting("archive_mode").is_some_and(|mode| mode != "off"))
        && !clients.any(|name| WAL_STREAMERS.contains(&name))
}

/// The archive lag shows the effect only after a minute, and for a standby only after its promotion.
fn overrides(report: &ClusterReport<'_>, out: &mut Findings) {
    for member in &report.members {
        let Some(server) = member.checkup.as_ref().map(|checkup| &checkup.server) else { continue };
        let is_altered = |name: &&str| server.host.as_ref().is_some_and(|host| host.altered.contains_key(*name));
        let Some(name) = ["archive_command", "archive_library"].into_iter().find(is_altered) else { continue };
        let loses_wal = server.archives == Some(false) && report.cluster.leader_name() == Some(&member.member.name);
        let severity = if loses_wal { Severity::Critical } else { Severity::Warning };
        let text = format!("ALTER SYSTEM has set {name}, so WAL may not reach the backup repository");
        let advice = "Run ALTER SYSTEM RESET for it on that member, and reload. Then run `patronictl backup now`.";
        out.add(severity, Check::Archiving, Some(member.name()), text, advice);
    }
}

fn restore(operation: &Operation, out: &mut Findings) {
    let Some(restore) = operation.restore() else { return };
    let (severity, advice) = match restore.step {
        _ if operation.delay().is_some() => (Severity::Critical, "Run `patronictl operation` to see the remedy."),
        RestoreStep::Confirm => (
            Severity::Warning,
            "Confirming discards all commits after the target. `patronictl operation --abort` cancels it.",
        ),
        RestoreStep::Wait => (
            Severity::Warning,
            "The commits after the target were discarded. Check the data; no backup expires meanwhile.",
        ),
        _ => (Severity::Ok, ""),
    };
    out.add(severity, Check::Restore, None, operation.summary(), advice);
}

/// The findings of a further repository have its name as their subject.
fn further(name: &str, status: &BackupStatus, leader: Option<&str>, out: &mut Findings) {
    let mut own = Findings::default();
    own.about(name, |own| match status.enabled {
        true => enabled(status, leader, RELAY_ADVICE, own),
        false => own.critical(Check::Backup, None, "it was removed from the configuration", STOPPED_ADVICE),
    });
    for mut finding in own.0 {
        finding.text = format!("repository {name}: {}", addressed(&finding.text, Some(name)));
        finding.advice = addressed(&finding.advice, Some(name));
        out.0.push(finding);
    }
}

/// The webhook tells findings apart by their check and advice, so no advice has a variable part.
fn enabled(status: &BackupStatus, leader: Option<&str>, lag_advice: &str, out: &mut Findings) {
    for (member, problem) in &status.problems {
        let severity = if Some(member.as_str()) == leader { Severity::Critical } else { Severity::Warning };
        let advice = "Repair its access to the repository. A leader without it takes no backups.";
        out.add(severity, Check::Repository, Some(member.as_str()), problem.as_str(), advice);
    }
    stanza(status, out);
    backup(status, out);
    window(status, out);
    lag(status, lag_advice, out);
    verification(status, out);
}

/// What others have written to the stanza, or could read there.
fn stanza(status: &BackupStatus, out: &mut Findings) {
    if let Some(timeline) = status.foreign_timeline {
        let severity = if status.has_other_writer { Severity::Critical } else { Severity::Warning };
        let advice = "If another cluster archives to this stanza, stop it. Then begin a higher timeline by a switchover, \
                      or by a restart of the only member's agent, and take a full backup.";
        out.add(severity, Check::Repository, None, foreign_timeline(timeline), advice);
    }
    if status.expiry_suspended {
        out.warning(Check::Backup, None, SUSPENDED, SUSPENDED_ADVICE);
    }
    if !status.exposed_to.is_empty() {
        let text =
            format!("the backup secrets may still be on the disk of a removed host: {}", status.exposed_to.join(", "));
        let advice = "If that disk is erased or destroyed, run `patronictl backup enable --keep-secrets`. Otherwise \
                      revoke the storage keys, and give new ones and a new repository to patronictl backup enable, \
                      without a passphrase, so that it generates one.";
        out.warning(Check::Passwords, None, text, advice);
    }
}

/// A copy needs the secrets of its source only for its bootstrap.
fn source_secrets(report: &ClusterReport<'_>, out: &mut Findings) {
    for member in report.members.iter().filter(|it| it.checkup.as_ref().is_some_and(|it| it.server.has_source_secrets))
    {
        let text = "it can still read the backups of the cluster that this one was copied from";
        let advice = "Remove the file in bootstrap.from_backup.secrets_file. With the Helm chart, remove fromBackup from \
                      the values, and delete its secret.";
        out.warning(Check::Passwords, Some(member.name()), text, advice);
    }
}

fn lag(status: &BackupStatus, repair: &str, out: &mut Findings) {
    let (severity, advice) = match status.archive_lag_seconds {
        // The lag counts from the first backup.
        None if status.windows.is_empty() => return,
        None => (Severity::Unknown, "It needs a running primary that can read the repository."),
        Some(CRITICAL_LAG_SECONDS..) => (Severity::Critical, repair),
        Some(_) if status.archive_is_late() => (Severity::Warning, repair),
        Some(_) => (Severity::Ok, ""),
    };
    out.add(severity, Check::ArchiveLag, None, status.describe_lag(), advice);
}

fn backup(status: &BackupStatus, out: &mut Findings) {
    if let Some(error) = &status.backup_error {
        let advice = "Remove the cause, and run `patronictl backup now`.";
        out.critical(Check::Backup, None, format!("the last attempt has failed: {error}"), advice);
    }
    let Some(last) = &status.last_backup else { return };
    let text = format!("{} ended at {}", last.label, utc(last.ended_at));
    if let Some(run) = status.running.as_ref().filter(|_| status.awaits_verification) {
        let severity = if status.backup_overdue { Severity::Critical } else { Severity::Warning };
        let text = format!("{text}, and the next one waits for the verification on {}: {}", run.member, run.activity);
        let advice = "If it makes no progress, terminate its pgbackrest, pg_amcheck or scratch server on that member.";
        out.add(severity, Check::Backup, None, text, advice);
    } else if status.backup_overdue {
        let advice = "Run `patronictl backup now`, and check the log of the leader's agent.";
        out.critical(Check::Backup, None, format!("{text}, and the next one is overdue"), advice);
    } else {
        out.ok(Check::Backup, None, text);
    }
    if last.has_bad_pages {
        let text = format!("{} has pages with a wrong checksum: the data that it copied is damaged", last.label);
        let advice = "Check the primary's storage, and switch over to an intact standby. Then run \
                      `patronictl backup now --full`; no backup expires meanwhile.";
        out.critical(Check::Backup, None, text, advice);
    }
}

fn window(status: &BackupStatus, out: &mut Findings) {
    const CHECK: Check = Check::RestoreWindow;
    let text = match (status.windows.last(), &status.running) {
        (Some(window), _) => {
            let range = format!("from {} to {}", utc(window.from), utc(window.to));
            let Some(segment) = &window.missing else { return out.ok(CHECK, None, range) };
            format!("only {range}, because the archive lacks {segment}")
        }
        (None, Some(run)) if run.job != Job::Verify && status.backup_error.is_none() => {
            return out.ok(CHECK, None, format!("it begins with the first backup, which is running on {}", run.member));
        }
        (None, _) => "no backup of this cluster can be restored".to_owned(),
    };
    out.critical(CHECK, None, text, "Run `patronictl backup now`.");
}

fn verification(status: &BackupStatus, out: &mut Findings) {
    const CHECK: Check = Check::Verification;
    let text = match status.last_verification.as_ref().map(|end| (end, &end.error)) {
        None => "no test restore has run, so no backup is verified; run `patronictl backup verify`".to_owned(),
        Some((end, None)) => format!("the test restore at {} took {:.1} s", utc(end.at), end.seconds),
        Some((end, Some(error))) => {
            let text = format!("the test restore on {} at {} has failed: {error}", end.member, utc(end.at));
            let advice = "Remove the cause, or take a full backup. Then run `patronictl backup verify`.";
            return out.critical(CHECK, None, text, advice);
        }
    };
    if status.verification_overdue {
        out.critical(CHECK, None, format!("overdue: {text}"), "Run `patronictl backup verify`.");
    } else {
        out.ok(CHECK, None, text);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{server, sick};
    use super::*;
    use crate::cluster::backup::{Backup, Request, Run, RunEnd, Window};
    use crate::types::Wall;
    use serde_json::json;

    /// The findings that are not OK after a change to sound backups. `a` is the leader.
    fn problems(change: impl FnOnce(&mut BackupStatus)) -> Vec<String> {
        let end =
            RunEnd { id: String::new(), member: "b".into(), at: Wall::UNIX_EPOCH, seconds: 1.0, ..RunEnd::default() };
        let mut status = BackupStatus {
            last_backup: Some(Backup::default()),
            windows: vec![Window { missing: Some("x".into()), ..Window::default() }, Window::default()],
            last_verification: Some(end),
            archive_lag_seconds: Some(59),
            ..BackupStatus::default()
        };
        change(&mut status);
        let mut out = Findings::default();
        enabled(&status, Some("a"), ARCHIVER_ADVICE, &mut out);
        out.0
            .iter()
            .filter(|it| it.severity != Severity::Ok)
            .map(|it| format!("{} {}", it.severity.name(), it.check))
            .collect()
    }

    #[test]
    fn what_endangers_a_restore_is_critical() {
        let error = || Some("no".to_owned());
        assert_eq!(problems(|_| ()), [""; 0]);
        assert_eq!(problems(|it| it.last_verification = None), [""; 0]);
        assert_eq!(problems(|it| it.backup_overdue = true), ["CRITICAL backup"]);
        let run = Run::new(Request::new(String::new(), Job::Verify), "b".into());
        assert_eq!(problems(|it| it.running = Some(run.clone())), [""; 0]);
        assert_eq!(problems(|it| (it.running, it.awaits_verification) = (Some(run), true)), ["WARNING backup"]);
        assert_eq!(problems(|it| it.backup_error = error()), ["CRITICAL backup"]);
        assert_eq!(problems(|it| it.last_backup.as_mut().unwrap().has_bad_pages = true), ["CRITICAL backup"]);
        assert_eq!(problems(|it| it.windows.truncate(1)), ["CRITICAL restore window"]);
        assert_eq!(problems(|it| it.verification_overdue = true), ["CRITICAL verification"]);
        assert_eq!(problems(|it| it.last_verification.as_mut().unwrap().error = error()), ["CRITICAL verification"]);
        assert_eq!(problems(|it| it.archive_lag_seconds = None), ["UNKNOWN archive lag"]);
        assert_eq!(problems(|it| it.archive_failing = true), ["WARNING archive lag"]);
        assert_eq!(problems(|it| it.archive_lag_seconds = Some(60)), ["WARNING archive lag"]);
        assert_eq!(problems(|it| it.archive_lag_seconds = Some(300)), ["CRITICAL archive lag"]);
        let foreign = Some(crate::types::Timeline(3));
        assert_eq!(problems(|it| it.foreign_timeline = foreign), ["WARNING repository"]);
        assert_eq!(
            problems(|it| (it.foreign_timeline, it.has_other_writer) = (foreign, true)),
            ["CRITICAL repository"]
        );
        assert_eq!(problems(|it| it.expiry_suspended = true), ["WARNING backup"]);
        assert_eq!(problems(|it| it.exposed_to.push("c".to_owned())), ["WARNING passwords"]);
        assert_eq!(sick(|report| server(report, 1).has_source_secrets = true).len(), 1);
        let both = ["a", "b"].map(|name| (name.to_owned(), "no".to_owned()));
        assert_eq!(problems(|it| it.problems.extend(both)), ["CRITICAL repository", "WARNING repository"]);
    }

    #[test]
    fn the_lack_of_backups_is_mentioned_unless_another_tool_may_keep_the_wal() {
        for (archives, client, is_mentioned) in [
            (Some(false), "b", true),
            (Some(true), "b", false),
            (None, "b", false),
            (Some(false), "pg_receivewal", false),
        ] {
            let problems = sick(|report| {
                server(report, 0).archives = archives;
                for checkup in report.members.iter_mut().filter_map(|it| it.checkup.as_mut()) {
                    checkup.server.settings.insert("archive_mode".to_owned(), "on".to_owned());
                }
                let status = report.members[0].status.as_mut().unwrap();
                status.replication = serde_json::from_value(json!([{"application_name": client}])).unwrap();
                assert_eq!(
                    super::super::examine(report).iter().any(|finding| finding.check == Check::Backup),
                    is_mentioned
                );
            });
            assert_eq!(problems.len(), usize::from(is_mentioned), "{problems:?}");
        }
    }

    #[test]
    fn the_first_backup_may_take_its_time() {
        let run = Run::new(Request::new(String::new(), Job::Full), "a".into());
        assert_eq!(problems(|it| *it = BackupStatus { running: Some(run), ..BackupStatus::default() }), [""; 0]);
        assert_eq!(problems(|it| *it = BackupStatus::default()), ["CRITICAL restore window"]);
    }

    #[test]
    fn the_lack_of_a_verification_is_information() {
        let mut out = Findings::default();
        verification(&BackupStatus::default(), &mut out);
        assert_eq!(out.0[0].severity, Severity::Ok);
        assert!(out.0[0].text.ends_with("no backup is verified; run `patronictl backup verify`"));
    }
}
