//! Each incident and each finding is posted once.

use super::successors::{promoted, returns};
use super::*;
use crate::cluster::Cluster;
use crate::ha::testing;

#[test]
fn only_the_new_leader_reports_even_if_it_is_lost() {
    let reported = |member, seconds| note(210, member, Fact::Reported { resumed_at: time(seconds) });
    for (notes, expected) in [
        (vec![promoted(102, true)], Some("b")),
        (vec![joined(50, "b", true), observed(103, "b", 2)], Some("b")),
        (vec![resumed(103, "b", 2)], Some("b")),
        (vec![resumed(103, "b", 2), reported("b", 103)], None),
        (vec![promoted(102, true), reported("a", 102), resumed(103, "b", 2)], None),
    ] {
        let report = returns(3, &notes).remove(0).report;
        assert_eq!(report.map(|report| report.member.unwrap()).as_deref(), expected, "{notes:?}");
    }
}

fn cluster(names: &str) -> Cluster {
    let mut cluster = Cluster::clone(testing::view().cluster.as_ref().unwrap());
    let member = |name: char| {
        let mut member = cluster.members[0].clone();
        (member.name, member.data.reserves_timelines) = (name.to_string().as_str().into(), Some(name != 'p'));
        member
    };
    cluster.members = names.chars().map(member).collect();
    cluster
}

#[test]
fn an_agent_reports_only_what_cannot_have_been_posted_without_its_knowledge() {
    let to_agent = vec![vacancy(130, "c", "a", 1), resumed(131, "b", 2)];
    let to_python = vec![joined(50, "p", false), vacancy(130, "c", "a", 1), observed(132, "p", 2)];
    for (notes, members, started_at, has_earlier_notes, expected) in [
        (&to_agent, "abc", 10, false, "b"),
        (&to_agent, "abc", 200, true, "b"),
        (&to_agent, "abc", 200, false, ""),
        (&to_python, "abcp", 10, true, "b"),
        (&to_python, "ap", 10, true, "a"),
        (&to_python, "bp", 200, true, ""),
        (&to_python, "cp", 200, true, "c"),
    ] {
        let (cluster, incident, started_at) = (cluster(members), one(notes.clone()), time(started_at));
        let reporter = |name| Reporter { name, cluster: Some(&cluster), started_at, has_earlier_notes };
        let reporters = ["a", "b", "c"].into_iter().filter(|name| reporter(name).is_responsible(&incident, notes));
        assert_eq!(reporters.collect::<String>(), expected, "{members} {started_at} {notes:?}");
    }
}

#[test]
fn a_post_has_the_last_incidents_that_are_not_known_to_have_arrived() {
    let all = of((2..10).map(|n| resumed(n.into(), "b", n)).collect());
    let posted = |seconds| [note(100, "b", Fact::Posted { until: time(seconds) })];
    assert_eq!(unposted(&all, &[]), &all[3..]);
    assert_eq!(unposted(&all, &posted(8)), &all[7..]);
    assert_eq!(unposted(&all, &posted(9)), []);
}

/// Each word is a run of the checks: the member, in upper case without the DCS, and its findings. The clock of `b` is behind.
/// The receiver refuses `x`. At `!`, the configuration of `a` changes.
fn posts(runs: &str) -> String {
    let (mut members, mut notes, mut posts) = (<[FindingReports; 2]>::default(), Vec::new(), String::new());
    for (second, run) in (100..).zip(runs.split(' ')) {
        if run == "!" {
            members[0].retry_refused();
            continue;
        }
        let (name, found) = run.split_at(1);
        let (member, is_b) = (name.to_lowercase(), "bB".contains(name));
        let (found, now) = (found.chars().map(u32::from).collect(), time(if is_b { second - 50 } else { second }));
        let reports = &mut members[usize::from(is_b)];
        let due = reports.run(&found, member == name, &notes);
        due.iter().filter(|id| **id != u32::from('x')).for_each(|id| reports.set_accepted(*id));
        let note = reports.note(&member, &notes, now);
        merge(&mut notes, note.into_iter().collect());
        assert!(notes.len() <= 1);
        posts.extend(due.into_iter().filter_map(char::from_u32));
    }
    posts
}

#[test]
fn a_finding_is_posted_once_until_it_is_gone() {
    for (runs, expected) in [
        ("a1 a a1", ""),
        ("a1x a1x a1x a1x", "1x"),
        ("a1x a1x ! a1x a1x", "1xx"),
        ("a1x a1x a1x b1x b1x", "1xx"),
        ("a0123456789z a0123456789z", "0123456789"),
        ("a0123456789z a0123456789z az", "0123456789z"),
        ("a1 a1 a1 a a1 a1", "1"),
        ("a1 a1 a a a1 a1", "11"),
        ("a1 a1 b b12 b12 b12", "12"),
        ("a1 a1 b b b1 b1", "11"),
        ("a1 a1 A9 A9 A9 a1 a1", "19"),
        ("a1 a1 A9 A9 b1 b1 A9 b1 A9", "19"),
    ] {
        assert_eq!(posts(runs), expected, "{runs}");
    }
}
