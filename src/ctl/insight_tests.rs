use super::tests::World;
use crate::reports::{Progress, Work};
use serde_json::{Value, json};

fn json_of(world: &World, arguments: &str) -> (Value, Option<String>) {
    let (text, error) = world.run(arguments, "");
    (serde_json::from_str(&text).unwrap_or_else(|e| panic!("{e}: {text}")), error)
}

#[test]
fn members_that_do_not_explain_themselves_are_explained_from_outside() {
    let world = World::new();
    let (text, error) = world.run("explain", "");
    assert_eq!(error, None);
    assert!(text.contains("a is the leader: it holds the leader lock."), "{text}");
    assert!(text.contains("No details are available"), "{text}");
    // Both members share one REST API here, which responds as a primary.
    let (json, _) = json_of(&world, "explain batman b -f json");
    assert_eq!((json["members"].as_array().map(Vec::len), &json["leader"]), (Some(1), &json!("a")));
    let (alone, _) = json_of(&world, "explain b -f json");
    assert_eq!((&alone["cluster"], &alone["members"][0]["name"]), (&json!("batman"), &json!("b")));
    assert_eq!(alone["members"].as_array().map(Vec::len), Some(1));
    assert_eq!(world.run("explain batman x", "").1.as_deref(), Some("Error: x is not a member of cluster"));
    assert_eq!(world.run("explain nosuch", "").1.as_deref(), Some("Error: nosuch cluster doesn't have any members"));
}

#[test]
fn an_explanation_is_shown_as_the_member_gives_it() {
    let world = World::new();
    let reported = json!({"cycle": 7, "at": "2026-05-01T12:00:00Z", "rule": "Leader", "since": "2026-05-01T11:00:00Z",
        "since_is_known": false, "sentence": "no action. I am (a)", "doing": "is the leader", "why": "so it is",
        "facts": {}, "lines": [], "before": []});
    world.fake.with(|s| s.explanation = serde_json::from_value(reported.clone()).ok());
    let (text, _) = world.run("explain batman a", "");
    assert!(text.contains("  a is the leader: so it is.\n  Unchanged for at least "), "{text}");
    assert!(text.contains("ago: no action. I am (a)\n"), "{text}");
    let (json, _) = json_of(&world, "explain batman a --format json");
    assert_eq!(json["members"][0]["explanation"], reported);
}

#[test]
fn doctor_exits_with_the_code_of_the_worst_finding() {
    let world = World::new();
    let (json, error) = json_of(&world, "doctor -f json");
    let code = json["code"].as_u64().unwrap();
    assert_eq!(error, Some(format!("Error: the result is {code}")), "{json}");
    assert_eq!(code, 2, "both members are primaries here: {json}");
    let (text, _) = world.run("doctor", "");
    assert!(text.starts_with("CRITICAL: cluster batman: "), "{text}");
    assert!(text.contains("\nOK        clocks: all clocks agree within 2 s\n"), "{text}");
    let error = world.run("doctor nosuch", "").1;
    assert_eq!(error.as_deref(), Some("Error: nosuch cluster doesn't have any members"));
}

#[test]
fn the_list_asks_only_members_that_may_be_at_work() {
    let world = World::new();
    world
        .fake
        .with(|s| s.progress = Some(Progress { work: Work::BaseBackup, bytes: 1 << 20, total_bytes: Some(4 << 20) }));
    assert!(!world.run("list", "").0.contains("Progress"), "running members are not queried");
    let mut member = world.value("members/b").unwrap();
    member["state"] = json!("creating replica");
    world.put("members/b", &member.to_string());
    let (list, error) = world.run("list", "");
    assert_eq!(error, None);
    assert!(list.contains("| Progress") && list.contains("| base backup 1.0 MB of 4.0 MB (25%) |"), "{list}");
    world.fake.with(|s| s.progress = None);
    assert!(!world.run("list", "").0.contains("Progress"));
}
