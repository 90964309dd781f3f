//! Checks whether applications can log in and commit.

use super::{Check, ClusterReport, Findings, MemberReport, Severity};
use crate::cluster::Cluster;
use crate::cluster::defaults::stored;
use crate::config::python;
use crate::config::settings::{STRICT_REMEDY, SynchronousMode};
use crate::ha::sync::names;
use crate::reports::MemberStatus;
use serde::Serialize;

const BLOCKS_DIRECT_CLIENTS: &str =
    "; with the direct URI, libpq and asyncpg stop at this standby if it is listed before the primary";

/// Not a warning, because it may be the operator's choice, but listed even among the problems.
pub(super) const ASYNCHRONOUS: &str =
    "Commits wait for no standby, so a failover can lose some. `patronictl harden` prevents that.";

const WAITS_FOR_NOBODY: &str = "Asynchronous";

/// A shorter wait can be a burst of logins.
const HUNG_AFTER_SECONDS: u64 = 10;

/// What commits wait for, according to the primary's PostgreSQL. The `sync` key may differ during a change.
#[derive(Debug, Serialize)]
pub struct Commits {
    #[serde(rename = "grade")]
    severity: Severity,
    title: &'static str,
    text: String,
}

impl Commits {
    /// Python Patroni does not report its list, so the dynamic configuration must have none.
    fn is_asynchronous(&self, cluster: &Cluster) -> bool {
        let list =
            cluster.config.as_ref().map(|it| stored(&it.data, "postgresql.parameters.synchronous_standby_names"));
        self.title == WAITS_FOR_NOBODY || self.severity == Severity::Unknown && !list.is_some_and(python::truth)
    }

    /// Takes the leader's status, and its `synchronous_standby_names` and `synchronous_commit` if they are known.
    #[must_use]
    pub fn of(leader: &MemberStatus, standby_names: Option<&str>, level: Option<&str>) -> Self {
        let verdict = |severity, title, text: &str| Self { severity, title, text: text.to_owned() };
        if leader.role.as_deref() == Some("standby_leader") {
            return verdict(Severity::Ok, "Read-only", "This is a standby cluster.");
        }
        if leader.location().is_none() {
            return verdict(
                Severity::Critical,
                "No primary responds",
                "No member with the leader key responds as a primary.",
            );
        }
        let standbys = leader.replication.iter().flatten();
        let synchronous = standbys.filter(|row| matches!(row.sync_state.as_deref(), Some("sync" | "quorum")));
        let synchronous: Vec<&str> = synchronous.filter_map(|row| row.application_name.as_deref()).collect();
        let (present, list) = (synchronous.len(), synchronous.join(", "));
        let listed = standby_names.and_then(|text| names::parse(text).ok());
        match (listed.map(|listed| listed.num), level.filter(|level| matches!(*level, "off" | "local"))) {
            (Some(0), _) => verdict(Severity::Ok, WAITS_FOR_NOBODY, "Commits wait for no standby."),
            (_, Some(level)) => verdict(
                Severity::Warning,
                WAITS_FOR_NOBODY,
                &format!("Commits wait for no standby: synchronous_commit is {level}."),
            ),
            (Some(needed), _) if present < needed => {
                let text = format!("Commits hang. Synchronous standbys connected: {present} of {needed}.");
                verdict(Severity::Critical, "Commits are blocked", &text)
            }
            (Some(needed), _) if present > needed => {
                verdict(Severity::Ok, "Quorum", &format!("Commits wait for any {needed} of {list}."))
            }
            (Some(_), _) => verdict(Severity::Ok, "Synchronous", &format!("Commits wait for {list}.")),
            (None, _) if present > 0 => verdict(Severity::Ok, "Synchronous", &format!("Synchronous standbys: {list}.")),
            (None, _) => verdict(
                Severity::Unknown,
                "No synchronous standby",
                "The leader's agent does not report if one is needed.",
            ),
        }
    }
}

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    // The check `member` reports the others.
    for member in report.members.iter().filter(|member| member.state() == Some("running")) {
        let leads = report.cluster.leader_name() == Some(&member.member.name);
        logins(report, member, leads, out);
        if leads {
            commits(report, member, out);
            passwords(report, member, out);
        }
    }
}

