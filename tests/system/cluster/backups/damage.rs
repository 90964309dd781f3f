//! One member with a repository in a directory, whose files, settings and tables get damaged.

use super::ctl;
use crate::cluster::harness::{Cluster, NodeOptions, shell};
use crate::common::installed;
use serde_json::{Value, json};
use std::path::Path;

#[track_caller]
fn run(cluster: &Cluster, command: &str) -> String {
    let (code, text) = shell(&cluster.dir, command);
    assert_eq!(code, 0, "{command}: {text}");
    text.trim().to_owned()
}

#[track_caller]
fn sql(cluster: &Cluster, text: &str) -> String {
    cluster.nodes[0].sql(text).unwrap()
}

fn status(cluster: &Cluster) -> Value {
    cluster.nodes[0].get("/backup").json()
}

fn start(name: &str, program: &Path) -> Cluster {
    enable(Cluster::new(name), program, None)
}

fn enable(mut cluster: Cluster, program: &Path, postgresql: Option<Value>) -> Cluster {
    run(&cluster, "echo repo1-cipher-pass=own >secrets");
    let dcs = json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": "/bin/true"}}});
    let pgbackrest = json!({"program": program, "secrets_file": cluster.dir.join("secrets")});
    cluster.uses_template = postgresql.is_none();
    let postgresql = postgresql.unwrap_or(json!({}));
    cluster.add(
        NodeOptions::new(0)
            .with(json!({"pgbackrest": pgbackrest, "postgresql": postgresql, "bootstrap": {"dcs": dcs}})),
    );
    cluster.wait_leader(40);
    cluster.wait_cycles(0, 1);
    let repo = format!("--repo={}/repo", cluster.dir.display());
    assert!(ctl(&cluster, &["backup", "enable", &repo], 1).contains("has another repo1-cipher-pass"));
    ctl(&cluster, &["backup", "enable", &repo, "--secrets-file=secrets", "--option=job-retry=0"], 0);
    cluster.wait("the removal of the test stanza", 30, || !run(&cluster, "find repo -maxdepth 2").contains("check"));
    cluster
}

/// Makes a side copy, passes the output to `work`, and removes the copy.
fn with_copy(cluster: &Cluster, target: &[&str], work: impl FnOnce(&str)) {
    let output = ctl(cluster, &[&["restore", "--copy=copy"], target].concat(), 0);
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&output)));
    run(cluster, line_after(&output, "Remove it"));
    result.unwrap();
}

fn line_after<'a>(output: &'a str, start: &str) -> &'a str {
    output.lines().skip_while(|line| !line.starts_with(start)).nth(1).expect(start)
}

#[track_caller]
fn expect_in_copy(cluster: &Cluster, output: &str, query: &str, expected: &str) {
    assert_eq!(run(cluster, &format!("{} -XAtc \"{query}\"", line_after(output, "Connect"))), expected);
}

fn switch_segment(cluster: &Cluster) -> String {
    sql(cluster, "SELECT pg_logical_emit_message(true, 'x', 'y')");
    sql(cluster, "SELECT pg_walfile_name(pg_switch_wal())")
}

#[apply(system_test)]
#[needs(PackagedPostgres)]
fn damage_in_the_repository_is_avoided_or_reported() {
    damage(&start("damage", Path::new("pgbackrest")));
}

#[apply(system_test)]
#[needs(Full, NewestPgBackRest)]
fn the_newest_pgbackrest_handles_damage_and_expiry() {
    let cluster = start("newest", &installed::newest_pgbackrest().unwrap());
    damage(&cluster);
    expiry(&cluster);
}

#[apply(system_test)]
#[needs(Full, PackagedPostgres)]
fn a_failed_backup_frees_space_but_keeps_the_last_good_one() {
    expiry(&start("expiry", Path::new("pgbackrest")));
}

