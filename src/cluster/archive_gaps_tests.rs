use super::*;
use crate::cluster::{HistoryLine, Leader, MemberData, Revision, Status};
use crate::types::Lsn;

const SIZE: u64 = 16 << 20;
const PROMOTED: &str = "no recovery target specified";
const RESTORED: &str = "before 2030-01-31";

fn file(timeline: u32, number: u64) -> WalFile {
    WalFile { timeline: Timeline(timeline), number }
}

fn range(timeline: u32, start: u64, end: u64) -> WalRange {
    WalRange { timeline: Timeline(timeline), start, end }
}

fn record(next: WalFile, gaps: &[WalRange]) -> ArchiveRecord {
    let gaps = gaps.iter().map(|&files| ArchiveGap { files, since: Wall::UNIX_EPOCH, is_superseded: false }).collect();
    ArchiveRecord { system_id: "7".to_owned(), segment_size: SIZE, first: file(1, 3), next, fork: None, gaps }
}

fn history(switches: &[(u32, u64)], reason: &str) -> History {
    let line = |&(timeline, segment): &(u32, u64)| HistoryLine {
        timeline: Timeline(timeline),
        lsn: Lsn(segment * SIZE + 160),
        reason: reason.to_owned(),
        timestamp: None,
        new_leader: None,
    };
    History { lines: switches.iter().map(line).collect() }
}

fn primary<'a>(history: &'a History, wal: &'a LocalWal) -> Primary<'a> {
    let (current, now) = (file(5, 300), Wall::UNIX_EPOCH);
    Primary { system_id: "7", segment_size: SIZE, current, history, wal, archived: &[], now }
}

fn gaps(record: &ArchiveRecord) -> Vec<WalRange> {
    record.gaps.iter().map(|gap| gap.files).collect()
}

fn standby(segment: u64) -> NodeStatus {
    let (replay_lsn, control_timeline) = (Some(Lsn(segment * SIZE)), Some(Timeline(1)));
    NodeStatus { in_recovery: true, replay_lsn, control_timeline, ..NodeStatus::default() }
}

#[test]
fn a_new_primary_inherits_only_what_its_history_needs() {
    let second = || ArchiveRecord { fork: Some(file(1, 9)), ..record(file(2, 12), &[range(1, 5, 9)]) };
    for (before, switches, reason, expected) in [
        (record(file(1, 5), &[]), vec![(1, 9)], PROMOTED, vec![range(1, 5, 9)]),
        (record(file(1, 9), &[]), vec![(1, 9)], PROMOTED, vec![]),
        (record(file(1, 9), &[]), vec![(1, 9), (3, 11)], PROMOTED, vec![range(3, 0, 1), range(3, 9, 11)]),
        (second(), vec![(1, 9), (2, 14)], PROMOTED, vec![range(1, 5, 9), range(2, 12, 14)]),
        (second(), vec![(1, 11)], PROMOTED, vec![range(1, 5, 9), range(1, 9, 11)]),
        (second(), vec![(1, 4)], RESTORED, vec![]),
        (record(file(1, 20), &[]), vec![(1, 9)], RESTORED, vec![]),
        (ArchiveRecord { gaps: vec![], ..second() }, vec![(1, 20)], RESTORED, vec![]),
        (ArchiveRecord { system_id: "8".to_owned(), ..second() }, vec![(1, 9)], PROMOTED, vec![]),
        (ArchiveRecord::default(), vec![(1, 9)], PROMOTED, vec![]),
    ] {
        let after = primary(&history(&switches, reason), &LocalWal::default()).record(Some(&before));
        assert_eq!(gaps(&after), expected, "{before:?} {switches:?}");
    }
}

#[test]
fn gaps_shrink_and_a_later_backup_supersedes_them() {
    let (history, before) = (history(&[(1, 200)], PROMOTED), record(file(5, 200), &[range(1, 5, 200)]));
    let mut wal =
        LocalWal { ready: [file(1, 6), file(5, 201)].into(), backup: Some(file(1, 4)), ..LocalWal::default() };
    let after = Primary { archived: &[range(1, 6, 199)], ..primary(&history, &wal) }.record(Some(&before));
    assert_eq!((after.next, gaps(&after)), (file(5, 201), vec![range(1, 5, 6), range(1, 199, 200)]));
    assert!(!after.gaps[0].is_superseded);
    let even: Vec<_> = (3..100).map(|n| range(1, 2 * n, 2 * n + 1)).collect();
    let scattered = Primary { archived: &even, ..primary(&history, &wal) }.record(Some(&before));
    assert!(scattered.gaps.len() == MAX_RANGES && (2..100).all(|n| scattered.is_in_gap(file(1, 2 * n + 1))));
    let now = Wall::UNIX_EPOCH + SUPERSEDED_LIFETIME;
    assert_eq!(Primary { now, ..primary(&history, &wal) }.record(Some(&after)), after);
    wal.backup = Some(file(5, 250));
    assert!(primary(&history, &wal).record(Some(&after)).gaps[0].is_superseded);
    assert!(Primary { now, ..primary(&history, &wal) }.record(Some(&after)).gaps.is_empty());
}

