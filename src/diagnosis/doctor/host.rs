//! Checks whether each host can serve the databases as the leader's does, and runs the versions that are installed.

use super::{Check, ClusterReport, Findings, MemberReport, Severity};
use crate::diagnosis::units::server_version;
use crate::reports::{HostCheckup, HostProblemKind as Kind};
use std::collections::BTreeSet;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let hosts = || report.members.iter().filter_map(|it| Some((it.member, it.checkup.as_ref()?.server.host.as_ref()?)));
    let leader = hosts().find(|(member, _)| report.cluster.leader_name() == Some(&member.name)).map(|(_, host)| host);
    let all: Vec<&HostCheckup> = hosts().map(|(_, host)| host).collect();
    for (member, host) in hosts() {
        compare(member.name.as_str(), host, leader, &all, out);
    }
    for member in &report.members {
        installed(report.name, member, out);
    }
}

/// The lines that `join` and a dry run print about a member.
#[must_use]
pub fn takeover_warnings(name: &str, host: &HostCheckup, leader: Option<&HostCheckup>) -> Vec<String> {
    let mut found = Findings::default();
    compare(name, host, leader, &[], &mut found);
    let problems = super::grouped(&found.0).into_iter().filter(|finding| finding.severity != Severity::Ok);
    problems.map(|finding| format!("WARNING: on {name}, {}. {}", finding.text, finding.advice)).collect()
}

fn compare(name: &str, host: &HostCheckup, leader: Option<&HostCheckup>, all: &[&HostCheckup], out: &mut Findings) {
    let (name, before) = (Some(name), out.0.len());
    for problem in &host.problems {
        // What no host has is usually left over from an extension or a table that is no longer used.
        let is_everywhere = all.iter().all(|other| other.problems.contains(problem));
        let if_needed = if is_everywhere { Severity::Warning } else { Severity::Critical };
        let (severity, advice) = match problem.kind {
            Kind::Database => {
                let install = "Install the locale or library on that host, and restart its PostgreSQL.";
                (Severity::Critical, super::service::disk_advice(&problem.text).unwrap_or(install))
            }
            Kind::Collation => (if_needed, "Install the locale on that host, and restart its PostgreSQL."),
            Kind::Library => (
                if_needed,
                "Install the package of the extension on that host, or drop what uses it. PostgreSQL does not start \
                 while shared_preload_libraries names a missing library.",
            ),
            Kind::CollationVersion => (
                Severity::Warning,
                "Indexes on text can give wrong results there. Give all hosts the same C and ICU libraries. If the \
                 version is a new one, rebuild those indexes and refresh the collation's version.",
            ),
            Kind::Localhost => (
                Severity::Warning,
                "Add localhost to postgresql.listen in its file, then reload and restart the member.",
            ),
            Kind::Overridden => (Severity::Warning, "Run ALTER SYSTEM RESET for it on that member, and reload."),
            // Then it is no leftover of a standby.
            Kind::ReadOnly if leader.is_some_and(|it| it.problems.contains(problem)) && is_everywhere => continue,
            Kind::ReadOnly => (
                Severity::Warning,
                "Remove it there with ALTER SYSTEM RESET, or from postgresql.base.conf and its includes, and reload.",
            ),
            Kind::Other => (Severity::Warning, "Run `patronictl doctor` on that host."),
        };
        out.about(&problem.text, |out| out.add(severity, Check::Host, name, &problem.text, advice));
    }
    if let Some(leader) = leader.filter(|leader| leader.altered != host.altered) {
        let mut names: BTreeSet<&str> = host.altered.keys().chain(leader.altered.keys()).map(String::as_str).collect();
        names.retain(|name| host.altered.get(*name) != leader.altered.get(*name));
        let text = format!("settings of ALTER SYSTEM differ from the leader's: {}", Vec::from_iter(names).join(", "));
        let advice = "They are not replicated. Set them with `patronictl edit-config`, and run ALTER SYSTEM RESET on \
                      each member.";
        out.warning(Check::Host, name, text, advice);
    }
    missing_secrets(name, host, all.iter().copied().chain(leader), out);
    if host.unchecked_databases > 0 {
        let text = format!("{} databases are not checked yet", host.unchecked_databases);
        let advice = "Run `patronictl doctor`. If they remain, look for a waiting login in pg_locks.";
        out.add(Severity::Unknown, Check::Host, name, text, advice);
    }
    match host.forbidden_databases {
        _ if out.0.len() > before => {}
        0 => out.ok(Check::Host, name, "it has the locales, collation versions and libraries that the databases need"),
        count => out.ok(Check::Host, name, format!("not checked: pg_hba denies the agent {count} of the databases")),
    }
}