fn damage(cluster: &Cluster) {
    sql(cluster, "CREATE TABLE t AS SELECT 1 AS n");
    ctl(cluster, &["backup", "now"], 0);
    let label = run(cluster, "rm repo/backup/*/*D/bundle/1 && basename repo/backup/*/*D");
    let refusal = format!("the backup {label} cannot be restored");
    with_copy(cluster, &["--to=latest"], |output| {
        assert!(output.contains(&refusal) && output.contains("Archive lag: "));
        expect_in_copy(cluster, output, "TABLE t", "1");
    });
    assert!(ctl(cluster, &["restore", "--copy=copy", "--to=latest", "--backup", &label], 1).contains(&refusal));
    assert!(ctl(cluster, &["backup", "verify"], 1).contains(&refusal));
    assert!(ctl(cluster, &["backup", "now"], 0).contains("F took"), "a full backup follows a failed verification");

    let time = sql(cluster, "SELECT now()");
    let (lsn, segment) = (sql(cluster, "SELECT pg_current_wal_lsn()"), [(); 2].map(|()| switch_segment(cluster)));
    let find = format!("find repo -name '{}-*.zst'", segment[1]);
    cluster.wait("the segment", 30, || !run(cluster, &find).is_empty());
    run(cluster, &format!(": >$({find})"));
    assert!(ctl(cluster, &["restore", "--to-lsn", &lsn, "--force"], 1).contains("which a rollback needs"));
    with_copy(cluster, &["--to", &time], |output| expect_in_copy(cluster, output, "TABLE t", "1"));

    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &json!({"backup": null})).code, 200);
    assert!(ctl(cluster, &["doctor"], 2).contains("the backups have stopped"));
    ctl(cluster, &["backup", "enable"], 0);

    cluster.wait("no lag", 30, || status(cluster)["archive_lag_seconds"] == 0);
    sql(cluster, "ALTER SYSTEM SET archive_command = 'true'");
    sql(cluster, "SELECT pg_reload_conf()");
    cluster.wait_cycles(0, 1);
    let lost = switch_segment(cluster);
    cluster.wait("the lag", 40, || status(cluster)["archive_lag_seconds"].as_u64() > Some(0));
    assert_eq!(status(cluster)["archive_lacks"], lost);
    assert_eq!(cluster.nodes[0].send("POST", "/backup", &json!({"action": "archive"})).json()["archived"], false);
    assert!(ctl(cluster, &["doctor"], 2).contains("ALTER SYSTEM has set archive_command"));

    // An empty directory is what remains of a lost mount.
    run(cluster, "mv repo unmounted && mkdir repo");
    assert!(ctl(cluster, &["backup", "enable", "--retention=7d"], 1).contains("check that it is mounted"));
    run(cluster, "rmdir repo && mv unmounted repo");
    sql(cluster, "ALTER SYSTEM RESET archive_command");
    sql(cluster, "SELECT pg_reload_conf()");
}

fn expiry(cluster: &Cluster) {
    ctl(cluster, &["backup", "now", "--full"], 0);
    let (count, file) = ("ls -d repo/backup/*/*F | wc -l", run(cluster, "ls repo/backup/*/*F/bundle/1 | tail -1"));
    let before = run(cluster, count);
    assert_ne!(before, "1");
    // An unreadable file makes every backup fail.
    run(cluster, &format!("install -m 0 secrets {}/unreadable; mv {file} moved", cluster.nodes[0].data_dir.display()));
    ctl(cluster, &["backup", "disable", "--force"], 0);
    // Like a full repository, this one cannot take the stanza of a check.
    run(cluster, "chmod u-w repo/archive");
    let output = ctl(cluster, &["backup", "enable", "-o", "repo1-retention-full=1"], 1);
    run(cluster, "chmod u+w repo/archive");
    assert!(!output.contains("nothing was changed"));
    assert_eq!(run(cluster, count), before);
    run(cluster, &format!("mv moved {file}"));
    ctl(cluster, &["backup", "now"], 1);
    assert_eq!(run(cluster, count), "1");
}

fn copy_back(cluster: &Cluster, table: &str, expected: &[&str]) {
    with_copy(cluster, &["--before-drop", &format!("postgres.{table}")], |output| {
        assert!(expected.iter().all(|text| output.contains(text)), "{expected:?}");
        run(cluster, line_after(output, "Copy the "));
    });
}

