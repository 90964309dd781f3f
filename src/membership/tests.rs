//! Members with real keys and files in memory, driven by the rules in random order.

use super::join::{Applicant, Reception};
use super::token::{DEFAULT_TTL, JoinToken};
use super::*;
use crate::cluster::membership::{Enrolled, Membership, Phase, Ports, Rotated};
use crate::cluster::operation::{OperationKind, OperationState, Rotate};
use crate::cluster::{Cluster, Leader, Operation, Revision};
use crate::config::yaml;
use crate::ha::membership::{Me, Task, next_task, orders};
use crate::reports::host::{HostReport, HostWork};
use crate::types::Wall;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

const DAY: Duration = Duration::from_hours(24);
const SERVER: Ports = Ports {
    postgres: Some(5432),
    api: Some(8008),
    raft: Some(2222),
    proxy_primary: None,
    proxy_replica: None,
    proxy_session: None,
};

fn applicant(number: usize, key: &str, now: Wall) -> Applicant {
    let (name, address) = (format!("db{number}"), format!("10.0.0.{number}"));
    let key = pki::public_key(key).unwrap();
    Applicant {
        names: vec![name.clone()],
        name,
        address,
        ports: SERVER,
        site: None,
        major: Some(15),
        time: now,
        key,
        purpose: Default::default(),
    }
}

struct World {
    states: Vec<State>,
    /// The version in effect on each member; 0 after a restart.
    applied: Vec<u64>,
    cluster: Cluster,
    now: Wall,
}

impl World {
    /// The servers db1 and db2, and the witness db3.
    fn new(now: Wall) -> Self {
        let ((authority, authority_key), key) =
            (pki::new_authority("prod", None, now).unwrap(), pki::new_key().unwrap());
        let (api_password, authority_key) = (Some("first".to_owned()), Some(authority_key));
        let secrets = Secrets { api_password, authority_key, ..Secrets::default() };
        let mut membership =
            Membership { id: "x".into(), version: 1, authority: Some(authority), ..Default::default() };
        let mut entry = Enrolled { address: "10.0.0.1".into(), ports: SERVER, ..Enrolled::default() };
        entry.certificate.pem = pki::public_key(&key).unwrap();
        membership.members.insert("db1".into(), entry);
        let (scope, name, stage) = ("prod".to_owned(), "db1".to_owned(), Stage::Started);
        let mut first = State { scope, name, stage, own_files: None, key: Some(key), secrets, next: None, membership };
        first.renew_expired(now).unwrap();
        let cluster = Cluster { membership: Some(Arc::new(first.membership.clone())), ..Cluster::default() };
        let mut world = Self { states: vec![first.clone()], applied: vec![0; 3], cluster, now };
        world.lead(0);
        for (number, ports) in [(2, SERVER), (3, Ports { raft: Some(2222), ..Ports::default() })] {
            let key = pki::new_key().unwrap();
            let join::Welcome { membership, secrets, .. } =
                world.admit(&Applicant { ports, ..applicant(number, &key, now) }).unwrap();
            world.cluster.membership = Some(Arc::new(membership.clone()));
            world.states.push(State {
                name: format!("db{number}"),
                key: Some(key),
                secrets,
                membership,
                ..first.clone()
            });
        }
        world.settle();
        world
    }

    fn membership(&self) -> &Membership {
        self.cluster.enrolled().unwrap()
    }

    fn lead(&mut self, at: usize) {
        self.cluster.leader =
            Some(Leader { name: self.states[at].name.as_str().into(), own_session: false, revision: Revision(1) });
    }

    fn admit(&self, host: &Applicant) -> Result<join::Welcome, String> {
        let (cluster, membership, state) = (&self.cluster, self.membership(), &self.states[0]);
        Reception { cluster, membership, state, authorities: "", major: 15, now: self.now }.admit(host)
    }

