//! The commands for a team with many clusters and a Git repository.

use super::tests::World;
use crate::cluster::Keys;
use serde_json::{Value, json};

/// `batman`, a Citus group whose agent is down, and the remains of a cluster.
fn fleet() -> World {
    let world = World::new();
    let put = |key: &str, value: &str| world.store.put(&Keys::new("service", "").key(key), value);
    put("citus/1/config", r#"{"synchronous_mode": "quorum", "synchronous_mode_strict": true, "pause": true}"#);
    put("citus/1/members/w", r#"{"api_url": "http://127.0.0.1:1/patroni", "state": "running", "version": "4.1.6"}"#);
    put("gone/initialize", "1");
    world
}

#[test]
fn each_cluster_has_one_line() {
    let (text, error) = fleet().run("list --all-clusters -f json", "");
    assert_eq!(error, None);
    let rows: Vec<Value> = serde_json::from_str(&text).unwrap();
    let row = |name: &str, group: Value, leader: &str, members: u32, responding: u32, mode: &str| {
        json!([name, group, leader, members, responding, mode])
    };
    let columns = ["Cluster", "Group", "Leader", "Members", "Responding", "Mode"];
    let found: Vec<Value> = rows.iter().map(|row| columns.iter().map(|name| row[name].clone()).collect()).collect();
    let citus = row("citus", json!(1), "", 1, 0, "quorum, strict, paused");
    assert_eq!(found, [row("batman", json!(""), "a", 2, 2, "async"), citus, row("gone", json!(""), "", 0, 0, "async")]);
    assert_eq!((&rows[0]["Agents"], &rows[0]["PostgreSQL"]), (&json!("Python 4.1.6"), &json!("15.18")));
}

#[test]
fn doctor_exits_with_the_worst_of_all_clusters() {
    let (text, error) = fleet().run("doctor --all-clusters -f json", "");
    assert_eq!(error.as_deref(), Some("Error: the result is 2"));
    let report: Value = serde_json::from_str(&text).unwrap();
    let clusters = report["clusters"].as_array().unwrap();
    let found: Vec<_> = clusters.iter().map(|it| json!([it["cluster"], it["group"], it["code"]])).collect();
    assert_eq!((&report["code"], &found[1..]), (&json!(2), &[json!(["citus", 1, 2]), json!(["gone", null, 3])][..]));
    let (text, _) = fleet().run("doctor --all-clusters gone citus", "");
    assert!(text.starts_with("CRITICAL: 2 clusters: 1 critical, 0 warning, 1 unknown\n"), "{text}");
}

#[test]
fn names_replace_a_listing_that_the_dcs_refuses() {
    let mut world = fleet();
    world.refuses_listing = true;
    let error = world.run("list --all-clusters", "").1.unwrap();
    assert!(error.contains("permission denied") && error.contains("--all-clusters NAME"), "{error}");
    let (text, error) = world.run("list --all-clusters citus batman typo -f tsv", "");
    assert_eq!(
        text.lines().map(|line| line.split('\t').next().unwrap()).collect::<Vec<_>>(),
        ["Cluster", "citus", "batman"]
    );
    assert!(error.is_some() && world.complaints().contains("typo: the DCS has no cluster of this name"));
}

#[test]
fn a_file_is_compared_with_the_cluster() {
    let world = World::new();
    world.put("config", r#"{"ttl": 30, "loop_wait": 10}"#);
    assert_eq!(world.run("edit-config --replace - --check", "loop_wait: 10\nttl: 30\n").1, None);
    let (text, error) = world.run("edit-config --replace - --check --force", "loop_wait: 10\nttl: 20\n");
    assert!(text.contains("\n-ttl: 30\n+ttl: 20\n") && error.as_deref() == Some("Error: the result is 1"), "{text}");
    assert_eq!(world.value("config").unwrap()["ttl"], 30);
}

#[test]
fn a_strict_pipeline_neither_stops_backups_nor_ends_a_pause() {
    let second = json!({"repo": "/r", "repositories": {"far": {"repo": "/s"}}});
    for (stored, file, problem) in [
        (json!({"backup": {"repo": "/r"}}), "ttl: 30\n", "stops the backups"),
        (json!({"backup": {"repo": "/r"}}), "backup: {retention: 7d}\n", "stops the backups"),
        (json!({"backup": second}), "backup: {repo: /r}\n", "repository far"),
        (
            json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": "x %p"}}}),
            "ttl: 30\n",
            "archiving",
        ),
        (json!({"pause": true}), "ttl: 30\n", "ends the maintenance mode"),
        (json!({"pause": true}), "pause: false\n", "ends the maintenance mode"),
    ] {
        let world = World::new();
        world.put("config", &stored.to_string());
        for option in ["--dry-run", "--force"] {
            assert!(world.run(&format!("--strict edit-config --replace - {option}"), file).1.is_some(), "{file}");
            assert!(world.complaints().contains(problem) && world.value("config") == Some(stored.clone()), "{file}");
        }
        assert_eq!(world.run("edit-config --replace - --dry-run", file).1, None);
        assert!(world.complaints().contains(problem));
        assert_eq!(world.run("--strict edit-config -s pause=null -s backup=null --force", "").1, None);
    }
}

#[test]
fn a_cluster_with_python_members_is_not_hardened() {
    let world = World::new();
    let before = world.value("config");
    let (text, error) = world.run("harden --force", "");
    assert!(text.contains("a runs Python Patroni") && error.is_some() && world.value("config") == before, "{text}");
}
