//! Clusters of real agents on a virtual clock: see `run.rs`.
//!
//! The tests use fixed seeds, and `make search` new ones. `PATRONI_SIM_SEED=n` gives a test another seed, and
//! `PATRONI_SIM_LOG=1` prints its event log.

mod archive;
mod availability;
mod broken_rules;
mod checked_rules;
mod checker;
mod consumers;
mod coverage;
mod destruction;
mod episodes;
mod events;
mod faults;
mod faulty_dcs;
mod hardening;
mod incidents;
mod kinds;
mod maintenance;
#[path = "../system/common/memory_dcs/mod.rs"]
mod memory_dcs;
mod mishaps;
mod model_config;
mod model_data;
mod model_fence;
mod model_guard;
mod model_peers;
mod model_postgres;
mod model_process;
mod model_slots;
mod model_status;
mod model_stop;
mod model_voters;
mod model_watchdog;
mod node;
mod operations;
mod operator;
mod outage;
mod parts;
mod planned;
mod pods;
mod prediction;
mod promise;
mod protocol;
mod published;
mod raft;
mod received;
mod replication;
mod requests;
mod run;
mod search;
mod sequences;
mod server;
mod service;
mod sites;
mod standby;
mod stories;
mod successor;
#[path = "../system/common/settings.rs"]
mod test_settings;
mod trace;
mod wal;
mod world;

use broken_rules::{
    credulous, cutting, deaf, disorderly, forgetful, frugal, hasty, impatient, lenient, lingering, newborn, obstinate,
    possessive, timid, trusting, unheeding, unprepared, usurping,
};
use checked_rules::{check, checked, record_decisions};
use destruction::Before;
use kinds::{dense_after_init, drawn, initialized, turning, with_witness};
use maintenance::{InPause, StrictFailover};
use memory_dcs::MemoryStore;
use model_config::Preset;
use patroni::cluster::Keys;
use patroni::config::settings::SynchronousMode;
use patroni::dcs::Dcs;
use patroni::ha::{Round, View, decide};
use planned::{Action, Defect, Delay};
use requests::Lost;
use run::{GuardSetup, Options, Outcome, StandbySetup, StoreClients, StoreSetup, run};
use sequences::Sequence;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use stories::Story;
use world::World;

/// The duration of one run.
const RUN_LENGTH: Duration = Duration::from_secs(2 * 3600);

/// A DCS for one cluster.
fn memory_store(world: &Arc<World>) -> StoreClients {
    let store = MemoryStore::new(world.clock.clone());
    let keys = Keys::new("service", "sim");
    Rc::new(move |member| -> Arc<dyn Dcs> {
        match member {
            Some(name) => Arc::new(store.session(&keys, name, Duration::from_secs(30))),
            None => Arc::new(store.without_session(&keys)),
        }
    })
}

fn options(seed: u64, length: Duration) -> Options {
    Options {
        seed,
        length,
        preset: Preset::Patroni,
        decide: checked,
        grants_twice: false,
        fence: true,
        guard: GuardSetup::Absent,
        failsafe: false,
        strict_failover: StrictFailover::Off,
        forgets: false,
        standby: StandbySetup::Never,
        synchronous: seed % 2 == 1,
        returns_only: false,
        short_leases: false,
        sites: false,
        wipes: seed % 5 == 4,
        archive: seed % 3 == 2,
        dense: false,
        store: StoreSetup::External,
        story: None,
        operations: None,
    }
}

/// Runs a cluster on its own thread, because a runtime and an actix system are bound to one.
fn simulate(options: Options) -> Outcome {
    let test = std::thread::current().name().unwrap_or("random").to_owned();
    let run = move || {
        let seed = options.seed;
        let outcome = match options.operations {
            Some(layout) => operations::run(options, layout),
            None if options.store == StoreSetup::Raft => run(options, raft::under_agents),
            None => run(options, memory_store),
        };
        record_decisions(&test, seed);
        outcome
    };
    std::thread::spawn(run).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{variable} is no number: {text}")))
}

fn report(seed: u64, outcome: &Outcome) -> String {
    format!(
        "{}\nbroken: {:#?}\nreplay with PATRONI_SIM_SEED={seed} cargo nextest run --test simulation\n",
        outcome.last_lines, outcome.violations
    )
}

#[test]
fn clusters_survive_random_faults() {
    survive(0, 60, drawn);
}

