//! At first `a` leads, and `b` and `c` are its standbys. A member restarts before it is in another cluster.

use super::*;
use crate::clients::connect::knowledge::tests::{Case, bulletin, listed};
use crate::cluster::operation::RemoteServer;

/// The member leads a cluster of its own.
fn alone(name: &str) -> Bulletin {
    Bulletin { members: listed(name), ..bulletin(name, Some(name)) }
}

fn with_id(id: &str, bulletin: Bulletin) -> Bulletin {
    Bulletin { system_id: Some(id.to_owned()), ..bulletin }
}

fn restarted(case: &Case) -> Case {
    let mut new = Case::remembering(None);
    new.knowledge.memory = serde_json::from_value(serde_json::to_value(&case.knowledge.memory).unwrap()).unwrap();
    new
}

fn with_detached_standby() -> Case {
    let mut case = Case::new();
    assert_eq!(case.miss("c").hear("c", alone("c")).primary(), "a");
    assert_eq!(case.knowledge.referees(), ["https://b:8008", "https://a:8008"]);
    case.answer("a", "a b");
    case
}

#[test]
fn a_detached_standby_stays_foreign_until_it_follows() {
    let mut case = with_detached_standby();
    assert_eq!(case.all("a b", None).primary(), "()");
    assert_eq!(case.all("b", Some("b")).primary(), "b");
    let mut case = restarted(&case);
    assert_eq!(case.hear("c", alone("c")).miss("a b").primary(), "b");
    assert!(case.knowledge.responding().next().is_none() && case.knowledge.discover(vec![alone("c")]).is_err());
    assert_eq!(case.all("a b", Some("b")).say("c", None, |_| ()).readers(), "a");
    assert_eq!(case.all("c", Some("b")).readers(), "a c");
}

#[test]
fn a_foreign_member_leads_when_the_dcs_names_it() {
    let mut case = with_detached_standby();
    assert_eq!(case.all("a b c", Some("c")).primary(), "()");
    assert_eq!(case.answer("c", "a b c").primary(), "c");
}

#[test]
fn simultaneous_claims_reveal_a_copy_without_the_dcs() {
    let mut case = Case::new();
    case.miss("c");
    for _ in 0..3 {
        case.say("a", Some("a"), |it| it.is_locked = None).hear("c", alone("c")).after(2);
    }
    assert_eq!(case.miss("a b").hear("c", alone("c")).primary(), "a");
}

#[test]
fn a_leader_that_was_detached_while_its_lock_lasted_loses_to_its_successor() {
    let mut case = Case::new();
    case.miss("a").after(1).hear("a", alone("a")).all("b c", Some("b"));
    assert_eq!(case.knowledge.referees()[0], "https://c:8008");
    assert_eq!(case.answer("b", "b c").primary(), "b");
    assert_eq!(case.hear("a", alone("a")).answer("b", "b c").miss("b c").primary(), "b");
}

#[test]
fn a_delayed_claim_does_not_make_a_member_foreign() {
    let mut case = Case::new();
    assert_eq!(case.all("b", Some("b")).answer("b", "a b c").primary(), "b");
    assert_eq!(case.miss("b c").all("a", None).all("a", Some("a")).primary(), "a");
}

#[test]
fn a_restarted_proxy_hears_the_others_before_it_believes_a_claim() {
    let mut case = Case::remembering(Some("a"));
    assert_eq!(case.hear("c", alone("c")).primary(), "(a)");
    assert!(!case.asks());
    assert_eq!(case.all("b a", Some("b")).answer("b", "a b").primary(), "b");
    assert!(case.knowledge.memory.excludes("c"));

    let mut case = Case::remembering(Some("a"));
    assert_eq!(case.hear("c", alone("c")).miss("a").hear("b", alone("b")).primary(), "()");
    assert_eq!(case.miss("b").primary(), "()", "the silent one may be the cluster");
    assert_eq!(case.say("b", Some("b"), |it| it.members = listed("a b")).primary(), "b");
}

