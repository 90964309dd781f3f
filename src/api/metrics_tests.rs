use super::*;
use crate::api::fixture::{NOW, leader, snapshot, standby, standby_snapshot, standby_status};
use crate::cluster::{PendingRestartValue, Role, SyncState};
use crate::config::settings::SynchronousMode;
use crate::config::{Citus, StandbyCluster};
use std::sync::Arc;

/// The page without its help texts, which differ from Patroni's. Each HELP line keeps its metric name.
fn without_help(page: &str) -> String {
    let shorten = |line: &str| match line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
        Some((name, _)) => format!("# HELP {name}\n"),
        None => line.to_owned(),
    };
    page.split_inclusive('\n').map(shorten).collect()
}

fn compare(facts: &Facts, golden: &str) {
    let (page, golden) = (without_help(&render(facts)), without_help(golden));
    let theirs = page.get(..golden.len()).unwrap_or_default();
    for (ours, theirs) in theirs.lines().zip(golden.lines()) {
        assert_eq!(ours, theirs);
    }
    assert_eq!(theirs, golden);
    assert!(page.get(golden.len()..).unwrap().starts_with("# HELP patroni_leader_lease_seconds\n"));
}

#[test]
fn patronis_series_come_first_and_differ_only_in_their_help() {
    compare(&leader(), include_str!("../../tests/system/api/golden/metrics_leader.txt"));
    compare(&standby(), include_str!("../../tests/system/api/golden/metrics_standby.txt"));
    let mut unreachable = snapshot();
    unreachable.cluster = None;
    Arc::make_mut(&mut unreachable.settings).global.pause = true;
    let value = PendingRestartValue { old_value: "1".into(), new_value: "2".into() };
    unreachable.server.pending_restart.insert("x".into(), value);
    let unreachable = Facts::new(Arc::new(unreachable), None, NOW);
    compare(&unreachable, include_str!("../../tests/system/api/golden/metrics_silent.txt"));
}

/// The value of a series.
fn value(facts: &Facts, name: &str) -> String {
    let page = render(facts);
    let line = page.lines().find(|line| line.starts_with(&format!("{name}{{"))).unwrap_or_default();
    line.rsplit(' ').next().unwrap_or_default().to_owned()
}

#[test]
fn each_kind_of_standby_has_its_own_series() {
    let series = [
        "patroni_standby_leader",
        "patroni_replica",
        "patroni_sync_standby",
        "patroni_quorum_standby",
        "patroni_xlog_paused",
        "patroni_postgres_streaming",
        "patroni_postgres_in_archive_recovery",
    ];
    let synchronous = |mode: SynchronousMode| {
        let mut snapshot = standby_snapshot();
        Arc::make_mut(&mut snapshot.settings).global.synchronous_mode = mode;
        let (cluster, _) = snapshot.cluster.as_mut().unwrap();
        let sync_standby = vec!["b".to_owned()];
        Arc::make_mut(cluster).sync = SyncState { leader: Some("a".into()), sync_standby, ..SyncState::default() };
        snapshot
    };
    let mut led = standby_snapshot();
    Arc::make_mut(&mut led.settings).global.standby_cluster = Some(StandbyCluster::default());
    led.server.role = Role::StandbyLeader;
    let mut paused = standby_status();
    paused.replay_paused = true;
    let mut from_archive = standby_status();
    (from_archive.receiver, from_archive.restore_command) = (None, Some("cp".into()));
    for (snapshot, status, wanted) in [
        (standby_snapshot(), standby_status(), "0100010"),
        (led, standby_status(), "1000010"),
        (synchronous(SynchronousMode::On), standby_status(), "0110010"),
        (synchronous(SynchronousMode::Quorum), standby_status(), "0101010"),
        (standby_snapshot(), paused, "0100110"),
        (standby_snapshot(), from_archive, "0100001"),
    ] {
        let facts = Facts::new(Arc::new(snapshot), Some(Arc::new(status)), NOW);
        let values: String = series.iter().map(|name| value(&facts, name)).collect();
        assert_eq!(values, wanted);
    }
}

/// The manual's table lists the name and type of each metric that Patroni does not have.
#[test]
fn the_manual_names_all_series_of_our_own() {
    let golden = without_help(include_str!("../../tests/system/api/golden/metrics_leader.txt"));
    let mut facts = leader();
    let settings = &mut Arc::make_mut(&mut facts.snapshot).settings;
    Arc::make_mut(settings).citus = Some(Citus { group: 0, databases: vec!["postgres".to_owned()] });
    Arc::make_mut(settings).vip.address = Some([10, 0, 0, 100].into());
    let mut own = without_help(&render(&facts)).split_off(golden.len());
    let settings = &mut Arc::make_mut(&mut facts.snapshot).settings;
    Arc::make_mut(settings).global.synchronous_mode = SynchronousMode::On;
    for member in &mut Arc::make_mut(facts.cluster.as_mut().unwrap()).members {
        member.data.site = Some(member.name.to_string());
    }
    let mut page = Page { text: String::new(), labels: String::new() };
    sites(&mut page, &facts, &[("voter:2222".to_owned(), true)]);
    own += &page.text;
    assert_eq!(render_backups(&facts, Wall::UNIX_EPOCH), "");
    let config = Arc::make_mut(facts.cluster.as_mut().unwrap()).config.as_mut().unwrap();
    Arc::make_mut(&mut config.data).insert("backup".to_owned(), serde_json::json!({"repo": "/backups"}));
    own += &render_backups(&facts, Wall::UNIX_EPOCH);
    let finding = serde_json::json!({"check": "disk", "member": "b\"", "grade": "critical"});
    own += &render_findings(&facts, &[finding.clone(), finding]);
    assert!(own.trim_end().ends_with(r#"name="a",check="disk",member="b\"",grade="critical"} 2"#), "{own}");
    let lines = own.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let mut shown: Vec<(&str, &str)> = lines.collect();
    for family in crate::api::own_metrics::families() {
        shown.push(family);
    }
    shown.sort_unstable();
    let manual = include_str!("../../docs/operating/monitoring.md");
    let row = |line: &'static str| {
        let cells: Vec<&str> = line.strip_prefix("| `patroni_")?.split('|').map(str::trim).collect();
        Some((line.split('`').nth(1)?, *cells.get(1)?))
    };
    let mut named: Vec<(&str, &str)> = manual.lines().filter_map(row).collect();
    named.sort_unstable();
    assert_eq!(shown, named);
}

#[test]
fn each_replication_fault_has_a_series() {
    for (fault, wanted) in
        [(None, "00"), (Some(ReplicationFault::Diverged), "10"), (Some(ReplicationFault::MissingWal), "01")]
    {
        let mut facts = standby();
        Arc::make_mut(&mut facts.snapshot).replication_fault = fault;
        let series = ["patroni_replication_diverged", "patroni_replication_missing_wal"];
        assert_eq!(series.map(|name| value(&facts, name)).concat(), wanted);
    }
}
