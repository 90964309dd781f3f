//! A rolling restart across a failover.

use crate::cluster::operation::*;
use crate::cluster::{PendingRestartValue, Revision};
use crate::ha::Command;
use crate::ha::testing::*;

#[test]
fn a_new_leader_with_a_lowered_limit_restarts_in_place_before_all_standbys() {
    let turns =
        |order: [&str; 3]| order.map(|name| Turn { member: name.to_owned(), in_place: name == order[0] }).to_vec();
    let lowered = PendingRestartValue { old_value: "100".to_owned(), new_value: "60".to_owned() };
    let mut view = view().primary().member("b", 1000).member("c", 1000).leader("a");
    view.server.pending_restart.insert("max_connections".to_owned(), lowered);
    let planned_by_b = RollingRestart {
        pending_only: false,
        timeout: 300,
        turns: turns(["b", "c", "a"]),
        awaits_plan: false,
        done: 2,
        skipped: None,
        postmaster: view.server.facts.postmaster,
        position: None,
    };
    let expected = RollingRestart { turns: turns(["a", "b", "c"]), done: 0, postmaster: None, ..planned_by_b };
    let operation = Operation {
        revision: Some(Revision(9)),
        id: "1".to_owned(),
        requested_by: "operator".to_owned(),
        started_at: view.wall,
        state: OperationState::Running,
        error: None,
        earlier_upgrades: Vec::new(),
        restores: 0,
        commit_alone: false,
        restored: None,
        kind: OperationKind::Restart(planned_by_b),
    };
    let trace = run(&view.cluster_with(|cluster| cluster.operation = Some(operation.into())), &world());
    let written = trace.all().find_map(|command| match command {
        Command::WriteOperation(operation) => Some(operation.kind.clone()),
        _ => None,
    });
    assert_eq!(written, Some(OperationKind::Restart(expected)));
}