#[apply(system_test)]
#[needs(PackagedPostgres)]
fn a_rescue_finds_the_last_commit_and_copies_its_rows_unchanged() {
    let cluster = &start("rescue", Path::new("pgbackrest"));
    for statement in [
        "CREATE TABLE t (n int); CREATE TABLE other (); CREATE TABLE new (n int PRIMARY KEY)",
        "CREATE TABLE child () INHERITS (new); CREATE TABLE items (n int REFERENCES new)",
        "INSERT INTO new VALUES (1); INSERT INTO child VALUES (2), (4); INSERT INTO items VALUES (1)",
        "CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
        "CREATE TRIGGER skip BEFORE INSERT ON new FOR EACH ROW EXECUTE FUNCTION skip()",
        "TRUNCATE t",
        "TRUNCATE other",
        "ALTER TABLE t RENAME TO old; ALTER TABLE new RENAME TO t",
        "CREATE TEMP TABLE kept () ON COMMIT DROP; TRUNCATE t CASCADE",
        "VACUUM FULL t",
    ] {
        sql(cluster, statement);
    }
    copy_back(cluster, "public.t", &["public.child: 2 rows\n", "public.items: 1 rows (NOT", "before that", "later, "]);
    assert_eq!(sql(cluster, "SELECT sum(n) FROM t"), "7");

    sql(cluster, "CREATE TABLE whole (n int) PARTITION BY LIST (n); CREATE TABLE part PARTITION OF whole DEFAULT");
    sql(cluster, "CREATE PUBLICATION p FOR TABLE whole; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC");
    sql(cluster, "DROP TABLE part");
    with_copy(cluster, &["--before-drop=postgres.public.part"], |output| {
        assert!(["default privileges", "is a partition", "in a publication"].iter().all(|it| output.contains(it)));
        assert!(!output.contains("Copy the "));
    });
}

#[apply(system_test)]
#[needs(Full, PackagedPostgres)]
fn a_rescue_handles_schemas_libraries_and_limits_that_were_higher() {
    let cluster = &start("schema", Path::new("pgbackrest"));
    sql(cluster, "ALTER SYSTEM SET shared_preload_libraries = pg_stat_statements");
    for limit in ["200", "100"] {
        let change = json!({"postgresql": {"parameters": {"max_connections": limit}}});
        assert_eq!(cluster.nodes[0].send("PATCH", "/config", &change).code, 200);
        cluster.wait_cycles(0, 2);
        ctl(cluster, &["restart", &cluster.scope, "--force"], 0);
        cluster.wait("the restart", 30, || cluster.nodes[0].sql("SHOW max_connections").is_ok_and(|it| it == limit));
    }
    cluster.wait_cycles(0, 2);
    sql(cluster, "CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE t AS SELECT 'ok'::mood");
    sql(cluster, "DROP SCHEMA public CASCADE; CREATE SCHEMA public");
    with_copy(cluster, &["--before-drop=postgres.public.t"], |output| {
        assert!(output.contains("the schema back") && output.contains("GRANT USAGE ON SCHEMA public"));
        run(cluster, line_after(output, "No single command"));
        run(cluster, line_after(output, "Correct that file"));
    });
    assert_eq!(sql(cluster, "TABLE t"), "ok");

    sql(cluster, "CREATE TABLE child () INHERITS (t)");
    sql(cluster, "DROP TABLE child; TRUNCATE t");
    with_copy(cluster, &["--before-drop=postgres.public.t"], |output| {
        assert!(output.contains("by hand, because public.child") && !output.contains("pg_dump"));
        expect_in_copy(cluster, output, "SHOW shared_preload_libraries", "pg_stat_statements");
    });
}

#[apply(system_test)]
#[needs(Full, PackagedPostgres)]
fn the_history_of_a_time_does_not_depend_on_the_times_of_files() {
    let cluster = &start("times", Path::new("pgbackrest"));
    sql(cluster, "CREATE TABLE t (n int)");
    let insert = |n: u32| {
        sql(cluster, &format!("INSERT INTO t VALUES ({n})"));
        sql(cluster, "SELECT now()")
    };
    let (target, discarded) = (insert(1), insert(2));
    ctl(cluster, &["restore", "--to", &target, "--force"], 0);
    let current = insert(4);
    for (date, time, sum) in [("tomorrow", current, "5"), ("yesterday", discarded, "3")] {
        run(cluster, &format!("touch -d {date} repo/archive/*/*/*.history"));
        with_copy(cluster, &["--to", &time], |output| expect_in_copy(cluster, output, "SELECT sum(n) FROM t", sum));
    }
    run(cluster, "rm repo/archive/*/*/*.history");
    ctl(cluster, &["backup", "enable", "--retention=7d"], 0);
    run(cluster, "ls repo/archive/*/*/00000002.history");
}