/// This seed has a DCS outage in failsafe mode with `ttl` 3.
#[test]
fn a_hung_renewal_does_not_use_up_the_failsafe_lease() {
    let seed = 270_101_002;
    let outcome = simulate(drawn(seed, RUN_LENGTH));
    assert!(outcome.violations.is_empty(), "{}", report(seed, &outcome));
}

#[test]
fn clusters_with_the_settings_of_init_survive_random_faults() {
    assert!(survive(0, 60, initialized).promises > 0, "no commit was acknowledged");
    let without_agent =
        |seed, length| Options { story: Some(Story::IsolatedWithoutAgent), ..initialized(seed, length) };
    assert!(survive(0, 0, without_agent).guarded > 0, "no guard had anything to do");
}

#[test]
fn clusters_with_their_store_on_the_members_survive_dense_faults() {
    assert!(survive(0, 15, dense_after_init).promotions > 0, "hardly anything happened");
}

#[test]
fn a_cluster_is_hardened_at_any_moment_of_its_faults() {
    assert!(survive(0, 30, kinds::hardening).promises > 0, "no commit was acknowledged");
}

#[test]
fn two_members_with_a_witness_survive_random_faults() {
    assert!(survive(0, 15, with_witness).promotions > 0, "hardly anything happened");
}

#[test]
fn story_no_commit_is_lost_with_the_host_of_the_primary() {
    for (seed, before) in (0..).zip(Before::ALL) {
        survive(seed, 0, |seed, length| Options {
            story: Some(Story::PrimaryDestroyed(before)),
            ..initialized(seed, length)
        });
    }
}

#[test]
fn the_checker_sees_a_primary_that_commits_alone_after_init() {
    let story = Some(Story::PrimaryDestroyed(Before::Shutdown));
    let broken = |seed| Options { story, decide: lenient, ..initialized(seed, Duration::ZERO) };
    caught("acknowledges a commit that is on one disk", broken);
    caught("no commit for 35 s after the loss of one host", broken);
}

/// Seed 26 has an incident with a promotion by hand, and seed 88 an unguarded primary beside a voter without a DCS.
/// In the third, a former primary diverges while pg_rewind is disabled. The fourth has a failover to a member that was
/// promoted by hand earlier.
#[test]
fn seeds_that_have_failed_pass() {
    for seed in [26, 88, 1_798_838_025, 1_798_838_061] {
        let outcome = simulate(drawn(seed, RUN_LENGTH));
        assert!(outcome.violations.is_empty(), "{}", report(seed, &outcome));
    }
}

#[test]
fn a_primary_that_is_promoted_and_restarted_within_one_status_stays_fenced() {
    let seed = 1_799_503_661_195;
    let outcome = simulate(turning(seed, RUN_LENGTH));
    assert!(outcome.violations.is_empty(), "{}", report(seed, &outcome));
}

#[test]
fn a_restart_in_maintenance_mode_starts_no_primary_after_the_lock_has_expired() {
    let seed = 1_799_503_661_169;
    let outcome = simulate(kinds::dense(seed, Duration::from_hours(1)));
    assert!(outcome.violations.is_empty(), "{}", report(seed, &outcome));
}

#[test]
fn a_restarted_primary_keeps_its_sync_standby_beside_a_foreign_one() {
    let seed = 270_102_010;
    let outcome = simulate(initialized(seed, RUN_LENGTH));
    assert!(outcome.violations.is_empty(), "{}", report(seed, &outcome));
}

#[test]
fn story_explain_names_the_member_with_all_commits_if_a_returning_primary_gives_no_vote() {
    run_story_after_init(Story::SuccessorLostEarly);
}

#[test]
fn the_checker_sees_a_primary_without_an_agent_beside_another_one() {
    let with = |guard| move |seed| Options { guard, ..in_story(Story::IsolatedWithoutAgent, seed) };
    caught("two servers accept writes", with(GuardSetup::Asleep));
    run_story_with(with(GuardSetup::There));
}

fn failsafe(seed: u64, length: Duration) -> Options {
    Options { failsafe: true, synchronous: false, ..options(seed, length) }
}

#[test]
fn standby_clusters_have_no_primary_and_turn_into_primary_clusters_and_back() {
    assert!(survive(0, 60, turning).turns > 0, "the clusters hardly turned");
}

/// Runs one seed, or `PATRONI_SIM_SEED`. The same seeds in every run find little, so they are only a sample.
fn survive(seed: u64, minutes: u64, options: impl Fn(u64, Duration) -> Options) -> Outcome {
    let seed = number("PATRONI_SIM_SEED").unwrap_or(seed);
    let outcome = simulate(options(seed, Duration::from_mins(minutes)));
    assert!(outcome.violations.is_empty(), "{}", report(seed, &outcome));
    outcome
}

