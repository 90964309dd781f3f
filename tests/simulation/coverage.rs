//! The simulation must reach every decision of the rules, or name the test that does.

use super::checked_rules::all_decisions;
use super::consumers::SlotStory;
use super::kinds::{initialized, restoring};
use super::parts::Part;
use super::planned::{Action, Defect, Delay};
use super::run::{Options, StandbySetup};
use super::sequences::Sequence;
use super::stories::Story;
use super::{in_story, report, simulate};
use std::collections::BTreeSet;
use std::time::Duration;

/// Each decision that no run needs to reach, the reason, and the file and name of its test.
const NOT_MODELLED: [(&str, &str, &str, &str); 2] = [
    (
        "Bug",
        "it fails a simulated run",
        "src/ha/rules/refusal_tests.rs",
        "promotions_and_deletions_are_refused_but_no_stop",
    ),
    ("JobRefused", "a job must begin within a cycle", "src/ha/tests/steady.rs", "a_standby_with_the_lock_is_promoted"),
];

/// Stories instead of random episodes, so that a change of the timing does not change what is reached.
fn runs() -> Vec<Options> {
    let plain = |story| Options { synchronous: false, ..in_story(story, 0) };
    let after_init = |story| Options { story: Some(story), ..initialized(0, Duration::ZERO) };
    let of_sequence = |sequence| match sequence {
        // These runs have a watchdog and `pre_promote`, and their first bootstrap fails.
        Sequence::OfSuccessor(Part::Script | Part::Watchdog)
        | Sequence::SuccessorLosesLock(Part::ScriptEnd)
        | Sequence::DiskFillsInPromotion
        | Sequence::WatchdogOfNewAgent => Options { dense: true, ..plain(Story::Sequence(sequence)) },
        Sequence::OfSuccessor(Part::SyncKey) | Sequence::SuccessorLosesLock(Part::SyncKey) => {
            in_story(Story::StrictSequence(sequence), 0)
        }
        _ => plain(Story::Sequence(sequence)),
    };
    let others = [
        Options { standby: StandbySetup::FromBirth, ..plain(Story::StandbyCluster) },
        Options { story: Some(Story::PreparedDataLost), ..restoring(0, Duration::ZERO) },
        after_init(Story::Sequence(Sequence::DcsOutage)),
        plain(Story::Planned(Action::SwitchoverAndStop, Delay::SlowBuiltInArchiver)),
        plain(Story::DefectOfPrimary(Defect::LockedCatalog)),
        after_init(Story::FailoverToCutOffMember),
        Options { failsafe: true, ..in_story(Story::StandbyAheadWithoutDcs(18), 0) },
        after_init(Story::Slots(SlotStory::RepairedCopies)),
        after_init(Story::DefectOfPrimary(Defect::HungPostmaster)),
    ];
    Sequence::ALL.into_iter().map(of_sequence).chain(others).collect()
}

#[test]
fn fixed_seeds_reach_every_decision() {
    let outcomes = Vec::from_iter(runs().into_iter().map(|options| (options.story, simulate(options))));
    let mut reached: BTreeSet<String> = outcomes.iter().flat_map(|(_, outcome)| outcome.decisions.clone()).collect();
    let all = all_decisions();
    for (decision, _, file, test) in NOT_MODELLED {
        let text = std::fs::read_to_string(format!("{}/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        assert!(all.contains(decision) && text.contains(&format!("fn {test}(")), "{decision}: {file} lacks {test}");
        reached.insert(decision.to_owned());
    }
    let missing = Vec::from_iter(all.difference(&reached));
    let failed = outcomes.iter().filter(|(_, outcome)| !outcome.violations.is_empty());
    let reports = String::from_iter(failed.map(|(story, outcome)| format!("{story:?}\n{}", report(0, outcome))));
    assert!(reports.is_empty(), "{reports}not reached: {missing:?}");
    assert!(missing.is_empty(), "no run has reached {missing:?}; add a sequence to sequences.rs");
}
