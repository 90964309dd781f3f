//! `patronictl upgrade`.

use super::versions::Versions;
use super::{fails_with, postmasters, record, succeeds, wait_in_service};
use crate::cluster::harness::{Cluster, shell};
use crate::cluster::ui::browser::Browser;
use crate::cluster::ui::page;
use crate::common::process::give_to_postgres;
use serde_json::json;
use std::path::PathBuf;
use std::process::Command;

fn switch_over(cluster: &Cluster, from: usize, to: usize) {
    let names = [from, to].map(|node| cluster.nodes[node].name.as_str());
    cluster.wait("the switchover", 90, || {
        cluster.ctl(&["switchover", "--leader", names[0], "--candidate", names[1], "--force"]);
        cluster.leader() == Some(to)
    });
}

#[apply(system_test)]
#[needs(TwoMajors)]
fn an_upgrade_relinks_one_standby_and_keeps_the_other_until_it_is_finished() {
    let (mut cluster, mut versions) = Versions::install("upgrade");
    versions.fill(&mut cluster, 3, |cluster, _| {
        json!({"restapi": {"authentication": {"username": "u", "password": "p"}},
            "bootstrap": {"dcs": {"synchronous_mode": "quorum", "slots": {"permanent": {"type": "physical"}},
                "postgresql": {"parameters": {"shared_preload_libraries": "pg_prewarm"}}}},
            "postgresql": {"post_upgrade": format!("sh -c 'echo $0 $1 >{}/hook'", cluster.dir.display())}})
    });
    // The old cluster is not on timeline 1.
    switch_over(&cluster, 0, 1);
    let primary = &cluster.nodes[cluster.wait_other_leader(0, 30)];
    primary.sql("CREATE EXTENSION pg_buffercache VERSION '1.2'").unwrap();
    // The switchover has emptied the unlogged table.
    primary.sql("INSERT INTO scratch VALUES (1)").unwrap();
    let is_full = crate::runner::is_full();
    if is_full {
        primary.sql("CREATE TABLE large (id int, filler char(700)) WITH (fillfactor = 10)").unwrap();
        primary.sql("INSERT INTO large SELECT n, '' FROM generate_series(1, 140000) n").unwrap();
        assert_eq!(primary.sql("SELECT pg_relation_size('large') > 2 ^ 30").unwrap(), "t");
    }
    // The former leader is not a voter while it restarts, though the key may still name it.
    let voters = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
    cluster.wait("two voters", 60, || {
        primary.sql(voters).as_deref() == Ok("2")
            && cluster.key("sync").is_some_and(|key| key.contains("postgres-0,postgres-2"))
    });
    let config = cluster.key("config");
    // The background worker of pg_prewarm writes its file when its server stops.
    let workers = cluster.dir.join("workers");
    let script = format!(
        "case \"$*\" in *--link*) ;; *) exec $real \"$@\" ;; esac\n\
         find . -name autoprewarm.blocks -delete\n$real \"$@\" || exit\nfind . -name autoprewarm.blocks >{}",
        workers.display()
    );
    versions.wrap(&cluster, "pg_upgrade", &script);

    let output = succeeds(&cluster, &["upgrade", "--to", &versions.to, "--keep", "postgres-2", "--force"]);
    assert_eq!(std::fs::read_to_string(workers).unwrap(), "", "a background worker has run during pg_upgrade");
    assert!(output.contains(&format!("postgres-2 stays stopped on PostgreSQL {}", versions.from)), "{output}");
    cluster.nodes[..2].iter().for_each(|node| versions.check(&cluster, node, &versions.to));
    assert!(cluster.nodes[2].postmaster().is_none() && !cluster.nodes[0].log().contains("reinitialize"));
    assert_eq!(
        std::fs::read_to_string(cluster.dir.join("hook")).unwrap(),
        format!("{} {}\n", versions.from, versions.to)
    );
    assert_eq!(
        (cluster.key("config"), cluster.key("initialize")),
        (config, primary.sql("SELECT system_identifier FROM pg_control_system()").ok())
    );
    for (sql, expected) in [
        ("SELECT count(*) FROM scratch", "1"),
        ("SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots", "permanent postgres_0"),
        ("SELECT count(*) FROM pg_available_extensions WHERE installed_version <> default_version", "0"),
        ("SELECT last_analyze IS NOT NULL FROM pg_stat_user_tables WHERE relname = 'plain'", "t"),
        ("SELECT sync_state FROM pg_stat_replication", "quorum"),
    ] {
        cluster.wait(sql, 20, || primary.sql(sql).as_deref() == Ok(expected));
    }
    // Commits have waited for a standby since the start.
    let log = primary.log();
    let since_start = log.split_once("Running pg_upgrade").unwrap().1;
    assert!(!since_start.contains("to ''"), "{since_start}");
    assert!(succeeds(&cluster, &["explain"]).contains("waiting for patronictl upgrade --finish"));
    // On a busy machine, one run does not visit all databases, or a member responds too late.
    let mut findings = String::new();
    cluster.wait("doctor to complete all checks", 60, || {
        findings = cluster.ctl(&["doctor"]).1;
        findings.contains(" 0 unknown")
    });
    assert!(findings.contains("for a rollback, and cannot take over"), "{findings}");
    fails_with(&cluster, &["operation", "--abort"], &["--finish or --rollback"]);
    assert!(cluster.ctl(&["reinit", "batman", "postgres-2", "--force"]).1.contains("operation already in progress"));

    // The relinked standby takes over, after a restart of its agent with the unchanged file.
    primary.sql("INSERT INTO acknowledged VALUES (1)").unwrap();
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    switch_over(&cluster, 1, 0);
    let promoted = &cluster.nodes[cluster.wait_other_leader(1, 30)];
    versions.amcheck(&cluster, promoted);
    assert_eq!(promoted.sql("SELECT (SELECT count(*) FROM acknowledged), count(*) FROM scratch").unwrap(), "1|0");
    assert!(!is_full || promoted.sql("SELECT count(*) FROM large").unwrap() == "140000");
    succeeds(&cluster, &["upgrade", "--finish", "--force"]);
    versions.check_healthy(&cluster, &versions.to);
}

