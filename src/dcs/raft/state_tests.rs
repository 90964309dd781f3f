//! Example and property tests of the replicated state.

use super::*;
use proptest::prelude::*;

fn command(id: u64, session: Option<u64>, action: Action) -> Command {
    Command { id, writer: session.unwrap_or(0), session: session.map(|id| SessionLease { id, ttl_ms: 30_000 }), action }
}

fn put(key: &str, value: &str, expect: Expect, bound: bool) -> Action {
    Action::Put { key: key.to_owned(), value: value.to_owned(), expect, bound }
}

fn keys(state: &State) -> Vec<String> {
    state.items("").into_iter().map(|item| item.key).collect()
}

#[test]
fn a_session_that_was_renewed_in_time_outlives_its_expiry() {
    let mut state = State::default();
    state.apply(1, &command(1, Some(7), put("/a", "x", Expect::Absent, true))).unwrap();
    state.apply(2, &command(2, Some(7), Action::KeepAlive)).unwrap();
    // Proposed before the renewal, committed after it.
    state.apply(3, &command(3, None, Action::Expire { sessions: vec![(7, 1)] })).unwrap();
    assert_eq!(keys(&state), ["/a"]);
    state.apply(4, &command(4, None, Action::Expire { sessions: vec![(7, 2)] })).unwrap();
    assert!(keys(&state).is_empty());
    assert_eq!(state.sessions().count(), 0);
    // A late renewal creates the session again, without its keys.
    state.apply(5, &command(5, Some(7), Action::KeepAlive)).unwrap();
    assert!(keys(&state).is_empty());
}

#[test]
fn a_command_that_arrives_twice_is_carried_out_once() {
    let mut state = State::default();
    let take = command(1, Some(7), put("/leader", "a", Expect::Absent, true));
    assert_eq!(state.apply(1, &take), Ok(1));
    state.apply(2, &command(2, None, Action::EndSession { id: 7 })).unwrap();
    state.apply(3, &command(3, Some(8), put("/leader", "b", Expect::Absent, true))).unwrap();
    // The late duplicate neither takes the key nor recreates the session.
    assert_eq!(state.apply(4, &take), Ok(1));
    assert_eq!(state.items("/leader").first().map(|item| item.value.as_str()), Some("b"));
    assert_eq!(state.sessions().map(|(id, _)| id).collect::<Vec<_>>(), [8]);
    let refused = command(4, Some(7), put("/leader", "a", Expect::Absent, true));
    assert_eq!(state.apply(5, &refused), Err(Refusal::Changed));
    state.apply(6, &command(5, None, Action::DeletePrefix { prefix: "/".to_owned() })).unwrap();
    assert_eq!(state.apply(7, &refused), Err(Refusal::Changed));
}

#[test]
fn a_held_key_is_rebound_and_refused_to_others() {
    let mut state = State::default();
    let hold = |value: &str| Action::Hold { key: "/leader".to_owned(), value: value.to_owned() };
    assert_eq!(state.apply(1, &command(1, Some(1), hold("a"))), Ok(1));
    assert_eq!(state.apply(2, &command(2, Some(1), hold("a"))), Ok(1));
    assert_eq!(state.apply(3, &command(3, Some(2), hold("b"))), Err(Refusal::Held("a".to_owned())));
    // With the same name under a new session, the key survives the end of the old session.
    assert_eq!(state.apply(4, &command(4, Some(3), hold("a"))), Ok(2));
    state.apply(5, &command(5, None, Action::EndSession { id: 1 })).unwrap();
    assert_eq!(keys(&state), ["/leader"]);
}

#[test]
fn a_watch_that_is_too_far_behind_gets_no_list_of_changes() {
    let mut state = State::default();
    let kept = u64::try_from(CHANGES_KEPT).unwrap();
    for index in 1..=kept + 10 {
        state.apply(index, &command(index, None, put("/a", "x", Expect::Anything, false))).unwrap();
    }
    assert_eq!(state.changes_after(9, "/"), None);
    assert_eq!(state.changes_after(10, "/").map(|changes| changes.len()), Some(CHANGES_KEPT));
    assert_eq!(state.changes_after(kept + 9, "/").map(|changes| changes.len()), Some(1));
    assert_eq!(state.changes_after(kept + 9, "/b"), Some(vec![]));
    // A client that is ahead of this node gets no changes.
    assert_eq!(state.changes_after(kept + 99, "/"), Some(vec![]));
}

