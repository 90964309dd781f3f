use super::*;
use crate::cluster::HistoryLine;

const SYSTEM: &str = "7000000000000000001";

/// Timelines 2, 4 and 5 are the cluster's. 3 and 6 were abandoned, and 7 is reserved.
fn cluster() -> Cluster {
    let line = |(timeline, lsn)| HistoryLine {
        timeline: Timeline(timeline),
        lsn: Lsn(lsn),
        reason: String::new(),
        timestamp: None,
        new_leader: None,
    };
    let current = PublishedTimeline {
        timeline: Timeline(5),
        leader: "a".to_owned(),
        parent: Some((Timeline(4), Lsn(400))),
        replaces: None,
        highest: Timeline(6),
        starts: [4, 5].map(|number| TimelineStart { timeline: Timeline(number), crc: number }).to_vec(),
    };
    Cluster {
        initialize: Some(SYSTEM.to_owned()),
        history: Some(History { lines: [(2, 200), (4, 400)].map(line).to_vec() }.into()),
        timeline_state: TimelineState {
            system_id: SYSTEM.to_owned(),
            reserved: Timeline(7),
            reserved_by: Some("b".to_owned()),
            reserved_at: Some(Lsn(800)),
            current: Some(current),
            ..TimelineState::default()
        },
        ..Cluster::default()
    }
}

fn end(timeline: u32, crc: Option<u32>, received: u64, replayed: u64) -> WalEnd {
    let timeline = Timeline(timeline);
    let start = crc.map(|crc| TimelineStart { timeline, crc });
    WalEnd { timeline: Some(timeline), start, received: Lsn(received), replayed: Lsn(replayed) }
}

#[test]
fn a_server_is_located_by_timeline_identity_and_switch_point() {
    let published = |lsn| Some((Branch::Published, Lsn(lsn)));
    for (case, end, expected) in [
        ("current", end(5, Some(5), 900, 800), published(900)),
        ("current, no identity", end(5, None, 900, 900), published(900)),
        ("twin", end(5, Some(1), 900, 900), None),
        ("ancestor", end(4, Some(4), 400, 400), published(400)),
        ("twin of an ancestor", end(4, Some(1), 300, 300), None),
        ("past the switch point", end(4, Some(4), 401, 401), None),
        ("part of a record past it", end(4, Some(4), 450, 400), published(400)),
        ("before the oldest line", end(1, None, 100, 100), published(100)),
        ("past the oldest line", end(1, None, 201, 201), None),
        ("skipped", end(3, None, 250, 250), None),
        ("abandoned", end(6, None, 900, 900), None),
        ("not published yet", end(7, Some(9), 10, 10), Some((Branch::Reserved(Some(9)), Lsn(10)))),
        ("not reserved", end(8, None, 10, 10), Some((Branch::Unproven(Timeline(8), None), Lsn(10)))),
        ("unknown", end(0, None, 10, 10), Some((Branch::Unknown, Lsn(10)))),
        ("stale number", WalEnd { timeline: Some(Timeline(4)), ..end(5, Some(5), 900, 900) }, published(900)),
    ] {
        assert_eq!(cluster().lineage().locate(end).map(|at| (at.branch, at.lsn)), expected, "{case}");
    }
}

#[test]
fn the_key_does_not_count_after_another_history_or_system_identifier() {
    let numbers = |cluster: &Cluster| {
        let lineage = cluster.lineage();
        [lineage.timeline(), lineage.highest(), lineage.reservation().unwrap_or_default().0].map(|timeline| timeline.0)
    };
    assert_eq!(numbers(&cluster()), [5, 6, 7]);
    let upgraded = Cluster { initialize: Some("7000000000000000002".to_owned()), history: None, ..cluster() };
    assert_eq!(numbers(&upgraded), [0, 1, 0]);
    let promoted_by_python =
        Cluster { history: History::parse(br#"[[4,400,""],[5,500,""]]"#).map(Into::into), ..cluster() };
    assert_eq!(numbers(&promoted_by_python), [6, 6, 7]);
    assert!(promoted_by_python.lineage().locate(end(6, None, 900, 900)).is_some());
}

#[test]
fn only_the_reserved_timeline_outranks_a_higher_lsn() {
    let at = |branch, lsn| WalPosition { branch, lsn: Lsn(lsn) };
    let new = |timeline, crc| Branch::Unproven(Timeline(timeline), crc);
    for (a, b, order, is_shared) in [
        (at(Branch::Published, 2), at(Branch::Published, 1), Ordering::Greater, true),
        (at(Branch::Published, 2), at(Branch::Reserved(None), 1), Ordering::Less, false),
        (at(Branch::Published, 2), at(new(2, None), 1), Ordering::Greater, false),
        (at(new(3, None), 1), at(new(2, None), 2), Ordering::Less, false),
        (at(new(2, Some(1)), 1), at(new(2, None), 1), Ordering::Equal, true),
        (at(new(2, Some(1)), 2), at(new(2, Some(2)), 1), Ordering::Greater, false),
        (at(Branch::Unknown, 2), at(new(2, None), 1), Ordering::Greater, true),
    ] {
        assert_eq!(
            (a.compare(b), b.compare(a), a.shares_history(b)),
            (order, order.reverse(), is_shared),
            "{a:?} {b:?}"
        );
    }
}

#[test]
fn a_timeline_with_the_reserved_number_must_begin_at_the_reserved_position() {
    let timeline = Timeline(7);
    for (fork, branch) in [(799, Branch::Unproven(timeline, Some(9))), (800, Branch::Reserved(Some(9)))] {
        let peer = PeerStatus {
            position: Lsn(900),
            timeline_start: Some(TimelineStart { timeline, crc: 9 }),
            switch_points: vec![(Timeline(4), Lsn(400)), (Timeline(5), Lsn(fork))],
            ..PeerStatus::unreachable("c")
        };
        assert_eq!(cluster().lineage().locate_member(&peer).map(|at| at.branch), Some(branch));
        assert_eq!(cluster().lineage().fork_point(&peer), Some(Lsn(fork)));
    }
}
