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
        let reporter =
            |name: &str| Reporter { name: name.to_owned(), started_at, has_earlier_notes, ..Reporter::default() };
        let reports = |name: &&str| reporter(name).duty(&incident, Some(&cluster), notes) == Duty::Report;
        let reporters = ["a", "b", "c"].into_iter().filter(reports);
        assert_eq!(reporters.collect::<String>(), expected, "{members} {started_at} {notes:?}");
    }
}

#[test]
fn a_restarted_agent_reports_for_a_python_leader_when_it_has_the_notes_of_all_agents() {
    let notes = vec![joined(50, "p", false), stopped(130, Cause::Shutdown), observed(132, "p", 2)];
    for (name, responders, expected) in [("b", "c", Duty::Ask), ("b", "ac", Duty::Report), ("c", "ab", Duty::Wait)] {
        let reporter = Reporter { responders: responders.chars().map(String::from).collect(), ..restarted(name) };
        assert_eq!(reporter.duty(&one(notes.clone()), Some(&cluster("bcp")), &notes), expected, "{name} {responders}");
    }
}

fn restarted(name: &str) -> Reporter {
    Reporter { name: name.to_owned(), started_at: time(200), has_earlier_notes: true, ..Reporter::default() }
}

#[test]
fn the_sender_continues_a_post_in_two_more_runs_until_it_is_accepted() {
    let posting = |seconds| note(seconds, "b", Fact::Posting { resumed_at: time(131), until: time(131) });
    let posted = |until| note(170, "b", Fact::Posted { until: time(until) });
    let outage = Fact::Unblocked { cause: Cause::CommitsBlocked, timeline: Timeline(2), since: time(120) };
    let to_python = vec![joined(50, "p", false), vacancy(130, "c", "a", 1), observed(131, "p", 2)];
    for events in [vec![resumed(131, "b", 2)], vec![note(131, "b", outage)], to_python] {
        for (case, mut notes, expected) in [
            ("older agent, or no webhook", vec![], Duty::None),
            ("interrupted", vec![posting(136)], Duty::Report),
            ("twice", vec![posting(136), posting(150)], Duty::Report),
            ("three times", vec![posting(136), posting(150), posting(160)], Duty::None),
            ("accepted", vec![posting(136), posted(131)], Duty::None),
            ("another one accepted", vec![posting(136), posted(160)], Duty::Report),
        ] {
            notes.extend(events.clone());
            notes.push(note(136, "b", Fact::Reported { resumed_at: time(131) }));
            let incident = one(notes.clone());
            let same_run = Reporter { made: incident.report.iter().cloned().collect(), ..restarted("b") };
            let duties =
                [restarted("b"), restarted("c"), same_run].map(|it| it.duty(&incident, Some(&cluster("cp")), &notes));
            assert_eq!(duties, [expected, Duty::None, Duty::None], "{case}: {events:?}");
            assert!(incident.report.is_none_or(|report| report.is_retry), "{case}");
        }
    }
}

/// The file and the expected records are those of commit 477e1e4, which has posted both incidents.
#[test]
fn the_incidents_in_the_file_of_an_older_agent_are_not_posted_again() {
    let notes = parse_notes(&serde_json::from_str(include_str!("posted.json")).unwrap());
    let all = incidents(&notes);
    assert_eq!(json!(all), serde_json::from_str::<serde_json::Value>(include_str!("posted-records.json")).unwrap());
    assert!(all.iter().all(|incident| incident.report.is_none()), "{all:#?}");
    assert_eq!(unposted(&all, &notes), []);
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

#[test]
fn the_end_of_a_finding_is_due_until_it_is_accepted_and_passes_to_the_next_leader() {
    let [mut first, mut second] = <[FindingReports; 2]>::default();
    let ended = |reports: &mut FindingReports, notes: &[_]| {
        [(); 3].map(|()| {
            reports.run(&[].into(), true, notes);
            reports.ended().len()
        })
    };
    first.set_accepted(7);
    assert_eq!(ended(&mut first, &[]), [0, 1, 1]);
    let notes = [first.note("a", &[], time(100)).unwrap()];
    assert_eq!(ended(&mut second, &notes), [0, 1, 1]);
    second.set_resolved(7);
    let notes = [second.note("b", &notes, time(101)).unwrap()];
    assert_eq!(ended(&mut second, &notes), [0; 3]);
}
