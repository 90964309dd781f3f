use super::*;
use crate::cluster::{GuardState, Leader, Member, MemberData, MemberTags, PgState, Revision, Status, SyncState};
use crate::reports::{Checkup, HostCheckup};
use Protection::{CrashRecovery, Failsafe, Keepalives, Quorum, Rewind, ShortLease, Strict, StrictFailover};
use serde_json::json;

type Change<T> = fn(&mut T);

const NAMES: [&str; 3] = ["a", "b", "c"];
const POSITION: u64 = 100 << 20;

fn object(value: &Value) -> Map<String, Value> {
    value.as_object().cloned().unwrap()
}

/// Three healthy members, of which `a` leads and has written the keys that the settings call for.
fn cluster(dynamic: &Value) -> Cluster {
    let member = |name: &str| {
        let data = MemberData {
            state: Some(PgState::Running),
            replication_state: Some("streaming".into()),
            guard: Some(GuardState::Idle),
            reserves_timelines: Some(true),
            short_leases: Some(true),
            ..MemberData::default()
        };
        Member { name: name.into(), revision: Revision(1), own_session: false, data }
    };
    let mut cluster = Cluster {
        leader: Some(Leader { name: "a".into(), own_session: false, revision: Revision(1) }),
        config: Some(ClusterConfig { revision: Revision(1), data: object(dynamic).into() }),
        members: NAMES.map(member).into(),
        failsafe: Some(NAMES.map(|name| (name.to_owned(), String::new())).into()),
        ..Cluster::default()
    };
    if crate::cluster::Modes::of(&cluster).synchronous {
        cluster.sync = SyncState { leader: Some("a".into()), sync_standby: vec!["b".into()], ..SyncState::default() };
    }
    cluster
}

fn report<'a>(cluster: &Cluster, member: &'a Member) -> MemberReport<'a> {
    let is_synchronous = !cluster.sync.is_empty();
    let mut status =
        json!({"state": "running", "xlog": {"received_location": POSITION, "replayed_location": POSITION}});
    let mut settings = json!({"synchronous_standby_names": "", "wal_log_hints": "on"});
    if member.name == "a" {
        status["xlog"] = json!({"location": POSITION});
        status["replication"] =
            json!([{"application_name": "b", "sync_state": if is_synchronous { "quorum" } else { "async" }}]);
        settings["synchronous_standby_names"] = json!(if is_synchronous { "ANY 1 (b)" } else { "" });
    }
    for (name, value) in stored(cluster, "postgresql.parameters").as_object().into_iter().flatten() {
        settings[name] = crate::config::python::text(value).into();
    }
    let mut checkup: Checkup = serde_json::from_value(json!({"time": "2030-01-01T00:00:00Z", "store": "etcd3",
        "store_seconds": 0.01, "watchdog_required": false, "watchdog_failed": false, "disks": [], "certificates": [],
        "slots": [], "missing": [], "settings": settings}))
    .unwrap();
    let global = cluster.global().0;
    let global = global.shortened().unwrap_or(global);
    checkup.server.protections = Some(Protections::of(&global, "etcd3", &[].into(), &checkup.server.settings));
    MemberReport { member, status: Ok(object(&status).into()), checkup: Some(checkup), shown: None, clock: None }
}

fn survey(cluster: &Cluster) -> Survey<'_> {
    let probe = |name: &str| MemberProbe { name: name.into(), round_trip_seconds: Some(0.002), ..Default::default() };
    let probes =
        NAMES.map(|from| (from.to_owned(), Ok(NAMES.into_iter().filter(|to| *to != from).map(probe).collect())));
    let receipts = Ok(Receipts { confirmed: vec!["b".into(), "c".into()], commits_hang: false });
    Survey {
        cluster,
        members: cluster.members.iter().map(|it| report(cluster, it)).collect(),
        probes: probes.into(),
        receipts,
    }
}

fn defaults() -> Vec<Protection> {
    Protection::all().filter(|step| !step.is_optional()).collect()
}

fn changes(survey: &Survey<'_>) -> Vec<Setting> {
    let verdicts = plan(survey, &defaults()).unwrap().into_iter();
    verdicts.flat_map(|(_, verdict)| if let Verdict::Change(it) = verdict { it } else { Vec::new() }).collect()
}

/// The default steps that are skipped, and the first reason.
fn skipped(survey: &Survey<'_>) -> (Vec<Protection>, String) {
    let verdicts = plan(survey, &defaults()).unwrap().into_iter().filter(|(step, _)| !step.is_optional());
    let reasons =
        verdicts.filter_map(|(step, it)| if let Verdict::Skipped(reason) = it { Some((step, reason)) } else { None });
    let (steps, reasons): (Vec<_>, Vec<_>) = reasons.unzip();
    (steps, reasons.into_iter().next().unwrap_or_default())
}

fn guarantees(survey: &Survey<'_>) -> String {
    let succession = crate::ha::forecast::succession(survey.cluster, &survey.global(), None, &[]);
    text::guarantees(survey, &succession).concat()
}

