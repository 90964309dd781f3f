//! `patronictl harden`, and the view of all clusters.

use super::harness::{Cluster, NodeOptions, kill, shell};
use crate::common::installed::python_bin;
use crate::common::writers::{WriterOptions, Writers, missing};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

fn config(cluster: &Cluster) -> Value {
    serde_json::from_str(&cluster.key("config").unwrap()).unwrap()
}

/// Follows migrate.md.
fn replace_agents(cluster: &mut Cluster, program: &Path) {
    cluster.pause();
    let (leader, is_python) = (cluster.wait_leader(30), program.starts_with(python_bin()));
    for number in (1..=3).map(|offset| (leader + offset) % 3) {
        let node = &mut cluster.nodes[number];
        node.stop();
        node.program = program.to_owned();
        node.start();
        let key = format!("members/{}", node.name);
        let is_new = |it: String| it.contains("reserves_timelines") != is_python && it.contains("running");
        cluster.wait("the other agent", 60, || cluster.key(&key).is_some_and(is_new));
    }
    cluster.wait_streaming(2, 60);
    assert_eq!(cluster.ctl(&["resume", &cluster.scope, "--wait"]).0, 0);
}

#[apply(system_test)]
#[needs(Python, Etcd3)]
#[real_time]
fn a_migrated_cluster_is_hardened_loses_its_primary_and_goes_back_to_python() {
    let (mut cluster, python) = (Cluster::new("harden"), python_bin().join("patroni"));
    for number in 0..3 {
        let options = NodeOptions::new(number).with(json!({"bootstrap": {"dcs": {"postgresql": null}},
            "restapi": {"authentication": {"username": "u", "password": "p"}}}));
        cluster.add(NodeOptions { program: Some(python.clone()), ..options });
        cluster.wait_leader(60);
    }
    cluster.wait_streaming(2, 90);
    cluster.nodes[0].sql("CREATE TABLE t (x bigint)").unwrap();
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.pg_port).collect();
    let mut writers = Writers::start(ports, WriterOptions::new("t", Duration::from_millis(10)));
    let before = config(&cluster);
    let (code, text) = cluster.ctl(&["harden", "--force"]);
    assert!(code == 1 && text.contains("postgres-0 runs Python Patroni"), "{text}");

    let agent = cluster.dir.join("bin/patroni");
    replace_agents(&mut cluster, &agent);
    cluster.wait("the hint of doctor", 30, || cluster.ctl(&["doctor"]).1.contains("`patronictl harden` prevents that"));
    let mut plan = String::new();
    cluster.wait("a complete plan", 60, || {
        plan = cluster.ctl(&["harden", "--dry-run"]).1;
        eprintln!("{plan}");
        plan.contains("Dry run") && !plan.contains("skipped")
    });
    assert!(plan.contains("a round trip of about") && config(&cluster) == before, "{plan}");
    let postmasters = |cluster: &Cluster| Vec::from_iter(cluster.nodes.iter().map(|node| node.postmaster()));
    let running = postmasters(&cluster);
    let (code, report) = cluster.ctl(&["--strict", "harden", "--force"]);
    assert!(code == 0 && report.contains("on two hosts") && report.contains("after about 8 s."), "{report}");
    assert_eq!((postmasters(&cluster), cluster.writable()), (running, vec![0]));
    let hardened = config(&cluster);
    let (code, text) = cluster.ctl(&["harden"]);
    assert!(code == 0 && text.contains("Nothing to change") && config(&cluster) == hardened, "{text}");

    cluster.nodes[0].signal_server("STOP");
    cluster.nodes[0].kill_agent();
    cluster.nodes[0].signal_server("KILL");
    let leader = cluster.wait_other_leader(0, 30);
    let count = writers.acknowledged().len();
    cluster.wait("further commits", 30, || writers.acknowledged().len() > count + 10);
    cluster.nodes[0].start();
    cluster.wait_streaming(2, 90);

    let reverse = report.lines().find_map(|line| line.trim().strip_prefix("patronictl edit-config ")).unwrap();
    let file = cluster.nodes[0].config_file.display();
    let (code, text) = shell(&cluster.dir, &format!("bin/patronictl -c {file} --strict edit-config --force {reverse}"));
    assert!(code == 0 && config(&cluster) == before, "{text}");
    replace_agents(&mut cluster, &python);
    let count = writers.acknowledged().len();
    cluster.wait("commits under Python", 30, || writers.acknowledged().len() > count + 10);
    writers.stop();
    assert_eq!(missing(&writers.acknowledged(), &cluster.nodes[leader].sql("SELECT x FROM t").unwrap()), [0; 0]);
}