fn actions() -> impl Strategy<Value = Action> {
    let key = || prop::sample::select(vec!["/a", "/a/b", "/c"]).prop_map(str::to_owned);
    let value = || prop::sample::select(vec!["x", "y"]).prop_map(str::to_owned);
    let expect = prop_oneof![Just(Expect::Anything), Just(Expect::Absent), (1..40_u64).prop_map(Expect::Version)];
    prop_oneof![
        Just(Action::KeepAlive),
        (key(), value(), expect, any::<bool>()).prop_map(|(key, value, expect, bound)| Action::Put {
            key,
            value,
            expect,
            bound
        }),
        (key(), value()).prop_map(|(key, value)| Action::Hold { key, value }),
        (key(), prop::option::of(value()), prop::option::of(1..40_u64))
            .prop_map(|(key, value, version)| Action::Delete { key, value, version }),
        key().prop_map(|prefix| Action::DeletePrefix { prefix }),
        (1..4_u64).prop_map(|id| Action::EndSession { id }),
        prop::collection::vec((1..4_u64, 1..60_u64), 1..3).prop_map(|sessions| Action::Expire { sessions }),
    ]
}

fn commands() -> impl Strategy<Value = Vec<Command>> {
    // Few ids, so that some arrive twice.
    let one = (1..80_u64, prop::option::of(1..4_u64), actions());
    prop::collection::vec(one.prop_map(|(id, session, action)| command(id, session, action)), 1..60)
}

proptest! {
    /// A state restored from a snapshot behaves like the original.
    #[test]
    fn a_restored_snapshot_behaves_like_the_original(commands in commands(), at in 0..60_usize) {
        let mut state = State::default();
        let mut copy = None;
        for (place, command) in commands.iter().enumerate() {
            if place == at {
                copy = Some(serde_json::from_str::<State>(&serde_json::to_string(&state).unwrap()).unwrap());
            }
            let index = u64::try_from(place).unwrap() + 1;
            let outcome = state.apply(index, command);
            if let Some(copy) = &mut copy {
                prop_assert_eq!(copy.apply(index, command), outcome);
            }
        }
        if let Some(copy) = copy {
            prop_assert_eq!(serde_json::to_value(&copy).unwrap(), serde_json::to_value(&state).unwrap());
        }
    }

    /// Replaying the changes from any revision yields the current set of keys.
    #[test]
    fn changes_are_complete(commands in commands(), at in 0..60_usize) {
        let mut state = State::default();
        let mut known = (0, std::collections::BTreeSet::new());
        for (place, command) in commands.iter().enumerate() {
            if place == at {
                known = (state.revision(), keys(&state).into_iter().collect());
            }
            state.apply(u64::try_from(place).unwrap() + 1, command).ok();
        }
        for change in state.changes_after(known.0, "").unwrap() {
            prop_assert_eq!(change.revision, known.0 + 1);
            known.0 = change.revision;
            let fits = match change.kind {
                Kind::Created => known.1.insert(change.key),
                Kind::Modified => known.1.contains(&change.key),
                Kind::Deleted => known.1.remove(&change.key),
            };
            prop_assert!(fits);
        }
        prop_assert_eq!(known, (state.revision(), keys(&state).into_iter().collect()));
    }

    #[test]
    fn bound_keys_have_a_session(commands in commands()) {
        let mut state = State::default();
        for (place, command) in commands.iter().enumerate() {
            state.apply(u64::try_from(place).unwrap() + 1, command).ok();
            let sessions: Vec<u64> = state.sessions().map(|(id, _)| id).collect();
            for item in state.items("") {
                prop_assert!(item.session == 0 || sessions.contains(&item.session));
            }
        }
    }
}

#[test]
fn a_late_renewal_of_a_short_lease_does_not_shorten_the_session() {
    let mut state = State::default();
    for (index, (ttl_ms, kept)) in (1..).zip([(3_000, 3_000), (30_000, 30_000), (3_000, 30_000), (20_000, 20_000)]) {
        let session = Some(SessionLease { id: 7, ttl_ms });
        state.apply(index, &Command { id: index, writer: 1, session, action: Action::KeepAlive }).unwrap();
        assert_eq!(state.sessions().next().unwrap().1.ttl_ms, kept, "renewal {index}");
    }
}