fn checkup<'s>(survey: &'s mut Survey<'_>, member: usize) -> &'s mut Checkup {
    survey.members[member].checkup.as_mut().unwrap()
}

fn probe<'s>(survey: &'s mut Survey<'_>, from: &str) -> &'s mut MemberProbe {
    &mut survey.probes.get_mut(from).unwrap().as_mut().unwrap()[0]
}

#[test]
fn a_migrated_cluster_gets_every_step_once_and_can_go_back() {
    let before = json!({"ttl": 30, "synchronous_mode": false, "postgresql": {"parameters": {"work_mem": "8MB"}}});
    let migrated = cluster(&before);
    let settings = changes(&survey(&migrated));
    let hardened = cluster(&Value::Object((*with(&migrated, &settings).config.unwrap().data).clone()));
    let after = survey(&hardened);
    for (step, verdict) in plan(&after, &defaults()).unwrap() {
        assert_eq!(verdict, if step.is_optional() { Verdict::NotChosen } else { Verdict::InForce }, "{step}");
        assert_eq!(effect(step, &after) == Effect::Seen, !step.is_optional(), "{step}");
    }
    assert!(guarantees(&after).starts_with("Every acknowledged commit is on two hosts"));
    let back = with(&hardened, &reversed(&object(&before), &settings));
    assert_eq!(*back.config.unwrap().data, object(&before));
}

#[test]
fn a_better_value_stays() {
    let parameters = json!({"tcp_keepalives_idle": 3, "tcp_keepalives_interval": 60});
    let own = json!({"synchronous_mode": true, "loop_wait": 1, "maximum_wal_on_crash_recovery": "1GB",
        "postgresql": {"parameters": parameters}});
    let settings = Value::from(defaults::tree(&changes(&survey(&cluster(&own)))));
    assert!(
        ["synchronous_mode", "loop_wait", "maximum_wal_on_crash_recovery"].iter().all(|key| settings[key].is_null())
    );
    assert_eq!(settings["postgresql"]["parameters"], json!({"tcp_keepalives_interval": 2, "tcp_keepalives_count": 3}));
    assert_eq!((&settings["ttl"], &settings[STRICT]), (&json!(8), &json!(true)));
    let short = cluster(&json!({"short_leases": true, "ttl": 5, "loop_wait": 1, "retry_timeout": 2}));
    assert!(changes(&survey(&short)).iter().all(|(key, _)| key != "ttl"));
}

#[test]
fn a_dormant_strict_mode_begins_only_with_its_own_step() {
    let mut dormant = cluster(&json!({STRICT: true}));
    let values =
        |cluster| Vec::from_iter(changes(&survey(cluster)).into_iter().filter(|it| it.0 == STRICT).map(|it| it.1));
    assert_eq!(values(&dormant), [false, true]);
    let cost = text::cost(Quorum, &survey(&dormant));
    assert!(cost.contains("about 2.0 ms") && cost.contains("synchronous_mode_strict is dormant"), "{cost}");
    dormant.members[2].data.tags = MemberTags(object(&json!({"nosync": true})));
    let settings = changes(&survey(&dormant));
    assert!(!with(&dormant, &settings).global().0.synchronous_mode_strict);
}

