use super::*;
use crate::cluster::{Leader, MemberData, PgState, Revision};
use proptest::prelude::*;

fn at(name: &str) -> NodeAddress {
    NodeAddress { host: name.to_owned(), port: 5432 }
}

fn row(id: i32, name: &str) -> NodeRow {
    NodeRow { id, group: 1, address: at(name), is_primary: id == 1, is_synced: true }
}

fn wanted(primary: &str, secondaries: &[&str]) -> GroupNodes {
    GroupNodes { primary: at(primary), secondaries: secondaries.iter().map(|name| at(name)).collect() }
}

fn shown(steps: &[NodeStep]) -> String {
    let one = |step: &NodeStep| match step {
        NodeStep::Update(id, to) => format!("{id}={}", to.host),
        NodeStep::Add(_, to, true) => format!("+{}!", to.host),
        NodeStep::Add(_, to, false) => format!("+{}", to.host),
        NodeStep::Remove(from) => format!("-{}", from.host),
    };
    steps.iter().map(one).collect::<Vec<_>>().join(" ")
}

#[test]
fn rows_follow_the_members() {
    for (rows, suspended, primary, secondaries, expected) in [
        (vec![], None, "a", vec!["b"], "+a! +b"),
        (vec!["a", "b"], None, "a", vec!["b"], ""),
        (vec!["a"], None, "a", vec!["b", "c"], "+b +c"),
        (vec!["a", "b", "c"], None, "a", vec!["c"], "-b"),
        (vec!["a", "b"], None, "a", vec!["c"], "2=c"),
        // A switchover, without and with blocked clients.
        (vec!["a", "b"], None, "b", vec!["a"], "1=a-demoted 2=a 1=b"),
        (vec!["a-demoted", "b"], Some("a"), "b", vec!["a"], "2=a 1=b"),
        (vec!["a-demoted", "b"], Some("a"), "a", vec!["b"], "1=a"),
        // The former primary is not running yet: it keeps a row until the next round.
        (vec!["a", "b"], None, "b", vec![], "1=a-demoted 2=a 1=b"),
        (vec!["a", "b", "c"], None, "b", vec!["c"], "1=a-demoted 2=a 1=b"),
        (vec!["b", "a", "c"], None, "b", vec!["c"], "-a"),
        // The row of the promoted standby is reused for a new standby.
        (vec!["a", "b"], None, "b", vec!["c"], "2=c 1=b"),
        // A leader that was never registered; additions and removals are deferred.
        (vec!["a"], None, "n", vec!["a", "m"], "1=n"),
        (vec!["a", "b"], None, "n", vec![], "1=n"),
    ] {
        let rows: Vec<NodeRow> = (1..).zip(&rows).map(|(id, name)| row(id, name)).collect();
        let hold = suspended.map(|name| Hold { suspended: Some(at(name)), leaving: None });
        let steps = steps(1, &rows, hold.as_ref(), &wanted(primary, &secondaries));
        assert_eq!(shown(&steps), expected, "{rows:?} -> {primary} {secondaries:?}");
    }
}

#[test]
fn rows_are_added_only_when_all_nodes_are_synced() {
    let synced = NodeRow { group: 2, ..row(9, "z") };
    let unsynced = NodeRow { is_synced: false, ..synced.clone() };
    let held = Hold::default();
    for (own, other, hold, expected) in [
        (vec![row(1, "a"), row(2, "b")], &synced, None, "2=c +d"),
        (vec![row(1, "a"), row(2, "b")], &unsynced, None, "2=c"),
        (vec![row(1, "a"), row(2, "b")], &synced, Some(&held), "2=c"),
        (vec![], &synced, None, "+a! +c +d"),
        (vec![], &unsynced, None, ""),
    ] {
        let table = [own, vec![other.clone()]].concat();
        let steps = steps(1, &table, hold, &wanted("a", &["c", "d"]));
        assert_eq!(shown(&steps), expected, "{table:?} {hold:?}");
    }
}

#[test]
fn the_key_of_a_primary_that_is_shutting_down_is_ignored() {
    let member = |role| Member {
        name: "a".into(),
        revision: Revision(1),
        own_session: false,
        data: MemberData { role: Some(role), state: Some(PgState::Running), ..MemberData::default() },
    };
    let cluster = |role| Cluster {
        leader: Some(Leader { name: "a".into(), own_session: false, revision: Revision(1) }),
        members: vec![member(role)],
        ..Cluster::default()
    };
    let leaving = |name: &str| Hold { leaving: Some(name.to_owned()), suspended: None };
    assert!(has_primary(&cluster(Role::Primary), None) && has_primary(&cluster(Role::Primary), Some(&leaving("b"))));
    assert!(!has_primary(&cluster(Role::Primary), Some(&leaving("a"))));
    assert!(!has_primary(&cluster(Role::Replica), None) && !has_primary(&Cluster::default(), None));
}

/// Applies the steps as Citus does: no address may occur twice.
fn apply(rows: &mut Vec<NodeRow>, steps: &[NodeStep]) {
    for step in steps {
        let taken = |address: &NodeAddress, but: i32| rows.iter().any(|row| row.address == *address && row.id != but);
        match step {
            NodeStep::Update(id, to) => {
                assert!(!taken(to, *id), "{to:?} is taken: {rows:?} {steps:?}");
                rows.iter_mut().find(|row| row.id == *id).unwrap().address = to.clone();
            }
            NodeStep::Add(group, to, is_primary) => {
                assert!(!taken(to, 0), "{to:?} is taken: {rows:?} {steps:?}");
                let id = rows.iter().map(|row| row.id).max().unwrap_or(0) + 1;
                rows.push(NodeRow { id, group: *group, address: to.clone(), is_primary: *is_primary, is_synced: true });
            }
            NodeStep::Remove(from) => {
                assert!(rows.iter().any(|row| row.address == *from && !row.is_primary), "{from:?}: {rows:?}");
                rows.retain(|row| row.address != *from);
            }
        }
    }
}

proptest! {
    #[test]
    fn two_rounds_bring_any_table_in_line(
        before in proptest::sample::subsequence(vec!["a", "b", "c", "d", "e"], 0..5).prop_shuffle(),
        after in proptest::sample::subsequence(vec!["a", "b", "c", "d", "e"], 1..5).prop_shuffle(),
        is_suspended: bool,
    ) {
        let mut rows: Vec<NodeRow> = (1..).zip(&before).map(|(id, name)| row(id, name)).collect();
        let mut hold = None;
        if let Some((former, step)) = suspend(1, &rows).filter(|_| is_suspended) {
            apply(&mut rows, &[step]);
            hold = Some(Hold { suspended: Some(former), leaving: None });
        }
        let wanted = wanted(after[0], &after[1..]);
        let first = steps(1, &rows, hold.as_ref(), &wanted);
        apply(&mut rows, &first);
        let primary = |rows: &[NodeRow]| rows.iter().find(|row| row.is_primary).map(|row| row.address.clone());
        prop_assert_eq!(primary(&rows), Some(wanted.primary.clone()), "clients can continue after the first round");
        let second = steps(1, &rows, None, &wanted);
        apply(&mut rows, &second);
        let others: BTreeSet<_> = rows.iter().filter(|row| !row.is_primary).map(|row| row.address.clone()).collect();
        prop_assert_eq!(&others, &wanted.secondaries);
        prop_assert_eq!(steps(1, &rows, None, &wanted), vec![]);
    }
}
