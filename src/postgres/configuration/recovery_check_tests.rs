use super::*;
use crate::cluster::NodeStatus;
use crate::postgres::StartAs;
use crate::postgres::configuration::config_writer;
use crate::postgres::configuration::state::{Configuration, CustomBootstrap};
use crate::postgres::test_settings::{configuration, settings, upstream};
use std::fs;

struct Fixture {
    _dir: tempfile::TempDir,
    configuration: Configuration,
}

async fn standby(version: &str) -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    fs::create_dir_all(data.join("global")).unwrap();
    fs::write(data.join("PG_VERSION"), format!("{version}\n")).unwrap();
    fs::write(data.join("postgresql.conf"), "").unwrap();
    let configuration = configuration(settings(&data));
    assert_eq!(configuration.custom_bootstrap.get(), CustomBootstrap::default());
    follow(&configuration, 5433).await;
    Fixture { _dir: dir, configuration }
}

async fn follow(configuration: &Configuration, port: u16) {
    let upstream = Some(Box::new(upstream("node2", port)));
    config_writer::write(configuration, &StartAs::Standby { upstream }).await.unwrap();
}

fn response(configuration: &Configuration, receiver: Option<WalReceiver>) {
    configuration.instance.remember_status(Some(NodeStatus { in_recovery: true, receiver, ..NodeStatus::default() }));
}

async fn check(configuration: &Configuration, upstream: Option<&Upstream>) -> (bool, bool) {
    super::check(&configuration.connection, &configuration.written, upstream).await.unwrap()
}

async fn against(configuration: &Configuration, port: u16) -> (bool, bool) {
    check(configuration, Some(&upstream("node2", port))).await
}

#[tokio::test]
async fn what_was_written_is_what_is_wanted() {
    for version in ["9.6", "12", "13", "14", "17"] {
        let p = standby(version).await;
        assert_eq!(against(&p.configuration, 5433).await, (false, false), "{version}");
        response(&p.configuration, None);
        assert_eq!(against(&p.configuration, 5433).await, (false, false), "{version}");
    }
}

#[tokio::test]
async fn the_version_reports_whether_a_reload_is_enough() {
    for (version, restart) in [("9.6", true), ("11", true), ("12", true), ("13", false), ("14", false), ("18", false)] {
        let p = standby(version).await;
        assert_eq!(against(&p.configuration, 5434).await, (true, restart), "{version}");
        assert_eq!(check(&p.configuration, None).await, (true, restart), "{version}");
    }
    for (version, restart) in [("11", true), ("12", true), ("13", true), ("14", false)] {
        let p = standby(version).await;
        let mut other = upstream("node2", 5433);
        other.recovery.insert("restore_command".to_owned(), "x".to_owned());
        assert_eq!(check(&p.configuration, Some(&other)).await, (true, restart), "{version}");
    }
}

#[tokio::test]
async fn without_signal_file_a_restart_is_needed() {
    for version in ["9.6", "15"] {
        let p = standby(version).await;
        for name in ["standby.signal", "recovery.conf"] {
            crate::postgres::files::remove(&p.configuration.instance.data_dir().join(name)).unwrap();
        }
        assert_eq!(against(&p.configuration, 5433).await, (true, true));
    }
}

#[tokio::test]
async fn a_running_receiver_shows_what_is_actually_used() {
    let p = standby("15").await;
    let receiver = |port: u16, slot: Option<&str>| {
        let passfile = pgpass::path(&p.configuration.instance.settings());
        let conninfo = format!(
            "user=replicator passfile={} channel_binding=prefer dbname=replication host=127.0.0.1 port={port} \
             application_name=node1 fallback_application_name=batman sslmode=prefer gssencmode=prefer",
            passfile.display()
        );
        let slot_name = slot.map(str::to_owned);
        Some(WalReceiver { conninfo: Some(conninfo), slot_name, ..WalReceiver::default() })
    };
    response(&p.configuration, receiver(5433, Some("node1")));
    assert_eq!(against(&p.configuration, 5433).await, (false, false));
    response(&p.configuration, receiver(5434, Some("node1")));
    assert_eq!(against(&p.configuration, 5433).await, (true, false));
    response(&p.configuration, receiver(5433, None));
    assert_eq!(against(&p.configuration, 5433).await, (true, false));
}

#[test]
fn what_the_receiver_masks_is_not_compared() {
    let conn = |pairs: &[(&str, &str)]| -> Conninfo {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    };
    let set = conn(&[("host", "h"), ("sslpassword", "secret")]);
    let conninfo = Some("host=h sslpassword=******** password=******** scram_client_key=********".to_owned());
    let receiver = WalReceiver { conninfo, ..WalReceiver::default() };
    let same = |secret: &str| {
        let wanted = conn(&[("host", "h"), ("sslpassword", secret)]);
        same_conninfo(set.clone(), Some(&wanted), Some(&receiver), PgVersion(150_000))
    };
    assert!(same("secret") && !same("other") && !same("********"));
}

#[tokio::test]
async fn another_password_needs_another_password_file() {
    let p = standby("15").await;
    response(&p.configuration, None);
    assert_eq!(against(&p.configuration, 5433).await, (false, false));
    fs::write(pgpass::path(&p.configuration.instance.settings()), "elsewhere:1:*:x:y\n").unwrap();
    // The modification time changed, so the settings are read again: from the files, since no server responds.
    p.configuration.instance.remember_status(None);
    p.configuration.written.borrow_mut().seen = None;
    assert_eq!(against(&p.configuration, 5433).await, (true, false));
}

#[tokio::test]
async fn a_new_agent_reads_the_files_of_a_server_that_starts() {
    let p = standby("15").await;
    let again = configuration((*p.configuration.instance.settings()).clone());
    assert_eq!(against(&again, 5433).await, (false, false));
    assert_eq!(against(&again, 5434).await, (true, false));
    let auto = p.configuration.instance.data_dir().join("postgresql.auto.conf");
    fs::write(auto, "recovery_target_name = 'x'\n").unwrap();
    let third = configuration((*p.configuration.instance.settings()).clone());
    assert_eq!(against(&third, 5433).await, (true, true));
}

#[test]
fn delays_are_compared_by_value_and_included_settings_left_alone() {
    let version = PgVersion(150_000);
    let actual = |value: &str| Actual { value: value.to_owned(), ..Actual::default() };
    let wanted = |value: &str| {
        let settings = [("recovery_min_apply_delay".to_owned(), value.to_owned())].into_iter().collect();
        Recovery { standby: true, primary_conninfo: None, settings }
    };
    let same = |a: &str, w: &str| same("recovery_min_apply_delay", &actual(a), &wanted(w), None, version);
    assert!(same("5000", "5s") && same("", "0") && same("0", ""));
    assert!(!same("5000", "5min") && !same("x", "0"));
}
