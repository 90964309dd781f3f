//! Fault scenarios for three nodes.

use super::*;

#[test]
fn from_nothing_to_three() {
    let world = cluster();
    let w = world.borrow();
    assert_eq!(w.store.initialize, Some(SYSTEM_ID.to_string()));
    assert!(w.store.config.is_some());
}

#[test]
fn switchover_and_back() {
    let world = cluster();
    for (from, to) in [("a", "b"), ("b", "c"), ("c", "a")] {
        let (leader, candidate) = (Some(from.to_owned()), Some(to.to_owned()));
        world.borrow_mut().store.failover = Some(Failover { leader, candidate, ..Failover::default() });
        second(&world);
        second(&world);
        assert_eq!(settles(&world, 15), to);
        assert!(world.borrow().store.failover.as_ref().is_none_or(Failover::is_empty));
    }
}

#[test]
fn a_crashed_postmaster_is_started_in_place() {
    let world = cluster();
    change(&world, "a", |n| n.down(PgState::Crashed, ControlState::InProduction));
    assert_eq!(settles(&world, 5), "a");
}

#[test]
fn a_lost_node_is_replaced_and_comes_back_as_a_replica() {
    let world = cluster();
    world.borrow_mut().store.status.optime = Some(crate::types::Lsn(1));
    change(&world, "a", |n| {
        n.alive = false;
        n.down(PgState::Crashed, ControlState::InProduction);
    });
    second(&world);
    let second_leader = settles(&world, 45);
    assert_ne!(second_leader, "a");
    change(&world, "a", |n| {
        n.alive = true;
        // WAL that it wrote and no standby received.
        n.lsn += 5_000_000;
        n.view.memory = crate::ha::Memory::default();
        n.view.server.role = Role::Demoted;
    });
    second(&world);
    assert_eq!(settles(&world, 30), second_leader);
    assert!(
        world.borrow().logged.iter().any(|s| s.contains("a: running pg_rewind from")),
        "{:#?}",
        world.borrow().logged
    );
}

#[test]
fn an_outage_of_the_store_ends_with_a_leader() {
    let world = cluster();
    world.borrow_mut().up = false;
    for _ in 0..60 {
        second(&world);
    }
    assert!(world.borrow().nodes.values().all(|n| n.running() && !n.writable()), "all are read-only");
    world.borrow_mut().up = true;
    settles(&world, 20);
}

#[test]
fn a_stolen_lock_demotes_the_old_leader() {
    let world = cluster();
    let stolen = Leader { name: "b".into(), own_session: false, revision: Revision(9) };
    world.borrow_mut().store.leader = Some(stolen);
    second(&world);
    settles(&world, 20);
    let has_logged = |text| world.borrow().logged.iter().any(|line| line.contains(text));
    assert!(has_logged("a: demoting self because I do not have the lock"), "{:#?}", world.borrow().logged);
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig {
        failure_persistence: None, cases: super::super::properties::cases() / 20, ..Default::default()
    })]

    /// After any sequence of faults the cluster recovers, and there are never two leaders.
    #[test]
    fn faults_in_any_order(blows in proptest::collection::vec((0usize..8, 0usize..3, 1u64..20), 1..10)) {
        beat(blows);
    }
}

/// Members that are a timeline behind are ineligible, and the former leader must not wait for them.
#[test]
fn a_switchover_to_nobody_does_not_end_in_a_cluster_without_leader() {
    beat(vec![(2, 0, 14), (2, 1, 17), (5, 0, 1), (7, 0, 1)]);
}

fn beat(blows: Vec<(usize, usize, u64)>) {
    let world = cluster();
    for (blow, node, wait) in blows {
        let name = ["a", "b", "c"][node];
        match blow {
            0 | 1 => change(&world, name, |n| {
                if n.running() {
                    n.down(PgState::Crashed, ControlState::InProduction)
                }
            }),
            2 => change(&world, name, |n| n.alive = false),
            3 | 4 => change(&world, name, |n| n.alive = true),
            5 => {
                let up = world.borrow().up;
                world.borrow_mut().up = !up;
            }
            // The agent restarts while its server keeps running.
            6 => change(&world, name, |n| n.view.memory = crate::ha::Memory::default()),
            _ => {
                let leader = world.borrow().store.leader_name().map(|n| n.as_str().to_owned());
                world.borrow_mut().store.failover = Some(Failover { leader, ..Failover::default() });
            }
        }
        for _ in 0..wait {
            second(&world);
        }
    }
    world.borrow_mut().up = true;
    for name in ["a", "b", "c"] {
        change(&world, name, |n| n.alive = true);
    }
    settles(&world, 120);
}