#[test]
fn a_step_is_skipped_with_those_that_rely_on_it() {
    let synchronous = &[Quorum, Strict, CrashRecovery][..];
    let cases: [(&[Protection], &str, Change<Survey<'_>>); 13] = [
        (synchronous, "b lags by 100 MB", |it| {
            it.members[1].status.as_mut().unwrap().xlog.as_mut().unwrap().replayed_location =
                Some(crate::types::Lsn(0));
        }),
        (synchronous, "c lags: it has not confirmed", |it| it.receipts.as_mut().unwrap().confirmed.truncate(1)),
        (&[], "", |it| {
            let server = &mut checkup(it, 1).server;
            server.protections.as_mut().unwrap().local.insert("tcp_keepalives_idle".into());
            server.settings.insert("tcp_keepalives_idle".into(), "3".into());
        }),
        (synchronous, "c has paused", |it| {
            it.members[2].status.as_mut().unwrap().xlog.as_mut().unwrap().paused = Some(true)
        }),
        (synchronous, "c has a synchronous_standby_names of your own", |it| {
            checkup(it, 2).server.settings.insert("synchronous_standby_names".into(), "barman".into());
        }),
        (&[Failsafe, ShortLease], "a does not admit the requests of c: status code 403", |it| {
            probe(it, "c").failsafe_error = Some("status code 403".into());
        }),
        (&[Failsafe, Rewind, ShortLease], "b has not tested", |it| {
            drop(it.probes.insert("b".into(), Err("401".into())))
        }),
        (&[Rewind], "a cannot log in to b", |it| probe(it, "a").rewind_error = Some("no entry".into())),
        (&[Rewind], "b has neither", |it| drop(checkup(it, 1).server.settings.shift_remove("wal_log_hints"))),
        (&[Rewind], "the configuration file of b overrides use_pg_rewind", |it| {
            checkup(it, 1).server.protections.as_mut().unwrap().local.insert("use_pg_rewind".into());
        }),
        (&[Keepalives], "ALTER SYSTEM on c overrides tcp_keepalives_idle", |it| {
            let altered = [("tcp_keepalives_idle".to_owned(), 1)].into();
            checkup(it, 2).server.host = Some(HostCheckup { altered, ..HostCheckup::default() });
        }),
        (&[ShortLease], "the DCS is slow", |it| checkup(it, 1).store_slowest_seconds = Some(2.5)),
        (&[], "", |it| checkup(it, 1).store_slowest_seconds = Some(1.5)),
    ];
    let migrated = cluster(&json!({}));
    for (steps, reason, change) in cases {
        let mut survey = survey(&migrated);
        change(&mut survey);
        let found = skipped(&survey);
        assert!(found.0 == steps && found.1.starts_with(reason), "{reason}: {found:?}");
    }
    let cases: [(&[Protection], &str, Value, Change<Cluster>); 6] = [
        (synchronous, "this is a standby cluster", json!({"standby_cluster": {"host": "x"}}), |_| ()),
        (synchronous, "c replays with a delay", json!({}), |it| it.members[2].data.delayed = Some(true)),
        (&[Strict], "only 3 of the members", json!({"synchronous_node_count": 2}), |_| ()),
        (&[Strict], "standbys do not confirm", json!({"synchronous_mode": true}), |it| it.sync.sync_standby.clear()),
        (&[ShortLease], "b has no guard", json!({}), |it| it.members[1].data.guard = None),
        (&[ShortLease], "no failsafe round", json!({"failsafe_mode": true}), |it| it.failsafe = None),
    ];
    for (steps, reason, dynamic, change) in cases {
        let mut cluster = cluster(&dynamic);
        change(&mut cluster);
        let found = skipped(&survey(&cluster));
        assert!(found.0 == steps && found.1.starts_with(reason), "{reason}: {found:?}");
    }
    let alone = plan(&survey(&migrated), &[Strict, ShortLease]).unwrap();
    assert!(alone.iter().all(|(_, verdict)| !matches!(verdict, Verdict::Change(_))), "{alone:?}");
}

#[test]
fn only_a_healthy_cluster_of_this_agent_is_changed() {
    let cases: [(&str, Change<Cluster>); 5] = [
        ("b runs Python Patroni", |it| it.members[1].data.reserves_timelines = None),
        ("c is down, or does not stream", |it| it.members[2].data.replication_state = None),
        ("d is down", |it| it.status = Status { retain_slots: Some(vec!["d".into()]), ..Status::default() }),
        ("the cluster has no leader", |it| it.leader = None),
        ("the cluster is in maintenance mode", |it| *it = with(it, &[("pause".into(), true.into())])),
    ];
    for (reason, change) in cases {
        let mut cluster = cluster(&json!({}));
        change(&mut cluster);
        let found = plan(&survey(&cluster), &defaults()).unwrap_err();
        assert!(found[0].starts_with(reason), "{found:?}");
    }
}

#[test]
fn a_failed_step_is_undone_unless_a_failover_may_rely_on_it() {
    let cluster = cluster(&json!({"synchronous_mode": "quorum", STRICT: true}));
    let mut survey = survey(&cluster);
    let unused = effect(StrictFailover, &survey);
    assert_eq!(unused, Effect::Pending("a does not use the setting".into()));
    assert!(may_undo(StrictFailover, &unused, "a", &survey));
    survey.members[1].status = Err("refused".into());
    let pending = effect(Strict, &survey);
    assert!(matches!(pending, Effect::Pending(_)) && !may_undo(Strict, &pending, "a", &survey));
    survey.receipts.as_mut().unwrap().commits_hang = true;
    let hang = effect(Strict, &survey);
    assert!(hang == Effect::CommitsHang && may_undo(Strict, &hang, "a", &survey));
    assert!(!may_undo(Strict, &hang, "c", &survey) && !may_undo(Rewind, &hang, "a", &survey));
}

#[test]
fn a_setting_alone_guarantees_nothing() {
    let cluster = cluster(&json!({"synchronous_mode": "quorum", STRICT: true, "keep_logical_slots": true}));
    let cases: [(&str, Change<Survey<'_>>); 4] = [
        ("A lost primary would not be replaced now", |_| ()),
        ("No standby is known to confirm", |it| it.receipts.as_mut().unwrap().commits_hang = true),
        ("EXCEPT for the commits of database app", |it| {
            checkup(it, 0).server.service.asynchronous_defaults = vec!["database app".into()];
        }),
        ("can still lose the logical slot s, of which b has no copy", |it| {
            let slot = crate::reports::SlotUse { name: "s".into(), kind: "logical".into(), ..Default::default() };
            checkup(it, 0).server.slots = vec![slot];
        }),
    ];
    for (expected, change) in cases {
        let mut survey = survey(&cluster);
        change(&mut survey);
        assert!(guarantees(&survey).contains(expected), "{}", guarantees(&survey));
    }
}