#[test]
fn a_seed_is_reproducible() {
    let hour = Duration::from_secs(3600);
    let (first, again, other) = (simulate(options(7, hour)), simulate(options(7, hour)), simulate(options(8, hour)));
    assert!(first.fingerprint.1 > 100, "hardly anything happened: {}", first.last_lines);
    assert_eq!(first, again);
    assert_ne!(first.fingerprint, other.fingerprint);
    assert_eq!(simulate(failsafe(7, hour)), simulate(failsafe(7, hour)));
}

fn in_story(story: Story, seed: u64) -> Options {
    let guard = if matches!(story, Story::UnguardedPrimary) { GuardSetup::There } else { GuardSetup::Absent };
    let archive = matches!(story, Story::Drill | Story::DrillWithoutLimits | Story::ArchiveDown);
    Options { story: Some(story), synchronous: true, wipes: false, archive, guard, ..options(seed, Duration::ZERO) }
}

/// Runs a story with a few seeds, or with `PATRONI_SIM_SEED`.
fn run_story(story: Story) {
    run_story_with(|seed| in_story(story, seed));
}

fn run_story_after_init(story: Story) {
    let archive = |seed: u64| seed.is_multiple_of(2) || matches!(story, Story::SlowArchive);
    run_story_with(|seed| Options { story: Some(story), archive: archive(seed), ..initialized(seed, Duration::ZERO) });
}

fn run_story_with(options: impl Fn(u64) -> Options) {
    for seed in number("PATRONI_SIM_SEED").map_or(0..3, |seed| seed..seed + 1) {
        let outcome = simulate(options(seed));
        assert!(outcome.violations.is_empty(), "{}", report(seed, &outcome));
    }
}

#[test]
fn story_a_promotion_keeps_the_lock_when_pg_ctl_times_out() {
    run_story_after_init(Story::Sequence(Sequence::PromotionTimesOut));
}

#[test]
fn story_a_promotion_is_repeated_after_the_crash_of_a_backend() {
    run_story_after_init(Story::Sequence(Sequence::CrashInPromotion));
}

#[test]
fn story_a_pause_in_a_promotion_leaves_one_primary() {
    let paused = |has_failover| Sequence::PauseInPromotion { has_failover };
    for sequence in [paused(false), paused(true), Sequence::PausedPromotionLosesLock] {
        run_story_after_init(Story::Sequence(sequence));
    }
}

#[test]
fn story_maintenance_mode_suspends_no_protection() {
    InPause::ALL.into_iter().for_each(|story| run_story_after_init(Story::InPause(story)));
}

#[test]
fn story_a_hand_written_cluster_gets_the_same_protections_from_strict_failover() {
    for story in InPause::ALL.map(Story::InPause) {
        let options = Options { strict_failover: StrictFailover::On, guard: GuardSetup::There, ..in_story(story, 0) };
        let outcome = simulate(options);
        assert!(outcome.violations.is_empty(), "{story:?}: {}", report(0, &outcome));
    }
}

#[test]
fn the_checker_finds_what_maintenance_mode_costs_without_strict_failover() {
    for (story, expected) in [
        (InPause::FailoverBehindStandby { can_fetch: true }, "a manual failover loses commits"),
        (InPause::FailoverBehindStandby { can_fetch: false }, "has lost commits that a manual failover lacked"),
        (InPause::RestartBesidePromoted, "becomes a primary beside"),
        (InPause::ResumeBesideCutOffPrimary, "two servers accept writes"),
    ] {
        let (story, strict_failover) = (Some(Story::InPause(story)), StrictFailover::OnlyExpected);
        let outcome = simulate(Options { story, strict_failover, ..initialized(1, Duration::ZERO) });
        assert!(outcome.violations.iter().any(|it| it.contains(expected)), "{story:?}: {}", report(1, &outcome));
    }
}

#[test]
fn story_a_destroyed_candidate_costs_no_more_than_a_lost_leader() {
    [false, true]
        .into_iter()
        .for_each(|has_full_socket| run_story_after_init(Story::CandidateDestroyed { has_full_socket }));
}

#[test]
fn story_standbys_that_were_shut_down_first_elect_a_leader() {
    run_story_after_init(Story::LeaderStoppedLast);
}

