//! The proxy applies the rules that the server has loaded, also where its own member has others.

use super::sessions::client::{Client, PASSWORD};
use super::sessions::fixture::{Fixture, member};
use super::{reload, wait_metric};
use crate::cluster::harness::{Cluster, NodeOptions};
use crate::common::process::free_ports;
use serde_json::json;

/// The proxy connects from 127.0.0.1.
const TRUST: &str = "host all all 127.0.0.1/32 trust";
/// The proxy can parse this line, but the server rejects the file.
const INVALID: &str = "host all nobody all md5 unknown=1";

fn rules(first: &str) -> [&str; 3] {
    ["local all all trust", first, "host all,replication all all md5"]
}

#[apply(system_test)]
fn a_client_with_tls_never_gets_the_trust_rule_of_a_member() {
    let (mut cluster, port) = (Cluster::new("proxy-hba"), free_ports(1)[0]);
    for proxy in [json!({}), json!({"primary_listen": format!("127.0.0.1:{port}"), "wait_timeout": 3})] {
        let mut config = member(&cluster, port);
        (config["proxy"], config["postgresql"]["pg_hba"]) = (proxy, json!(rules("#")));
        cluster.add(NodeOptions::new(cluster.nodes.len()).with(config));
        cluster.wait_leader(60);
    }
    cluster.wait_streaming(1, 60);
    wait_metric(&cluster, 1, "proxy_servers", "primary", 1);
    let (direct, file) = (cluster.nodes[0].pg_port, cluster.nodes[0].sql("SHOW hba_file").unwrap());
    let log_in = |host| Client::open(host, port).with_tls().log_in("postgres", "postgres", "super");
    let is_admitted = || log_in(7).is_empty();
    let server_trusts = || Client::open(1, direct).log_in("postgres", "postgres", "wrong").is_empty();
    let configure = |cluster: &Cluster, line: &str| {
        reload(&cluster.nodes[0], &json!({"postgresql": {"pg_hba": rules(line)}}));
        cluster.wait("the file", 30, || std::fs::read_to_string(&file).unwrap().contains(&rules(line).join("\n")));
    };
    cluster.wait("a client", 30, is_admitted);

    // Only the primary has the rule, and the proxy has no agent.
    assert_eq!(cluster.ctl(&["pause", "--wait"]).0, 0);
    cluster.nodes[1].kill_agent();
    configure(&cluster, TRUST);
    cluster.wait("the reload", 30, server_trusts);
    assert!(!is_admitted());
    cluster.nodes[1].start();

    configure(&cluster, INVALID);
    let wait_for_finding =
        |cluster: &Cluster, text| cluster.wait(text, 30, || cluster.ctl(&["doctor"]).1.contains(text));
    wait_for_finding(&cluster, "pg_hba.conf is invalid, so the previous rules still apply");
    wait_for_finding(&cluster, "CRITICAL  pg_hba of");
    assert!(server_trusts() && !is_admitted());

    // The primary's next agent has never seen the loaded rules.
    cluster.nodes[0].kill_agent();
    assert!(server_trusts() && !is_admitted());
    cluster.nodes[0].start();
    cluster.wait("the next agent", 30, || {
        assert!(!is_admitted());
        cluster.nodes[0].log().contains("no proxy admits remote clients")
    });
    assert!(server_trusts() && !is_admitted());

    configure(&cluster, "host all,replication all 127.0.0.8/32 reject");
    cluster.wait("a client after the correction", 30, is_admitted);
    assert!(!server_trusts());
    assert_eq!(Client::open(8, port).log_in("postgres", "postgres", "super"), "28000");
    assert!(!cluster.nodes[0].log().contains("/pg_hba requested"), "each client would add a line to the log");
    cluster.nodes[0].kill_agent();
    assert!(is_admitted() && log_in(8) == "28000");
}

