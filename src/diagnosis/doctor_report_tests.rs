//! The text report, and the commands in its advice.

use super::*;

#[test]
fn a_name_cannot_forge_a_line() {
    let (mut findings, name) = (Findings::default(), "a\r\nCRITICAL  \x1b[2J");
    findings.add(Severity::Warning, Check::Passwords, None, name, name);
    let report = text("c", &[(String::new(), findings.0)], Listed::All);
    assert_eq!(report.matches(char::is_control).collect::<String>(), "\n\n\n");
}

#[test]
fn a_long_series_of_like_findings_is_grouped() {
    let finding = |number: usize| Finding {
        subject: None,
        check: Check::Slot,
        member: Some(format!("m{}", number % 30)),
        severity: if number == 0 { Severity::Critical } else { Severity::Ok },
        text: format!("slot {number}"),
        advice: String::new(),
    };
    let report = text("c", &[(String::new(), (0..9000).map(finding).collect())], Listed::All);
    assert!(report.starts_with("CRITICAL: cluster c: 9000 checks, 1 critical") && report.contains("m0: slot 0\n"));
    assert!(report.lines().count() == 6 && report.contains("slot: 8996 more like these on 30 members"), "{report}");
    assert_eq!(text("c", &[(String::new(), (0..12).map(finding).collect())], Listed::All).lines().count(), 13);
}

#[test]
fn checks_that_have_passed_can_be_summarized() {
    let (mut healthy, mut ill) = (Findings::default(), Findings::default());
    healthy.ok(Check::Disk, Some("a"), "free");
    ill.warning(Check::Disk, Some("b"), "full", "Free it.");
    ill.ok(Check::Disk, Some("c"), "free");
    let parts = [("Group 0\n".to_owned(), healthy.0), ("Group 1\n".to_owned(), ill.0)];
    let wanted = "WARNING: cluster c: 3 checks, 0 critical, 1 warning, 0 unknown\nGroup 1\n\
                  WARNING   disk of b: full\n          Free it.\nOK        2 of 3 checks passed; --all lists them\n";
    assert_eq!(text("c", &parts, Listed::Problems), wanted);
}

#[test]
fn advice_names_the_cluster_and_fits_its_agents() {
    for (reserves_timelines, options) in [(Some(true), "--pending --rolling"), (None, "--pending")] {
        // The report of `sick` outlives this test's variables.
        let members = Vec::leak(cluster().members);
        members[0].data.reserves_timelines = Some(true);
        members[1].data.reserves_timelines = reserves_timelines;
        let members = &*members;
        sick(|report| {
            report.members.iter_mut().zip(members).for_each(|(report, member)| report.member = member);
            set_status(report, 0, json!({"pending_restart": true}));
            report.members[1].checkup = None;
            let shown = text("batman", &[(String::new(), examine(report))], Listed::All);
            assert!(shown.contains(&format!("Run `patronictl restart batman {options}`.\n")), "{shown}");
            assert_eq!(shown.contains("Python"), reserves_timelines.is_none(), "{shown}");
        });
    }
}