#[test]
fn story_an_unpublished_promotion_leaves_no_twin_that_confirms_commits() {
    run_story(Story::UnpublishedPromotion);
}

#[test]
fn story_a_switchover_that_is_not_due_does_not_choose_the_leader() {
    run_story(Story::ScheduledSwitchover);
}

#[test]
fn story_an_isolated_new_primary_acknowledges_nothing_that_is_lost() {
    run_story(Story::IsolatedSuccessor);
}

#[test]
fn story_a_restarted_primary_keeps_its_sync_standby() {
    run_story(Story::PrimaryRestart);
}

#[test]
fn story_a_restored_sync_standby_does_not_lead_without_commits_that_another_member_has() {
    run_story(Story::RestoredStandby);
}

#[test]
fn story_no_standby_follows_a_test_restore_in_the_archive() {
    run_story(Story::Drill);
}

#[test]
fn story_a_standby_that_has_followed_a_test_restore_does_not_lead() {
    run_story(Story::DrillWithoutLimits);
}

#[test]
fn story_a_standby_that_was_promoted_by_hand_does_not_win_a_switchover() {
    run_story(Story::StrayPromotion);
}

#[test]
fn story_a_primary_without_agent_and_guard_keeps_its_standbys() {
    run_story(Story::UnguardedPrimary);
}

#[test]
fn story_a_restored_dcs_does_not_promote_a_lagging_standby() {
    run_story(Story::RestoredDcs);
}

#[test]
fn story_a_failover_does_not_need_the_archive() {
    run_story(Story::ArchiveDown);
}

#[test]
fn story_a_switchover_beside_a_lost_standby_is_prompt() {
    run_story_after_init(Story::SwitchoverWithLoss(Lost::Bystander));
}

#[test]
fn story_a_switchover_whose_candidate_is_lost_ends_with_another_primary() {
    run_story_after_init(Story::SwitchoverWithLoss(Lost::Candidate));
}

#[test]
fn story_a_switchover_loses_no_commit_while_replication_stalls() {
    for mode in [SynchronousMode::Off, SynchronousMode::On, SynchronousMode::Quorum] {
        run_story(Story::StalledSwitchovers(mode));
    }
}

#[test]
fn the_checker_sees_a_switchover_that_loses_commits() {
    let story = Story::StalledSwitchovers(SynchronousMode::Off);
    caught("switchover went backwards", |seed| Options { decide: impatient, ..in_story(story, seed) });
}

#[test]
fn story_a_manual_failover_accepts_only_the_loss_of_its_candidate() {
    run_story_after_init(Story::FailoverToCutOffMember);
}

#[test]
fn story_a_lagging_standby_is_promoted_with_all_wal_of_a_slow_archive() {
    run_story_after_init(Story::SlowArchive);
}

#[test]
fn story_a_member_that_was_promoted_by_hand_keeps_its_commits() {
    for is_third_ahead in [false, true] {
        run_story_after_init(Story::PromotionWithoutDcs { is_third_ahead });
    }
}

#[test]
fn story_a_twin_without_an_identity_keeps_its_data_and_is_not_elected() {
    let story = Some(Story::TwinWithoutIdentity);
    let broken = |seed| Options { story, decide: trusting, ..initialized(seed, Duration::ZERO) };
    caught_from(4, "a twin without an identity is elected", broken);
    run_story_after_init(Story::TwinWithoutIdentity);
}

#[test]
fn story_a_crashed_primary_hands_over_instead_of_a_long_recovery() {
    run_story_after_init(Story::LongRecovery);
}

#[test]
fn story_a_restart_ends_with_the_consent_of_all_members_instead_of_the_lease() {
    run_story_after_init(Story::RestartInOutage);
}

#[test]
fn story_a_member_that_is_restarted_during_its_promotion_is_promoted_again() {
    run_story(Story::RestartInPromotion);
}

#[test]
fn story_the_winner_catches_up_from_a_standby_whose_key_has_expired() {
    for seconds in [18, 45] {
        run_story_with(|seed| Options { failsafe: true, ..in_story(Story::StandbyAheadWithoutDcs(seconds), seed) });
    }
}

#[test]
fn story_a_recovery_target_does_not_cost_a_running_primary_its_lock() {
    run_story(Story::TargetOnSilentPrimary);
}

#[test]
fn story_a_new_agent_that_cannot_inspect_its_primary_leaves_the_earlier_guard_armed() {
    run_story_after_init(Story::AgentRestartOnDeadDisk);
}