#[apply(system_test)]
#[needs(Full, NewestPgBackRest, TwoMajors)]
fn an_upgrade_asks_pgbackrest_and_keeps_the_earlier_backups_usable() {
    let (cluster, (old, new)) = (Cluster::new("majors"), installed::upgrade_versions().unwrap());
    let (program, major) = (cluster.dir.join("pgbackrest"), installed::major_of(&new).to_string());
    let (dir, real) = (cluster.dir.display().to_string(), installed::newest_pgbackrest().unwrap());
    let refusal = format!("test ! -e {dir}/outdated || {{ echo unexpected control version >&2; exit 46; }}");
    let script = format!("#!/bin/sh\ncase $* in *stanza-create*) {refusal} ;; esac\nexec {} \"$@\"\n", real.display());
    std::fs::write(cluster.dir.join("script"), script).unwrap();
    run(&cluster, &format!("install script pgbackrest && ln -s {} {major}", new.display()));
    let binaries = json!({"bin_dir": old, "bin_dir_template": format!("{dir}/{{version}}")});
    let cluster = &enable(cluster, &program, Some(binaries));
    sql(cluster, "CREATE TABLE t AS SELECT 1");
    let (time, upgrade) = (sql(cluster, "SELECT now()"), ["upgrade", &cluster.scope, "--to", &major, "--force"]);
    sql(cluster, "DELETE FROM t");
    run(cluster, "touch outdated");
    assert!(ctl(cluster, &upgrade, 1).contains("Install a newer pgBackRest"));
    run(cluster, "rm outdated");
    ctl(cluster, &upgrade, 0);
    ctl(cluster, &["backup", "now"], 0);
    assert!(ctl(cluster, &["backup", "list"], 0).contains("From before a major upgrade"));
    with_copy(cluster, &["--to", &time], |output| expect_in_copy(cluster, output, "TABLE t", "1"));
}

#[apply(system_test)]
#[needs(Full, PackagedPostgres)]
fn a_target_just_before_a_fork_at_a_segment_boundary_is_reached() {
    let cluster = &mut start("fork", Path::new("pgbackrest"));
    sql(cluster, "CREATE TABLE t AS SELECT 1");
    switch_segment(cluster);
    for statement in
        ["CREATE TABLE filler AS TABLE pg_description", "CHECKPOINT", "TRUNCATE t", "SELECT pg_switch_wal()"]
    {
        sql(cluster, statement);
    }
    begin_timeline(cluster);
    with_copy(cluster, &["--before-drop=postgres.public.t"], |output| expect_in_copy(cluster, output, "TABLE t", "1"));
}

fn begin_timeline(cluster: &mut Cluster) {
    cluster.nodes[0].kill_agent();
    cluster.nodes[0].kill_postmaster();
    run(cluster, &format!("touch {}/standby.signal", cluster.nodes[0].data_dir.display()));
    cluster.nodes[0].start();
    cluster.wait("the promotion", 60, || cluster.nodes[0].sql("CREATE TABLE later ()").is_ok());
    cluster.wait_cycles(0, 2);
}

#[apply(system_test)]
#[needs(Full, PackagedPostgres)]
fn the_wal_of_a_new_timeline_is_read_before_the_downtime_of_a_restore() {
    let cluster = Cluster::new("proof");
    let (program, dir) = (cluster.dir.join("pgbackrest"), cluster.dir.display());
    let script = format!("#!/bin/sh\necho \"$*\" >>{dir}/calls\nexec pgbackrest \"$@\"\n");
    std::fs::write(cluster.dir.join("script"), script).unwrap();
    run(&cluster, "install script pgbackrest");
    let cluster = &mut enable(cluster, &program, None);
    sql(cluster, "SELECT pg_create_restore_point('good')");
    let begun = cluster.nodes[0].send("POST", "/operation", &json!({"kind": "restore", "to_name": "good"}));
    assert!(begun.code < 300, "{}", begun.body);
    cluster.wait("the recovery", 90, || cluster.key("operation").is_some_and(|it| it.contains(r#""confirm""#)));
    begin_timeline(cluster);
    let [first, _, last] = [(); 3].map(|()| switch_segment(cluster));
    cluster.wait("the segments", 30, || !run(cluster, &format!("find repo -name '{last}-*.zst'")).is_empty());
    ctl(cluster, &["restore", "--confirm", "--force"], 0);
    // The stopped primary fetches into its own data directory.
    let fetches = run(cluster, &format!("grep pgsql_tmp.wal/{first} calls"));
    assert!(!fetches.contains(&format!("{}/base", cluster.nodes[0].data_dir.display())), "{fetches}");
    ctl(cluster, &["restore", "--rollback", "--force"], 0);
    sql(cluster, "TABLE later");
}
