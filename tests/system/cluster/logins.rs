//! Named logins and the audit record in a hand-written configuration, with a DCS that loses them, and beside Python.

use super::harness::{Cluster, NodeOptions, shell};
use crate::common::installed::python_bin;
use serde_json::{Value, json};

fn protected(number: usize) -> NodeOptions {
    NodeOptions::new(number).with(json!({"restapi": {"authentication": {"username": "admin", "password": "right"}}}))
}

/// Returns the password.
pub fn create(cluster: &Cluster, name: &str, role: &str) -> String {
    let (code, text) = cluster.ctl(&["login", "create", name, "--role", role, "--without-tls", "-f", "json"]);
    assert_eq!(code, 0, "{text}");
    let result: Value = serde_json::from_str(text.lines().find(|line| line.starts_with('{')).unwrap()).unwrap();
    result["password"].as_str().unwrap().to_owned()
}

fn reload(cluster: &Cluster, node: usize, name: &str, password: &str) -> (i32, String) {
    let (port, member) = (cluster.nodes[0].api_port, &cluster.nodes[node].name);
    let options = format!("--strict -k --url 127.0.0.1:{port} --login {name}");
    shell(
        &cluster.dir,
        &format!("PATRONICTL_PASSWORD={password} bin/patronictl {options} reload {} {member} --force", cluster.scope),
    )
}

fn record(cluster: &Cluster) -> Vec<String> {
    let (_, text) = cluster.ctl(&["audit", "-f", "json"]);
    let entries: Vec<Value> =
        serde_json::from_str(text.lines().find(|line| line.starts_with('[')).expect(&text)).unwrap();
    entries.iter().map(|it| ["who", "action", "detail"].map(|field| it[field].as_str().unwrap()).join(" | ")).collect()
}

#[apply(system_test)]
#[needs(Etcd3)]
fn members_repair_the_logins_and_notice_other_programs() {
    let mut cluster = Cluster::new("logins");
    for number in 0..2 {
        cluster.add(protected(number));
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(1, 60);
    let (code, text) = cluster.ctl(&["login", "create", "ci", "--role", "operator"]);
    assert!(code == 1 && text.contains("has no TLS"), "{text}");
    let [gone, kept] = ["gone", "kept"].map(|name| create(&cluster, name, "operator"));
    let (key, old) = (format!("/service/{}/logins", cluster.scope), cluster.key("logins").unwrap());
    assert!(!old.contains(&gone) && cluster.ctl(&["login", "revoke", "gone"]).0 == 0);
    let new = cluster.key("logins").unwrap();

    // Only the files know of the revocation.
    let file = |node: usize| cluster.dir.join(format!("data/.postgres-{node}.patroni.logins"));
    let is_saved = |node| std::fs::read_to_string(file(node)).is_ok_and(|text| text.contains(r#""counter":3"#));
    cluster.wait("the files", 20, || is_saved(0) && is_saved(1));
    cluster.nodes.iter_mut().rev().for_each(|node| assert_eq!(node.stop(), 0));
    assert!(cluster.store.put(&key, &old));
    cluster.nodes.iter_mut().for_each(|node| node.start());
    cluster.wait("the repair", 60, || cluster.key("logins").as_ref() == Some(&new));
    cluster.store.delete(&key);
    cluster.wait("the second repair", 30, || cluster.key("logins").as_ref() == Some(&new));
    cluster.wait_leader(60);
    cluster.wait_streaming(1, 60);
    assert_eq!([reload(&cluster, 1, "gone", &gone).0, reload(&cluster, 1, "kept", &kept).0], [1, 0]);

    assert_eq!(cluster.ctl(&["edit-config", "-s", "ttl=21", "--force"]).0, 0);
    (0..2).for_each(|node| cluster.wait_cycles(node, 2));
    let edited = cluster.key("config").unwrap().replace(r#""ttl":21"#, r#""ttl":22"#);
    assert!(cluster.store.put(&format!("/service/{}/config", cluster.scope), &edited));
    let unknown = || Vec::from_iter(record(&cluster).into_iter().filter(|line| line.starts_with("unknown")));
    cluster.wait("the entry", 30, || !unknown().is_empty());
    // The second member has had its turn then.
    cluster.wait_cycles(1, 4);
    assert_eq!(unknown(), ["unknown | edit-config | ttl: 21 -> 22"]);
    let all = record(&cluster).join("\n");
    assert!(
        all.contains(" on postgres-0 | login revoke | gone")
            && all.contains("kept from 127.0.0.1 | reload | postgres-1"),
        "{all}"
    );
    assert_eq!(cluster.nodes.iter().map(|node| node.log().matches("Audit: unknown").count()).sum::<usize>(), 1);

    cluster.add(NodeOptions::new(2));
    cluster.wait_streaming(2, 60);
    let (code, text) = cluster.ctl(&["login", "create", "ci", "--role", "viewer", "--without-tls"]);
    assert!(code == 1 && text.contains("postgres-2 needs no password"), "{text}");
}

#[apply(system_test)]
#[needs(Python, NotRaft)]
fn a_python_member_is_named_and_its_changes_are_recorded() {
    let mut cluster = Cluster::new("logins-python");
    cluster.add(protected(0));
    cluster.wait_leader(40);
    cluster.add(NodeOptions { program: Some(python_bin().join("patroni")), ..protected(1) });
    cluster.wait_streaming(1, 60);
    let (_, text) = cluster.ctl(&["login", "create", "first", "--role", "viewer", "--without-tls"]);
    assert!(text.contains("WARNING: postgres-1 runs Python Patroni"), "{text}");
    let (code, text) = reload(&cluster, 1, "ci", &create(&cluster, "ci", "operator"));
    assert!(code == 1 && text.contains("postgres-1 runs Python Patroni"), "{text}");
    assert_eq!(cluster.ctl(&["--strict", "reload", &cluster.scope, "postgres-1", "--force"]).0, 0);
    assert!(record(&cluster).last().unwrap().ends_with(" on postgres-0 | reload | postgres-1"));
}
