use super::*;
use crate::cluster::PendingRestartValue;
use crate::cluster::operation::{Turn, UpgradeStep};
use crate::ha::View;
use crate::ha::testing::{tags, view};
use serde_json::json;

const RESTART: OperationRequest = OperationRequest::Restart { pending_only: false, timeout: None };
const UPGRADE: OperationRequest = OperationRequest::Upgrade { to: 18, check_only: false, keep: None };

fn three() -> View {
    let streams = |member: &mut Member| member.data.replication_state = Some("streaming".to_owned());
    view().leader("a").primary().member_with("b", streams).member_with("c", streams)
}

fn with_synchronous(view: View, name: &str) -> View {
    view.cluster_with(|cluster| {
        (cluster.sync.leader, cluster.sync.sync_standby) = (Some("a".to_owned()), vec![name.to_owned()]);
    })
}

fn begun(view: &View, requested: &OperationRequest) -> Result<Operation, String> {
    let cluster = view.cluster.as_ref().unwrap();
    let standby_names = view.status.as_ref().map_or("", |status| &status.synchronous_standby_names);
    let (global, now) = (&view.global, view.wall);
    let situation = Situation { cluster, global, major: Some(15), is_citus: false, standby_names, now };
    begin(&situation, requested, "1".to_owned(), "ann".to_owned()).map_err(|refusal| refusal.to_string())
}

#[test]
fn the_order_of_a_restart_follows_the_limits() {
    for (changes, expected) in [
        (&[("shared_buffers", "1")][..], "c b a"),
        (&[("max_connections", "200")], "c b a"),
        (&[("max_connections", "50")], "a! c b"),
        (&[("max_connections", "50"), ("max_wal_senders", "200")], "c b a! c b"),
    ] {
        let value = |new: &str| PendingRestartValue { old_value: "100".to_owned(), new_value: new.to_owned() };
        let reason = changes.iter().map(|(name, new)| ((*name).to_owned(), value(new))).collect();
        let view = three().member_with("a", |a| a.data.pending_restart_reason = Some(reason));
        let view = with_synchronous(view, "b");
        let OperationKind::Restart(state) = begun(&view, &RESTART).unwrap().kind else { panic!() };
        let shown = |turn: &Turn| format!("{}{}", turn.member, if turn.in_place { "!" } else { "" });
        assert_eq!(state.turns.iter().map(shown).collect::<Vec<_>>().join(" "), expected);
    }
}

#[test]
fn refusals_name_their_cause() {
    let running = begun(&three(), &RESTART).unwrap();
    let keep = |name: &str| OperationRequest::Upgrade { to: 18, check_only: false, keep: Some(name.to_owned()) };
    for (view, requested, cause) in [
        (three().cluster_with(|cluster| cluster.operation = Some(running.into())), UPGRADE, "another operation"),
        (three().paused(), RESTART, "maintenance mode"),
        (three().failover(Some("a"), None), RESTART, "a switchover"),
        (three().cluster_with(|cluster| cluster.leader = None), RESTART, "no leader"),
        (three().member_with("c", |c| c.data.replication_state = None), RESTART, "c is not running or not streaming"),
        (
            three().member_with("c", |c| c.data.tags = tags(json!({"nostream": true}))),
            UPGRADE,
            "c has the tag nostream",
        ),
        (three().standby_cluster(), UPGRADE, "a standby cluster cannot be upgraded"),
        (three(), OperationRequest::Upgrade { to: 15, check_only: true, keep: None }, "must be 16 or later"),
        (three(), keep("a"), "a is not a standby"),
    ] {
        let refusal = begun(&view, &requested).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn the_kept_standby_is_one_that_nothing_depends_on() {
    let kept = |view: View| begun(&view, &UPGRADE).unwrap().upgrade().unwrap().kept.clone();
    assert_eq!(kept(three()).as_deref(), Some("c"));
    assert_eq!(kept(with_synchronous(three(), "c")).as_deref(), Some("b"));
    assert_eq!(
        kept(three().member_with("b", |b| b.data.tags = tags(json!({"replicatefrom": "c"})))).as_deref(),
        Some("b")
    );
    let reporting = |view: View| view.member_with("c", |c| c.data.tags = tags(json!({"nofailover": true})));
    assert_eq!(kept(reporting(with_synchronous(three(), "b"))).as_deref(), Some("b"));
    assert_eq!(kept(three().cluster_with(|cluster| cluster.members.truncate(2))), None);
    for (names, expected) in [("C", Some("b")), ("ANY 1 (b, c)", Some("c")), ("2 (*)", None), ("other", Some("c"))] {
        let view = three().change(|v| v.status.as_mut().unwrap().synchronous_standby_names = names.to_owned());
        assert_eq!(kept(view).as_deref(), expected, "{names}");
    }
}

#[test]
fn an_upgrade_can_be_aborted_only_before_the_point_of_no_return() {
    use UpgradeStep::{Check, Finalize, Finish, Relink, Revert, Rollback, Start, Wait};
    for (step, action, expected) in [
        (Check, Action::Abort, Some(Revert)),
        (Relink, Action::Abort, Some(Revert)),
        (Start, Action::Abort, None),
        (Start, Action::Rollback, Some(Rollback)),
        (Finalize, Action::Finish, Some(Finish)),
        (Rollback, Action::Abort, Some(UpgradeStep::Follow)),
        (Wait, Action::Finish, Some(Finish)),
        (Finish, Action::Rollback, None),
    ] {
        let mut operation = begun(&three(), &UPGRADE).unwrap();
        let OperationKind::Upgrade(upgrade) = &mut operation.kind else { panic!() };
        upgrade.step = step;
        let cluster = three().cluster_with(|cluster| cluster.operation = Some(operation.into())).cluster.unwrap();
        assert_eq!(
            act(&cluster, action).ok().map(|next| next.upgrade().unwrap().step),
            expected,
            "{step:?} {action:?}"
        );
    }
}

#[test]
fn among_equal_standbys_one_that_is_up_to_date_is_kept() {
    use crate::types::Lsn;
    for (received, kept) in [(2000, "c"), (1 << 30, "b")] {
        let positions = (Some(Lsn(received)), Some(Lsn(1000)));
        let view = three().member_with("c", |c| (c.data.receive_lsn, c.data.replay_lsn) = positions);
        assert_eq!(begun(&view, &UPGRADE).unwrap().upgrade().unwrap().kept.as_deref(), Some(kept));
    }
}

#[test]
fn commits_go_on_alone_only_after_the_data_is_replaced_and_each_rollback_asks_again() {
    let at = |step, direction, commit_alone| {
        let mut operation = Operation { commit_alone, ..begun(&three(), &UPGRADE).unwrap() };
        let OperationKind::Upgrade(upgrade) = &mut operation.kind else { panic!() };
        (upgrade.step, upgrade.direction) = (step, direction);
        three().cluster_with(|cluster| cluster.operation = Some(operation.into())).cluster.unwrap()
    };
    for (step, direction, expected) in [
        (UpgradeStep::Wait, Direction::Forward, Err(Refusal::KeepsStandbys)),
        (UpgradeStep::Rollback, Direction::Forward, Ok(false)),
        (UpgradeStep::Finish, Direction::RolledBack, Ok(true)),
    ] {
        let next = act(&at(step, direction, false), Action::CommitAlone);
        assert_eq!(next.map(|next| next.commits_alone()), expected, "{step:?}");
    }
    assert!(!act(&at(UpgradeStep::Wait, Direction::Forward, true), Action::Rollback).unwrap().commit_alone);
}
