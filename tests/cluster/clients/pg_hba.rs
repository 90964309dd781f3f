//! The proxy applies the rules that the server has loaded, also where its own member has others.

use super::sessions::client::Client;
use super::sessions::stage::member;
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
    let is_admitted = || Client::open(7, port).gets_tls();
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
    let doctor_says = |cluster: &Cluster, text| cluster.wait(text, 30, || cluster.ctl(&["doctor"]).1.contains(text));
    doctor_says(&cluster, "pg_hba.conf is invalid, so the previous rules still apply");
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
    assert!(is_admitted() && !Client::open(8, port).gets_tls());
}