/// A few rules, most often followed by one for everybody.
fn generated(random: &mut fastrand::Rng) -> Vec<String> {
    const FIELDS: [&str; 5] = [
        "host host hostssl hostnossl",
        "all all all postgres app sameuser samerole",
        "all all app other +reader app,other",
        "all 127.0.0.1/32 127.0.0.2/32 127.0.0.3/32 127.0.0.2/31 127.0.0.0/30 localhost samehost samenet",
        "scram-sha-256 scram-sha-256 md5 reject reject trust",
    ];
    let count = random.usize(1..4);
    let line = |_| FIELDS.map(|field| random.choice(Vec::from_iter(field.split(' '))).unwrap()).join(" ");
    let mut lines: Vec<_> = (0..count).map(line).collect();
    lines.extend((random.u8(..4) > 0).then(|| "host all all all scram-sha-256".to_owned()));
    lines
}

#[apply(system_test)]
fn strict_admits_nobody_whom_the_server_refuses() {
    compare_generated_files(1..=8);
}

#[apply(system_test)]
#[needs(Full)]
fn strict_holds_for_many_files() {
    compare_generated_files(9..=80);
}

fn compare_generated_files(seeds: std::ops::RangeInclusive<u64>) {
    let (fixture, primary) = (Fixture::new("proxy-strict", 1), free_ports(1)[0]);
    fixture.sql("CREATE DATABASE app");
    fixture.reload(&json!({"proxy": {"primary_listen": format!("127.0.0.1:{primary}"), "unlisted_clients": "strict"}}));
    fixture.wait_metric("proxy_listening", "primary", 1);
    let (node, mut results) = (&fixture.cluster.nodes[0], std::collections::BTreeSet::new());
    for seed in seeds {
        let marker = format!("seed{seed}");
        let mut lines = vec![
            "local all all trust".to_owned(),
            "host all,replication postgres,replicator all scram-sha-256".to_owned(),
            format!("host {marker} boss all trust"),
            "host all boss all reject".to_owned(),
        ];
        lines.extend(generated(&mut fastrand::Rng::with_seed(seed)));
        reload(node, &json!({"postgresql": {"pg_hba": lines}}));
        // With the new rules, the server goes on to look for that database, and the session port asks for a password.
        let has_rules = |(port, code)| Client::open(2, port).log_in("boss", &marker, "wrong") == code;
        fixture
            .cluster
            .wait("the rules", 30, || [(node.pg_port, "3D000"), (fixture.port, "28P01")].into_iter().all(has_rules));
        for (host, user) in [(2, "app"), (2, "other"), (3, "app"), (4, "other")] {
            for (database, password) in [("postgres", PASSWORD), ("app", PASSWORD), ("app", "wrong")] {
                let admits = |port| Client::open(host, port).with_tls().log_in(user, database, password).is_empty();
                let result = [node.pg_port, primary, fixture.port].map(admits);
                assert!(result[0] || result == [false; 3], "{user} to {database} from {host}: {result:?} {lines:#?}");
                results.insert(result);
            }
        }
    }
    assert!(results.contains(&[true; 3]) && results.contains(&[true, false, true]), "{results:?}");
}

#[apply(system_test)]
fn an_edit_that_would_open_the_proxy_is_refused() {
    let fixture = Fixture::new("proxy-edit", 1);
    let (cluster, member) = (&fixture.cluster, "host all all 127.0.0.1/32 md5");
    let edit = |rules: &str| cluster.ctl(&["edit-config", "--force", "-s", &format!("postgresql.pg_hba=[{rules}]")]);
    assert_eq!(edit(&format!("host all all 127.0.0.5/32 reject, {member}")).0, 0);
    let before = cluster.ctl(&["show-config"]);
    for (rule, reason) in
        [(member, "would begin to admit 127.0.0.5/32"), ("host all all ::/129 md5", "line 1 is invalid")]
    {
        let (code, text) = edit(rule);
        assert!(code == 1 && text.contains(reason), "{text}");
        for method in ["PATCH", "PUT"] {
            let reply = cluster.nodes[0].send(method, "/config", &json!({"postgresql": {"pg_hba": [rule]}}));
            assert!(reply.code == 400 && reply.body.contains(reason), "{}", reply.body);
        }
    }
    assert_eq!(cluster.ctl(&["show-config"]), before);
    fixture.reload(&json!({"proxy": {"unlisted_clients": "admit"}}));
    let (code, text) = edit(member);
    assert!(code == 0 && text.contains("from 127.0.0.5/32 will gain access through the proxy"), "{text}");
}