#[test]
fn a_recovered_host_loses_to_the_cluster_that_still_lists_it() {
    let mut real = bulletin("b", Some("b"));
    real.members.iter_mut().for_each(|it| it.is_absent = it.name != "b");
    for last in [None, Some("b"), Some("c")] {
        let mut case = Case::remembering(last);
        assert_eq!(case.hear("c", alone("c")).hear("b", real.clone()).miss("a").answer("b", "b").primary(), "b");
    }
    assert_eq!(Case::remembering(Some("c")).hear("c", alone("c")).hear("b", alone("b")).miss("a").primary(), "()");
}

#[test]
fn attempts_from_before_the_network_came_up_prove_no_silence() {
    let mut case = restarted(&Case::new());
    case.miss("a b c").after(3).hear("c", alone("c"));
    assert!(case.routes().leader_name() == Some("a") && !case.asks());
    assert_eq!(case.all("a b", Some("a")).answer("a", "a b").primary(), "a");
}

#[test]
fn writes_stop_when_the_majority_returns_beside_a_leader_that_was_accepted_alone() {
    let mut case = Case::new();
    assert_eq!(case.miss("a b c").hear("c", alone("c")).primary(), "c");
    let mut case = restarted(&case);
    for _ in 0..3 {
        case.all("a b", Some("a")).hear("c", alone("c")).after(2);
        assert_ne!(case.primary(), "a");
    }
    assert_eq!((case.primary(), case.readers()), ("()".to_owned(), String::new()));
    assert_eq!(case.miss("a b").hear("c", alone("c")).primary(), "()");
}

#[test]
fn a_removed_host_of_the_command_line_counts_only_after_it_has_joined_again() {
    let mut case = Case::new();
    case.miss("c").say("a", Some("a"), |it| it.members = listed("a b")).miss("a b").routes();
    assert!(case.knowledge.discover(vec![alone("c")]).is_err());
    assert_eq!(case.all("a b c", Some("a")).readers(), "b c");
}

#[test]
fn the_last_survivor_is_followed_after_its_recovery() {
    let mut case = Case::new();
    assert_eq!(case.miss("a b c").hear("c", alone("c")).primary(), "c");
}

#[test]
fn a_follower_of_a_copy_gets_no_readers() {
    let mut case = Case::new();
    assert_eq!(case.miss("c").say("c", Some("x"), |it| it.members = listed("c x")).readers(), "b");
    assert_eq!(case.answer("a", "a b").routes().members.len(), 2);
    assert!(case.knowledge.memory.excludes("c"));
}

#[test]
fn polled_members_are_compared_through_the_dcs() {
    let mut case = Case::remembering(None);
    assert_eq!(case.poll("a", true, &["b", "c"]).poll("b", false, &[]).poll("c", false, &[]).primary(), "a");
    case.miss("c").poll("a", true, &["b"]).poll("c", true, &[]).answer("a", "a b");
    assert_eq!(case.poll("a", false, &[]).primary(), "()");
    assert_eq!(case.poll("b", true, &["a"]).primary(), "b");
    assert_eq!(case.poll("c", false, &[]).readers(), "a");
    assert_eq!(case.poll("b", true, &["a", "c"]).readers(), "a c");
}

#[test]
fn an_address_that_responds_as_somebody_else_gets_no_clients() {
    let changes: [fn(&mut Bulletin); 5] = [
        |it| it.scope.push('2'),
        |it| it.name.push('2'),
        |it| it.group = Some(2),
        |it| it.system_id = Some("2".to_owned()),
        |it| it.system_id = Some(String::new()),
    ];
    for change in changes {
        let mut case = Case::new();
        case.knowledge.memory.group = Some(1);
        assert_eq!(case.miss("a").say("a", Some("a"), change).primary(), "()");
        let mut case = restarted(&case);
        assert_eq!(case.miss("a b c").primary(), "()");
        assert_eq!(case.all("a", Some("a")).primary(), "a");
    }
}

#[test]
fn a_member_announces_the_system_identifier_of_an_upgrade() {
    let mut case = Case::new();
    case.hear("b", with_id("2", bulletin("b", Some("a")))).hear("a", with_id("2", bulletin("a", Some("a"))));
    let mut case = restarted(&case);
    assert_eq!(case.miss("b c").hear("a", with_id("2", bulletin("a", Some("a")))).primary(), "a");
}

