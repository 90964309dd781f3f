//! Passwords appear only in the configuration and the password file.

use super::harness::{Cluster, NodeOptions, shell};
use serde_json::json;
use std::path::{Path, PathBuf};

const SECRETS: [&str; 5] =
    ["Sekret1-superuser", "Sekret2-replication", "Sekret3-rewind", "Sekret4-restapi", "Sekret6-keyfile"];

fn files(dir: &Path, found: &mut Vec<PathBuf>) {
    // A running server removes some of its files.
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            files(&entry.path(), found);
        } else if kind.is_file() {
            found.push(entry.path());
        }
    }
}

/// The secrets that occur in `bytes`.
fn secrets_in(bytes: &[u8]) -> Vec<&'static str> {
    // All secrets share a prefix, so most files need only one search.
    let places = bytes.windows(6).enumerate().filter(|(_, w)| *w == b"Sekret").map(|(at, _)| at);
    let mut found: Vec<&str> =
        places.flat_map(|at| SECRETS.into_iter().filter(move |s| bytes[at..].starts_with(s.as_bytes()))).collect();
    found.dedup();
    found
}

#[apply(system_test)]
fn passwords_are_in_no_log_key_response_or_server_file() {
    let mut cluster = Cluster::new("secrets");
    let secret = json!({
        "log": {"level": "DEBUG", "traceback_level": "DEBUG"},
        "restapi": {"authentication": {"username": "admin", "password": SECRETS[3]}, "keyfile_password": SECRETS[4]},
        "postgresql": {
            "authentication": {
                "superuser": {"password": SECRETS[0]},
                "replication": {"password": SECRETS[1]},
                "rewind": {"password": SECRETS[2]},
            },
            // TCP connections other than replication are trusted, because the test itself uses no password.
            "pg_hba": ["local all all trust", "host replication replicator all scram-sha-256", "host all all all trust"],
            "parameters": {
                "log_statement": "all", "log_min_duration_statement": 0, "log_connections": "on",
                "logging_collector": "on", "log_directory": "log", "wal_log_hints": "on",
                // Not the default before PostgreSQL 14.
                "password_encryption": "scram-sha-256",
            },
        },
        "bootstrap": {"post_bootstrap": null},
    });
    for number in 0..2 {
        cluster.add(NodeOptions::new(number).with(secret.clone()));
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(1, 60);

    // Exercise the paths that handle passwords: a crash with rewind, a reload, a reinitialization, and requests with
    // and without credentials.
    let old = cluster.leader().unwrap();
    cluster.nodes[old].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();
    cluster.nodes[old].agent.signal("KILL");
    cluster.nodes[old].kill_postmaster();
    let leader = cluster.wait_other_leader(old, 60);
    cluster.nodes[old].start();
    cluster.wait_streaming(1, 60);
    cluster.nodes[leader].agent.signal("HUP");
    for arguments in [
        &["list", "batman"][..],
        &["show-config", "batman"],
        &["dsn", "batman"],
        &["edit-config", "batman", "-s", "ttl=21", "--force"],
        &["reload", "batman", "--force"],
        &["reinit", "batman", &cluster.nodes[old].name, "--force", "--wait"],
        &["switchover", "batman", "--leader", &cluster.nodes[leader].name, "--force"],
    ] {
        let (code, text) = cluster.ctl(arguments);
        assert_eq!((code, secrets_in(text.as_bytes())), (0, vec![]), "{arguments:?}: {text}");
    }
    cluster.wait_streaming(1, 60);
    for node in &cluster.nodes {
        assert_eq!(node.send("POST", "/reload", &json!({})).code, 401);
        for path in
            ["/", "/patroni", "/cluster", "/config", "/history", "/metrics", "/failsafe", "/ui/state", "/ui/history"]
        {
            assert_eq!(secrets_in(node.get(path).body.as_bytes()), Vec::<&str>::new(), "{path}");
        }
    }
    // An invalid secret is reported without its value.
    let file = &cluster.nodes[0].config_file;
    let good = std::fs::read_to_string(file).unwrap();
    std::fs::write(file, good.replace(&format!("\"{}\"", SECRETS[1]), &format!("[\"{}\"]", SECRETS[1]))).unwrap();
    cluster.nodes[0].agent.signal("HUP");
    cluster.wait("a word about the bad password", 10, || cluster.nodes[0].log().contains("replication.password"));
    std::fs::write(file, good).unwrap();

    // All keys of the DCS.
    let keys = cluster.store.read("/").unwrap();
    assert!(keys.len() >= 6, "{keys:?}");
    for (key, value) in keys {
        assert_eq!(secrets_in(value.as_bytes()), Vec::<&str>::new(), "{key}");
    }

    // All command lines and all files: agent and server logs, `postgresql.conf` and WAL.
    let (_, processes) = shell(&cluster.dir, "cat /proc/[0-9]*/cmdline 2>/dev/null");
    assert_eq!(secrets_in(processes.as_bytes()), Vec::<&str>::new());
    let mut all = Vec::new();
    files(&cluster.dir, &mut all);
    let (mut seen, mut found) = (0, Vec::new());
    for file in all {
        let name = file.file_name().unwrap().to_string_lossy().into_owned();
        let is_meant_to = name.ends_with(".yml") || name.starts_with("pgpass-");
        let is_program = file.starts_with(cluster.dir.join("bin"));
        let Ok(bytes) = std::fs::read(&file) else { continue };
        seen += usize::from(["postgresql.conf", "postgres-0.log", "postgres-1.log"].contains(&name.as_str()));
        if !is_meant_to && !is_program && !secrets_in(&bytes).is_empty() {
            found.push((file, secrets_in(&bytes)));
        }
    }
    assert!(found.is_empty(), "{found:?}");
    assert!(seen >= 4, "{seen}");
    // Check that the search finds secrets where they do occur.
    assert_eq!(secrets_in(&std::fs::read(&cluster.nodes[0].config_file).unwrap()).len(), 5);
}