/// The advice if a login has failed for want of disk space. PostgreSQL does not translate this message.
pub(super) fn disk_advice(login_error: &str) -> Option<&'static str> {
    login_error
        .contains("could not write init file")
        .then_some("Free up space on its data disk, or enlarge the volume.")
}

/// Whether the leader is known to admit this role or database. Otherwise a standby that rejects it makes no difference.
fn leader_admits(report: &ClusterReport<'_>, limited: &String) -> bool {
    let leader = report.members.iter().find(|it| report.cluster.leader_name() == Some(&it.member.name));
    let Some(checkup) = leader.and_then(|it| it.checkup.as_ref()) else { return false };
    checkup.server.service.connections.is_some() && !checkup.server.service.reached_limits.contains(limited)
}

fn logins(report: &ClusterReport<'_>, member: &MemberReport<'_>, leads: bool, out: &mut Findings) {
    let Some(checkup) = &member.checkup else { return };
    let (service, name) = (&checkup.server.service, Some(member.name()));
    let (only_here, harmless): (Vec<_>, Vec<_>) =
        service.reached_limits.iter().partition(|limited| leader_admits(report, limited));
    for limited in harmless {
        out.ok(Check::Logins, name, format!("{limited} has reached its CONNECTION LIMIT"));
    }
    let before = out.0.len();
    let (severity, effect) = if leads { (Severity::Critical, "") } else { (Severity::Warning, BLOCKS_DIRECT_CLIENTS) };
    let mut refuses =
        |cause: &str, advice: &str| out.add(severity, Check::Logins, name, format!("{cause}{effect}"), advice);
    if leads && service.connection_wait_seconds >= HUNG_AFTER_SECONDS {
        let seconds = service.connection_wait_seconds;
        let advice = if report.global.pause {
            "Check the postmaster process. No member takes over before `patronictl resume`."
        } else {
            "Check the postmaster process. If no member takes over within ttl, run `patronictl switchover --candidate \
             MEMBER` with a streaming standby."
        };
        return refuses(&format!("PostgreSQL has accepted no new connection for {seconds} s"), advice);
    }
    if let Some(error) = &service.login_error {
        let advice =
            "Read its PostgreSQL log. If all connections are in use, end idle sessions or raise max_connections.";
        return refuses(&format!("PostgreSQL refuses a new connection: {error}"), disk_advice(error).unwrap_or(advice));
    }
    if !leads {
        for limited in only_here {
            let advice = "Raise the limit, give the readers a role of their own, or connect through the proxy.";
            refuses(&format!("{limited} has reached its CONNECTION LIMIT"), advice);
        }
        if let Some(rule) = &service.primary_only_rule {
            let advice = "Admit them in postgresql.pg_hba_replica too, or connect through the proxy.";
            refuses(&format!("its pg_hba rejects logins that the primary admits by \"{rule}\""), advice);
        }
    }
    let Some((used, limit)) = service.connections else { return };
    let text = format!("{used} of {limit} connections are in use");
    if used >= limit {
        let advice = "End idle sessions (see pg_stat_activity), make the pools smaller, or raise max_connections.";
        refuses(&format!("{text}, so applications cannot log in"), advice);
    } else if out.0.len() == before {
        out.ok(Check::Logins, name, text);
    }
}

fn passwords(report: &ClusterReport<'_>, leader: &MemberReport<'_>, out: &mut Findings) {
    let membership = report.cluster.enrolled();
    // A rotation changes the configuration before the role.
    if membership.is_some_and(|it| it.rotation.is_some()) {
        return;
    }
    for key in leader.checkup.iter().flat_map(|checkup| &checkup.server.service.changed_passwords) {
        let text = format!(
            "the {key} role's password differs from the configured one; ALTER ROLE or a pg_dumpall import may have changed it"
        );
        let advice = match membership {
            Some(it) if key == "superuser" && !it.adopted => "Run `patronictl rotate passwords`.".to_owned(),
            _ => format!(
                "Run `\\password ROLE` in psql on the primary, and enter postgresql.authentication.{key}.password."
            ),
        };
        out.warning(Check::Passwords, Some(leader.name()), text, &advice);
    }
}

