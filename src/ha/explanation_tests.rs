use super::*;
use crate::cluster::PeerStatus;
use crate::ha::testing::view;
use crate::ha::{Command, Memory, StoreFailure, decide};
use crate::types::SystemId;

fn finish(rule: Decision, sentence: &str) -> CycleResult {
    CycleResult {
        rule,
        sentence: sentence.to_owned(),
        log: Vec::new(),
        memory: Memory::default(),
        commands: Vec::new(),
        events: Vec::new(),
        responses: Vec::new(),
        wake_in: None,
        exit: None,
        refused: None,
    }
}

fn at(minute: u32) -> Wall {
    format!("2026-05-01T12:{minute:02}:00Z").parse().unwrap()
}

fn past(minute: u32, rule: Decision) -> Past {
    Past::new(at(minute), &rule, format!("at {minute}"))
}

#[test]
fn since_is_the_first_cycle_of_the_present_rule() {
    let view = View { wall: at(9), ..view() };
    let leader = || Decision::Replica("b".to_owned());
    let history =
        vec![past(1, Decision::StartingSecondary), past(2, leader()), past(5, Decision::Replica("c".to_owned()))];
    let explanation = Explanation::new(&view, &finish(leader(), "no action"), history.clone(), false);
    assert_eq!((explanation.since, explanation.since_is_known, explanation.rule.as_str()), (at(2), true, "Replica"));
    assert_eq!(explanation.before, history[..1]);
    assert_eq!(
        (explanation.doing.as_str(), explanation.why.as_str()),
        ("is following the leader", "b holds the leader lock")
    );

    let explanation = Explanation::new(&view, &finish(Decision::Leader, ""), history, false);
    assert_eq!(
        (explanation.since, explanation.since_is_known, explanation.before.len()),
        (at(9), true, 2),
        "it has just begun"
    );
    let forgotten = Explanation::new(&view, &finish(leader(), ""), vec![past(3, leader())], false);
    assert_eq!((forgotten.since, forgotten.since_is_known), (at(3), false));
    let first = Explanation::new(&view, &finish(leader(), ""), vec![past(3, leader())], true);
    assert!(first.since_is_known);
}

#[test]
fn facts_say_what_the_decision_rested_on() {
    let mut view = view();
    view.global.pause = true;
    let peer = PeerStatus::unreachable("c");
    view.done.push((Command::PollPeers(Vec::new()), Outcome::Peers(vec![peer])));
    let mut end = finish(Decision::Leader, "");
    end.memory.lease_until = Some(view.now + std::time::Duration::from_secs(20));
    let explanation = facts(&view, &end);
    assert_eq!(explanation.get("lease_seconds"), Some(&json!(20.0)));
    assert_eq!((explanation.get("paused"), explanation.get("position")), (Some(&json!(true)), Some(&json!(1000))));
    assert_eq!(explanation["asked_members"]["c"]["reachable"], false);
    assert!(!explanation.contains_key("watchdog") && !explanation.contains_key("nofailover"));
    view.cluster = Err(StoreFailure { reason: "refused".to_owned(), is_revoked: false });
    view.status = None;
    let explanation = facts(&view, &end);
    assert_eq!((explanation.get("store"), explanation.get("answers")), (Some(&json!("refused")), Some(&json!(false))));
}

#[test]
fn a_real_decision_can_be_explained_and_read_back() {
    let mut view = view();
    let end = loop {
        match decide(&view) {
            crate::ha::Round::Done(finish) => break finish,
            crate::ha::Round::Need { commands, .. } => {
                view.done.extend(commands.into_iter().map(|command| (command, Outcome::Failed("no".to_owned()))));
            }
        }
    };
    let explanation = Explanation::new(&view, &end, Vec::new(), true);
    assert!(!explanation.doing.is_empty() && !explanation.why.is_empty(), "{explanation:?}");
    let text = serde_json::to_string(&explanation).unwrap();
    assert_eq!(serde_json::from_str::<Explanation>(&text).unwrap(), explanation);
}

#[test]
fn the_start_of_a_standby_is_not_called_a_failure() {
    let job = || "restarting after failure".to_owned();
    for rule in [Decision::JobInProgress(job()), Decision::LeaderDuringJob(job())] {
        let end = finish(rule.clone(), &crate::ha::sentence::sentence(&rule, "a", false));
        let Explanation { doing, sentence, .. } = Explanation::new(&view(), &end, Vec::new(), true);
        assert!(end.sentence.contains(&job()), "the log keeps Patroni's sentence");
        assert!([doing, sentence].iter().all(|text| text.contains("starting PostgreSQL as a standby")), "{rule:?}");
    }
}

#[test]
fn rules_with_parts_have_a_reason_too() {
    let text = || "x".to_owned();
    for rule in [
        Decision::LeaderDuringJob(text()),
        Decision::JobInProgress(text()),
        Decision::JobRefused(text(), text()),
        Decision::LostLeaderDuringJob(text()),
        Decision::StillStarting(7),
        Decision::Cloning(text()),
        Decision::DataDirInaccessible(text()),
        Decision::SystemIdMismatch(SystemId(1), SystemId(2)),
        Decision::Rewinding(text()),
        Decision::RewindPending(text()),
        Decision::CheckingPgRewind,
        Decision::RaceBackoff(7),
        Decision::DemotingFor(text()),
        Decision::Replica(text()),
        Decision::StandbyReplica(text()),
        Decision::CopyingSlots(vec![text()]),
        Decision::ReleasedWithoutData(true),
    ] {
        let (doing, why) = plain(&rule);
        assert!(!doing.is_empty() && !why.is_empty() && !why.contains("()"), "{rule:?}: {doing}: {why}");
    }
}

/// Reads the variants from the source, so that a new rule is not forgotten.
#[test]
fn each_rule_without_parts_has_a_reason() {
    let variants = include_str!("rule.rs").lines().filter_map(|line| line.trim().strip_suffix(','));
    for name in variants.filter(|name| name.bytes().all(|b| b.is_ascii_alphabetic())) {
        let rule: Decision = serde_json::from_value(json!(name)).unwrap();
        let (doing, why) = plain(&rule);
        assert!(!doing.is_empty() && !why.is_empty(), "{name}");
    }
}
