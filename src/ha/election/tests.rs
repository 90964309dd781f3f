//! All elections of three members over a small set of states.

use super::*;
use crate::cluster::{Confirmed, History, PublishedTimeline, Status, SyncState, TimelineStart, TimelineState};
use crate::ha::testing::{SYSTEM_ID, member, peer, secs, tags};
use crate::types::Timeline;
use serde_json::json;

const NAMES: [&str; 3] = ["a", "b", "c"];
const CONFIRMED: u64 = 150;
const OPTIME: u64 = 200;
const MAX_LAG: u64 = 80;

/// Timeline 2 began at 100 and is the cluster's.
#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Unreachable,
    Starting,
    AtSwitchPoint,
    PastSwitchPoint,
    Twin,
    At(u64),
    ReplayDelayed,
    HigherPriority,
    NoFailover,
    Unpublished,
    Primary,
    FormerPrimary,
}

const STATES: [State; 14] = [
    State::Unreachable,
    State::Starting,
    State::AtSwitchPoint,
    State::PastSwitchPoint,
    State::Twin,
    State::At(130),
    State::At(150),
    State::At(200),
    State::ReplayDelayed,
    State::HigherPriority,
    State::NoFailover,
    State::Unpublished,
    State::Primary,
    State::FormerPrimary,
];

impl State {
    fn response(self, name: &str) -> PeerStatus {
        let on = |timeline: u32, crc, lsn| {
            let timeline_start = (timeline > 1).then_some(TimelineStart { timeline: Timeline(timeline), crc });
            PeerStatus { timeline: Some(Timeline(timeline)), timeline_start, ..peer(name, lsn) }
        };
        let primary = |peer| PeerStatus { in_recovery: Some(false), position: Lsn(0), ..peer };
        match self {
            Self::Unreachable => PeerStatus::unreachable(name),
            Self::Starting => {
                PeerStatus { answered: true, newest_timeline: Some(Timeline(2)), ..PeerStatus::unreachable(name) }
            }
            Self::AtSwitchPoint => on(1, 0, 100),
            Self::PastSwitchPoint => on(1, 0, 300),
            Self::Twin => on(2, 99, 300),
            Self::At(lsn) => on(2, 7, lsn),
            Self::ReplayDelayed => PeerStatus { replayed: Lsn(110), ..on(2, 7, 200) },
            Self::HigherPriority => PeerStatus { tags: tags(json!({"failover_priority": 2})), ..on(2, 7, 200) },
            Self::NoFailover => PeerStatus { tags: tags(json!({"nofailover": true})), ..on(2, 7, 200) },
            Self::Unpublished => on(3, 8, 180),
            Self::Primary => primary(on(2, 7, 200)),
            Self::FormerPrimary => primary(on(1, 0, 300)),
        }
    }

    /// Timeline and LSN of a standby that has not diverged. Timeline 1 counts as 2, of which it is the ancestor.
    fn wal(self) -> Option<(u32, u64)> {
        match self {
            Self::AtSwitchPoint => Some((2, 100)),
            Self::At(lsn) => Some((2, lsn)),
            Self::ReplayDelayed | Self::HigherPriority | Self::NoFailover => Some((2, 200)),
            Self::Unpublished => Some((3, 180)),
            _ => None,
        }
    }

    fn is_primary(self) -> bool {
        matches!(self, Self::Primary | Self::FormerPrimary)
    }
}