#[test]
fn each_file_goes_to_one_member() {
    let member = |name: &str, has| {
        let archive = Some(Box::new(ArchiveOffer { has: vec![has], ..ArchiveOffer::default() }));
        let data = MemberData { archive, ..MemberData::default() };
        Member { name: name.into(), revision: Revision(1), own_session: false, data }
    };
    let mut cluster = Cluster {
        initialize: Some("7".to_owned()),
        leader: Some(Leader { name: "b".into(), own_session: false, revision: Revision(1) }),
        status: Status { archive: Some(Box::new(record(file(2, 9), &[range(1, 4, 9)]))), ..Status::default() },
        members: vec![member("a", range(1, 5, 9)), member("b", range(1, 7, 9)), member("c", range(1, 5, 9))],
        ..Cluster::default()
    };
    let of = |cluster: &Cluster, name: &str| duties(cluster, name, &[], Wall::UNIX_EPOCH);
    assert_eq!(of(&cluster, "a"), Duties { archive: vec![range(1, 5, 7)], look_up: vec![] });
    assert_eq!(of(&cluster, "b"), Duties { archive: vec![range(1, 7, 9)], look_up: vec![range(1, 4, 5)] });
    assert_eq!(of(&cluster, "c"), Duties::default());
    let failing = cluster.members[0].data.archive.as_mut().unwrap();
    (failing.is_failing, failing.archived) = (true, vec![range(1, 5, 6)]);
    assert_eq!(of(&cluster, "c").archive, [range(1, 6, 7)]);
    cluster.members[0].data.state = Some(PgState::Stopping);
    assert_eq!(of(&cluster, "b"), Duties::default());
}

#[test]
fn only_replayed_files_of_the_history_are_offered() {
    let cluster = Cluster { history: Some(history(&[(1, 9)], PROMOTED).into()), ..Cluster::default() };
    assert_eq!(reached(&cluster, "a", &standby(10), SIZE), None);
    let wal = LocalWal { files: range(1, 2, 12).files().collect(), ..LocalWal::default() };
    let at = reached(&cluster, "a", &standby(7), SIZE).unwrap();
    assert_eq!(available(&record(file(2, 9), &[range(1, 4, 9)]), &wal, at), [range(1, 4, 7)]);
}

#[test]
fn the_marks_of_a_former_primary() {
    let ready = [file(1, 2), file(1, 4), file(1, 5), file(2, 10)].into();
    let wal = LocalWal { ready, done: [file(2, 9), file(2, 11)].into(), ..LocalWal::default() };
    assert_eq!(stale_marks(&record(file(2, 10), &[range(1, 5, 9)]), &wal), [file(1, 4)]);
    assert_eq!([1, 2].map(|it| wal.archived_as_primary(Timeline(it))), [None, Some(range(2, 0, 10))]);
}

#[test]
fn retention_follows_the_backlog_up_to_a_share_of_the_disk() {
    let wal = |free_bytes| LocalWal { files: range(1, 10, 74).files().collect(), free_bytes, ..LocalWal::default() };
    assert_eq!(wanted_retention(&record(file(1, 50), &[]), &wal(0), &standby(73)), 1 << 30);
    assert_eq!(wanted_retention(&record(file(2, 73), &[range(1, 4, 9)]), &wal(0), &standby(73)), 0);
    let limit = |wal| retention_limit(&record(file(2, 73), &[range(1, 10, 42)]), &wal, &standby(73), 1 << 30);
    assert_eq!([0, 5 << 30, 1 << 40].map(|free| limit(wal(free))), [0, 1 << 30, 16 << 30]);
    let of_former_primary = |free| limit(LocalWal { ready: range(1, 10, 42).files().collect(), ..wal(free) }) >> 20;
    assert_eq!([0, 5 << 30, 40 << 30].map(of_former_primary), [512, 512 + 4096, 512 + 16384]);
}

#[test]
fn a_record_that_the_leader_does_not_maintain_is_ignored() {
    let with = |record| Status { optime: Some(Lsn(5)), archive: Some(Box::new(record)), ..Status::default() };
    let status = with(record(file(2, 9), &[range(1, 4, 9)]));
    assert_eq!(Status::parse(status.to_json().as_bytes()), status);
    assert_eq!(Status::parse(status.to_json().replacen(":5", ":6", 1).as_bytes()).archive, None);
    assert_eq!(with(ArchiveRecord::default()).over(&status).to_json(), r#"{"optime":5}"#);
}
