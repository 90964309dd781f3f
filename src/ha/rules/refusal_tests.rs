//! What happens if a rule asks for a job that violates an invariant.

use super::refuse;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::invariant::check_round;
use crate::ha::testing::{secs, view};
use crate::ha::{Command, Decision, Job, View};

/// The invariants that are logged, and whether the lock is released. `None`: the job is started.
fn attempt(view: &View, job: Job) -> Option<(Vec<&'static str>, bool)> {
    let mut cycle = Cycle::new(view);
    let Err(EarlyExit::Refused(violation)) = cycle.start("test", job) else { return None };
    let releases = refuse(&mut cycle, violation) == Err(EarlyExit::Need(vec![Command::ReleaseLeader { optime: None }]));
    let round = cycle.into_finish(Decision::Bug, None);
    Some((check_round(view, &round).iter().map(|it| it.invariant.id()).collect(), releases))
}

#[test]
fn promotions_and_deletions_are_refused_but_no_stop() {
    let promote = || Job::Promote { wait: secs(10), timeline: None };
    assert_eq!(attempt(&view().leader("a"), promote()), Some((vec!["INV-2"], true)));
    assert_eq!(attempt(&view().leader("a").primary(), promote()), Some((vec!["INV-2"], false)));
    let start = Job::StartPrimary { timeout: secs(10) };
    assert_eq!(attempt(&view().leader("a").standby_cluster(), start), Some((vec!["INV-14"], true)));
    assert_eq!(attempt(&view().leader("b"), Job::RemoveData), Some((vec!["INV-5"], false)));
    let stop = Job::Stop { mode: crate::cluster::StopMode::Fast, checkpoint: false, timeout: None, role: None };
    assert_eq!(attempt(&view().paused(), stop), None);
}

#[test]
fn a_manual_failover_in_maintenance_mode_violates_nothing() {
    use crate::ha::testing::{run, world};
    let paused = || view().paused().change(|v| v.me.has_pre_promote = true);
    let memory = run(&paused().failover(None, Some("a")), &world()).finish.memory;
    let prepared = crate::ha::JobResult::Prepared { archived: crate::types::Timeline(0) };
    let next = paused().change(|v| v.memory = memory).leader("a");
    let trace = run(&next.ended(Job::PreparePromotion { timeline: None, timeout: None }, prepared), &world());
    assert!(matches!(trace.job(), Some(Job::Promote { .. })), "{trace:?}");
}

#[test]
fn data_is_neither_rewound_nor_exchanged_without_a_reason() {
    use super::repair::discard::{self, Reason};
    use crate::cluster::operation::{RestoreTask, RestoreWork, UpgradeTask, UpgradeWork};
    let view = view().leader("b");
    let leader = || Box::new(crate::ha::upstream::to_leader(&view, view.cluster.as_ref().unwrap()).unwrap().1);
    assert_eq!(attempt(&view, Job::Rewind { upstream: leader() }), Some((vec!["INV-5"], false)));
    let cycle = &mut Cycle::new(&view);
    assert!(matches!(discard::start(cycle, "test", Reason::Rewind(leader())), Err(EarlyExit::Refused(_))));
    let install = RestoreTask { id: "1-0".to_owned(), work: RestoreWork::Install };
    assert!(matches!(discard::run_restore_task(cycle, install), Err(EarlyExit::Refused(_))));
    let revert = UpgradeTask { id: "1".to_owned(), from: 17, to: 18, work: UpgradeWork::Revert };
    assert!(matches!(discard::run_upgrade_task(cycle, revert), Err(EarlyExit::Refused(_))));
}
