//! Data directories whose creation was interrupted.

use crate::cluster::{ControlState, Unfinished};
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobResult, View};

fn left(unfinished: Unfinished, initialize: Option<&str>) -> View {
    let view = view().down(ControlState::ShutDown).change(|v| v.server.facts.unfinished = Some(unfinished));
    view.cluster_with(|c| c.initialize = initialize.map(Into::into))
}

fn discarded(view: &View) -> Option<Job> {
    let trace = run(view, &world());
    trace.job().filter(|job| matches!(job, Job::RemoveData | Job::MoveDataAside)).cloned()
}

#[test]
fn an_unfinished_data_directory_is_not_adopted() {
    for initialize in [None, Some(""), Some("7000000000000000099")] {
        assert_eq!(discarded(&left(Unfinished::NeverStarted, initialize)), Some(Job::RemoveData));
        assert_eq!(discarded(&left(Unfinished::Started, initialize)), Some(Job::MoveDataAside));
    }
    let failed = left(Unfinished::NeverStarted, None).ended(Job::RemoveData, JobResult::Failed("busy".to_owned()));
    let trace = run(&failed, &world());
    assert!(trace.job().is_none() && !trace.all().any(|command| matches!(command, Command::Initialize { .. })));
}

#[test]
fn the_key_of_an_interrupted_bootstrap_is_removed_once() {
    let cancels = |view: &View| run(view, &world()).asked.contains(&Command::CancelInitialize);
    let interrupted = left(Unfinished::NeverStarted, Some(""));
    assert!(cancels(&interrupted));
    let before_initdb = view().empty().cluster_with(|c| c.initialize = Some(String::new()));
    assert!(!cancels(&before_initdb));
    assert!(cancels(&before_initdb.change(|v| v.server.facts.unfinished = Some(Unfinished::NeverStarted))));
    assert!(!cancels(&left(Unfinished::NeverStarted, Some("7000000000000000099"))));
    let memory = run(&interrupted, &world()).finish.memory;
    assert!(!cancels(&interrupted.change(|v| v.memory = memory)));
}

#[test]
fn data_that_the_cluster_uses_is_kept_despite_the_marker() {
    let of_cluster = view().down(ControlState::ShutDown);
    assert_eq!(discarded(&of_cluster.change(|v| v.server.facts.unfinished = Some(Unfinished::Started))), None);
    assert_eq!(discarded(&left(Unfinished::Started, None).paused()), None);
    assert_eq!(discarded(&left(Unfinished::Started, None).leader("a")), None);
}