    /// Runs one task of a member. Returns whether it had one.
    fn step(&mut self, at: usize) -> bool {
        let (state, current, now) = (self.states[at].clone(), self.membership().clone(), self.now);
        let leads = self.cluster.leader_name().is_some_and(|name| *name == *state.name);
        let host = HostReport { applied: self.applied[at], ..state.report().unwrap() };
        let task = match next_task(&self.cluster, &Me { host, leads, now, ..Me::default() }) {
            Some(Task::After(HostWork::SetPassword, task)) => *task,
            Some(task) => task,
            None => return false,
        };
        let next = match task {
            Task::Run(HostWork::Apply) => {
                (self.states[at], self.applied[at]) = (state.follow(&current, now).unwrap(), current.version);
                current
            }
            Task::Record(operation) => {
                self.cluster.operation = Some(Arc::new(*operation));
                current
            }
            Task::Write(next) => *next,
            Task::Run(HostWork::BeginRotation(what)) => state.begin_rotation(&current, what, now).unwrap(),
            Task::Run(HostWork::Issue(orders)) => state.issue_all(&current, &orders, now).unwrap(),
            other => panic!("{other:?}"),
        };
        self.cluster.membership = Some(Arc::new(Membership::parse(Revision(1), next.to_json().as_bytes())));
        true
    }

    fn settle(&mut self) {
        assert!((0..100).any(|_| (0..3).filter(|at| self.step(*at)).count() == 0), "the tasks do not end");
    }

    fn begin(&mut self, id: &str, what: Rotated) {
        let kind = OperationKind::Rotate(Rotate { what, phase: Phase::Distribute });
        let (id, requested_by, state) = (id.to_owned(), String::new(), OperationState::Running);
        let operation = Operation {
            revision: None,
            earlier_upgrades: Vec::new(),
            restores: 0,
            commit_alone: false,
            restored: None,
            id,
            requested_by,
            started_at: self.now,
            state,
            error: None,
            kind,
        };
        self.cluster.operation = Some(Arc::new(operation));
    }

    fn files(&self) -> Vec<Files> {
        self.states.iter().map(Files::of).collect()
    }
}

#[derive(PartialEq)]
struct Files {
    address: String,
    authorities: String,
    member: String,
    settings: Value,
}

impl Files {
    fn of(state: &State) -> Self {
        let mut texts = layer::files(state, Path::new("/d")).unwrap().into_iter().map(|(_, text)| text);
        let (authorities, member) = (texts.next().unwrap(), texts.next().unwrap());
        let settings = yaml::load(&texts.next().unwrap(), "settings").unwrap();
        Self { address: state.entry().unwrap().address.clone(), authorities, member, settings }
    }

    /// Whether the store, PostgreSQL and the REST API of this member admit the other one.
    fn admits(&self, other: &Self) -> [bool; 3] {
        let certificate = pki::describe(&other.member).unwrap();
        let is_trusted = pki::verify(&other.member, &self.authorities, &other.address).is_ok();
        let has = |list: &Value, text: &str| list.to_string().contains(text);
        let (own, password) = (&self.settings["restapi"], &other.settings["restapi"]["authentication"]["password"]);
        let is_witness = own.is_null() || password.is_null();
        [
            is_trusted && !has(&self.settings["raft"]["revoked_keys"], &certificate.key),
            is_witness || is_trusted && has(&self.settings["membership"]["pg_ident"], &certificate.subject),
            is_witness || [&own["authentication"]["password"], &own["alternate_password"]].contains(&password),
        ]
    }
}

fn today() -> Wall {
    crate::clock::Clock::system().wall()
}

#[test]
fn members_admit_each_other_at_every_step_of_a_rotation_despite_restarts_and_failovers() {
    for seed in 0..6 {
        let (mut world, mut rng) = (World::new(today()), fastrand::Rng::with_seed(seed));
        let mut all = [Rotated::Passwords, Rotated::Certificates, Rotated::Authority];
        rng.shuffle(&mut all);
        for what in all {
            let (old, mut checked) = (world.files(), Vec::new());
            world.begin(what.arguments(), what);
            for turn in 0.. {
                assert!(turn < 2000, "seed {seed}: {what:?} does not end");
                match rng.usize(0..20) {
                    0 => world.lead(rng.usize(0..2)),
                    1 => world.applied[rng.usize(0..3)] = 0,
                    // It was aborted and is run again.
                    2 if world.membership().rotation.is_some() => world.begin(&format!("{what:?} {turn}"), what),
                    _ => drop(world.step(rng.usize(0..3))),
                }
                if checked != world.states {
                    let files = world.files();
                    let admit = |a: &Files| files.iter().all(|b| a.admits(b) == [true; 3]);
                    assert!(files.iter().all(admit), "seed {seed}: {what:?}, turn {turn}");
                    checked.clone_from(&world.states);
                }
                if world.cluster.running_operation().is_none() {
                    break;
                }
            }
            let (new, keeps_keys) = (world.files(), what == Rotated::Passwords);
            assert_eq!(new[0].admits(&old[1]), [keeps_keys, keeps_keys, !keeps_keys], "seed {seed}: {what:?}");
            assert_eq!(new[0].authorities != old[0].authorities, what == Rotated::Authority);
            assert!(pki::verify(&new[1].member, &old[1].authorities, "db2").is_ok(), "clients keep their CA file");
            assert!(world.states[2].secrets == Secrets::default() && !world.membership().to_json().contains("PRIVATE"));
        }
    }
}

