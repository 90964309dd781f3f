use super::*;
use crate::api::fixture::{cluster, object};
use crate::cluster::{Leader, MemberTags, Revision, SyncState};
use crate::types::Wall;
use serde_json::{Value, json};

fn refused(cluster: &Cluster, responses: &[PeerStatus], request: Request<'_>) -> Option<String> {
    winners(cluster, responses, request).err()
}

#[test]
fn members_are_picked_by_what_the_store_reports() {
    let pick = |cluster: &Cluster, leader, candidate| {
        good_members(cluster, Request { leader, candidate, site: None })
            .map(|m| m.into_iter().map(|(n, _)| n).collect::<Vec<_>>())
    };
    let plain = cluster();
    assert_eq!(pick(&plain, Some("a"), None), Ok(vec!["b".to_owned()]));
    assert_eq!(pick(&plain, None, Some("b")), Ok(vec!["b".to_owned()]));
    assert_eq!(pick(&plain, Some("b"), None), Err("leader name does not match".into()));
    assert_eq!(pick(&plain, Some("a"), Some("x")), Err("candidate does not exists".into()));
    let mut alone = cluster();
    alone.members.truncate(1);
    let wanted = Err("switchover is not possible: cluster does not have members except leader".to_owned());
    assert_eq!(pick(&alone, Some("a"), None), wanted);
    let mut sync = cluster();
    sync.config.as_mut().unwrap().data = object(json!({"synchronous_mode": true})).into();
    let wanted = Err("candidate name does not match with sync_standby".to_owned());
    assert_eq!(pick(&sync, Some("a"), Some("b")), wanted);
    let wanted = Err("switchover is not possible: can not find sync_standby".to_owned());
    assert_eq!(pick(&sync, Some("a"), None), wanted);
    assert_eq!(pick(&sync, None, Some("b")), Ok(vec!["b".to_owned()]));
    sync.sync = SyncState { leader: Some("a".into()), sync_standby: vec!["b".into()], ..SyncState::default() };
    assert_eq!(pick(&sync, Some("a"), None), Ok(vec!["b".to_owned()]));
}

#[test]
fn peers_say_whether_they_may_take_over() {
    let request = Request { leader: None, candidate: Some("b"), site: None };
    let may_take_over = |peer: &PeerStatus| refused(&Cluster::default(), std::slice::from_ref(peer), request).is_none();
    let peer =
        |tags: Value| PeerStatus { reachable: true, tags: MemberTags(object(tags)), ..PeerStatus::unreachable("b") };
    for (tags, wanted) in [
        (json!({}), true),
        (json!({"nofailover": true}), false),
        (json!({"nofailover": false, "failover_priority": 0}), true),
        (json!({"failover_priority": "0"}), false),
        (json!({"failover_priority": 1}), true),
        (json!({"failover_priority": "x"}), true),
    ] {
        assert_eq!(may_take_over(&peer(tags.clone())), wanted, "{tags}");
    }
    assert!(!may_take_over(&PeerStatus::unreachable("b")));
    assert!(!may_take_over(&PeerStatus { watchdog_failed: true, ..peer(json!({})) }));
}

#[test]
fn a_refusal_gives_the_reason_and_the_command_that_overrides_it() {
    let led = Cluster {
        leader: Some(Leader { name: "a".into(), own_session: false, revision: Revision(1) }),
        history: crate::cluster::History::parse(br#"[[1,100,"x"]]"#).map(Into::into),
        ..Cluster::default()
    };
    let response =
        |name: &str, body: Value| PeerStatus::parse(name, body.to_string().as_bytes(), Wall::UNIX_EPOCH).unwrap();
    let diverged =
        [response("b", json!({"timeline": 1, "xlog": {"received_location": 200, "replayed_location": 200}}))];
    let text = refused(&led, &diverged, Request { leader: Some("a"), candidate: Some("b"), site: None }).unwrap();
    assert!(text.contains("b: it has diverged") && text.contains("`patronictl failover --candidate b`"), "{text}");
    let forced = Request { leader: None, candidate: Some("b"), site: None };
    assert_eq!(refused(&led, &diverged, forced), None);

    let unlocked = Cluster { leader: None, ..led };
    let responses = [diverged[0].clone(), response("c", json!({"timeline": 1, "xlog": {"location": 300}}))];
    let text = refused(&unlocked, &responses, forced).unwrap();
    assert!(text.contains("PostgreSQL of c still accepts writes. Stop it"), "{text}");
}
