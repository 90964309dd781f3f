#[path = "doctor_machine_tests.rs"]
mod machines;
#[path = "doctor_report_tests.rs"]
mod reports;

use super::*;
use crate::cluster::{Leader, MemberData, PgState, Revision, Status};
use crate::config::settings::SynchronousMode;
use crate::dcs::{DcsError, StoreServer};
use crate::ha::election::Obstacle;
use crate::ha::forecast::{Candidate, Standstill};
use crate::reports::{CertificateFile, Disk, ServerCheckup, SlotUse};
use crate::types::Lsn;
use serde_json::Map;

const GB: u64 = 1 << 30;

fn wall() -> Wall {
    "2026-05-01T12:00:00Z".parse().unwrap()
}

fn cluster() -> Cluster {
    let member = |name: &str| Member {
        name: name.into(),
        revision: Revision(1),
        own_session: false,
        data: MemberData { state: Some(PgState::Running), ..MemberData::default() },
    };
    Cluster {
        leader: Some(Leader { name: "a".into(), own_session: false, revision: Revision(1) }),
        status: Status { optime: Some(Lsn(10_000_000)), ..Status::default() },
        members: vec![member("a"), member("b")],
        ..Cluster::default()
    }
}

fn object(value: Value) -> Map<String, Value> {
    value.as_object().cloned().unwrap()
}

fn status(version: &str) -> MemberStatus {
    object(json!({"state": "running", "replication_state": "streaming", "server_version": 150_018,
        "xlog": {"received_location": 10_000_000, "replayed_location": 10_000_000, "paused": false},
        "patroni": {"version": version}}))
    .into()
}

/// Replaces fields of a member's status, in the form in which an agent sends them.
pub(super) fn set_status(report: &mut ClusterReport<'_>, member: usize, fields: Value) {
    let status = report.members[member].status.as_mut().unwrap();
    *status = object(json!(status)).into_iter().chain(object(fields)).collect::<Map<_, _>>().into();
}

fn checkup() -> Checkup {
    let settings = [("wal_log_hints", "off"), ("data_checksums", "on"), ("fsync", "on"), ("max_wal_senders", "10")];
    Checkup {
        time: wall(),
        store_seconds: Some(0.01),
        store: None,
        store_slowest_seconds: None,
        watchdog_required: false,
        watchdog_unstoppable: false,
        watchdog_failed: false,
        server: ServerCheckup {
            disks: vec![Disk { holds: "data and WAL".into(), path: "/d".into(), total: 100 * GB, free: 50 * GB }],
            wal_bytes: Some(GB / 2),
            max_wal_size: Some(GB),
            settings: settings.into_iter().map(|(k, v)| (k.to_owned(), v.to_owned())).collect(),
            ..ServerCheckup::default()
        },
    }
}