#[test]
fn a_host_that_has_missed_eight_new_authorities_still_verifies_the_members() {
    let mut world = World::new(today());
    let lost = world.files().remove(1);
    for round in 1..=9 {
        world.begin(&round.to_string(), Rotated::Authority);
        world.settle();
        let files = world.files();
        assert_eq!(pki::verify(&files[0].member, &lost.authorities, "db2").is_ok(), round <= 8, "{round}");
        assert_eq!(files[0].admits(&files[1]), [true; 3]);
        assert!(pki::verify(&format!("{}{}", lost.member, files[0].member), &files[0].authorities, "db2").is_err());
    }
}

#[test]
fn a_server_has_the_names_of_all_servers_and_a_witness_only_its_own() {
    let files = World::new(today()).files();
    let valid = |at: usize| {
        ["10.0.0.1", "db2", "db3"].map(|name| pki::verify(&files[at].member, &files[0].authorities, name).is_ok())
    };
    assert_eq!([valid(0), valid(1), valid(2)], [[true, true, false], [true, true, false], [false, false, true]]);
}

#[test]
fn certificates_are_renewed_before_they_expire_and_after_a_long_shutdown() {
    let mut world = World::new(today() - DAY * 300);
    assert_eq!(
        (orders(world.membership(), world.now + DAY * 244).len(), orders(world.membership(), today()).len()),
        (0, 3)
    );
    world.now = today();
    world.settle();
    assert!(world.files().iter().all(|files| pki::describe(&files.member).unwrap().expires_at > world.now + DAY * 364));

    let mut world = World::new(today() - DAY * 400);
    let works = |world: &World| world.files()[0].admits(&world.files()[1]) == [true; 3];
    assert!(!works(&world));
    (world.now, world.applied) = (today(), vec![0; 3]);
    world.states.iter_mut().for_each(|state| state.renew_expired(today()).unwrap());
    assert!(world.step(1) && works(&world), "the expired certificate in the DCS is not installed again");
    world.settle();
    assert!(works(&world) && orders(world.membership(), world.now).is_empty());
}

#[test]
fn a_wrong_clock_issues_only_working_certificates_and_forgets_no_revocation() {
    let mut world = World::new(today());
    for (round, now) in (1..).zip([today() - DAY * 4000, today() + DAY * 400]) {
        world.now = now;
        world.begin(&round.to_string(), Rotated::Authority);
        world.settle();
        let files = world.files();
        assert!(files.iter().all(|a| files.iter().all(|b| a.admits(b) == [true; 3])), "{now}");
        assert_eq!(world.membership().revoked.len(), 3 * round);
    }
}

#[test]
fn a_certificate_that_is_not_valid_yet_is_not_installed_and_is_issued_again() {
    let (world, mut builder) = (World::new(today()), openssl::x509::X509::builder().unwrap());
    let state = &world.states[1];
    let key = openssl::pkey::PKey::private_key_from_pem(state.key.as_ref().unwrap().as_bytes()).unwrap();
    let future = openssl::asn1::Asn1Time::days_from_now(365).unwrap();
    builder.set_not_before(&future).and(builder.set_not_after(&future)).and(builder.set_pubkey(&key)).unwrap();
    builder.sign(&key, openssl::hash::MessageDigest::sha256()).unwrap();
    let mut offered = world.membership().next_version();
    offered.members.get_mut("db2").unwrap().certificate.pem =
        String::from_utf8(builder.build().to_pem().unwrap()).unwrap();
    assert!(Files::of(&state.follow(&offered, world.now).unwrap()).member == Files::of(state).member);

    let mut installed = State { membership: offered, ..state.clone() };
    installed.renew_expired(world.now).unwrap();
    assert_eq!(world.files()[0].admits(&Files::of(&installed)), [true; 3]);
}