#[apply(system_test)]
fn steps_are_skipped_for_what_the_members_really_do_and_all_clusters_are_listed() {
    let mut cluster = Cluster::new("harden-skips");
    for number in 0..2 {
        let own = json!({"bootstrap": {"dcs": {"ttl": 30, "postgresql": null}},
            "restapi": {"allowlist": ["192.0.2.1"], "allowlist_include_members": true},
            "postgresql": {"parameters": {"tcp_keepalives_idle": 600}}});
        cluster.add(NodeOptions::new(number).with(own));
        cluster.wait_leader(60);
    }
    cluster.wait_streaming(1, 60);
    cluster.nodes[0].sql("REVOKE EXECUTE ON FUNCTION pg_read_binary_file(text) FROM rewinder").unwrap();
    let reasons = [
        "keepalives: skipped, because the configuration file of postgres-0 overrides tcp_keepalives_idle",
        "failsafe: skipped, because postgres-1 does not admit the requests of postgres-0: status code 403",
        "quorum: set synchronous_mode=quorum",
        "strict: skipped, because only 2 of the members",
        "may not call the functions of pg_rewind",
        "short-lease: skipped",
    ];
    cluster.wait("the reasons", 60, || {
        let (_, plan) = cluster.ctl(&["harden", "--dry-run"]);
        eprintln!("{plan}");
        reasons.iter().all(|reason| plan.contains(reason))
    });

    let mut other = NodeOptions::new(2).with(json!({"scope": "robin"}));
    other.config.push(json!({"restapi": {"authentication": {"username": "u", "password": "p"}}}));
    // Each cluster has its own embedded store.
    let mut names = vec!["batman"];
    if !super::harness::is_embedded() {
        cluster.add(other);
        names.push("robin");
    }
    cluster.wait("one line for each cluster", 60, || {
        let (_, text) = cluster.ctl(&["list", "--all-clusters", "-f", "tsv"]);
        eprintln!("{text}");
        let lines: Vec<&str> = text.lines().skip(1).collect();
        lines.len() == names.len()
            && names.iter().zip(lines).all(|(name, line)| line.starts_with(&format!("{name}\tpostgres-")))
    });
    let (_, text) = cluster.ctl(&["doctor", "--all-clusters"]);
    assert!(names.iter().all(|name| text.contains(&format!(": cluster {name}: "))), "{text}");
}

/// Without new WAL, a standby that has stalled looks like one that has caught up.
#[apply(system_test)]
fn commits_are_not_made_to_wait_for_standbys_that_have_stalled_in_an_idle_cluster() {
    let cluster = Cluster::with_members("harden-idle", 2);
    cluster.nodes[0].sql("ALTER ROLE replicator IN DATABASE postgres SET synchronous_commit = LOCAL").unwrap();
    let says = |text: &str| {
        cluster.wait(text, 60, || {
            let (_, report) =
                cluster.ctl(&["harden", "--force", "--skip", "short-lease,keepalives,strict-failover,failsafe"]);
            eprintln!("{report}");
            report.contains(text)
        });
    };
    let receiver = cluster.nodes[1].sql("SELECT pid FROM pg_stat_wal_receiver").unwrap().parse().unwrap();
    kill("STOP", receiver);
    says("quorum: skipped, because postgres-1 lags: it has not confirmed new WAL");
    assert!(config(&cluster)["synchronous_mode"].is_null());
    kill("CONT", receiver);
    says("a failover loses none, EXCEPT for the commits of role replicator in database postgres.");
}
