//! The journal and its replay.

use super::*;
use crate::actors::coordinator::me::me;
use crate::actors::journal::Journal;
use crate::actors::rest::snapshot_publisher::SnapshotPublisher;
use crate::cluster::Cluster;
use crate::ha::{Decision, Level, LogLine, Memory, Outcome, WatchdogReport};
use crate::test_settings::settings;
use crate::types::{Mono, Wall};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

fn view(cycle: u64) -> View {
    let settings = Arc::new(settings(|_| ()));
    let now = Mono(Duration::from_secs(1000 + cycle * 10));
    let (_publisher, snapshots) = SnapshotPublisher::new(settings.clone(), now, Arc::new(|| (0, 0)));
    let server = snapshots.borrow().server.clone();
    View {
        cycle,
        now,
        wall: Wall::UNIX_EPOCH,
        me: me(&settings, &serde_json::Map::new()),
        global: settings.global.clone(),
        cluster: Ok(Arc::new(Cluster::default())),
        server,
        status: None,
        watchdog: WatchdogReport::default(),
        requests: Vec::new(),
        stopping: false,
        caller: None,
        host: None,
        memory: Memory::default(),
        done: Vec::new(),
    }
}

fn decide(view: &View) -> Round {
    match view.done.len() {
        0 => Round::Need { commands: vec![Command::AcquireLeader, Command::CancelJob], log: Vec::new() },
        _ => Round::Done(Box::new(CycleResult {
            rule: Decision::StoreSilent,
            sentence: format!("{:?}", view.done[0].1),
            log: Vec::new(),
            memory: view.memory.clone(),
            commands: vec![Command::WatchdogDisable],
            events: Vec::new(),
            responses: Vec::new(),
            wake_in: None,
            exit: None,
            refused: None,
        })),
    }
}

pub(in crate::actors) fn record(cycle: u64, outcome: Outcome) -> Record {
    let mut view = view(cycle);
    view.done = vec![(Command::AcquireLeader, outcome), (Command::CancelJob, Outcome::Ok)];
    let Round::Done(finish) = decide(&view) else { unreachable!() };
    Record { view, rounds: vec![2], finish: *finish }
}

fn numbers(journal: &Journal) -> Vec<u64> {
    let quiet = journal.latest.iter().filter(|_| journal.latest_is_quiet).map(|record| record.view.cycle);
    journal.decisions.iter().map(|(cycle, _)| *cycle).chain(quiet).collect()
}

#[test]
fn quiet_cycles_are_kept_only_before_an_event_and_at_the_end() {
    let mut journal = Journal::in_memory();
    for cycle in 1..=5 {
        journal.record(record(cycle, Outcome::Ok));
    }
    assert_eq!(numbers(&journal), [1, 5]);
    journal.record(record(6, Outcome::Conflict));
    journal.record(record(7, Outcome::Conflict));
    assert_eq!(numbers(&journal), [1, 5, 6, 7]);
}

#[test]
fn what_a_leader_reports_in_each_cycle_is_no_event() {
    let mut journal = Journal::in_memory();
    let cycle = |number, text: &str| {
        let mut record = record(number, Outcome::Ok);
        record.finish.log.push(LogLine { level: Level::Info, text: text.to_owned() });
        record
    };
    for number in 1..=5 {
        journal.record(cycle(number, "Lock owner: a; I am a"));
    }
    assert_eq!(numbers(&journal), [1, 5]);
    journal.record(cycle(6, "something else"));
    assert_eq!(numbers(&journal), [1, 5, 6]);
}

#[test]
fn the_decisions_in_memory_are_bounded() {
    let mut journal = Journal::in_memory();
    for cycle in 1..=2000 {
        journal.record(record(cycle, Outcome::Failed(format!("{cycle}"))));
    }
    assert_eq!(numbers(&journal).len(), 100);
    assert_eq!(numbers(&journal).last(), Some(&2000));
}

#[test]
fn a_recorded_cycle_is_decided_in_the_same_way_again() {
    let lines = [record(1, Outcome::Ok), record(2, Outcome::Conflict)].map(|it| serde_json::to_string(&it).unwrap());
    let text = lines.join("\n") + "\nno cycle\n";
    let mut out = Vec::new();
    let sum = replay(text.as_bytes(), None, decide, &mut out).unwrap();
    assert_eq!(sum, Replayed { cycles: 2, different: 0, unreadable: 1 });
    let out = String::from_utf8(out).unwrap();
    assert!(out.contains("cycle 2 at 1970-01-01T00:00:00Z: same: StoreSilent: Conflict"), "{out}");
    let one = replay(text.as_bytes(), Some(2), decide, &mut Vec::new()).unwrap();
    assert_eq!(one.cycles, 1);
}

