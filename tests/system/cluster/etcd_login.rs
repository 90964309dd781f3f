//! Changing the etcd credentials while a primary runs.

use super::harness::{Cluster, NodeOptions, request};
use super::rest::reconfigure;
use crate::common::process;
use serde_json::json;
use std::process::Command;
use std::time::{Duration, Instant};

/// The defaults are too short on a busy machine. The dial timeout of 2 s includes the login, for which etcd runs bcrypt.
const TIMEOUTS: &str = "--dial-timeout=60s --command-timeout=60s";

/// etcdctl, as root with this password.
fn etcdctl(cluster: &Cluster, password: Option<&str>, arguments: &[&str]) {
    let mut command = Command::new("etcdctl");
    command
        .env("ETCDCTL_API", "3")
        .arg(format!("--endpoints=http://127.0.0.1:{}", cluster.store.etcd_port()))
        .args(TIMEOUTS.split(' '))
        .args(arguments);
    if let Some(password) = password {
        command.arg("--user").arg(format!("root:{password}"));
    }
    let (code, text) = process::run(command);
    assert_eq!(code, 0, "{arguments:?}: {text}");
}

#[apply(system_test)]
#[needs(Etcd3)]
#[real_time]
fn a_password_is_changed_without_a_restart_or_a_demotion() {
    let mut cluster = Cluster::new("login");
    let login = json!({"etcd3": {"username": "root", "password": "first"}});
    cluster.add(NodeOptions::new(0).with(login));
    cluster.wait_leader(40);
    etcdctl(&cluster, None, &["user", "add", "root:first"]);
    etcdctl(&cluster, None, &["role", "add", "root"]);
    etcdctl(&cluster, None, &["user", "grant-role", "root", "root"]);
    etcdctl(&cluster, None, &["auth", "enable"]);
    let node = &cluster.nodes[0];
    let leads_for = |time: Duration| {
        let begin = Instant::now();
        while begin.elapsed() < time {
            assert_eq!(node.get("/primary").code, 200, "{}", cluster.logs());
            assert!(node.is_writable(), "{}", cluster.logs());
            std::thread::sleep(Duration::from_millis(200));
        }
    };
    // Change the agent's file first, then etcd.
    reconfigure(node, "etcd3", &json!({"password": "second"}));
    cluster.wait("the trial", 10, || node.log().contains("did not accept the new credentials or certificates"));
    leads_for(Duration::from_secs(5));
    etcdctl(&cluster, Some("first"), &["user", "add", "other:pass"]);
    etcdctl(&cluster, Some("first"), &["user", "grant-role", "other", "root"]);
    let change = format!(
        "echo second | etcdctl {TIMEOUTS} --endpoints=http://127.0.0.1:{} --user root:first user passwd root --interactive=false",
        cluster.store.etcd_port()
    );
    let (code, text) = super::harness::shell(&cluster.dir, &change);
    assert_eq!(code, 0, "{text}");
    let taken = || node.log().matches("Switched to the new Etcd credentials or certificates").count();
    cluster.wait("the new password", 15, || taken() == 1);
    leads_for(Duration::from_secs(5));

    // Switch to another user with a reload request.
    let mut config: serde_json::Value =
        serde_json::from_str(&std::fs::read_to_string(&node.config_file).unwrap()).unwrap();
    config["etcd3"] = json!({"host": config["etcd3"]["host"], "username": "other", "password": "pass"});
    std::fs::write(&node.config_file, config.to_string()).unwrap();
    let reply = request(node.api_port, "POST", "/reload", None).unwrap();
    assert_eq!(reply.code, 202, "{}", reply.body);
    cluster.wait("the other user", 15, || taken() == 2);
    let change = format!(
        "echo third | etcdctl {TIMEOUTS} --endpoints=http://127.0.0.1:{} --user root:second user passwd root --interactive=false",
        cluster.store.etcd_port()
    );
    assert_eq!(super::harness::shell(&cluster.dir, &change).0, 0);
    leads_for(Duration::from_secs(22));
    assert!(!node.log().to_lowercase().contains("demot"), "{}", cluster.logs());
}