/// `a` was the leader. With a key: its standbys and its quorum.
fn cluster(key: Option<(&[&str], u32)>) -> Cluster {
    let current = PublishedTimeline {
        timeline: Timeline(2),
        leader: "a".to_owned(),
        parent: Some((Timeline(1), Lsn(100))),
        replaces: None,
        highest: Timeline(2),
        starts: vec![TimelineStart { timeline: Timeline(2), crc: 7 }],
    };
    let sync = key.map(|(standbys, quorum)| SyncState {
        leader: Some("a".to_owned()),
        sync_standby: standbys.iter().map(|name| (*name).to_owned()).collect(),
        quorum,
        revision: None,
    });
    let confirmed = Some(Confirmed { timeline: Timeline(2), lsn: Lsn(CONFIRMED) });
    Cluster {
        initialize: Some(SYSTEM_ID.to_string()),
        members: NAMES.map(|name| member(name, 0)).into(),
        history: History::parse(br#"[[1,100,"x"]]"#).map(Into::into),
        timeline_state: TimelineState {
            system_id: SYSTEM_ID.to_string(),
            reserved: Timeline(2),
            current: Some(current),
            ..TimelineState::default()
        },
        status: Status { optime: Some(Lsn(OPTIME)), confirmed, ..Status::default() },
        sync: sync.unwrap_or_default(),
        ..Cluster::default()
    }
}

/// The conditions of docs/internals/rules.md for a standby, written without the election's code.
fn is_fit(states: [State; 3], at: usize, election: &Election<'_>) -> bool {
    let Some((timeline, lsn)) = states[at].wal().filter(|_| states[at] != State::NoFailover) else { return false };
    let (key, is_within_lag) = (&election.cluster.sync, lsn + MAX_LAG >= OPTIME);
    let has_confirmed = (timeline == 3 || lsn >= CONFIRMED) && (at != 0 || is_within_lag);
    let voters = (0..3).filter(|other| key.matches(NAMES[*other], true)).filter_map(|other| states[other].wal());
    let votes = voters.clone().filter(|theirs| theirs.0 == timeline && theirs.1 <= lsn).count();
    let is_writer = at == 0 && voters.clone().all(|theirs| theirs <= (timeline, lsn));
    match election.global.synchronous_mode {
        SynchronousMode::Off => is_within_lag,
        SynchronousMode::On => has_confirmed && key.matches(NAMES[at], true),
        SynchronousMode::Quorum => has_confirmed && (votes > key.quorum as usize || is_writer),
    }
}

fn check(states: [State; 3], election: &Election<'_>) {
    let result = election.by_present_positions();
    let case = || {
        format!("{states:?} {:?} {:?} {:?}: {result:#?}", election.cluster.sync, election.request, election.occasion)
    };
    let winners: Vec<usize> = (0..3).filter(|at| result.winners().iter().any(|name| name == NAMES[*at])).collect();

    // Each member puts its own response last.
    for shift in [1, 2] {
        let mut responses = election.responses.to_vec();
        responses.rotate_left(shift);
        let mut names = elect(&Election { responses: &responses, ..*election }).winners().to_vec();
        names.sort();
        assert_eq!(names, elect(election).winners(), "{}", case());
    }
    // Any other winner is a standby that can catch up.
    let complete = elect(election);
    for at in (0..3).filter(|at| complete.winners().iter().any(|name| name == NAMES[*at]) != winners.contains(at)) {
        let candidate = complete.candidate(NAMES[at]).unwrap();
        assert!(candidate.must_catch_up && candidate.source.is_some(), "{}", case());
        assert!(states[at].wal().is_some() && states[at] != State::NoFailover, "{}", case());
    }
    if states.iter().any(|state| state.is_primary()) {
        return assert!(winners.iter().all(|at| states[*at] == State::Primary), "{}", case());
    }
    let is_forced = election.request.is_some_and(|request| request.leader.is_none());
    if is_forced && !matches!(states[2], State::Unreachable | State::Starting | State::NoFailover) {
        return assert_eq!(winners, [2], "{}", case());
    }
    let fit: Vec<usize> = (0..3).filter(|at| is_fit(states, *at, election)).collect();
    assert!(winners.iter().all(|at| fit.contains(at)), "{}", case());
    let is_overdue = election.left_of(election.global.primary_start_timeout).is_none();
    let waits = matches!(result.choice, Choice::Wait { reason: WaitReason::Starting { .. }, .. });
    assert!(!waits || !is_overdue && states.contains(&State::Starting), "{}", case());
    assert!(fit.is_empty() || waits || !winners.is_empty(), "{}", case());
    if election.request.is_some_and(|request| request.candidate == Some("b")) && fit.contains(&1) {
        return assert_eq!(winners, [1], "{}", case());
    }
    // Apart from the former leader, no member wins against a better eligible one. So a tie is between equals.
    for (winner, other) in winners.iter().flat_map(|winner| fit.iter().map(move |other| (*winner, *other))) {
        let merit =
            |at: usize| (states[at].wal(), states[at] == State::HigherPriority, states[at] != State::ReplayDelayed);
        let is_given_up = is_overdue && election.mode() == SynchronousMode::Off && states[other] == State::Unpublished;
        assert!(other == 0 || is_given_up || merit(winner) >= merit(other), "{}", case());
    }
}

#[test]
fn the_best_fit_member_wins_whenever_there_is_one() {
    /// The synchronous standbys and the quorum.
    type SyncKey = (&'static [&'static str], u32);
    let keys: [(SynchronousMode, Option<SyncKey>); 5] = [
        (SynchronousMode::Off, None),
        (SynchronousMode::On, Some((&["b"], 0))),
        (SynchronousMode::On, Some((&["b", "c"], 0))),
        (SynchronousMode::Quorum, Some((&["b", "c"], 0))),
        (SynchronousMode::Quorum, Some((&["b", "c"], 1))),
    ];
    let switchover = Request { leader: Some("a"), candidate: Some("b"), site: None };
    let failover = Request { leader: None, candidate: Some("c"), site: None };
    for (synchronous_mode, key) in keys {
        let (mut cluster, global) = (
            cluster(key),
            DynamicConfig { synchronous_mode, maximum_lag_on_failover: MAX_LAG, ..DynamicConfig::default() },
        );
        for (request, elapsed) in [(None, 0), (None, 300), (Some(switchover), 0), (Some(failover), 0)] {
            let occasion = Occasion::Vacancy { former_leader: Some("a"), elapsed: secs(elapsed) };
            for number in 0..STATES.len().pow(3) {
                let states = [0, 1, 2].map(|at| STATES[number / STATES.len().pow(at) % STATES.len()]);
                let responses = [0, 1, 2].map(|at| states[at].response(NAMES[at]));
                let is_reserved = states.contains(&State::Unpublished);
                cluster.timeline_state.reserved = Timeline(if is_reserved { 3 } else { 2 });
                cluster.timeline_state.reserved_by = is_reserved.then(|| "d".to_owned());
                check(
                    states,
                    &Election { cluster: &cluster, global: &global, responses: &responses, request, occasion },
                );
            }
        }
    }
}

