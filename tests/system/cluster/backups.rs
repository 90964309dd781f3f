//! Backups of a cluster with a hand-written configuration, to an S3 server on loopback.

mod damage;
mod origin;
mod repositories;
mod standbys;
mod unusual;

use super::harness::{Cluster, NodeOptions, as_postgres, shell};
use crate::common::process::{Program, free_ports};
use serde_json::{Value, json};

const KEY: &str = "key-of-the-test";
const KEY_SECRET: &str = "secret-of-the-key";
const WRONG_SECRET: &str = "secret-with-a-typo";
const PASSPHRASE: &str = "passphrase-of-the-test";
const REPO: &str = "s3://bucket/prod";

/// Returns the server and pgBackRest's options for it.
fn start_s3(cluster: &Cluster) -> (Program, Value) {
    // Older versions of pgBackRest compare only the DNS names of a certificate.
    let prepare = "mkdir -p s3/bucket certs && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
        -subj /CN=127.0.0.1 -addext subjectAltName=DNS:127.0.0.1,IP:127.0.0.1 -keyout certs/private.key -out certs/public.crt";
    let (code, text) = shell(&cluster.dir, prepare);
    assert_eq!(code, 0, "{text}");
    let port = free_ports(1)[0];
    let options = json!({"repo1-s3-endpoint": "127.0.0.1", "repo1-storage-port": port.to_string(),
        "repo1-s3-uri-style": "path", "repo1-storage-ca-file": cluster.dir.join("certs/public.crt")});
    (run_s3(cluster, port), options)
}

fn run_s3(cluster: &Cluster, port: u16) -> Program {
    let (log, mut command) = (cluster.dir.join("s3.log"), as_postgres("minio"));
    std::fs::write(&log, "").unwrap();
    command.args(["server", "--certs-dir", "certs", "--address", &format!("127.0.0.1:{port}"), "s3"]);
    command.envs([("MINIO_ROOT_USER", KEY), ("MINIO_ROOT_PASSWORD", KEY_SECRET)]);
    command
        .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")])
        .env("HOME", &cluster.dir)
        .current_dir(&cluster.dir);
    let server = Program::start(command, &log);
    cluster.wait("the S3 server", 60, || std::fs::read_to_string(&log).unwrap().contains("API: https://"));
    server
}

fn write_secrets(cluster: &Cluster, file: &str, key_secret: &str) {
    let text = format!("repo1-s3-key={KEY}\nrepo1-s3-key-secret={key_secret}\nrepo1-cipher-pass={PASSPHRASE}\n");
    std::fs::write(cluster.dir.join(file), text).unwrap();
}

#[track_caller]
fn assert_no_secret(text: &str) {
    assert!([KEY, KEY_SECRET, WRONG_SECRET, PASSPHRASE].iter().all(|secret| !text.contains(secret)), "{text}");
}

#[track_caller]
fn ctl(cluster: &Cluster, arguments: &[&str], expected: i32) -> String {
    let (code, text) = cluster.ctl(arguments);
    eprint!("{arguments:?}\n{text}");
    assert_eq!(code, expected, "{text}\n{}", cluster.logs());
    assert_no_secret(&format!("{text} {:?}", cluster.store.read("/service/").unwrap()));
    text
}

#[apply(system_test)]
#[needs(S3, PackagedPostgres)]
fn s3_serves_a_new_member_and_a_cluster_that_cannot_start() {
    let mut cluster = Cluster::new("s3");
    let (_server, options) = start_s3(&cluster);
    std::fs::write(cluster.dir.join("secrets"), "").unwrap();
    let dcs = json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": "/bin/true"}}});
    let config = json!({"pgbackrest": {"secrets_file": cluster.dir.join("secrets")}, "bootstrap": {"dcs": dcs}});
    cluster.add(NodeOptions::new(0).with(config.clone()));
    cluster.wait_leader(40);
    cluster.wait_cycles(0, 1);
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS n").unwrap();
    wrong_keys_are_refused(&cluster, &options);

    write_secrets(&cluster, "secrets", KEY_SECRET);
    let section = json!({"backup": {"repo": REPO, "options": options}});
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &section).code, 200);
    cluster.wait("the first backup", 90, || cluster.nodes[0].get("/backup").json()["last_backup"].is_object());
    cluster.nodes[0].sql("INSERT INTO t VALUES (2)").unwrap();
    cluster.nodes[0].sql("SELECT pg_create_restore_point('good')").unwrap();
    cluster.nodes[0].sql("INSERT INTO t VALUES (4)").unwrap();
    assert!(ctl(&cluster, &["backup", "verify"], 0).contains("passed all checks"));
    the_state_is_shown(&cluster);

    cluster.add(NodeOptions::new(1).with(config));
    cluster.wait_streaming(1, 90);
    assert!(cluster.nodes[1].log().contains("created using the backup repository"), "{}", cluster.logs());
    assert_eq!(cluster.nodes[1].sql("SELECT sum(n) FROM t").unwrap(), "7");

    for node in cluster.nodes.iter_mut().rev() {
        node.stop();
    }
    for node in &mut cluster.nodes {
        std::fs::write(node.data_dir.join("global/pg_control"), [0; 8192]).unwrap();
        node.start();
    }
    (0..2).for_each(|node| cluster.wait_cycles(node, 1));
    assert!(cluster.writable().is_empty());
    ctl(&cluster, &["restore", "--to-name", "good", "--force"], 0);
    cluster.wait_streaming(1, 90);
    ctl(&cluster, &["restore", "--finish", "--force"], 0);
    assert!(ctl(&cluster, &["incidents"], 0).contains("all after the target"));
    for node in &cluster.nodes {
        assert_eq!(node.sql("SELECT sum(n) FROM t").unwrap(), "3");
        assert_no_secret(&node.log());
    }
    // pgBackRest would outlive the test, retrying the S3 server.
    cluster.wait("a backup of the restored data", 90, || {
        cluster.nodes[0].get("/backup").json()["last_backup"]["timeline"].as_u64() > Some(1)
    });
}

fn wrong_keys_are_refused(cluster: &Cluster, options: &Value) {
    write_secrets(cluster, "wrong", WRONG_SECRET);
    let option = |(name, value): (&String, &Value)| format!("--option={name}={}", value.as_str().unwrap());
    let options: Vec<String> = options.as_object().unwrap().iter().map(option).collect();
    let mut arguments = vec!["backup", "enable", "--repo", REPO, "--secrets-file", "wrong"];
    arguments.extend(options.iter().map(String::as_str));
    let before = cluster.key("config");
    let text = ctl(cluster, &arguments, 1);
    assert!(text.contains("nothing was changed") && text.contains("403"), "{text}");
    assert_eq!(cluster.key("config"), before);
}

fn the_state_is_shown(cluster: &Cluster) {
    let (_, report) = cluster.ctl(&["doctor"]);
    for line in ["backup: 20", "restore window: from 20", "verification: the test restore at"] {
        assert!(report.contains(&format!("OK        {line}")), "{report}");
    }
    cluster.wait_cycles(0, 1);
    let page = cluster.nodes[0].get("/metrics").body;
    let series = page.lines().filter(|line| !line.ends_with(" 0")).filter_map(|it| it.strip_prefix("patroni_backup_"));
    let set: Vec<&str> = series.map(|line| line.split('{').next().unwrap().trim_end_matches("_seconds")).collect();
    let times = ["last_timestamp", "window_start_timestamp", "window_end_timestamp"];
    assert_eq!(set, [times, ["window_open", "verification_timestamp", "verification_duration"]].concat());
}
