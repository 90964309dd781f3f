//! A directory as the first repository, a second one, and kept backups.

use super::{KEY_SECRET, REPO, ctl, run_s3, start_s3, write_secrets};
use crate::cluster::harness::{Cluster, NodeOptions, shell};
use serde_json::{Value, json};
use std::io::Write;

fn options() -> Value {
    json!({"bootstrap": {"dcs": {"postgresql": {"parameters": {"archive_mode": "on", "archive_command": "/bin/true"}}}}})
}

fn start(name: &str, members: usize) -> Cluster {
    let mut cluster = Cluster::new(name);
    cluster.add(NodeOptions::new(0).with(options()));
    cluster.wait_leader(40);
    cluster.wait_cycles(0, 1);
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 0 AS n").unwrap();
    for number in 1..members {
        cluster.add(NodeOptions::new(number).with(options()));
        cluster.wait_streaming(number, 60);
    }
    ctl(&cluster, &["backup", "enable", &format!("--repo={}/first", cluster.dir.display())], 0);
    cluster
}

#[track_caller]
fn run(cluster: &Cluster, command: &str) -> String {
    let (code, text) = shell(&cluster.dir, command);
    assert_eq!(code, 0, "{command}: {text}");
    text
}

fn list(cluster: &Cluster) -> Value {
    let text = ctl(cluster, &["backup", "list", "-f", "json"], 0);
    serde_json::from_str(text.lines().find(|line| line.starts_with('{')).unwrap()).unwrap()
}

fn verifications(cluster: &Cluster) -> Value {
    let text = ctl(cluster, &["backup", "list", "--verifications", "-f", "json"], 0);
    let listed: Value = serde_json::from_str(text.lines().find(|line| line.starts_with('{')).unwrap()).unwrap();
    let of_second = listed["repositories"]["b"]["verifications"].as_array().into_iter().flatten();
    listed["verifications"].as_array().unwrap().iter().chain(of_second).cloned().collect()
}

/// Commits a row in a segment of its own, and waits until the first repository has that.
fn write(cluster: &Cluster, node: usize) -> String {
    cluster.nodes[node].sql("INSERT INTO t VALUES (1)").unwrap();
    let segment = cluster.nodes[node].sql("SELECT pg_walfile_name(pg_switch_wal())").unwrap();
    await_segment(cluster, "first", &segment);
    segment
}

fn await_segment(cluster: &Cluster, directory: &str, segment: &str) {
    let find = format!("find {directory} -name '{segment}-*.zst'");
    cluster.wait(&format!("{segment} in {directory}"), 90, || shell(&cluster.dir, &find).1.contains(segment));
}

/// Restores a side copy. Returns the sum of its rows, and the output.
fn copy(cluster: &Cluster, arguments: &[&str]) -> (String, String) {
    let dir = cluster.dir.join("copy");
    let start = ["restore", "--copy", dir.to_str().unwrap()];
    let output = ctl(cluster, &[&start, arguments].concat(), 0);
    let after = |start: &str| output.lines().skip_while(|line| !line.starts_with(start)).nth(1).unwrap();
    let plain = |line: &str| line.replace("sudo -u postgres ", "");
    let sum = run(cluster, &format!("{} -d postgres -Atc 'SELECT sum(n) FROM t'", plain(after("Connect to it"))));
    run(cluster, &plain(after("Remove it")));
    (sum.trim().to_owned(), output)
}