#[test]
fn a_request_waits_one_ttl_for_a_member_without_a_key() {
    let (mut cluster, global) = (cluster(None), DynamicConfig::default());
    cluster.members.retain(|member| member.name != "b");
    let responses = ["a", "b"].map(|name| State::At(OPTIME).response(name));
    for request in [
        Request { leader: Some("a"), candidate: None, site: None },
        Request { leader: Some("c"), candidate: Some("b"), site: None },
    ] {
        for (elapsed, may_lead) in [(Duration::ZERO, false), (global.regular_ttl(), true)] {
            let occasion = Occasion::Vacancy { former_leader: request.leader, elapsed };
            let election = Election {
                cluster: &cluster,
                global: &global,
                responses: &responses,
                request: Some(request),
                occasion,
            };
            assert_eq!(elect(&election).winners().contains(&"a".to_owned()), may_lead, "{request:?} {elapsed:?}");
        }
    }
}

#[test]
fn a_member_with_a_full_disk_waits_one_ttl_for_another_to_catch_up() {
    let cluster = cluster(Some((&["b", "c"], 1)));
    let global = DynamicConfig { synchronous_mode: SynchronousMode::Quorum, ..DynamicConfig::default() };
    let full = PeerStatus { disk_full: true, ..State::At(OPTIME).response("b") };
    for (lsn, elapsed, winners) in [(CONFIRMED, 0, &["c"][..]), (OPTIME, 0, &["c"]), (CONFIRMED, 30, &["b", "c"])] {
        let responses = [State::Unreachable.response("a"), full.clone(), State::At(lsn).response("c")];
        let occasion = Occasion::Vacancy { former_leader: Some("a"), elapsed: secs(elapsed) };
        let result =
            elect(&Election { cluster: &cluster, global: &global, responses: &responses, request: None, occasion });
        assert_eq!(result.winners(), winners, "{result:#?}");
        assert_eq!(result.candidate("c").unwrap().source.as_deref(), (lsn < OPTIME).then_some("b"));
    }
}

