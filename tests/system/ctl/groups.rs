//! A Citus cluster of three groups, plus keys that belong to no group.

use super::fixture::{Scenario, base, member, scenario};
use serde_json::json;

/// The coordinator has the members `a` and `b`, the first worker `c` and `d`, the second an `a` of its own.
fn store(scenario: Scenario) -> Scenario {
    let mut scenario = scenario;
    for (key, value) in base() {
        scenario = scenario.with(&format!("0/{key}"), &value);
    }
    let standby = json!({"replication_state": "streaming", "xlog_location": 50_331_648, "receive_lsn": 50_331_648,
        "replay_lsn": 50_331_648, "pending_restart": true});
    scenario
        .with("1/initialize", "7123456789012345679")
        .with("1/leader", "c")
        .with("1/config", r#"{"ttl":30,"loop_wait":1,"pause":true}"#)
        .with("1/members/c", &member("c", json!({"role": "primary"})))
        .with("1/members/d", &member("d", standby))
        .with("1/history", r#"[[1,5,"r"]]"#)
        .with("2/initialize", "")
        .with("2/members/a", &member("a", json!({"state": "running custom bootstrap script"})))
}

/// With a configuration of the first worker.
fn configured(arguments: &str) -> Scenario {
    store(scenario(arguments)).env("PATRONI_CITUS_GROUP", "1").env("PATRONI_CITUS_DATABASE", "citus")
}

pub fn scenarios() -> Vec<Scenario> {
    let mut scenarios = Vec::new();
    for format in ["pretty", "tsv", "json", "yaml"] {
        scenarios.extend(["", " --group 1"].map(|group| configured(&format!("list batman -f {format}{group}"))));
    }
    let scheduled = r#"{"leader":"a","member":"b","scheduled_at":"2099-01-01T00:00:00+00:00"}"#;
    for arguments in [
        "list batman --group=7",
        "topology batman",
        "topology batman --group 0",
        "history batman",
        "history batman --group 0",
        "show-config batman",
        "show-config batman --group 0",
        "version batman",
        "version batman a c",
        "version batman --group 1",
        "dsn batman",
        "dsn batman -m d",
        "dsn batman -r replica --group 1",
        "restart batman --force",
        "restart batman a --force",
        "restart batman --pending --force",
        "restart batman --group 1 --force",
        "reload batman --force -r leader",
        "reload batman --group 0 --force",
        "reinit batman d --force",
        "reinit batman c --group 1 --force",
        "flush batman restart --force",
        "flush batman --group 0 switchover",
        "flush batman switchover",
        "pause batman",
        "pause batman --group 0",
        "resume batman",
        "edit-config batman -s ttl=20 --force",
        "edit-config batman -s ttl=20 --force --group 0",
        "switchover batman --force",
        "switchover batman --force --group 1",
        "demote-cluster batman --host h",
        "remove batman",
        "list batman --group x",
        "list batman --group 1.5",
        "list batman --group",
        "list batman --group 0 --group 1",
        "--group 1 list batman",
        "promote-cluster batman --group 1",
    ] {
        scenarios.push(configured(arguments).with("0/failover", scheduled));
    }
    let away = member("c", json!({"role": "primary", "api_url": "http://127.0.0.1:1/patroni"}));
    scenarios.extend([
        configured("failover batman --force --candidate d"),
        configured("failover batman").input("\nx\n1\nd\ny\n"),
        configured("switchover batman").input("0\na\nb\nnow\ny\n"),
        configured("switchover batman").input("7\n"),
        configured("switchover batman").input(""),
        configured("switchover batman --candidate d").with("1/members/c", &away).input("1\nc\nnow\ny\n"),
        configured("list nosuch"),
        configured("restart nosuch --force"),
        configured("list batman").without("0/leader").without("0/members/a").without("0/members/b"),
    ]);
    // The option works without a `citus` section in the configuration.
    for arguments in [
        "list batman",
        "list batman --group 0",
        "list batman --group 1 -f json",
        "history batman --group 1",
        "restart batman --group 1 --force",
        "failover batman --candidate d --group 1 --force",
    ] {
        scenarios.push(store(scenario(arguments)));
    }
    scenarios
}