/// Secrets belong in each member's own file, which `join` does not copy.
fn missing_secrets<'h>(
    name: Option<&str>,
    host: &HostCheckup,
    others: impl Iterator<Item = &'h HostCheckup>,
    out: &mut Findings,
) {
    let Some(own) = &host.secrets else { return };
    let held: BTreeSet<&String> = others.filter_map(|other| other.secrets.as_ref()).flatten().collect();
    for secret in held.into_iter().filter(|secret| !own.contains(*secret)) {
        let text = format!("the configuration lacks {secret}, which another member has");
        let advice = "Copy postgresql.pg_hba or the parameter from that member's configuration file, and reload.";
        out.warning(Check::Host, name, text, advice);
    }
}

fn installed(cluster: &str, member: &MemberReport<'_>, out: &mut Findings) {
    let Some(versions) = member.checkup.as_ref().map(|checkup| &checkup.server.versions) else { return };
    let running_server = member.server_version();
    let installed_server = versions.installed_server.map(|version| server_version(version.0.into()));
    let restart = format!("Run `patronictl restart {cluster} --rolling`, without --pending.");
    for (program, running, installed, advice) in [
        ("PostgreSQL", &running_server, &installed_server, restart.as_str()),
        ("agent", &versions.running_agent, &versions.installed_agent, "Restart its agent."),
    ] {
        if let (Some(running), Some(installed)) = (running, installed)
            && running != installed
        {
            let text = format!("{program} {running} is running, and {installed} is installed");
            out.warning(Check::InstalledVersion, Some(member.name()), text, advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{server, sick};
    use super::*;
    use crate::reports::{HostProblem, Versions};
    use crate::types::PgVersion;

    fn found(hosts: [&HostCheckup; 2]) -> Vec<String> {
        sick(|report| (0..2).for_each(|at| server(report, at).host = Some(hosts[at].clone())))
    }

    #[test]
    fn a_missing_library_is_critical_if_another_host_has_it() {
        let good = HostCheckup::default();
        let bad = HostCheckup { problems: vec![HostProblem { kind: Kind::Library, text: "x".into() }], ..good.clone() };
        assert!(found([&good, &good]).is_empty());
        assert_eq!(found([&good, &bad]), ["CRITICAL host b: x"]);
        assert_eq!(found([&bad, &bad]), ["WARNING host a: x", "WARNING host b: x"]);
    }

    #[test]
    fn a_member_that_alone_is_read_only_is_named() {
        let good = HostCheckup::default();
        let bad =
            HostCheckup { problems: vec![HostProblem { kind: Kind::ReadOnly, text: "x".into() }], ..good.clone() };
        assert_eq!([found([&good, &bad]), found([&bad, &good])], [["WARNING host b: x"], ["WARNING host a: x"]]);
        assert!(found([&bad, &bad]).is_empty());
    }

    #[test]
    fn only_differing_settings_are_named() {
        let with = |all: [(&str, u8); 3]| HostCheckup {
            altered: all.map(|(k, v)| (k.to_owned(), v)).into(),
            ..HostCheckup::default()
        };
        let found = found([&with([("a", 1), ("b", 1), ("c", 1)]), &with([("a", 1), ("b", 2), ("d", 1)])]);
        assert_eq!(found, ["WARNING host b: settings of ALTER SYSTEM differ from the leader's: b, c, d"]);
    }

    #[test]
    fn a_member_without_the_secret_of_another_is_named() {
        let older = HostCheckup::default();
        let with = |all: &[&str]| HostCheckup {
            secrets: Some(all.iter().map(|it| (*it).to_owned()).collect()),
            ..HostCheckup::default()
        };
        let (has, lacks) = (with(&["x"]), with(&[]));
        assert_eq!(found([&has, &lacks]), ["WARNING host b: the configuration lacks x, which another member has"]);
        assert_eq!(found([&lacks, &has]), ["WARNING host a: the configuration lacks x, which another member has"]);
        assert_eq!(takeover_warnings("b", &lacks, Some(&has)).len(), 1);
        assert!(found([&has, &has]).is_empty() && found([&has, &older]).is_empty());
    }

    #[test]
    fn versions_that_wait_for_a_restart_are_shown() {
        let (running_agent, installed_agent) = (Some("1.0".into()), Some("1.1".into()));
        let versions = Versions { installed_server: Some(PgVersion(150_019)), running_agent, installed_agent };
        let wanted = [
            "WARNING agent builds: agent versions differ: 0.9 on a; 1.0 on b",
            "WARNING installed version b: PostgreSQL 15.18 is running, and 15.19 is installed",
            "WARNING installed version b: agent 1.0 is running, and 1.1 is installed",
        ];
        let found = sick(|report| {
            server(report, 0).versions.running_agent = Some("0.9".into());
            server(report, 1).versions = versions;
        });
        assert_eq!(found, wanted);
    }

    #[test]
    fn a_full_disk_needs_no_locale() {
        for (text, advice) in [("FATAL: could not write init file", "Free up"), ("incompatible locale", "Install")] {
            let problems = vec![HostProblem { kind: Kind::Database, text: text.into() }];
            assert!(
                takeover_warnings("a", &HostCheckup { problems, ..HostCheckup::default() }, None)[0].contains(advice)
            );
        }
    }
}
