//! Tests with two Citus groups: our own commands, and cases where Patroni shows the wrong group. `tests/system/ctl/mod.rs`
//! compares everything else with Patroni.

use super::tests::World;
use serde_json::Value;

fn world() -> World {
    let mut world = World::new();
    for (group, leader, follower) in [("0", "a", "b"), ("1", "c", "d")] {
        for (name, like) in [(leader, "a"), (follower, "b")] {
            let member = world.value(&format!("members/{like}")).unwrap();
            world.put(&format!("{group}/members/{name}"), &member.to_string());
        }
        world.put(&format!("{group}/leader"), leader);
        world.put(&format!("{group}/initialize"), "7123456789012345678");
    }
    world.citus = Some(1);
    world
}

#[test]
fn reports_tell_of_each_group_or_of_one() {
    let world = world();
    let (text, error) = world.run("explain", "");
    assert_eq!(error, None);
    assert!(text.starts_with("Citus group: 0\nCluster batman: a is the leader\n"), "{text}");
    assert!(text.contains("\n\nCitus group: 1\nCluster batman: c is the leader\n"), "{text}");
    assert!(world.run("explain --group 1", "").0.starts_with("Cluster batman: c is the leader\n"));
    let (text, _) = world.run("doctor", "");
    assert!(text.starts_with("CRITICAL: cluster batman: "), "the first line says it all: {text}");
    assert!(text.contains("\nCitus group: 0\n") && text.contains("\nCitus group: 1\n"), "{text}");
    assert!(!world.run("doctor --group 0", "").0.contains("Citus group"));

    let read = |arguments: &str| serde_json::from_str::<Value>(&world.run(arguments, "").0).unwrap();
    for (arguments, leader) in
        [("explain -f json", "/1/leader"), ("explain d -f json", "/1/leader"), ("explain --group 1 -f json", "/leader")]
    {
        assert_eq!(read(arguments).pointer(leader), Some(&"c".into()), "{arguments}");
    }
    assert_eq!(read("explain d -f json").get("0"), None, "the member is in the other group");
    for (arguments, code) in [("doctor -f json", "/1/code"), ("doctor --group 1 -f json", "/code")] {
        assert_eq!(read(arguments).pointer(code), Some(&2.into()), "{arguments}: both members are primaries here");
    }
}

#[test]
fn one_group_is_shown_and_removed() {
    let world = world();
    let misspelt = Some("Error: For Citus clusters the --group must me specified".to_owned());
    assert_eq!(world.run("remove batman", "batman\n"), (String::new(), misspelt));
    let (text, error) = world.run("remove batman --group 1", "batman\nYes I am aware\nc\n");
    assert_eq!(error, None, "{text}");
    assert!(text.starts_with("+ Citus cluster: batman (group: 1, 7123456789012345678) "), "{text}");
    assert!(!text.contains("| a "), "{text}");
    assert_eq!((world.value("1/members/c"), world.value("0/members/a").is_some()), (None, true));
}