#[test]
fn story_a_primary_keeps_its_stalled_disk_if_only_a_lagging_standby_could_take_over() {
    let story = Story::Sequence(Sequence::Shared(parts::Part::WalDisk));
    run_story_with(|seed| Options { synchronous: false, ..in_story(story, seed) });
}

const DELAYS: [Delay; 10] = {
    use Delay::*;
    [
        SlowCheckpoint,
        HungCheckpointer,
        StalledLinks,
        SlowArchiver,
        HungArchiver,
        SlowBuiltInArchiver,
        HungBuiltInArchiver,
        SlowSubscriber,
        StalledSubscriber,
        StalledReceiver,
    ]
};

/// The runs of an action: with the settings and the store of `patroni init`, and with Patroni's defaults.
fn planned_runs(action: Action, delay: Delay, seed: u64) -> Vec<Options> {
    let story = Story::Planned(action, delay);
    // If all agents stop, their store loses its majority, and the fence ends a slow stop of the primary.
    let store = if action == Action::Reboot { StoreSetup::External } else { StoreSetup::OnMembers };
    let after_init = Options { story: Some(story), store, ..initialized(seed, Duration::ZERO) };
    let mut runs = vec![after_init, in_story(story, seed)];
    // As with PostgreSQL alone, standbys that stop without all WAL do not have it afterwards. Only synchronous
    // standbys wait for their primary.
    if action == Action::Reboot {
        runs.truncate(usize::from(delay != Delay::StalledLinks));
    }
    runs
}

fn planned_at_random(seed: u64, _: Duration) -> Options {
    use Action::*;
    let actions = [Switchover, ServiceStop, Restart, SwitchoverAndStop, RestartAndStop, Reboot];
    let all = actions.into_iter().flat_map(|action| DELAYS.map(|delay| planned_runs(action, delay, seed))).flatten();
    fastrand::Rng::with_seed(!seed).choice(Vec::from_iter(all)).unwrap()
}

/// Runs an action under each delay.
fn check_planned(action: Action) {
    let first = number("PATRONI_SIM_SEED").or(number("PATRONI_SIM_FROM")).unwrap_or(0);
    for (seed, delay) in (first..).zip(DELAYS) {
        for outcome in planned_runs(action, delay, seed).into_iter().map(simulate) {
            assert!(outcome.violations.is_empty(), "{}", report(first, &outcome));
        }
    }
}

#[test]
fn story_a_delayed_switchover_loses_nothing() {
    check_planned(Action::Switchover);
}

#[test]
fn story_a_delayed_service_stop_loses_nothing() {
    check_planned(Action::ServiceStop);
}

#[test]
fn story_a_delayed_restart_loses_nothing() {
    check_planned(Action::Restart);
}

#[test]
fn story_a_service_stop_after_a_delayed_switchover_loses_nothing() {
    check_planned(Action::SwitchoverAndStop);
}

#[test]
fn story_a_service_stop_after_a_delayed_restart_loses_nothing() {
    check_planned(Action::RestartAndStop);
}

#[test]
fn story_a_delayed_stop_of_all_services_loses_nothing() {
    check_planned(Action::Reboot);
}

#[test]
fn the_checker_sees_a_service_stop_after_a_switchover_that_has_cut_a_sender() {
    let story = Story::Planned(Action::SwitchoverAndStop, Delay::StalledLinks);
    caught("a planned stop has lost commits", |seed| Options { decide: cutting, ..in_story(story, seed) });
}

#[test]
fn the_checker_sees_a_primary_that_commits_after_its_standbys_have_stopped() {
    let story = Some(Story::Planned(Action::Reboot, Delay::SlowCheckpoint));
    let broken = |seed| Options { story, decide: lingering, ..initialized(seed, Duration::ZERO) };
    caught("a planned stop has lost commits", broken);
}

#[test]
fn story_a_primary_that_responds_is_replaced_only_if_it_cannot_serve() {
    use Defect::*;
    for defect in [HungPostmaster, StalledWalDisk, LockedCatalog, LockedCatalogAndStalledWalDisk] {
        run_story(Story::DefectOfPrimary(defect));
        run_story_after_init(Story::DefectOfPrimary(defect));
    }
}

/// Runs deliberately broken clusters until the checker reports `text`.
fn caught(text: &str, broken: impl Fn(u64) -> Options) {
    caught_from(0, text, broken);
}

