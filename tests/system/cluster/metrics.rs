//! `GET /metrics` of real members: compared with Python Patroni, checked by promtool, and checked against deploy/.

use super::harness::{Cluster, NodeOptions};
use crate::common::installed::python_bin;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Runs promtool with this input. Returns its exit code and output.
fn promtool(arguments: &[&str], input: &str) -> (i32, String) {
    let mut child = Command::new("promtool")
        .args(arguments)
        .current_dir(deploy("prometheus"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.code().unwrap_or(-1), text)
}

fn deploy(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy").join(path)
}

fn read(path: &str) -> String {
    std::fs::read_to_string(deploy(path)).unwrap()
}

fn name_of(line: &str) -> &str {
    line.split(['{', ' ']).next().unwrap()
}

/// A metric family.
#[derive(Debug)]
struct Family {
    name: String,
    kind: String,
}

/// The families of a metrics page, in order. Panics if the page is malformed.
fn families(page: &str) -> Vec<Family> {
    let mut families: Vec<Family> = Vec::new();
    let mut helped = String::new();
    for line in page.lines().filter(|line| !line.is_empty()) {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            let (name, help) = rest.split_once(' ').unwrap();
            assert!(!help.trim().is_empty() && families.iter().all(|f| f.name != name), "{line}");
            helped = name.to_owned();
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap();
            assert_eq!(name, helped, "HELP and TYPE belong together");
            families.push(Family { name: name.to_owned(), kind: kind.to_owned() });
        } else if !line.starts_with("# Values: ") {
            let family = families.last().unwrap();
            let suffix = name_of(line).strip_prefix(family.name.as_str());
            let allowed: &[&str] = if family.kind == "histogram" { &["_bucket", "_sum", "_count"] } else { &[""] };
            assert!(suffix.is_some_and(|s| allowed.contains(&s)), "{line} stands below {family:?}");
            let value = line.rsplit(' ').next().unwrap();
            assert!(value.parse::<f64>().is_ok(), "{line}");
            assert!(line.contains("scope=\"batman\"") && line.contains("name=\"postgres-"), "{line}");
        }
    }
    families
}

/// The dashboard's PromQL queries.
fn dashboard_queries() -> Vec<String> {
    fn collect(value: &Value, found: &mut Vec<String>) {
        match value {
            Value::Object(map) => {
                for (key, value) in map {
                    match value {
                        Value::String(text) if key == "expr" => found.push(text.clone()),
                        _ => collect(value, found),
                    }
                }
            }
            Value::Array(items) => items.iter().for_each(|item| collect(item, found)),
            _ => {}
        }
    }
    let mut found = Vec::new();
    collect(&serde_json::from_str(&read("grafana/patroni.json")).unwrap(), &mut found);
    found.iter().map(|text| text.replace("$__rate_interval", "5m").replace("$scope", "batman")).collect()
}

/// All words that look like metric names.
fn metrics_in(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    words.filter(|word| word.starts_with("patroni_") && *word != "patroni_").map(str::to_owned).collect()
}

/// Series names from Patroni that violate the Prometheus conventions. They are kept for compatibility.
const NAMES_KEPT: [&str; 3] =
    ["patroni_xlog_location", "patroni_xlog_received_location", "patroni_xlog_replayed_location"];

/// Only a cluster with sites has these. tests/system/faults/sites.rs finds them on its pages.
const WITH_SITES: [&str; 2] = ["patroni_commits_cross_sites", "patroni_raft_depends_on_one_site"];