/// `a` wrote the `sync` key, and `reserved_by` has reserved timeline 3.
fn after_reservation(
    mode: SynchronousMode,
    standbys: &[&str],
    reserved_by: &str,
    states: [State; 3],
) -> ElectionResult {
    let mut cluster = cluster(Some((standbys, 0)));
    cluster.timeline_state.reserved = Timeline(3);
    cluster.timeline_state.reserved_by = Some(reserved_by.to_owned());
    let global = DynamicConfig { synchronous_mode: mode, ..DynamicConfig::default() };
    let responses: Vec<_> = states.iter().zip(NAMES).map(|(state, name)| state.response(name)).collect();
    let occasion = Occasion::Vacancy { former_leader: Some("a"), elapsed: Duration::ZERO };
    elect(&Election { cluster: &cluster, global: &global, responses: &responses, request: None, occasion })
}

#[test]
fn a_leader_that_has_lost_its_unpublished_timeline_neither_votes_nor_leads_until_it_has_caught_up() {
    for mode in [SynchronousMode::On, SynchronousMode::Quorum] {
        let with = |a, c| after_reservation(mode, &[], "a", [a, State::At(OPTIME), c]);
        let result = with(State::At(CONFIRMED), State::Unpublished);
        let must_catch_up = |name: &String| result.candidate(name).unwrap().must_catch_up;
        assert!(result.winners()[0] == "a" && result.winners().iter().all(must_catch_up), "{result:#?}");
        assert_eq!(result.candidate("a").unwrap().source.as_deref(), Some("c"));
        assert_eq!(with(State::Unpublished, State::Unpublished).winners()[0], "a");
        // A reservation alone does not show that the promotion took place.
        assert_eq!(with(State::At(OPTIME), State::Unreachable).winners()[0], "a");
    }
}

#[test]
fn a_member_that_replays_its_own_wal_does_not_win_by_catching_up_on_another_timeline() {
    let mut cluster = cluster(None);
    let global = DynamicConfig { maximum_lag_on_failover: MAX_LAG, ..DynamicConfig::default() };
    (cluster.timeline_state.reserved, cluster.timeline_state.reserved_by) = (Timeline(3), Some("b".to_owned()));
    for (replays_own_wal, winners) in [(false, &["a", "b"][..]), (true, &["b"])] {
        let former = PeerStatus { replays_own_wal, ..State::At(150).response("a") };
        let responses = [former, State::Unpublished.response("b")];
        let occasion = Occasion::Vacancy { former_leader: None, elapsed: global.loop_wait };
        let result =
            elect(&Election { cluster: &cluster, global: &global, responses: &responses, request: None, occasion });
        assert_eq!(result.winners(), winners, "{result:#?}");
    }
}

#[test]
fn the_winner_catches_up_on_an_unpublished_timeline_only_if_the_last_leader_began_it() {
    for mode in [SynchronousMode::On, SynchronousMode::Quorum] {
        for (reserved_by, source) in [("a", Some("c")), ("c", None)] {
            let states = [State::Unreachable, State::At(CONFIRMED), State::Unpublished];
            let result = after_reservation(mode, &["b"], reserved_by, states);
            assert_eq!(result.winners(), ["b"]);
            assert_eq!(result.candidate("b").unwrap().source.as_deref(), source);
        }
    }
}