/// Begins with a seed that has shown the fault before, to save the runs up to it.
fn caught_from(first: u64, text: &str, broken: impl Fn(u64) -> Options) {
    let mut seen = Vec::new();
    for seed in first..first + 100 {
        let violations = simulate(broken(seed)).violations;
        if violations.iter().any(|v| v.contains(text)) {
            println!("caught with seed {seed}");
            return;
        }
        seen.extend(violations);
    }
    panic!("the checker missed '{text}', it saw {seen:#?}");
}

#[test]
fn the_checker_sees_a_leader_that_keeps_its_key_without_serving() {
    caught("without serving clients", |seed| Options { decide: possessive, ..in_story(Story::ControlFileLost, seed) });
    run_story(Story::ControlFileLost);
}

#[test]
fn the_checker_sees_a_store_that_gives_the_leader_key_twice() {
    let broken = |seed| Options { grants_twice: true, ..options(seed, Duration::from_secs(1800)) };
    caught("the leader key is held by", broken);
}

#[test]
fn the_checker_sees_a_primary_that_outlives_its_lease() {
    caught("without a lease for too long", |seed| Options {
        decide: deaf,
        fence: false,
        ..options(seed, Duration::from_secs(3600))
    });
}

#[test]
fn the_checker_sees_a_promotion_without_the_key() {
    caught("promotes without the leader key", |seed| Options {
        decide: hasty,
        ..options(seed, Duration::from_secs(1800))
    });
}

#[test]
fn the_checker_sees_a_round_that_breaks_an_invariant() {
    caught("INV-2", |seed| Options { decide: |view| check(hasty, view), ..options(seed, Duration::from_secs(1800)) });
}

#[test]
fn the_checker_sees_a_primary_that_continues_without_the_consent_of_all() {
    caught("without a lease for too long", |seed| Options {
        decide: obstinate,
        fence: false,
        ..failsafe(seed, Duration::from_secs(3600))
    });
}

#[test]
fn the_checker_sees_a_standby_that_breaks_its_promise() {
    caught_from(10, "was left in the lead", |seed| Options {
        forgets: true,
        ..failsafe(seed, Duration::from_secs(3600))
    });
}

#[test]
fn the_checker_sees_a_new_process_that_breaks_the_promise_of_an_earlier_one() {
    caught("was left in the lead", |seed| Options { decide: newborn, ..failsafe(seed, Duration::from_secs(7200)) });
}

#[test]
fn the_checker_sees_a_primary_that_steps_down_without_need() {
    let text = "stepped down although all members were reached";
    caught(text, |seed| Options { decide: timid, ..failsafe(seed, Duration::from_secs(3600)) });
}
#[test]
fn the_checker_sees_a_primary_in_a_standby_cluster() {
    caught("is a primary in a standby cluster", |seed| Options {
        decide: usurping,
        standby: StandbySetup::FromBirth,
        ..options(seed, Duration::from_secs(3600))
    });
}

/// A cluster under `decide` in which synchronous modes come and go.
fn synchronous(decide: fn(&View) -> Round) -> impl Fn(u64) -> Options {
    move |seed| Options { decide, synchronous: true, ..options(seed, RUN_LENGTH) }
}

const LOST: &str = "acknowledged commits are lost";

#[test]
fn the_checker_sees_a_leader_that_lacks_acknowledged_commits() {
    caught_from(2, LOST, synchronous(forgetful));
}

#[test]
fn the_checker_sees_a_leader_that_was_not_voted_for() {
    caught_from(21, LOST, synchronous(frugal));
}

#[test]
fn the_checker_sees_a_standby_in_the_key_that_has_not_confirmed() {
    caught_from(124, LOST, synchronous(credulous));
}

#[test]
fn the_checker_sees_a_standby_in_the_key_that_is_not_waited_for() {
    caught_from(33, LOST, synchronous(disorderly));
}

#[test]
fn the_checker_sees_a_new_primary_that_does_not_wait() {
    caught(LOST, |seed| Options { decide: unprepared, ..in_story(Story::IsolatedSuccessor, seed) });
}

#[test]
fn the_checker_sees_a_primary_that_takes_the_key_back_from_a_newer_timeline() {
    let returns =
        |decide| move |seed| Options { decide, returns_only: true, synchronous: false, ..options(seed, RUN_LENGTH) };
    caught_from(2, "leads on without the timeline", returns(unheeding));
    let outcome = simulate(returns(decide)(0));
    assert!(outcome.violations.is_empty(), "{}", report(0, &outcome));
}
