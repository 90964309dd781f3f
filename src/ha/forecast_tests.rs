use super::*;
use crate::cluster::{History, Leader, MemberTags, Revision, Status, SyncState};
use crate::ha::testing::member;
use crate::types::Timeline;
use serde_json::json;

fn peer(name: &str, position: u64) -> PeerStatus {
    PeerStatus {
        reachable: true,
        in_recovery: Some(true),
        position: Lsn(position),
        replayed: Lsn(position),
        timeline: Some(Timeline(3)),
        ..PeerStatus::unreachable(name)
    }
}

fn tagged(peer: PeerStatus, tags: serde_json::Value) -> PeerStatus {
    PeerStatus { tags: MemberTags(tags.as_object().cloned().unwrap_or_default()), ..peer }
}

/// Leader `a` on timeline 3 at 5000, members `b`, `c`, `d`.
fn cluster() -> Cluster {
    Cluster {
        leader: Some(Leader { name: "a".into(), own_session: false, revision: Revision(1) }),
        status: Status { optime: Some(Lsn(5000)), ..Status::default() },
        members: ["a", "b", "c", "d"].map(|name| member(name, 0)).into(),
        history: History::parse(br#"[[1,100,"x"],[2,200,"x"]]"#).map(Into::into),
        ..Cluster::default()
    }
}

fn global() -> DynamicConfig {
    DynamicConfig { maximum_lag_on_failover: 1000, ..DynamicConfig::default() }
}

fn obstacles(succession: &Succession) -> Vec<Option<Obstacle>> {
    succession.candidates.iter().map(|c| c.obstacle).collect()
}

#[test]
fn each_obstacle_is_named_and_the_furthest_wins() {
    let peers = [peer("b", 4800), peer("c", 4900), tagged(peer("d", 5000), json!({"nofailover": true}))];
    let found = succession(&cluster(), &global(), Some(Lsn(5100)), &peers);
    assert_eq!(obstacles(&found), [None, None, Some(Obstacle::NoFailover)]);
    assert_eq!((found.next.as_deref(), found.missing, found.standstill), (Some("c"), Some(200), None));
    assert!(!found.commits_are_safe);

    let dog = PeerStatus { watchdog_failed: true, ..peer("b", 5000) };
    let old = PeerStatus { timeline: Some(Timeline(2)), ..peer("d", 5000) };
    let found = succession(&cluster(), &global(), None, &[dog, peer("c", 3999), old]);
    let lag = Obstacle::Lagging { behind: 1001, allowed: 1000 };
    assert_eq!(obstacles(&found), [Some(Obstacle::NoWatchdog), Some(lag), Some(Obstacle::Diverged)]);
    assert_eq!((found.next, found.missing, found.standstill), (None, None, Some(Standstill::NobodyFit)));
    let unreachable = succession(&cluster(), &global(), None, &[peer("c", 5000)]);
    assert_eq!(obstacles(&unreachable), [Some(Obstacle::NotReachable), None, Some(Obstacle::NotReachable)]);
    let stopped = PeerStatus { answered: true, ..PeerStatus::unreachable("d") };
    let reported_apart = succession(&cluster(), &global(), None, &[peer("c", 5000), stopped]);
    assert_eq!(obstacles(&reported_apart), [Some(Obstacle::NotReachable), None, Some(Obstacle::NoServer)]);
}

#[test]
fn priority_breaks_a_tie() {
    let preferred = tagged(peer("b", 5000), json!({"failover_priority": 5}));
    let found = succession(&cluster(), &global(), None, &[preferred, peer("c", 5000), peer("d", 5000)]);
    assert_eq!((found.next.as_deref(), found.missing), (Some("b"), Some(0)));
}

#[test]
fn no_failover_when_paused_or_alone() {
    let paused = DynamicConfig { pause: true, ..global() };
    let found = succession(&cluster(), &paused, None, &[peer("b", 5000)]);
    assert_eq!((found.standstill, found.next.as_deref()), (Some(Standstill::Paused), Some("b")));
    let mut alone = cluster();
    alone.members.truncate(1);
    assert_eq!(succession(&alone, &global(), None, &[]).standstill, Some(Standstill::Alone));
}

#[test]
fn in_synchronous_modes_the_sync_key_decides() {
    let sync = |standbys: &[&str], quorum| SyncState {
        leader: Some("a".to_owned()),
        sync_standby: standbys.iter().map(|s| (*s).to_owned()).collect(),
        quorum,
        revision: Some(Revision(1)),
    };
    let on = DynamicConfig { synchronous_mode: SynchronousMode::On, ..global() };
    let key = |state| Cluster { sync: state, ..cluster() };
    let peers = [peer("b", 4000), peer("c", 5000), peer("d", 5000)];
    let found = succession(&key(sync(&["b"], 0)), &on, None, &peers);
    assert_eq!(obstacles(&found), [None, Some(Obstacle::NotSynchronous), Some(Obstacle::NotSynchronous)]);
    assert_eq!((found.next.as_deref(), found.commits_are_safe, found.missing), (Some("b"), true, Some(1000)));
    let nobody = succession(&key(sync(&[], 0)), &on, None, &peers);
    assert_eq!((nobody.standstill, nobody.commits_are_safe), (Some(Standstill::NobodyFit), false));
    let off = succession(&key(sync(&["b"], 0)), &global(), None, &peers);
    assert_eq!(off.tied, ["c", "d"], "a leftover key has no effect");

    let quorum = DynamicConfig { synchronous_mode: SynchronousMode::Quorum, ..global() };
    let two_of_three = key(sync(&["b", "c", "d"], 1));
    let found = succession(&two_of_three, &quorum, None, &[peer("b", 5000)]);
    assert_eq!(found.standstill, Some(Standstill::NoQuorum { votes: 1, quorum: 1 }));
    assert_eq!((found.next, found.commits_are_safe), (None, false));
    let voter = tagged(peer("c", 4000), json!({"nofailover": true}));
    let found = succession(&two_of_three, &quorum, None, &[peer("b", 5000), voter]);
    assert_eq!((found.standstill, found.next.as_deref(), found.commits_are_safe), (None, Some("b"), true));
}

#[test]
fn a_tie_is_named_and_a_delayed_standby_is_no_part_of_it() {
    let delayed = PeerStatus { replayed: Lsn(4000), ..peer("b", 5000) };
    let found = succession(&cluster(), &global(), None, &[delayed, peer("c", 5000), peer("d", 5000)]);
    assert_eq!((found.next.as_deref(), found.tied), (Some("c"), vec!["c".to_owned(), "d".to_owned()]));
}

#[test]
fn check_timeline_refuses_an_ancestor_and_an_unknown_timeline() {
    let near = Cluster { status: Status { optime: Some(Lsn(200)), ..Status::default() }, ..cluster() };
    let strict = DynamicConfig { check_timeline: true, ..global() };
    for timeline in [Some(Timeline(2)), None] {
        let peers = [PeerStatus { timeline, ..peer("b", 200) }];
        assert_eq!(obstacles(&succession(&near, &global(), None, &peers))[0], None);
        let old = Obstacle::OldTimeline { own: timeline.unwrap_or_default(), cluster: Timeline(3) };
        assert_eq!(obstacles(&succession(&near, &strict, None, &peers))[0], Some(old));
    }
}

#[test]
fn no_loss_is_computed_from_a_position_on_another_history() {
    let promoted_by_hand = PeerStatus { timeline: Some(Timeline(4)), ..peer("b", 9000) };
    let found = succession(&cluster(), &global(), Some(Lsn(5100)), &[promoted_by_hand]);
    assert_eq!((found.next.as_deref(), found.missing), (Some("b"), None));
}

#[test]
fn the_leader_s_host_can_hold_the_majority_of_the_embedded_store() {
    let view = super::super::testing::view().member("b", 1000).leader("a");
    let cluster = view.member_with("a", |a| a.data.raft_address = Some("a:1".to_owned())).cluster.unwrap();
    let lost = Some(Standstill::DcsLosesMajority { left: 1, total: 3 });
    for (up, expected) in [(&["a:1", "b:1", "w:1"][..], None), (&["a:1", "b:1"], lost), (&["b:1", "w:1"], None)] {
        let voters = ["a:1", "b:1", "w:1"].map(|address| (address.to_owned(), up.contains(&address)));
        let found = succession(&cluster, &DynamicConfig::default(), None, &[super::super::testing::peer("b", 1000)]);
        assert_eq!(found.with_voters(&cluster, &voters).standstill, expected, "{up:?}");
    }
}