#[test]
fn a_new_address_works_at_every_step_and_reaches_the_key() {
    let mut world = World::new(today());
    let moved = |name: &str, address: &str| world.states[1].with_addresses(&[(name.into(), address.into())], world.now);
    assert!(moved("db9", "10.0.0.7").is_err() && moved("db2", "10.0.0.3").is_err());
    (world.states[1], world.applied[1]) = (moved("db2", "10.0.0.7").unwrap(), 0);
    for at in [1, 0, 2].repeat(6) {
        world.step(at);
        let files = world.files();
        assert_eq!((files[1].address.as_str(), files[0].admits(&files[1])), ("10.0.0.7", [true; 3]));
    }
    assert!(world.membership().members["db1"].certificate.names.contains("10.0.0.7"));
}

#[test]
fn a_recovered_host_admits_no_other() {
    let world = World::new(today());
    let (old, new) = (world.files(), Files::of(&world.states[1].alone(None, world.now).unwrap()));
    assert_eq!(new.admits(&old[0])[..2], [false, false]);
    assert_ne!(new.settings["raft"]["password"], old[0].settings["raft"]["password"]);
}

#[test]
fn a_host_is_refused_with_the_reason() {
    let (mut world, key) = (World::new(today()), pki::new_key().unwrap());
    let host = applicant(4, &key, world.now);
    let known = pki::public_key(world.states[1].key.as_ref().unwrap()).unwrap();
    for (host, reason) in [
        (Applicant { name: "DB2".into(), ..host.clone() }, "the name db2 is in use"),
        (Applicant { name: "a\" x".into(), ..host.clone() }, "invalid name"),
        (Applicant { names: vec!["*.example.com".into()], ..host.clone() }, "invalid name"),
        (Applicant { address: "10.0.0.3".into(), ..host.clone() }, "db3 has the address"),
        (Applicant { major: Some(16), ..host.clone() }, "runs PostgreSQL 15"),
        (Applicant { time: world.now - DAY, ..host.clone() }, "differ by 86400 s"),
        (Applicant { time: Wall::MAX, ..host.clone() }, "set up NTP"),
        (Applicant { ports: Ports { raft: None, ..SERVER }, ..host.clone() }, "do not fit"),
        (Applicant { key: "x".into(), ..host.clone() }, "no valid public key"),
        (Applicant { key: known, ..host.clone() }, "db2 has the same key"),
    ] {
        let refusal = world.admit(&host).err().unwrap_or_default();
        assert!(refusal.contains(reason), "{reason}: {refusal}");
    }
    for _ in 0..2 {
        world.cluster.membership = Some(Arc::new(world.admit(&host).unwrap().membership));
        assert_eq!(world.membership().members.len(), 4);
    }
    world.begin("1", Rotated::Passwords);
    assert!(world.admit(&host).is_err_and(|refusal| refusal.contains("an operation is under way")));
}

#[test]
fn a_token_is_stored_as_a_digest_and_expires() {
    let (mut membership, now) = (Membership::default(), today());
    let token = JoinToken::new("").unwrap();
    token.enter(&mut membership, DEFAULT_TTL, "ann", now).unwrap();
    let text = token.reveal();
    assert!(!membership.to_json().contains(&text[9..41]));
    let read = JoinToken::parse(&format!(" {}\r\n", text.to_uppercase())).unwrap();
    assert_eq!(
        (read.check(&membership, now), read.check(&membership, now + DEFAULT_TTL)),
        (Ok(()), Err("the token has expired"))
    );
    assert!(read.check(&membership, now - DAY * 365).is_err(), "its creator's clock was ahead");
    let other = JoinToken::parse(&format!("{}.{}{}", token.id, "0".repeat(32), &text[41..])).unwrap();
    assert!(other.check(&membership, now).is_err());
    for bad in ["", &text[1..], &format!("{text}."), &text.replace('.', "-"), &format!("ä{}", &text[2..])] {
        assert!(JoinToken::parse(bad).is_none(), "{bad}");
    }
}

#[test]
fn the_state_is_read_as_it_was_saved() {
    let (dir, state) = (tempfile::tempdir().unwrap(), World::new(today()).states.remove(1));
    assert!(State::load(dir.path()).unwrap().is_none());
    assert_eq!((state.save(dir.path()).unwrap(), state.save(dir.path()).unwrap()), (true, false));
    assert!(State::require(dir.path()).unwrap() == state);
    std::fs::write(dir.path().join("state.json"), r#"{"stage": "secret"}"#).unwrap();
    assert!(State::load(dir.path()).is_err_and(|error| error.to_string().ends_with("restore it from a backup")));
}