fn commits(report: &ClusterReport<'_>, leader: &MemberReport<'_>, out: &mut Findings) {
    let Ok(status) = &leader.status else { return };
    if status.xlog.as_ref().is_none_or(|xlog| xlog.location.is_none()) {
        return;
    }
    // The page has a newer status than checkup.
    let names = status.synchronous_standby_names().or(leader.setting("synchronous_standby_names"));
    let commits = Commits::of(status, names, status.synchronous_commit().or(leader.setting("synchronous_commit")));
    let advice = if report.global.synchronous_mode_strict {
        STRICT_REMEDY
    } else {
        "Start or repair the synchronous standbys. `patronictl explain` shows why the leader still waits for them."
    };
    match commits.severity {
        Severity::Critical => out.critical(Check::Commits, None, commits.text, advice),
        _ if leader.checkup.as_ref().is_some_and(|checkup| checkup.server.service.commits_stall) => {
            let text = "Commits hang. The synchronous standbys are connected, but confirm nothing.";
            out.critical(Check::Commits, None, text, advice);
        }
        _ if commits_alone(report, names) => {
            let text = "The primary acknowledges commits without a standby, so the loss of its host would lose them.";
            let advice = "Start, repair or add a standby. With three members from patroni init, commits wait for one \
                          unless synchronous_mode_strict is false.";
            out.warning(Check::Commits, None, text, advice);
        }
        _ if report.global.synchronous_mode == SynchronousMode::Off && commits.is_asynchronous(report.cluster) => {
            out.ok(Check::Commits, None, ASYNCHRONOUS);
        }
        Severity::Ok => out.ok(Check::Commits, None, commits.text),
        // The checks `settings` and `machine` report these.
        Severity::Warning | Severity::Unknown => {}
    }
}

