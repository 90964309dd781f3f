use super::*;
use crate::cluster::membership::{Membership, Phase, Rotation};
use proptest::prelude::*;
use std::sync::Arc;

fn login(password: &str) -> Login {
    let (digest, created_by) = (password_digest(password), "root".to_owned());
    Login { role: LoginRole::Operator, digest, created_at: Wall::UNIX_EPOCH, created_by, expires_at: None, serial: 0 }
}

fn with(names: &[&str]) -> Logins {
    let mut logins = Logins::default();
    names.iter().for_each(|name| logins.create(name, login(name)).unwrap());
    logins
}

fn cluster(system_id: &str, logins: Option<&Logins>) -> Cluster {
    Cluster {
        initialize: Some(format!("{system_id:7>19}")),
        logins: logins.cloned().map(Arc::new),
        ..Cluster::default()
    }
}

fn names(saved: &mut SavedLogins, place: &str, cluster: &Cluster) -> Option<String> {
    saved.update(place, cluster).map(|it| Vec::from_iter(it.logins.keys().cloned()).join(" "))
}

#[test]
fn a_copy_outlasts_an_older_or_empty_dcs_and_an_upgrade() {
    let (old, mut saved) = (with(&["a", "b"]), SavedLogins::default());
    let mut new = old.clone();
    new.revoke("a").unwrap();
    new.create("c", login("c")).unwrap();
    for (system_id, stored) in [("1", Some(&new)), ("1", Some(&old)), ("1", None), ("2", Some(&new)), ("1", Some(&old))]
    {
        assert_eq!(names(&mut saved, "prod", &cluster(system_id, stored)).unwrap(), "b c");
    }
    assert_eq!(names(&mut saved, "prod", &Cluster::default()), None);
}

#[test]
fn a_recovered_store_revokes_the_logins_of_older_and_newer_copies() {
    for copy in [with(&["a"]), with(&["a", "b", "c"])] {
        let mut saved = SavedLogins::default();
        names(&mut saved, "prod", &cluster("1", Some(&copy)));
        let recovered = with(&["a", "b"]).after_recovery();
        assert_eq!(names(&mut saved, "prod", &cluster("1", Some(&recovered))).unwrap(), "");
    }
}

#[test]
fn another_cluster_on_the_same_host_inherits_nothing() {
    for (place, system_id) in [("prod", "2"), ("test", "1")] {
        let mut saved = SavedLogins::default();
        names(&mut saved, "prod", &cluster("1", Some(&with(&["a"]))));
        assert_eq!(names(&mut saved, place, &cluster(system_id, None)).unwrap(), "");
    }
}

#[test]
fn a_new_authority_revokes_all_logins_for_good() {
    let (before, mut saved) = (cluster("1", Some(&with(&["a", "b"]))), SavedLogins::default());
    let during = |what| {
        let rotation = Some(Rotation { id: "1".into(), what, phase: Phase::Retire, authority: None });
        let membership = Membership { id: "x".into(), rotation, ..Membership::default() };
        Cluster { membership: Some(Arc::new(membership)), ..before.clone() }
    };
    assert_eq!(names(&mut saved, "prod", &during(Rotated::Certificates)).unwrap(), "a b");
    assert_eq!(names(&mut saved, "prod", &during(Rotated::Authority)).unwrap(), "");
    assert_eq!(names(&mut saved, "prod", &before).unwrap(), "");
}

#[test]
fn only_an_expired_login_is_replaced() {
    let mut logins = with(&["a"]);
    assert!(logins.create("a", login("x")).unwrap_err().contains("exists"));
    logins.create("b", Login { expires_at: Some(Wall::UNIX_EPOCH), ..login("x") }).unwrap();
    logins.create("b", login("y")).unwrap();
    assert_eq!(logins.logins["b"].digest, password_digest("y"));
    let refusal = (0..).find_map(|number| logins.create(&format!("n{number}"), login("x")).err()).unwrap();
    assert!(refusal.contains("200 logins") && logins.to_json().len() < 60_000);
}

#[test]
fn an_invalid_key_is_empty() {
    let forged = with(&["a"]).to_json().replace(r#""counter":1"#, r#""counter":0"#);
    for value in ["", "[]", r#"{"counter":18446744073709551615,"logins":{}}"#, &forged] {
        assert!(Logins::parse(Revision(1), value.as_bytes()).is_same(&Logins::default()), "{value}");
    }
    assert!(Logins::parse(Revision(1), with(&["a"]).to_json().as_bytes()).is_same(&with(&["a"])));
}

#[test]
fn names_are_plain() {
    for (name, is_valid) in
        [("ci", true), ("a.b@c-d_e", true), ("", false), ("-a", false), ("a:b", false), ("Unknown", false)]
    {
        assert_eq!(parse_name(name).is_ok(), is_valid, "{name}");
    }
}

proptest! {
    /// The DCS is changed and restored at will, and the member reads it only sometimes.
    #[test]
    fn a_revocation_that_a_member_has_seen_is_final(steps in prop::collection::vec((0..4_u8, 0..3_usize), 0..60)) {
        let (mut versions, mut saved) = (vec![Logins::default()], SavedLogins::default());
        // The revoked passwords on the way to each version, and those that the member knows of.
        let (mut revoked, mut seen) = (vec![BTreeSet::new()], BTreeSet::new());
        for (number, (step, choice)) in steps.into_iter().enumerate() {
            let from = if step == 2 { choice * versions.len() / 3 } else { versions.len() - 1 };
            let (mut next, mut gone, name) = (versions[from].clone(), revoked[from].clone(), choice.to_string());
            match step {
                0 => drop(next.create(&name, login(&number.to_string()))),
                1 => gone.extend(next.revoke(&name).map(|login| login.digest)),
                2 => {}
                _ => {
                    seen.extend(gone.clone());
                    let in_force = saved.update("prod", &cluster("1", Some(&next))).unwrap();
                    prop_assert!(in_force.logins.values().all(|login| !seen.contains(&login.digest)));
                }
            }
            versions.push(next);
            revoked.push(gone);
        }
    }
}