#[test]
fn another_system_identifier_is_taken_from_the_command_line_unless_a_member_contradicts_it() {
    let new = |name| with_id("2", bulletin(name, Some("a")));
    let mut case = Case::new();
    case.miss("a b").hear("a", new("a"));
    assert!(case.knowledge.discover(vec![new("a")]).is_err());
    case.miss("c").routes();
    assert_eq!(case.knowledge.discover(vec![new("a")]), Ok(()));
    assert_eq!(case.primary(), "a");

    let mut case = Case::new();
    case.miss("c");
    for _ in 0..3 {
        case.all("a", Some("a")).hear("c", with_id("2", alone("c"))).after(2);
    }
    case.miss("a b").routes();
    assert!(case.knowledge.discover(vec![with_id("2", alone("c"))]).is_err(), "it has led beside this cluster");
}

#[test]
fn an_upgrade_is_followed_although_the_leader_or_the_command_line_cannot_tell() {
    let new = |name| with_id("2", bulletin(name, Some("a")));
    let mut case = Case::new();
    assert_eq!(case.miss("a").hear("b", new("b")).all("c", Some("a")).hear("a", new("a")).primary(), "a");

    let mut case = restarted(&Case::new());
    assert_eq!(case.hear("a", new("a")).hear("b", new("b")).primary(), "()");
    assert_eq!(case.miss("c").primary(), "()", "the command line can still lead to the cluster, past a namesake");
    case.knowledge.has_lost_seeds = true;
    assert_eq!(case.primary(), "a");
}

#[test]
fn a_last_leader_that_is_alone_loses_to_the_larger_group() {
    let mut case = Case::remembering(Some("a"));
    case.hear("a", alone("a")).all("b c", Some("b"));
    assert_eq!(case.answer("b", "b c").primary(), "b");
}

#[test]
fn a_new_proxy_believes_most_members_of_its_command_line() {
    let mut case = Case::remembering(None);
    case.knowledge.memory = Memory::of(&[Bulletin { members: listed("a b"), ..bulletin("a", Some("a")) }]).unwrap();
    assert_eq!(case.hear("b", alone("b")).all("a", Some("a")).miss("c").answer("a", "a").primary(), "a");

    let [a, b, namesake] = [bulletin("a", Some("a")), bulletin("b", Some("a")), with_id("2", bulletin("c", Some("c")))];
    let leader = |found: &[Bulletin]| Memory::of(found).map(|it| it.leader);
    assert_eq!(leader(&[namesake.clone(), a.clone(), b.clone()]), Ok(Some("a".to_owned())));
    assert_eq!(leader(&[alone("c"), a.clone()]), Ok(None));
    assert!(leader(&[namesake, a.clone()]).is_err());
    assert!(leader(&[a, b, Bulletin { scope: "staging".to_owned(), ..alone("x") }]).is_err());
}

#[test]
fn a_copy_of_a_remote_server_is_not_followed() {
    let server =
        |host: &str| RemoteServer { host: host.to_owned(), port: 5432, api_url: format!("https://{host}:8008") };
    let servers = vec![server("x"), server("y"), server("z")];
    let [x, y, z] = ["x", "y", "z"].map(|host| remote::name(&server(host)));
    let mut case = Case::new();
    for _ in 0..3 {
        case.say("a", Some("a"), |it| (it.role, it.remote) = (Some(Role::StandbyLeader), servers.clone()));
        case.hear(&x, alone("x")).hear(&y, alone("y")).after(2);
    }
    assert_eq!(case.hear(&x, bulletin("x", None)).primary(), format!("({x})"));
    assert_eq!(case.hear(&z, alone("z")).primary(), z);
}

#[test]
fn an_installation_recognizes_its_cluster() {
    let mut memory = with_detached_standby().knowledge.memory;
    assert!(memory.is_cluster_of(&[Bulletin { members: listed("b d"), ..bulletin("d", Some("b")) }]));
    let staging = Bulletin { scope: "staging".to_owned(), ..alone("a") };
    for other in [alone("c"), alone("x"), with_id("2", alone("a")), staging] {
        assert!(!memory.is_cluster_of(std::slice::from_ref(&other)), "{other:?}");
    }
    memory.remote = vec![RemoteServer { host: "x".to_owned(), port: 5432, api_url: String::new() }];
    assert!(memory.is_cluster_of(&[Bulletin { scope: "other".to_owned(), ..alone("x") }]));
}