fn commits_alone(report: &ClusterReport<'_>, standby_names: Option<&str>) -> bool {
    let is_synchronous = report.global.synchronous_mode != SynchronousMode::Off;
    is_synchronous && standby_names.is_some_and(|text| names::parse(text).is_ok_and(|listed| listed.num == 0))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{server, set_status, sick};
    use serde_json::json;

    #[test]
    fn hanging_commits_are_critical() {
        for (state, stalls, wanted) in
            [("sync", false, ""), ("async", false, "0 of 1"), ("sync", true, "confirm nothing")]
        {
            let found = sick(|report| {
                set_status(report, 0, json!({"xlog": {"location": 1}}));
                set_status(report, 0, json!({"replication": [{"application_name": "b", "sync_state": state}]}));
                server(report, 0).settings.insert("synchronous_standby_names".into(), "b".into());
                server(report, 0).service.commits_stall = stalls;
            })
            .concat();
            assert!(found.contains(wanted) && found.starts_with("CRITICAL commits") != wanted.is_empty(), "{found}");
        }
    }

    #[test]
    fn a_primary_that_commits_alone_is_a_warning_in_a_synchronous_mode() {
        for mode in [super::SynchronousMode::Off, super::SynchronousMode::Quorum] {
            let found = sick(|report| {
                report.global.synchronous_mode = mode;
                set_status(report, 0, json!({"xlog": {"location": 1}}));
                server(report, 0).settings.insert("synchronous_standby_names".into(), String::new());
            });
            let is_reported =
                found.iter().any(|it| it.starts_with("WARNING commits") && it.contains("without a standby"));
            assert_eq!(is_reported, mode != super::SynchronousMode::Off, "{found:?}");
        }
    }

    #[test]
    fn an_asynchronous_cluster_is_told_of_harden_without_a_warning() {
        use super::super::{Listed, examine, text};
        for (names, state, is_told) in [(Some(""), "async", true), (None, "async", true), (Some("b"), "sync", false)] {
            let found = sick(|report| {
                set_status(report, 0, json!({"xlog": {"location": 1}}));
                set_status(report, 0, json!({"replication": [{"application_name": "b", "sync_state": state}]}));
                server(report, 0).settings.extend(names.map(|it| ("synchronous_standby_names".into(), it.into())));
                let shown = text("c", &[(String::new(), examine(report))], Listed::Problems);
                assert_eq!(shown.contains("OK        commits: Commits wait for no standby, so"), is_told, "{shown}");
            });
            assert_eq!(found, [""; 0]);
        }
    }

    #[test]
    fn a_python_leader_with_a_list_of_its_own_is_not_called_asynchronous() {
        use crate::cluster::{Cluster, ClusterConfig, Revision};
        let object = |value: serde_json::Value| value.as_object().cloned().unwrap();
        let commits = super::Commits::of(&object(json!({"xlog": {"location": 1}})).into(), None, None);
        for (list, expected) in [("", true), ("barman", false)] {
            let data = object(json!({"postgresql": {"parameters": {"synchronous_standby_names": list}}})).into();
            let cluster = Cluster { config: Some(ClusterConfig { revision: Revision(1), data }), ..Cluster::default() };
            assert_eq!(commits.is_asynchronous(&cluster), expected, "{list}");
        }
    }

    #[test]
    fn a_changed_password_is_a_warning() {
        let found = sick(|report| server(report, 0).service.changed_passwords = vec!["replication".into()]).concat();
        assert!(found.starts_with("WARNING passwords a: the replication role's password differs"), "{found}");
    }

    #[test]
    fn refused_logins_are_critical_on_the_leader() {
        let using =
            |member, used| sick(|report| server(report, member).service.connections = Some((used, 97))).concat();
        assert_eq!(using(0, 96), "");
        assert!(using(0, 97).starts_with("CRITICAL logins a") && using(1, 98).starts_with("WARNING logins b"));
        let refused = sick(|report| server(report, 0).service.login_error = Some("too many".into()));
        assert_eq!(refused, ["CRITICAL logins a: PostgreSQL refuses a new connection: too many"]);
    }

    #[test]
    fn a_hung_postmaster_blocks_logins_and_needs_a_switchover() {
        assert_eq!(sick(|report| server(report, 0).service.connection_wait_seconds = 9), [""; 0]);
        for pause in [false, true] {
            let found = sick(|report| {
                (report.global.pause, server(report, 0).service.connection_wait_seconds) = (pause, 10);
                assert_eq!(super::super::examine(report)[0].advice.contains("switchover --candidate"), !pause);
            });
            assert_eq!(found[0], "CRITICAL logins a: PostgreSQL has accepted no new connection for 10 s");
        }
    }

    #[test]
    fn a_standby_that_rejects_some_logins_is_named_with_the_effect() {
        let found = sick(|report| {
            for (member, limited) in ["role other", "role app"].into_iter().enumerate() {
                let service = &mut server(report, member).service;
                (service.reached_limits, service.primary_only_rule) = (vec![limited.into()], Some("x".into()));
                service.connections = Some((5, 97));
            }
        });
        assert!(found.len() == 2 && found[0].contains("role app") && found[1].contains("pg_hba"), "{found:?}");
        assert!(found.iter().all(|it| it.starts_with("WARNING logins b") && it.contains("libpq")));
    }

    #[test]
    fn a_limit_is_only_named_unless_the_primary_still_admits_the_role() {
        // The members that have reached the limit, and the primary's connections if it has answered.
        for (members, connections) in [(&[0, 1][..], Some((5, 97))), (&[0], Some((5, 97))), (&[1], None)] {
            let found = sick(|report| {
                server(report, 0).service.connections = connections;
                members.iter().for_each(|at| server(report, *at).service.reached_limits = vec!["role exporter".into()]);
                let named = super::super::examine(report).into_iter().filter(|it| it.text.contains("role exporter"));
                assert_eq!(named.count(), members.len());
            });
            assert_eq!(found, [""; 0], "{members:?}");
        }
    }
}
