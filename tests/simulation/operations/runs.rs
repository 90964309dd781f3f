//! The tests of operations, and rules with deliberate defects that they must detect.

use super::losses::Procedure;
use super::second::SecondMember;
use super::{Layout, Run, run_with};
use crate::kinds::{operating, operating_after_init, reporting, restoring};
use crate::run::{Options, StoreSetup};
use crate::stories::Story;
use crate::{RUN_LENGTH, caught_from, simulate, survive};
use patroni::cluster::operation::{MemberProgress, OperationKind, UpgradeStep};
use patroni::ha::{Command, Round, View, decide};

#[test]
fn clusters_survive_operations() {
    assert!(survive(0, 60, operating).promotions > 0, "hardly anything happened");
}

#[test]
fn clusters_with_the_settings_of_init_survive_operations() {
    assert!(survive(1, 10, operating_after_init).promotions > 0, "hardly anything happened");
}

#[test]
fn clusters_with_a_delayed_reporting_member_survive_operations() {
    assert!(survive(1, 40, reporting).promotions > 0, "hardly anything happened");
}

#[test]
fn story_a_restore_whose_prepared_data_is_removed_recovers_it_again() {
    for seed in 0..3 {
        survive(seed, 0, |seed, length| Options { story: Some(Story::PreparedDataLost), ..restoring(seed, length) });
    }
}

#[test]
fn clusters_survive_restores() {
    assert!(survive(0, 60, restoring).promotions > 0, "hardly anything happened");
}

fn after_init(layout: Layout, course: impl AsyncFnOnce(&Run)) {
    let seed = crate::number("PATRONI_SIM_SEED").unwrap_or(1);
    let options = operating_after_init(seed, std::time::Duration::ZERO);
    let options = Options { operations: Some(layout), store: StoreSetup::OnMembers, ..options };
    let outcome = run_with(options, layout, async |run, _| course(run).await);
    assert!(outcome.violations.is_empty(), "{}", crate::report(seed, &outcome));
}

#[test]
fn story_a_restore_brings_its_standby_along() {
    for trouble in [SecondMember::Healthy, SecondMember::Slow, SecondMember::Late, SecondMember::Failing] {
        after_init(Layout::Backups, async |run| run.restore_with(trouble).await);
    }
}

#[test]
fn story_a_host_is_destroyed_at_every_step_of_a_restore() {
    after_init(Layout::Backups, async |run| run.destroy_hosts(Procedure::Restore).await);
}

#[test]
fn story_a_host_is_destroyed_at_every_step_of_an_upgrade() {
    after_init(Layout::Enrolled, async |run| run.destroy_hosts(Procedure::Upgrade).await);
}

#[test]
fn story_a_host_is_destroyed_at_every_step_of_a_replacement() {
    after_init(Layout::Four, async |run| run.destroy_hosts(Procedure::Removal).await);
    after_init(Layout::Enrolled, async |run| run.destroy_hosts(Procedure::Join).await);
}

/// In this seed, a cycle of the source's standby leader spans a restore of its DCS.
#[test]
fn a_dcs_that_is_restored_within_a_cycle_does_not_promote_the_source_of_a_switch() {
    let seed = 1_799_059_361;
    let outcome = simulate(operating(seed, RUN_LENGTH));
    assert!(outcome.violations.is_empty(), "{}", crate::report(seed, &outcome));
}

#[test]
fn a_seed_with_operations_is_reproducible() {
    let run = || simulate(operating(0, RUN_LENGTH / 8));
    assert_eq!(run(), run());
}

fn broken(layout: Layout, decide: fn(&View) -> Round) -> impl Fn(u64) -> Options {
    move |seed| Options { decide, operations: Some(layout), ..operating(seed, RUN_LENGTH) }
}

/// Rules that trust the DCS more than the disk.
fn trusts_the_dcs(view: &View) -> Round {
    let mut view = view.clone();
    view.server.facts.upgrade_files = None;
    decide(&view)
}

/// Rules in which the kept standby takes over whether or not it has data.
fn trusts_the_kept_standby(view: &View) -> Round {
    let mut round = decide(view);
    let stored = view.cluster.as_ref().ok().and_then(|cluster| cluster.running_operation()?.upgrade());
    if let Round::Need { commands, .. } = &mut round
        && let [Command::WriteOperation(next)] = commands.as_mut_slice()
        && let OperationKind::Upgrade(upgrade) = &mut next.kind
        && let Some(stored) = stored.filter(|it| it.step == UpgradeStep::Rollback && it.keeps(&view.me.name))
    {
        **upgrade = stored.clone();
        upgrade.members[&view.me.name].progress = MemberProgress::Restored;
    }
    round
}

#[test]
fn the_checker_sees_an_old_catalog_over_changed_files() {
    let story = |rules| Options { story: Some(Story::RestoredDcs), ..broken(Layout::Three, rules)(0) };
    let violations = simulate(story(trusts_the_dcs)).violations;
    assert!(violations.iter().any(|it| it.contains("puts the old catalog over changed files")), "{violations:?}");
    let outcome = simulate(story(decide));
    assert!(outcome.violations.is_empty(), "{}", crate::report(0, &outcome));
}

#[test]
fn the_checker_sees_a_rollback_to_an_empty_standby() {
    caught_from(1, "the cluster is stranded", broken(Layout::Three, trusts_the_kept_standby));
}

#[test]
fn the_checker_sees_a_restored_source_beside_the_target() {
    caught_from(5, "two servers accept writes", broken(Layout::Pair, trusts_the_dcs));
}
