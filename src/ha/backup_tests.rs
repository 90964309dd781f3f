use super::*;
use crate::cluster::backup::RunEnd;
use serde_json::{Value, json};

const TTL: Duration = Duration::from_secs(30);

fn at(text: &str) -> Wall {
    format!("2030-01-{text}:00Z").parse().unwrap()
}

/// With a full backup from the 1st at noon.
fn state() -> BackupState {
    let catalog = Catalog {
        place: "/r (stanza s)".to_owned(),
        system_id: "7".to_owned(),
        backups: vec![Backup { is_full: true, started_at: at("01T12:00"), ..Backup::default() }],
        windows: vec![Window::default()],
        ..Catalog::default()
    };
    BackupState { catalog: Some(catalog), ready: ["a".to_owned()].into(), ..BackupState::default() }
}

fn decide(state: &BackupState, mut section: Value, now: &str, change: impl Fn(&mut Situation<'_>)) -> Option<Next> {
    section["repo"] = json!("/r");
    let policy = &Policy::parse(section.as_object().unwrap(), "s");
    let cluster = &Cluster { initialize: Some("7".to_owned()), ..Cluster::default() };
    let mut situation = Situation {
        cluster,
        state,
        policy,
        repository: None,
        me: "a",
        leads_for: Some(TTL),
        ttl: TTL,
        running: None,
        now: at(now),
    };
    change(&mut situation);
    next(&situation)
}

fn job(state: &BackupState, section: Value, now: &str) -> Option<Job> {
    decide(state, section, now, |_| ()).map(|next| if let Next::Claim(run) = next { run.job } else { panic!() })
}

#[test]
fn the_schedule_follows_from_the_repository() {
    for (section, now, expected) in [
        (json!({}), "02T11:59", None),
        (json!({}), "02T12:00", Some(Job::Diff)),
        (json!({}), "08T11:59", Some(Job::Full)),
        (json!({"at": "02:30"}), "02T02:29", None),
        (json!({"at": "02:30"}), "02T02:30", Some(Job::Diff)),
        (json!({"verify_every": "7d"}), "01T13:00", Some(Job::Verify)),
        (json!({}), "01T01:00", Some(Job::Full)),
    ] {
        assert_eq!(job(&state(), section.clone(), now), expected, "{section} {now}");
    }
}

#[test]
fn a_hole_causes_a_backup_and_a_failure_a_pause() {
    let mut state = state();
    state.catalog.as_mut().unwrap().windows[0].missing = Some("segment".to_owned());
    assert_eq!(job(&state, json!({}), "01T13:00"), Some(Job::Diff));
    let (id, member, error) = (String::new(), "a".to_owned(), Some("full".to_owned()));
    state.last_backup = Some(RunEnd { id, member, at: at("01T13:00"), seconds: 1.0, error, ..RunEnd::default() });
    assert_eq!(job(&state, json!({}), "01T13:04"), None);
    assert_eq!(job(&state, json!({}), "01T13:05"), Some(Job::Diff));
}

#[test]
fn a_failed_daily_backup_is_repeated_after_five_minutes() {
    let ended = |error: Option<&str>| {
        let end = RunEnd { at: at("02T12:00"), error: error.map(str::to_owned), ..RunEnd::default() };
        BackupState { last_backup: Some(end), ..state() }
    };
    let times = ["02T12:04", "02T12:05"];
    assert_eq!(times.map(|now| job(&ended(Some("full")), json!({}), now)), [None, Some(Job::Diff)]);
    assert_eq!(times.map(|now| job(&ended(None), json!({}), now)), [None, None]);
}

#[test]
fn a_history_file_that_is_on_its_way_causes_no_backup() {
    let mut state = state();
    state.catalog.as_mut().unwrap().windows[0].missing = Some("00000002.history".to_owned());
    assert_eq!(["01T13:00", "02T12:00"].map(|now| job(&state, json!({}), now)), [None, Some(Job::Diff)]);
}

#[test]
fn a_promotion_can_skip_a_foreign_timeline_in_a_further_repository() {
    let mut own = state();
    own.catalog.as_mut().unwrap().foreign_timeline = Some(Timeline(4));
    let backup = Some(state().changed(Some("b"), |it| *it = own).into());
    let cluster = |id: &str| Cluster { initialize: Some(id.to_owned()), backup: backup.clone(), ..Cluster::default() };
    assert_eq!(["7", "8"].map(|id| highest_foreign_timeline(&cluster(id)).0), [4, 0]);
}

#[test]
fn a_named_verification_leaves_the_schedule_alone() {
    let (mut state, mut run) = (state(), Run::new(Request::new("x".into(), Job::Verify), "a".into()));
    run.backup = Some("year-end".to_owned());
    for number in 0..101 {
        let error = Some("damaged".to_owned());
        state.end(&run, RunEnd { id: number.to_string(), at: at("01T13:00"), error, ..RunEnd::default() });
    }
    assert_eq!((state.unsaved_verifications.len(), state.unsaved_verifications[0].id.as_str()), (100, "1"));
    assert_eq!(job(&state, json!({"verify_every": "7d"}), "01T13:01"), Some(Job::Verify));
    assert_eq!(job(&state, json!({}), "02T12:00"), Some(Job::Diff));
}

#[test]
fn only_the_leader_runs_a_backup_and_its_successor_waits() {
    let run = Run::new(Request::new("x".into(), Job::Full), "a".into());
    let claimed = BackupState { run: Some(run.clone()), ..state() };
    let with = |change: fn(&mut Situation<'_>)| decide(&claimed, json!({}), "09T00:00", change);
    assert_eq!(with(|_| ()), Some(Next::Start(run)));
    assert_eq!(with(|it| it.running = Some("x")), None);
    assert_eq!(with(|it| (it.running, it.leads_for) = (Some("x"), None)), Some(Next::Cancel));
    assert_eq!(with(|it| it.leads_for = None), Some(Next::Release));
    assert_eq!(with(|it| (it.me, it.leads_for) = ("b", Some(TTL / 2))), None);
    assert_eq!(with(|it| it.me = "b"), Some(Next::Release));
    assert_eq!(decide(&state(), json!({}), "09T00:00", |it| it.leads_for = None), None);
}

#[test]
fn nothing_expires_unless_the_newest_backups_are_good() {
    let allows = |change: fn(&mut Catalog)| {
        let mut catalog = state().catalog.unwrap();
        catalog.backups.push(Backup::default());
        change(&mut catalog);
        may_expire(&Cluster::default(), &catalog)
    };
    assert!(allows(|_| ()));
    assert!(!allows(|it| it.backups[0].has_bad_pages = true));
    assert!(!allows(|it| it.backups[1].has_bad_pages = true));
    assert!(!allows(|it| it.windows[0].missing = Some("segment".to_owned())));
}

#[test]
fn a_run_yields_to_one_of_its_kind_for_an_earlier_repository() {
    let with = |job| {
        let run = Run::new(Request::new("x".into(), job), "a".into());
        BackupState { run: Some(run), ..state() }
    };
    let others = json!({"b": {"repo": "/b"}, "c": {"repo": "/c"}});
    let data = json!({"backup": {"repo": "/r", "repositories": others}});
    let config =
        crate::cluster::ClusterConfig { data: data.as_object().cloned().unwrap().into(), revision: Default::default() };
    let policy = &Policy::of_dynamic(&config.data, "s").unwrap();
    for (own, other, job, yields) in [
        (Some("b"), None, Job::Diff, true),
        (Some("b"), None, Job::Kept, true),
        (Some("c"), Some("b"), Job::Full, true),
        (Some("b"), None, Job::Verify, false),
        (Some("b"), Some("c"), Job::Full, false),
        (Some("c"), Some("a-removed-one"), Job::Full, false),
        (None, Some("b"), Job::Full, false),
    ] {
        let all = BackupState::default().changed(other, |it| *it = with(job)).changed(own, |it| *it = with(Job::Full));
        let state = &all.of(own);
        let cluster = &Cluster { backup: Some(all.into()), config: Some(config.clone()), ..Cluster::default() };
        let (leads_for, now) = (Some(TTL), at("01T13:00"));
        let decided = [None, Some("x")].map(|running| {
            next(&Situation { cluster, state, policy, repository: own, me: "a", leads_for, ttl: TTL, running, now })
        });
        let expected = if yields { [None, Some(Next::Cancel)] } else { [state.run.clone().map(Next::Start), None] };
        assert_eq!(decided, expected, "{own:?} {other:?}");
    }
}