/// A demotion, a promotion and a standby's check of its timeline, as commit 1f35100 recorded them.
#[test]
fn a_journal_of_format_1_is_read() {
    let mut out = Vec::new();
    let sum = replay(include_str!("format-1.jsonl").as_bytes(), None, crate::ha::decide, &mut out).unwrap();
    assert_eq!((sum.cycles, sum.unreadable), (3, 0), "{}", String::from_utf8_lossy(&out));
    let finish = parse(include_str!("format-1.jsonl").lines().next().unwrap()).unwrap().finish;
    assert!(!format!("{finish:?}").contains("4.1.5"), "the version would count as a difference");
}

#[test]
fn a_cycle_of_0_5_0_that_released_the_lock_early_is_read() {
    let (line, mut out) = (include_str!("early-release.jsonl"), Vec::new());
    let sum = replay(line.as_bytes(), None, crate::ha::decide, &mut out).unwrap();
    assert!(line.contains("writes_ended"));
    assert_eq!((sum.cycles, sum.unreadable), (1, 0), "{}", String::from_utf8_lossy(&out));
}

#[test]
fn positions_that_stand_still_are_read_from_format_1() {
    use serde_json::{from_value, json};
    let since = Mono(Duration::from_secs(5));
    let mut stored = json!(Memory::default());
    stored["promotion_replay"] = json!([7, since]);
    stored["wal_stall"] = json!({"lsn": 7, "since": since, "waiting_since": null, "forced": true, "is_overdue": false});
    let memory = from_value::<Memory>(stored).unwrap();
    let catch_up = from_value::<crate::ha::memory::CatchUp>(json!({"goal": 9, "position": 7, "moved_at": since}));
    for (read, positions) in [(format!("{memory:?}"), 2), (format!("{:?}", catch_up.unwrap()), 1)] {
        assert_eq!(read.matches(&format!("{:?}", crate::types::Lsn(7))).count(), positions, "{read}");
        assert_eq!(read.matches(&format!("{since:?}")).count(), positions, "{read}");
    }
}

#[test]
fn other_rules_are_noticed_in_rounds_and_at_the_end() {
    fn other_command(view: &View) -> Round {
        if view.done.is_empty() {
            return Round::Need { commands: vec![Command::RenewLeader, Command::CancelJob], log: Vec::new() };
        }
        decide(view)
    }
    fn other_end(view: &View) -> Round {
        match decide(view) {
            Round::Done(mut finish) => {
                finish.wake_in = Some(Duration::from_secs(1));
                Round::Done(finish)
            }
            need => need,
        }
    }
    let text = serde_json::to_string(&record(1, Outcome::Ok)).unwrap();
    for (rules, place) in [(other_command as fn(&View) -> Round, "round 1"), (other_end, "end")] {
        let mut out = Vec::new();
        assert_eq!(replay(text.as_bytes(), None, rules, &mut out).unwrap().different, 1);
        assert!(String::from_utf8(out).unwrap().contains(place));
    }
}

#[test]
fn a_journal_in_a_directory_is_written_there() {
    let directory = tempfile::tempdir().unwrap();
    let mut journal = Journal::in_directory(directory.path()).unwrap();
    let mut cycle = record(1, Outcome::Ok);
    let dynamic = serde_json::json!({"postgresql": {"recovery_conf": {"restore_command": "fetch sesame"},
        "pg_hba": ["host all all all ldap ldapbindpasswd=sesame"], "callbacks": {"on_start": "notify sesame"}}});
    cycle.view.me.dynamic_config = Arc::new(dynamic.as_object().unwrap().clone());
    journal.record(cycle);
    drop(journal);
    let file = directory.path().join("patroni.journal");
    let text = loop {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        if text.ends_with('\n') {
            break text;
        }
        std::thread::yield_now();
    };
    let replayed = replay(text.as_bytes(), None, decide, &mut Vec::new()).unwrap();
    assert_eq!((replayed.cycles, replayed.different), (1, 0));
    assert!(text.contains("ldapbindpasswd") && !text.contains("sesame"), "{text}");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_removed_host_is_distinguished_from_one_without_the_dcs() {
    let settings = Arc::new(settings(|it| it.restapi.ui = false));
    let (_publisher, snapshots) = SnapshotPublisher::new(settings, Mono::default(), Arc::new(|| (0, 0)));
    let dir = tempfile::tempdir().unwrap();
    actix::System::new().block_on(async {
        let recorder =
            crate::actors::journal::Recorder::open(Some(dir.path()), snapshots, crate::types::Wall::UNIX_EPOCH);
        for is_revoked in [false, true] {
            let mut record = record(1, Outcome::Ok);
            record.view.cluster = Err(crate::ha::StoreFailure { reason: String::new(), is_revoked });
            recorder.cycle(None, &record);
            assert_eq!((recorder.latest().store_failed, recorder.latest().is_removed), (true, is_revoked));
        }
    });
}