#[apply(system_test)]
#[needs(Etcd3)]
fn a_dcs_that_refuses_writes_is_a_critical_finding() {
    let cluster = Cluster::with_members("metrics-no-space", 1);
    let alarm = |action: &str| {
        let url = format!("http://127.0.0.1:{}/v3/maintenance/alarm", cluster.store.etcd_port());
        let body = json!({"action": action, "alarm": "NOSPACE", "memberID": 1}).to_string();
        assert!(Command::new("curl").args(["-sf", "-d", &body, &url]).status().unwrap().success());
    };
    for (action, severity) in [("ACTIVATE", "critical"), ("DEACTIVATE", "ok")] {
        alarm(action);
        let series = format!(r#"check="store writes",member="",grade="{severity}"}} 1"#);
        cluster.wait(&series, 60, || cluster.nodes[0].get("/metrics").body.contains(&series));
    }
}

#[apply(system_test)]
fn prometheus_takes_the_pages_and_deploy_names_what_is_there() {
    let cluster = Cluster::with_members("metrics", 2);
    let leader = cluster.leader().unwrap();
    let pages = || -> Vec<String> { cluster.nodes.iter().map(|node| node.get("/metrics").body).collect() };
    cluster.nodes[leader].get("/primary");
    cluster.wait("some cycles to be counted", 20, || {
        pages().iter().all(|page| page.contains("patroni_decisions_total{") && page.contains("patroni_rest_requests"))
    });
    assert!(pages().iter().all(|page| !page.contains("patroni_backup_")));
    // The series do not depend on a repository that works.
    let backup = json!({"backup": {"repo": cluster.dir.join("repository")}});
    assert_eq!(cluster.nodes[leader].send("PATCH", "/config", &backup).code, 200);
    cluster.wait("the series of the backups", 20, || pages().iter().all(|page| page.contains("patroni_backup_")));
    cluster.wait("the findings", 30, || pages()[leader].contains(r#"check="commits",member="",grade="ok"} 1"#));
    let pages = pages();
    assert!(!pages[1 - leader].contains("patroni_findings"));

    for page in &pages {
        for family in families(page) {
            let counter = family.kind == "counter" && !NAMES_KEPT.contains(&family.name.as_str());
            assert_eq!(family.name.ends_with("_total"), counter, "{family:?}");
        }
    }
    let value = |page: &str, series: &str, label: &str| -> f64 {
        let line = page.lines().find(|l| l.starts_with(&format!("{series}{{")) && l.contains(label));
        line.unwrap_or_else(|| panic!("no {series} with {label} in {page}"))
            .rsplit(' ')
            .next()
            .unwrap()
            .parse()
            .unwrap()
    };
    let page = &pages[leader];
    assert!(value(page, "patroni_decisions_total", "rule=\"Leader\"") >= 1.0);
    assert!(value(page, "patroni_dcs_requests_total", "operation=\"renew_leader\"") >= 1.0);
    assert!(value(page, "patroni_dcs_request_duration_seconds_count", "operation=\"load\"") >= 1.0);
    assert!(value(page, "patroni_cycle_duration_seconds_count", "") >= 1.0);
    assert!(value(page, "patroni_rest_request_duration_seconds_count", "endpoint=\"primary\"") >= 1.0);
    let lease = value(page, "patroni_leader_lease_seconds", "");
    assert!(lease > 5.0 && lease <= 20.0, "{lease}");
    assert_eq!(value(&pages[1 - leader], "patroni_leader_lease_seconds", ""), 0.0);

    let there: BTreeSet<String> =
        pages.iter().flat_map(|p| p.lines()).filter(|l| !l.starts_with('#')).map(|l| name_of(l).to_owned()).collect();
    let queries = dashboard_queries();
    assert!(queries.len() > 30, "{queries:?}");
    for text in [queries.join("\n"), read("prometheus/patroni.rules.yml")] {
        let named = metrics_in(&text);
        assert!(named.len() > 15, "{named:?}");
        let unknown: Vec<_> = named.difference(&there).filter(|name| !WITH_SITES.contains(&name.as_str())).collect();
        assert!(unknown.is_empty(), "{unknown:?} are in no page");
    }

    for page in &pages {
        let (_, output) = promtool(&["check", "metrics"], page);
        let complaints: Vec<&str> = output
            .lines()
            .filter(|line| !line.trim().is_empty())
            .filter(|line| !NAMES_KEPT.iter().any(|name| line.starts_with(&format!("{name} counter metrics should"))))
            .collect();
        assert!(complaints.is_empty(), "{complaints:?}");
    }
    let groups = json!({"groups": [{"name": "dashboard", "rules": queries.iter().enumerate()
        .map(|(n, query)| json!({"record": format!("query_{n}"), "expr": query})).collect::<Vec<_>>()}]});
    let file = cluster.dir.join("dashboard.rules.yml");
    std::fs::write(&file, groups.to_string()).unwrap();
    for arguments in [
        &["check", "rules", file.to_str().unwrap()][..],
        &["check", "rules", "patroni.rules.yml"],
        &["test", "rules", "patroni.rules.test.yml"],
        &["check", "config", "--syntax-only", "scrape.yml"],
        &["check", "config", "--syntax-only", "scrape-init.yml"],
    ] {
        let (code, output) = promtool(arguments, "");
        assert_eq!(code, 0, "{arguments:?}: {output}");
    }
}

/// A metrics page without the member name and without values that vary.
fn shape(page: &str, name: &str) -> Vec<String> {
    let passing = [
        "patroni_postmaster_start_time",
        "patroni_xlog_location",
        "patroni_xlog_received_location",
        "patroni_xlog_replayed_location",
        "patroni_xlog_replayed_timestamp",
        "patroni_postgres_timeline",
        "patroni_dcs_last_seen",
    ];
    let line = |line: &str| {
        let line = line.replace(&format!("name=\"{name}\""), "name=\"me\"");
        match line.rsplit_once(' ') {
            // The help texts are our own.
            _ if line.starts_with("# HELP ") => line.split_inclusive(' ').take(3).collect(),
            Some((series, value)) if passing.contains(&name_of(&line)) => {
                format!(
                    "{series} {}",
                    if value == "0" {
                        "0"
                    } else if value.contains('.') {
                        "1.5"
                    } else {
                        "1"
                    }
                )
            }
            _ => line,
        }
    };
    page.lines().map(line).collect()
}

#[apply(system_test)]
#[needs(Python, NotRaft)]
fn the_first_part_of_the_page_is_pythons() {
    let bin = python_bin();
    let mut cluster = Cluster::with_members("metricspy", 1);
    let mut options = NodeOptions::new(1);
    options.program = Some(bin.join("patroni"));
    cluster.add(options);
    cluster.wait_streaming(1, 60);
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();

    // Each implementation is sampled in both roles, in the same cluster state.
    let mut seen = Vec::new();
    for leader in 0..2 {
        if leader == 1 {
            cluster.switch_over(0, 1);
            cluster.wait_streaming(1, 60);
            cluster.nodes[1].sql("INSERT INTO t VALUES (2)").unwrap();
        }
        for node in &cluster.nodes {
            let state = if node.name == cluster.nodes[leader].name {
                "patroni_primary{"
            } else {
                "patroni_postgres_streaming{"
            };
            let is_on = |page: &str| page.lines().any(|l| l.starts_with(state) && l.ends_with(" 1"));
            let replayed = |page: &str| {
                let line = page.lines().find(|l| l.starts_with("patroni_xlog_replayed_timestamp{"));
                state == "patroni_primary{" || line.is_some_and(|l| !l.ends_with(" 0"))
            };
            let mut page = String::new();
            cluster.wait("a page that shows the role", 20, || {
                page = node.get("/metrics").body;
                is_on(&page)
                    && replayed(&page)
                    && page.lines().any(|l| l.starts_with("patroni_postgres_running{") && l.ends_with(" 1"))
                    && page.contains("patroni_cluster_unlocked{scope=\"batman\"")
                    && page.lines().any(|l| l.starts_with("patroni_cluster_unlocked{") && l.ends_with(" 0"))
            });
            seen.push(shape(&page, &node.name));
        }
    }
    let [ours_leads, theirs_follows, ours_follows, theirs_leads] = &seen[..] else { panic!("{seen:?}") };
    for (ours, theirs) in [(ours_leads, theirs_leads), (ours_follows, theirs_follows)] {
        assert!(theirs.len() > 60, "{theirs:?}");
        for (number, line) in theirs.iter().enumerate() {
            assert_eq!(ours.get(number), Some(line));
        }
        assert!(ours[theirs.len()].starts_with("# HELP patroni_leader_lease_seconds "));
    }
}