#[apply(system_test)]
#[needs(S3, PackagedPostgres)]
fn the_second_repository_catches_up_after_a_failover_and_restores_alone() {
    let mut cluster = start("offsite", 2);
    let (server, s3) = start_s3(&cluster);
    write_secrets(&cluster, "keys", KEY_SECRET);
    let option = |(name, value): (&String, &Value)| format!("--option={name}={}", value.as_str().unwrap());
    let given: Vec<String> = s3.as_object().unwrap().iter().map(option).collect();
    let mut enable = vec!["backup", "enable", "--name=offsite", "--repo", REPO, "--secrets-file=keys", "--every=7d"];
    enable.extend(given.iter().map(String::as_str));
    ctl(&cluster, &enable, 0);
    assert!(ctl(&cluster, &enable, 0).contains("enabled already"));
    await_segment(&cluster, "s3", &write(&cluster, 0));

    drop(server);
    let mut rows = 1;
    let mut load = |cluster: &Cluster, node| (0..3).map(|_| rows += 1).map(|()| write(cluster, node)).last().unwrap();
    load(&cluster, 0);
    cluster.wait_streaming(1, 60);
    cluster.nodes[0].kill_agent();
    cluster.nodes[0].kill_postmaster();
    cluster.wait("the failover", 90, || cluster.writable() == [1]);
    let last = load(&cluster, 1);
    ctl(&cluster, &["backup", "now"], 0);
    let status = || cluster.nodes[1].get("/backup").json()["repositories"]["offsite"].clone();
    cluster.wait("a report of the outage", 120, || status()["problems"]["postgres-1"].is_string());
    assert!(cluster.ctl(&["doctor"]).1.contains("repository offsite: "));
    cluster.wait_cycles(1, 1);
    let metrics = cluster.nodes[1].get("/metrics").body;
    let failed: Vec<&str> = metrics.lines().filter(|it| it.starts_with("patroni_backup_repository_failed")).collect();
    assert!(failed[0].ends_with("\"postgres-1\"} 0") && failed[1].ends_with("repository=\"offsite\"} 1"), "{failed:?}");

    let returned_at = jiff::Timestamp::now();
    let _server = run_s3(&cluster, s3["repo1-storage-port"].as_str().unwrap().parse().unwrap());
    await_segment(&cluster, "s3", &last);
    let listed = &list(&cluster)["repositories"]["offsite"];
    assert_eq!([&listed["backups"], &listed["windows"]].map(|it| it.as_array().unwrap().len()), [1, 1], "{listed}");
    // The files are new, but their commits are not.
    assert!(listed["windows"][0]["to"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap() < returned_at, "{listed}");
    ctl(&cluster, &["backup", "verify", "--name=offsite"], 0);

    run(&cluster, "mv first lost");
    let (sum, output) = copy(&cluster, &["--to=latest"]);
    assert!(sum == rows.to_string() && output.contains("the first repository is not used"), "{sum}");
    cluster.add(NodeOptions::new(2).with(options()));
    cluster.wait_streaming(1, 90);
    assert!(cluster.nodes[2].log().contains("created using the backup repository offsite"), "{}", cluster.logs());
    cluster.nodes[1].sql("DELETE FROM t").unwrap();
    ctl(&cluster, &["restore", "--to=latest", "--no-rollback", "--force"], 0);
    assert_eq!(cluster.nodes[2].sql("SELECT sum(n) FROM t").unwrap(), rows.to_string());
}

#[apply(system_test)]
#[needs(PackagedPostgres)]
fn a_kept_backup_outlives_the_retention_and_a_gap_gets_a_new_backup() {
    let cluster = &start("kept", 1);
    let (first, second) =
        (format!("--repo={}/first", cluster.dir.display()), format!("--repo={}/second", cluster.dir.display()));
    assert!(ctl(cluster, &["backup", "enable", "--name=b", &first], 2).contains("same location"));
    ctl(cluster, &["backup", "enable", "--name=b", &second], 0);
    write(cluster, 0);
    ctl(cluster, &["backup", "now", "--keep=year-end"], 0);
    assert!(ctl(cluster, &["backup", "now", "--keep=year-end"], 1).contains("exists since"));
    write(cluster, 0);
    ctl(cluster, &["backup", "now", "--keep=audit", "--name=b"], 0);

    // The first repository expires WAL that the second has not got.
    run(cluster, "chmod -R a-w second");
    write(cluster, 0);
    let stale = ["restore", "--name=b", "--to=latest", "--copy=stale"];
    assert!(ctl(cluster, &stale, 1).contains("Wait until it has the newest WAL"));
    let stale = ["restore", "--name=b", "--to=latest", "--no-rollback", "--force"];
    assert!(ctl(cluster, &stale, 1).contains("Wait until it has the newest WAL"));
    ctl(cluster, &["backup", "enable", "-o", "repo1-retention-full=1"], 0);
    ctl(cluster, &["backup", "now", "--full"], 0);
    run(cluster, "chmod -R u+w second");
    cluster.wait("a backup after the gap", 120, || {
        cluster.nodes[0].get("/backup").json()["repositories"]["b"]["windows"].as_array().unwrap().len() == 2
    });
    let listed = list(cluster);
    assert_eq!(listed["backups"].as_array().unwrap().len(), 1);
    assert!(listed["repositories"]["b"]["windows"][0]["missing"].is_string(), "{listed}");
    assert_eq!(
        json!([listed["kept_backups"][0]["name"], listed["kept_backups"][0]["error"]]),
        json!(["year-end", null])
    );
    assert_eq!(copy(cluster, &["--backup=audit"]).0, "2");
    run(cluster, "ls second/archive/*/*/patroni.leader");
    assert!(ctl(cluster, &["backup", "verify", "--backup=year-edn"], 1).contains("no backup year-edn"));
    ctl(cluster, &["backup", "verify", "--backup=year-end"], 0);
    let proof = verifications(cluster);
    assert_eq!(json!([proof[0]["kept"], proof[0]["passed"], proof[1]]), json!(["year-end", true, null]));
    assert!(list(cluster)["last_verification"].is_null(), "it says nothing about the newest backup");

    ctl(cluster, &["restore", "--backup=year-end", "--force"], 0);
    assert_eq!(cluster.nodes[0].sql("SELECT sum(n) FROM t").unwrap(), "1");
    assert!(ctl(cluster, &["backup", "release", "year-end", "--force"], 1).contains("a restore uses"));
    ctl(cluster, &["restore", "--rollback", "--force"], 0);
    assert_eq!(cluster.nodes[0].sql("SELECT sum(n) FROM t").unwrap(), "3");
    ctl(cluster, &["backup", "release", "year-end", "--force"], 0);
    assert_eq!(run(cluster, "ls first/kept/*"), "");
    await_segment(cluster, "second", &write(cluster, 0));

    ctl(cluster, &["backup", "disable", "--name=b", "--force"], 0);
    assert_eq!(list(cluster)["repositories"], json!({}));
    ctl(cluster, &["backup", "enable", "--name=b"], 0);
    assert_eq!(list(cluster)["repositories"]["b"]["kept_backups"][0]["name"], "audit");
}

#[apply(system_test)]
#[needs(PackagedPostgres)]
fn the_second_repository_has_what_a_new_host_needs_or_says_so() {
    let mut cluster = start("alone", 2);
    ctl(&cluster, &["backup", "enable", "--name=b", &format!("--repo={}/second", cluster.dir.display())], 0);

    // A former leader that was frozen during its copy writes again after this one has finished the file.
    run(&cluster, "chmod -R a-w second");
    let segment = write(&cluster, 0);
    let stored = run(&cluster, &format!("cd first && find . -name '{segment}-*.zst'"));
    let left = cluster.dir.join(format!("second/{}.pgbackrest.tmp", stored.trim()));
    // No attempt of this leader is under way for a while after one has failed.
    cluster.wait("a failed copy", 60, || cluster.nodes[0].log().contains("Could not copy WAL"));
    run(&cluster, "touch frozen");
    let mut frozen = std::fs::File::options().write(true).open(cluster.dir.join("frozen")).unwrap();
    run(&cluster, &format!("chmod -R u+w second && mv frozen {}", left.display()));
    await_segment(&cluster, "second", &segment);
    frozen.write_all(&[0; 4096]).unwrap();

    // The first repository gets the history file after the new leader's first look.
    run(&cluster, "chmod a-w first/archive/*/*-1");
    ctl(&cluster, &["switchover", "--leader=postgres-0", "--candidate=postgres-1", "--force"], 0);
    cluster.wait_streaming(1, 90);
    cluster.wait_cycles(1, 2);
    run(&cluster, "chmod u+w first/archive/*/*-1");
    await_segment(&cluster, "second", &write(&cluster, 1));
    assert_eq!(run(&cluster, "ls second/archive/*/*/*.history | wc -l").trim(), "1");
    ctl(&cluster, &["backup", "verify", "--name=b"], 0);
    assert_eq!(list(&cluster)["repositories"]["b"]["backups"].as_array().unwrap().len(), 1);

    // The member's own file does not make up for a lost one. Every few minutes the leader copies the file again, and the
    // attempt is then repeated.
    let is_back = || shell(&cluster.dir, "ls second/archive/*/*/*.history").0 == 0;
    let mut passed = vec![true];
    while passed.last() == Some(&true) && passed.len() < 5 {
        run(&cluster, "mkdir -p aside && mv second/archive/*/*/*.history aside");
        assert!(list(&cluster)["repositories"]["b"]["windows"][0]["missing"] == "00000002.history" || is_back());
        let (code, text) = cluster.ctl(&["backup", "verify", "--name=b"]);
        assert!(if code == 0 { is_back() } else { text.contains("lacks its history file") }, "{text}");
        passed.push(code == 0);
    }
    run(&cluster, "mv aside/* second/archive/*/*-1/");
    cluster.wait("the list in the repository", 60, || !cluster.key("backup").unwrap().contains("unsaved"));
    let proof = verifications(&cluster);
    assert_eq!(Vec::from_iter(proof.as_array().unwrap().iter().map(|it| it["passed"] == true)), passed);
    assert_eq!(passed.last(), Some(&false));
    assert!(proof[0]["backup"].is_string() && proof[0]["last_commit"].is_string(), "{proof}");

    cluster.nodes[0].stop();
    cluster.nodes[1].sql("INSERT INTO t VALUES (1)").unwrap();
    let last = cluster.nodes[1].sql("SELECT pg_walfile_name(pg_current_wal_insert_lsn())").unwrap();
    cluster.nodes[1].stop();
    let is_copied = run(&cluster, &format!("find second -name '{last}-*.zst'")).contains(&last);
    assert!(is_copied && !cluster.nodes[1].log().contains("may lack"), "{}", cluster.logs());
}

#[apply(system_test)]
#[needs(PackagedPostgres)]
fn a_configuration_file_and_an_empty_mount_point_lose_no_backups() {
    let cluster = &start("reapplied", 1);
    let config = || cluster.nodes[0].get("/config").json();
    let (stored, mut file) = (config(), config());
    file["backup"].as_object_mut().unwrap().remove("secrets_id").unwrap();
    std::fs::write(cluster.dir.join("file.yml"), file.to_string()).unwrap();
    assert!(ctl(cluster, &["edit-config", "--replace=file.yml", "--force"], 0).contains("Not changed"));
    assert_eq!(cluster.nodes[0].send("PUT", "/config", &file).code, 200);
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &json!({"backup": {"secrets_id": "old"}})).code, 200);
    assert_eq!(config(), stored);

    std::fs::write(cluster.dir.join("keys"), "repo1-cipher-pass=guessed # from the vault\n").unwrap();
    assert!(
        ctl(cluster, &["backup", "enable", "--secrets-file=keys"], 1).contains("includes a # and the text after it")
    );

    run(cluster, "mv first lost && mkdir first");
    assert!(ctl(cluster, &["backup", "enable"], 1).contains("--start-anew"));
    assert_eq!(run(cluster, "ls first"), "");
    ctl(cluster, &["backup", "enable", "--start-anew"], 0);
    write(cluster, 0);
    let (sum, output) = copy(cluster, &["--to=latest"]);
    assert!(sum == "1" && output.contains("the end of the archive (last commit: "), "{sum}");
}