/// A tmpfs.
struct Mount(PathBuf);

impl Mount {
    fn at(place: PathBuf) -> Self {
        std::fs::create_dir_all(&place).unwrap();
        let mut mount = Command::new("mount");
        assert!(mount.args(["-t", "tmpfs", "-o", "mode=700", "tmpfs"]).arg(&place).status().unwrap().success());
        give_to_postgres(place.parent().unwrap());
        Self(place)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}

#[apply(system_test)]
#[needs(TwoMajors, Mounts)]
fn a_rollback_returns_to_the_kept_standby_in_debians_layout_and_on_a_mount_point() {
    let (mut cluster, mut versions) = Versions::install("rollback");
    let _mounts = [0, 1].map(|number| Mount::at(cluster.dir.join(format!("data/postgres-{number}"))));
    versions.fill(&mut cluster, 3, |cluster, number| {
        let (etc, wal) = (cluster.dir.join(format!("etc-{number}")), cluster.dir.join(format!("wal-{number}")));
        let data = cluster.dir.join(format!("data/postgres-{number}"));
        let script = format!(
            "mkdir {0}; cd {0}; touch pg_ident.conf; echo \"data_directory = '{1}'\" >postgresql.conf",
            etc.display(),
            data.display()
        );
        assert_eq!(shell(&cluster.dir, &script).0, 0);
        json!({"bootstrap": {"initdb": [{"waldir": wal}, {"encoding": "LATIN1"}, {"locale": "C"}, {"wal-segsize": 4}]},
            "postgresql": {"config_dir": etc, "basebackup": [{"waldir": wal}]}})
    });
    succeeds(&cluster, &["upgrade", "--to", &versions.to, "--force"]);
    cluster.nodes[..2].iter().for_each(|node| versions.check(&cluster, node, &versions.to));
    assert!(cluster.nodes[..2].iter().all(|node| node.data_dir.join("pg_wal").is_symlink()));
    cluster.nodes[0].sql("INSERT INTO acknowledged VALUES (1)").unwrap();
    // The kept standby starts nothing after a restart of its agent.
    cluster.nodes[2].stop();
    cluster.nodes[2].start();
    cluster.wait("the kept standby's key", 30, || {
        cluster.key("members/postgres-2").is_some_and(|key| key.contains("nostream"))
    });
    assert_eq!(cluster.nodes[2].postmaster(), None);
    let mut browser = Browser::start();
    browser.open(&page(&cluster.nodes[0]));
    browser.see(".group", "waiting for patronictl upgrade --finish");
    drop(browser);

    fails_with(&cluster, &["upgrade", "--rollback"], &["LOSES EVERY TRANSACTION COMMITTED SINCE THEN"]);
    assert!(succeeds(&cluster, &["upgrade", "--rollback", "--force"]).contains("rolled back"));
    versions.check_healthy(&cluster, &versions.from);
    assert_eq!(cluster.nodes[2].sql("SELECT count(*), pg_is_in_recovery() FROM acknowledged").unwrap(), "0|f");
}

#[apply(system_test)]
#[needs(Full, TwoMajors)]
fn obstacles_are_reported_and_failures_return_to_the_old_version() {
    let (mut cluster, mut versions) = Versions::install("obstacles");
    let parameters = json!({"bootstrap": {"dcs": {"postgresql": {"parameters": {"max_prepared_transactions": 2}}}}});
    versions.fill(&mut cluster, 2, |_, _| parameters.clone());
    let (primary, before) = (&cluster.nodes[0], postmasters(&cluster));
    let upgrade = ["upgrade", "--to", &versions.to, "--force"];
    fails_with(&cluster, &["upgrade", "--to", &versions.from], &["the new version must be"]);
    fails_with(&cluster, &["upgrade", "--to", "99", "--check"], &["OBSTACLE postgres-1: PostgreSQL 99 is not in"]);
    primary.sql("BEGIN; INSERT INTO acknowledged VALUES (1); PREPARE TRANSACTION 'open'").unwrap();
    let library =
        PathBuf::from(primary.sql("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'").unwrap()).join("amcheck");
    primary
        .sql(&format!(
            "CREATE FUNCTION old(regclass) RETURNS void AS '{}', 'bt_index_check' LANGUAGE c",
            library.display()
        ))
        .unwrap();
    fails_with(
        &cluster,
        &upgrade,
        &["the prepared transaction 'open'", "OBSTACLE postgres-1: PostgreSQL", "cannot load"],
    );
    primary.sql("COMMIT PREPARED 'open'").unwrap();
    primary.sql("DROP FUNCTION old; CREATE TABLE odd (x regproc)").unwrap();
    fails_with(&cluster, &["upgrade", "--to", &versions.to, "--check"], &["on a copy of the schema", "public.odd.x"]);
    primary.sql("DROP TABLE odd").unwrap();
    // Without a confirmation, patronictl stops after the plan.
    fails_with(&cluster, &upgrade[..3], &["Estimated write downtime", "No standby stays on"]);
    assert_eq!(postmasters(&cluster), before);
    versions.check_healthy(&cluster, &versions.from);

    // The real run fails after it has linked the files, and then the first start fails.
    let (fail, refuse) = (cluster.dir.join("fail"), cluster.dir.join("refuse"));
    let script =
        format!("$real \"$@\" || exit\ncase \"$*\" in *trial*) ;; *) ! rm {} 2>/dev/null ;; esac", fail.display());
    versions.wrap(&cluster, "pg_upgrade", &script);
    let script = format!(
        "case \"$*\" in *--cluster_name=*) rm {} 2>/dev/null && exit 1 ;; esac\nexec $real \"$@\"",
        refuse.display()
    );
    versions.wrap(&cluster, "postgres", &script);
    for (switch, message) in [(fail, "failed: pg_upgrade failed"), (refuse, "does not start")] {
        std::fs::write(switch, "").unwrap();
        fails_with(&cluster, &upgrade, &[message]);
        versions.check_healthy(&cluster, &versions.from);
        assert_eq!(primary.sql("SELECT timeline_id FROM pg_control_checkpoint()").unwrap(), "1");
    }

    // A standby that has not replayed everything is copied again.
    wait_in_service(&cluster);
    cluster.nodes[1].sql("SELECT pg_wal_replay_pause()").unwrap();
    primary.sql("INSERT INTO acknowledged VALUES (2)").unwrap();
    assert!(succeeds(&cluster, &upgrade).contains("WARNING postgres-1: its latest checkpoint is at"));
    fails_with(&cluster, &["upgrade", "--rollback"], &["no standby was kept"]);
    succeeds(&cluster, &["upgrade", "--finish", "--force"]);
    versions.check_healthy(&cluster, &versions.to);
    assert_eq!(
        (cluster.nodes[1].sql("SELECT sum(id) FROM acknowledged").unwrap(), &record(&cluster)["state"]),
        ("3".to_owned(), &json!("done"))
    );
}

#[apply(system_test)]
#[needs(Full, TwoMajors, Etcd)]
fn a_restored_dcs_is_corrected_and_a_member_that_was_away_is_copied() {
    let (mut cluster, mut versions) = Versions::install("generation");
    versions.fill(&mut cluster, 3, |_, _| json!({}));
    assert_eq!(cluster.nodes[2].stop(), 0);
    cluster.wait("the member key to go", 40, || cluster.key("members/postgres-2").as_deref() == Some(""));
    let old_system_id = cluster.key("initialize").unwrap();
    let (code, text) = cluster.ctl(&["upgrade", "--to", &versions.to, "--force"]);
    assert_eq!(code, 0, "{text}\n{}", cluster.logs());
    cluster.nodes[0].sql("INSERT INTO acknowledged VALUES (1)").unwrap();

    let mut stale = record(&cluster);
    (stale["step"], stale["new"], stale["stopped_at"]) = (json!("check"), json!(null), json!(null));
    cluster.nodes[..2].iter().for_each(|node| node.agent.signal("STOP"));
    for (key, value) in [("operation", stale.to_string()), ("initialize", old_system_id)] {
        assert!(cluster.store.put(&format!("/service/{}/{key}", cluster.scope), &value));
    }
    cluster.nodes[..2].iter().for_each(|node| node.agent.signal("CONT"));
    cluster.wait("the corrected record", 90, || record(&cluster)["step"] == "wait");

    cluster.nodes[2].start();
    wait_in_service(&cluster);
    succeeds(&cluster, &["upgrade", "--finish", "--force"]);
    versions.check_healthy(&cluster, &versions.to);
    assert!(cluster.nodes.iter().all(|node| node.sql("SELECT id FROM acknowledged").as_deref() == Ok("1")));
    assert!(cluster.nodes[2].data_dir.with_added_extension("failed").join("PG_VERSION").exists());
}
