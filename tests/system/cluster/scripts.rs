//! `patronictl` in scripts: `--strict`, `--dry-run`, and the checks of `edit-config`.

use super::harness::{Cluster, NodeOptions, shell};
use serde_json::{Value, json};

#[apply(system_test)]
fn checks_change_nothing_and_strict_reports_refusals() {
    let mut cluster = Cluster::new("scripts");
    for number in 0..2 {
        let login = json!({"restapi": {"authentication": {"username": "admin", "password": "right"}}});
        cluster.add(NodeOptions::new(number).with(login));
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(1, 60);
    cluster.wait_running();
    let config = cluster.key("config");
    refusals(&cluster);
    dry_runs(&cluster);
    edits(&cluster);
    assert_eq!((cluster.key("config"), cluster.leader()), (config, Some(0)));

    let (code, text) = cluster.ctl(&["edit-config", "-p", "wrok_mem=8MB", "--force"]);
    assert!(code == 0 && text.contains("did you mean work_mem?") && text.contains("Configuration changed"), "{text}");
    cluster.wait("doctor to name it", 20, || cluster.ctl(&["doctor"]).1.contains("wrok_mem"));
    let json = |command| serde_json::from_str::<Value>(&cluster.ctl(&[command, "-f", "json"]).1).unwrap();
    assert_eq!(json("show-config")["postgresql"]["parameters"]["wrok_mem"], "8MB");
    let tree = json("topology");
    assert_eq!(json!([tree[1]["Member"], tree[1]["Upstream"]]), json!(["postgres-1", "postgres-0"]), "{tree}");
}

fn refusals(cluster: &Cluster) {
    let wrong = "PATRONI_CTL_USERNAME=admin PATRONI_CTL_PASSWORD=wrong";
    let run = |variable: &str, command: &str| {
        shell(&cluster.dir, &format!("{wrong} {variable} bin/patronictl -c postgres-0.yml {command}"))
    };
    let scope = &cluster.scope;
    for command in [
        "switchover --candidate postgres-1 --force".to_owned(),
        "failover --candidate postgres-1 --force".to_owned(),
        format!("restart {scope} --force"),
        format!("reload {scope} --force"),
        format!("reinit {scope} postgres-1 --force"),
        "pause".to_owned(),
        "query -c 'SELECT 1 / 0' --format json".to_owned(),
    ] {
        let results =
            [run("", &command), run("PATRONICTL_STRICT=on", &command), run("", &format!("{command} --strict"))];
        assert_eq!(results.each_ref().map(|(code, _)| *code), [0, 1, 1], "{command}: {results:?}");
    }
    assert_eq!(run("PATRONICTL_STRICT=maybe", "list").0, 2);
    assert_eq!(cluster.ctl(&["--strict", "reload", scope, "--force"]).0, 0);
    cluster.wait("the log", 10, || cluster.nodes[0].log().contains("POST /reload requested by admin from 127.0.0.1"));
    assert_eq!(cluster.nodes[0].log().matches("requested by").count(), 1);
}

fn dry_runs(cluster: &Cluster) {
    for command in [&["switchover", "--dry-run"][..], &["failover", "--candidate", "postgres-1", "--dry-run"]] {
        cluster.wait("a forecast", 20, || {
            let (code, text) = cluster.ctl(command);
            code == 0 && text.contains("postgres-1 would take over.") && text.contains("No data would be lost")
        });
    }
    cluster.nodes[1].agent.signal("STOP");
    let (code, text) = cluster.ctl(&["switchover", "--candidate", "postgres-1", "--dry-run"]);
    cluster.nodes[1].agent.signal("CONT");
    assert!(code == 1 && text.contains("The switchover would be refused."), "{text}");
}

fn edits(cluster: &Cluster) {
    std::fs::write(cluster.dir.join("whole.yml"), "bootstrap:\n  dcs:\n    ttl: 40\n").unwrap();
    for (change, expected) in [
        (["-p", "work_mem=16mb"], "did you mean 16MB?"),
        (["-s", "synchronous_mode=ture"], "did you mean true?"),
        (["--replace", "whole.yml"], "give only the keys below bootstrap.dcs"),
    ] {
        for option in ["--strict", "--dry-run"] {
            let (code, text) = cluster.ctl(&[&["edit-config", "--force", option], &change[..]].concat());
            assert!(code == 1 && text.contains(expected), "{change:?} {option}: {text}");
        }
    }
    let (code, text) = cluster.ctl(&["edit-config", "-p", "shared_buffers=1GB", "--dry-run"]);
    assert!(code == 0 && text.contains("A restart is needed for shared_buffers"), "{text}");
}