/// The problems found in a healthy two-member cluster after `change`.
pub(super) fn sick(change: impl FnOnce(&mut ClusterReport<'_>)) -> Vec<String> {
    let cluster = cluster();
    let mut report = ClusterReport {
        name: "batman",
        sites: Vec::new(),
        cluster: &cluster,
        global: DynamicConfig::default(),
        complaints: Vec::new(),
        members: cluster
            .members
            .iter()
            .map(|member| MemberReport {
                member,
                status: Ok(status("4.1.5")),
                checkup: Some(checkup()),
                shown: None,
                clock: Some((-0.1, 0.1)),
            })
            .collect(),
        expected: None,
        succession: Succession {
            candidates: vec![Candidate { name: "b".into(), obstacle: None, position: Some(Lsn(10_000_000)) }],
            standstill: None,
            next: Some("b".into()),
            missing: Some(0),
            tied: Vec::new(),
            furthest: None,
            missing_is_minimum: false,
            commits_are_safe: false,
        },
        store: Duration::from_millis(10),
        dcs: DcsReport { write: Some(Ok(())), ..DcsReport::default() },
        own_certificates: Vec::new(),
        now: wall(),
    };
    change(&mut report);
    let findings = examine(&report);
    for finding in &findings {
        assert_eq!(
            finding.severity == Severity::Ok,
            finding.advice.is_empty(),
            "every problem has advice: {finding:?}"
        );
    }
    let wrong = findings.iter().filter(|f| f.severity != Severity::Ok);
    wrong
        .map(|f| {
            format!(
                "{} {}{}: {}",
                f.severity.name(),
                f.check,
                f.member.as_ref().map_or(String::new(), |m| format!(" {m}")),
                f.text
            )
        })
        .collect()
}

pub(super) fn server<'w>(report: &'w mut ClusterReport<'_>, member: usize) -> &'w mut ServerCheckup {
    &mut report.members[member].checkup.as_mut().unwrap().server
}

fn one(wanted: &str, change: impl FnOnce(&mut ClusterReport<'_>)) {
    let found = sick(change);
    assert!(found.len() == 1 && found[0].starts_with(wanted), "{wanted}: {found:?}");
}

#[test]
fn an_interrupted_rewind_is_named() {
    for is_unfinished in [true, false] {
        let found = sick(|report| {
            set_status(report, 1, json!({"state": "start failed"}));
            server(report, 1).rewind_unfinished = is_unfinished;
        });
        assert_eq!(found.concat().contains("member b: pg_rewind was interrupted"), is_unfinished, "{found:?}");
    }
}

#[test]
fn an_empty_dcs_is_not_blamed_for_a_later_failover() {
    use crate::types::Timeline;
    let line = |timeline, lsn| crate::cluster::HistoryLine {
        timeline: Timeline(timeline),
        lsn: Lsn(lsn),
        reason: String::new(),
        timestamp: None,
        new_leader: None,
    };
    let blames = |own, end| members::may_fork_until((Timeline(2), Lsn(50)), own, &[line(1, 10), line(2, end)]);
    assert!(blames(Some(Timeline(1)), 90) && blames(Some(Timeline(2)), 50));
    assert!(!blames(Some(Timeline(2)), 90) && !blames(None, 90) && !blames(Some(Timeline(3)), 50));
}

#[test]
fn a_healthy_cluster_has_nothing() {
    assert_eq!(sick(|_| ()), Vec::<String>::new());
}

#[test]
fn members_are_examined() {
    for (fault, text) in
        [("diverged", "the standby has diverged"), ("missing_wal", "the WAL that it needs has been removed")]
    {
        one(&format!("CRITICAL replication b: {text}"), |w| {
            set_status(w, 1, json!({"replication_fault": fault}));
        });
    }
    one("CRITICAL standby name b: another standby is connected to a under its name", |w| {
        set_status(w, 0, json!({"foreign_standby_names": ["b"]}));
    });
    one("WARNING pause: the cluster is paused", |w| w.global.pause = true);
    one("WARNING member b: its REST API does not respond: refused", |w| w.members[1].status = Err("refused".into()));
    one("CRITICAL member a: its REST API does not respond: refused", |w| w.members[0].status = Err("refused".into()));
    one("CRITICAL replication b: the standby is running but receives no WAL", |w| {
        w.members[1].status.as_mut().unwrap().replication_state = None;
    });
    one("WARNING replication b: the standby has not replayed the last 4.8 MB", |w| {
        w.members[1].status.as_mut().unwrap().xlog.as_mut().unwrap().replayed_location = Some(Lsn(5_000_000));
    });
    one("WARNING replication b: WAL replay is paused", |w| {
        w.members[1].status.as_mut().unwrap().xlog.as_mut().unwrap().paused = Some(true);
    });
    one("WARNING pending restart a: changed parameters require a restart: max_connections", |w| {
        let more = json!({"pending_restart": true, "pending_restart_reason": {"max_connections": {}}});
        set_status(w, 0, more);
    });
    one("WARNING agent versions: agent versions differ: 4.1.4 on b; 4.1.5 on a", |w| {
        w.members[1].status = Ok(status("4.1.4"))
    });
    one("WARNING PostgreSQL versions: PostgreSQL versions differ: 15.18 on a; 16.1 on b", |w| {
        set_status(w, 1, json!({"server_version": 160_001}));
    });
    for (state, severity, member) in
        [("stopped", "CRITICAL", 0), ("stopped", "WARNING", 1), ("creating replica", "WARNING", 1)]
    {
        let wanted = format!("{severity} member {}: its ", ["a", "b"][member]);
        one(&wanted, |w| set_status(w, member, json!({"state": state})));
    }
}

/// The findings about members with expired keys, in a cluster of `a` and `b`.
fn absent(change: impl FnOnce(&mut Cluster)) -> Vec<String> {
    let mut cluster = cluster();
    change(&mut cluster);
    let mut found = Vec::new();
    sick(|w| {
        let report = ClusterReport {
            name: "batman",
            cluster: &cluster,
            members: Vec::new(),
            expected: None,
            succession: w.succession.clone(),
            sites: Vec::new(),
            global: DynamicConfig::default(),
            complaints: Vec::new(),
            store: Duration::ZERO,
            dcs: DcsReport::default(),
            own_certificates: Vec::new(),
            now: wall(),
        };
        let mut findings = Findings::default();
        absent::examine(&report, &mut findings);
        for f in findings.0 {
            assert!(f.severity == Severity::Warning && f.advice.contains("member_slots_ttl (30 min)"), "{f:?}");
            found.push(format!("{} {}", f.member.unwrap(), f.text.split(": ").next().unwrap()));
        }
    });
    found
}

#[test]
fn members_whose_keys_have_expired_are_missed() {
    let slots = |names: &[&str]| Some(names.iter().map(|name| (*name).to_owned()).collect());
    assert_eq!(absent(|c| c.status.retain_slots = slots(&["a", "b"])), [""; 0]);
    let kept = |name: &str| format!("{name} its key has expired, but its replication slot is retained");
    assert_eq!(absent(|c| c.status.retain_slots = slots(&["a", "b", "c_1"])), [kept("c_1")]);
    // The member's name is known from the history.
    let named = absent(|c| {
        c.status.retain_slots = slots(&["a", "c_1"]);
        let line =
            r#"[[1,100,"no recovery target specified","2026-05-01T12:00:00+00:00","C-1"],[2,200,"none","","gone"]]"#;
        c.history = crate::cluster::History::parse(line.as_bytes()).map(Into::into);
        assert!(c.history.is_some());
    });
    assert_eq!(named, [kept("C-1")]);
    let named = absent(|c| {
        c.sync.leader = Some("a".into());
        c.sync.sync_standby = vec!["b".into(), "c".into()];
        c.failsafe = Some([("c", "u"), ("d", "u"), ("b", "u")].map(|(k, v)| (k.to_owned(), v.to_owned())).into());
        c.status.retain_slots = slots(&["d"]);
    });
    assert_eq!(
        named,
        ["c its key has expired, but the sync key names it", "d its key has expired, but the failsafe key names it"]
    );
    // A leader without a member key is a separate finding.
    let leads = |c: &mut Cluster| {
        c.leader.as_mut().unwrap().name = "z".into();
        c.status.retain_slots = slots(&["z"]);
    };
    assert_eq!(absent(leads), [""; 0]);
}

#[test]
fn members_are_counted_when_their_number_is_known() {
    one("WARNING members: found 2, expected 3", |w| w.expected = Some(3));
    assert!(sick(|w| w.expected = Some(2)).is_empty());
    assert!(sick(|w| w.expected = Some(1)).is_empty());
}

#[test]
fn the_succession_is_examined() {
    one("WARNING failover: no member can take over if the leader's host is lost: 1 of 3 voters", |w| {
        w.succession.standstill = Some(Standstill::DcsLosesMajority { left: 1, total: 3 });
    });
    one("WARNING failover: there is no other member", |w| w.succession.standstill = Some(Standstill::Alone));
    one("CRITICAL failover: no member can take over (b: its tags exclude it from failover", |w| {
        w.succession.standstill = Some(Standstill::NobodyFit);
        w.succession.candidates[0].obstacle = Some(Obstacle::NoFailover);
    });
    one("CRITICAL failover: no member can take over: the best candidate has 1 of the 2 required quorum votes", |w| {
        w.succession.standstill = Some(Standstill::NoQuorum { votes: 1, quorum: 1 });
    });
    let (mut nobody, mut gone) = (cluster(), cluster());
    nobody.leader = None;
    gone.leader.as_mut().unwrap().name = "z".into();
    for (cluster, wanted) in
        [(&nobody, "no member holds the leader lock"), (&gone, "z holds the leader lock but has no member key")]
    {
        let found = sick(|w| {
            let mut findings = Findings::default();
            let report = ClusterReport {
                name: "batman",
                cluster,
                members: Vec::new(),
                expected: None,
                succession: w.succession.clone(),
                sites: Vec::new(),
                global: DynamicConfig::default(),
                complaints: Vec::new(),
                store: Duration::ZERO,
                dcs: DcsReport::default(),
                own_certificates: Vec::new(),
                now: wall(),
            };
            members::examine(&report, &mut findings);
            assert!(
                findings.0.iter().any(|f| f.severity == Severity::Critical && f.text.starts_with(wanted)),
                "{findings:?}"
            );
        });
        assert!(found.is_empty());
    }
}

#[test]
fn the_version_of_the_store_is_named() {
    let found = sick(|w| {
        w.dcs.server = Some(StoreServer { name: "etcd 3.4.23".into(), fault: Some("it forgets") });
        let findings = examine(w);
        let version = findings.iter().find(|f| f.check == Check::StoreVersion).unwrap();
        assert_eq!((version.severity, version.text.as_str()), (Severity::Ok, "etcd 3.4.23: it forgets"));
    });
    assert!(found.is_empty());
}

#[test]
fn clocks_are_compared_with_each_other() {
    one("WARNING clocks: a and b differ by 2.9 s", |w| w.members[0].clock = Some((3.0, 3.2)));
    one("CRITICAL clocks: a and b differ by 59.9 s", |w| w.members[1].clock = Some((-60.2, -60.0)));
    assert!(sick(|w| w.members[0].clock = Some((-0.5, 60.0))).is_empty(), "a slow response proves nothing");
    assert!(
        sick(|w| w.members.iter_mut().for_each(|m| m.clock = Some((99.9, 100.1)))).is_empty(),
        "the local clock is wrong"
    );
}

#[test]
fn settings_must_not_contradict_each_other() {
    let sync = |w: &mut ClusterReport<'_>| w.global.synchronous_mode = SynchronousMode::On;
    let set = |w: &mut ClusterReport<'_>, name: &str, value: &str| {
        drop(server(w, 0).settings.insert(name.into(), value.into()))
    };
    one("WARNING settings: Violated the rule", |w| w.complaints.push("Violated the rule".into()));
    one("WARNING settings: maximum_lag_on_failover is 0", |w| w.global.maximum_lag_on_failover = 0);
    one("WARNING settings: synchronous_mode_strict is on, but", |w| w.global.synchronous_mode_strict = true);
    one("WARNING settings: synchronous_node_count is 2, but only 1 members", |w| {
        sync(w);
        w.global.synchronous_node_count = 2;
    });
    one("WARNING settings: synchronous_mode_strict with 1 standby(s) for synchronous_node_count 1", |w| {
        sync(w);
        (w.global.synchronous_mode_strict, w.global.strict_is_unset) = (true, false);
    });
    one("CRITICAL settings: synchronous_mode is on, but synchronous_commit", |w| {
        sync(w);
        set(w, "synchronous_commit", "local");
    });
    assert!(sick(sync).is_empty());
    one("WARNING settings a: use_pg_rewind is on, but neither", |w| {
        w.global.use_pg_rewind = true;
        (0..2).for_each(|member| drop(server(w, member).settings.insert("data_checksums".into(), "off".into())));
        server(w, 1).settings.insert("wal_log_hints".into(), "on".into());
    });
    one("WARNING settings b: data checksums are on, but off on the leader", |w| set(w, "data_checksums", "off"));
    assert!(sick(|w| w.global.use_pg_rewind = true).is_empty(), "checksums are sufficient");
    one("CRITICAL settings a: fsync is off", |w| set(w, "fsync", "off"));
    one("WARNING settings a: max_wal_senders is 0, too few for 1", |w| set(w, "max_wal_senders", "0"));
    one("WARNING settings a: max_replication_slots is 0", |w| set(w, "max_replication_slots", "0"));
    assert!(
        sick(|w| {
            w.global.use_slots = false;
            set(w, "max_replication_slots", "0");
        })
        .is_empty()
    );
}

#[test]
fn the_worst_finding_gives_the_exit_code_and_the_first_line() {
    let finding = |severity, advice: &str| Finding {
        subject: None,
        check: Check::Disk,
        member: Some("a".into()),
        severity,
        text: "full".into(),
        advice: advice.into(),
    };
    let (fine, unknown) = (finding(Severity::Ok, ""), finding(Severity::Unknown, "Ask."));
    let (warning, critical) = (finding(Severity::Warning, "Look."), finding(Severity::Critical, "Run."));
    for (findings, code) in [
        (vec![fine.clone()], 0),
        (vec![fine.clone(), unknown.clone()], 3),
        (vec![unknown.clone(), warning.clone()], 1),
        (vec![warning.clone(), critical.clone(), unknown.clone()], 2),
        (vec![], 3),
    ] {
        assert_eq!(worst(&findings).code(), code, "{findings:?}");
    }
    let both = [critical, fine];
    let shown = text("batman", &[(String::new(), both.to_vec())], Listed::All);
    let wanted = "CRITICAL: cluster batman: 2 checks, 1 critical, 0 warning, 0 unknown\nCRITICAL  disk of a: full\n          Run.\n\
                  OK        disk of a: full\n";
    assert_eq!(shown, wanted);
    let json = report("batman", &both);
    assert_eq!(
        (&json["code"], &json["grade"], &json["checks"][0]["grade"]),
        (&json!(2), &json!("critical"), &json!("critical"))
    );
}

#[test]
fn short_leases_are_checked_against_members_and_store() {
    let slow = |w: &mut ClusterReport<'_>| w.members[0].checkup.as_mut().unwrap().store_slowest_seconds = Some(1.2);
    assert!(sick(slow).is_empty());
    for (ttl, is_too_short) in [(4, true), (5, false)] {
        let found = sick(|w| {
            slow(w);
            let dynamic = serde_json::json!({"short_leases": true, "ttl": ttl});
            w.global = crate::config::DynamicConfig::of_dynamic(dynamic.as_object().unwrap()).0;
        });
        let has = |text: &str| found.iter().any(|line| line.contains(text));
        assert!(has("WARNING ttl a: the member does not support short_leases, so ttl is 20"), "{found:?}");
        assert_eq!(has("took 1.200 s, which allows a ttl of 5 or more"), is_too_short, "{found:?}");
    }
}

#[test]
fn a_skipped_timeline_is_reported_for_a_week_if_an_archive_is_streamed() {
    for (history, at, receiver, is_reported) in [
        ([1, 3], "2026-04-30T12:00:00.5+00:00", "barman_receive_wal", true),
        ([1, 3], "2026-04-20T12:00:00+00:00", "pg_receivewal", false),
        ([1, 3], "2026-04-30T12:00:00+00:00", "b", false),
        ([1, 2], "2026-04-30T12:00:00+00:00", "pg_receivewal", false),
    ] {
        let lines = json!(history.map(|timeline| json!([timeline, 100, "x", at, "a"]))).to_string();
        let history = crate::cluster::History::parse(lines.as_bytes()).map(Into::into);
        let found = sick(|report| {
            report.cluster = Box::leak(Box::new(Cluster { history, ..cluster() }));
            set_status(report, 0, json!({"replication": [{"application_name": receiver}]}));
        });
        let expected = "WARNING archive: a promotion skipped from timeline 1 to 3";
        assert_eq!(found.iter().any(|text| text.starts_with(expected)), is_reported, "{found:?}");
    }
}

#[test]
fn the_first_copy_is_not_critical() {
    for (state, wanted) in [("creating replica", "WARNING failover"), ("stopped", "CRITICAL failover")] {
        let found = sick(|report| {
            report.succession.standstill = Some(Standstill::NobodyFit);
            report.members[1].status = Ok(object(json!({"state": state})).into());
        });
        assert!(found.iter().any(|line| line.starts_with(wanted)), "{found:?}");
    }
}
