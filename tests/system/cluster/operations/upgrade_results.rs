//! What an upgrade leaves behind: data files that fit the catalog, and queries with the same results.

use super::versions::Versions;
use super::{fails_with, succeeds, wait_in_service};
use crate::cluster::harness::{Cluster, shell};
use crate::common::process::free_ports;
use serde_json::json;

fn run(cluster: &Cluster, script: &str) -> String {
    let (code, text) = shell(&cluster.dir, script);
    assert_eq!(code, 0, "{script}: {text}");
    text.trim_end().to_owned()
}

/// The stem of "added" has changed in 18, and that of "evening" in 19.
const SCHEMA: &str = "CREATE TABLE letters (day int, body text, words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED) \
        PARTITION BY LIST (day); \
    CREATE TABLE odd PARTITION OF letters FOR VALUES IN (1); CREATE TABLE even PARTITION OF letters FOR VALUES IN (0); \
    INSERT INTO letters SELECT n % 2, 'added this evening ' || n FROM generate_series(1, 500) n; \
    CREATE INDEX ON letters USING gin (to_tsvector('english', body)); \
    CREATE STATISTICS together ON day, body FROM letters; \
    CREATE TABLE switch (fails bool); INSERT INTO switch VALUES (false); \
    CREATE FUNCTION fragile(text) RETURNS tsvector IMMUTABLE LANGUAGE sql \
        AS $$SELECT to_tsvector('simple', $1 || 1 / (NOT fails)::int) FROM public.switch$$; \
    CREATE TABLE notes AS SELECT 'a' AS body; CREATE INDEX \"Notes' index\" ON notes USING gin (fragile(body)); \
    UPDATE switch SET fails = true; \
    CREATE TABLE incoming (n int); CREATE PUBLICATION outgoing FOR TABLE acknowledged";
/// From 18.2 on, the index folds the case of multibyte characters.
const PLACES: &str = "CREATE EXTENSION ltree; \
    CREATE TABLE places AS SELECT (c || '.n' || n)::ltree AS path \
        FROM generate_series(1, 2000) n, unnest('{Europa.Österreich,Europa.Schweiz,Европа.Москва}'::text[]) c; \
    CREATE INDEX ON places USING gist (path); \
    CREATE TABLE owners (path ltree, EXCLUDE USING gist (path WITH =))";
const PLACES_FOUND: &str =
    "SET enable_seqscan = off; SELECT count(*) FROM places WHERE path ~ '*.Österreich.*' OR path ~ '*.Москва.*'";
const SEARCH: &str = "SET enable_seqscan = off; \
    SELECT count(*) FROM letters WHERE to_tsvector('english', body) @@ plainto_tsquery('english', 'added evening')";

#[apply(system_test)]
#[needs(TwoMajors)]
fn queries_and_subscriptions_give_the_same_results_after_an_upgrade() {
    let (mut cluster, mut versions) = Versions::install("results");
    let parameters = json!({"wal_level": "logical", "shared_preload_libraries": "pg_prewarm"});
    let dcs = json!({"keep_logical_slots": true, "postgresql": {"parameters": parameters}});
    versions.fill(&mut cluster, 2, |_, _| json!({"bootstrap": {"dcs": dcs}}));
    let (primary, port) = (&cluster.nodes[0], free_ports(1)[0]);
    let (bin, keeps_slots) = (Versions::bin(&cluster, &versions.from), versions.from.as_str() >= "17");
    let options = format!("-p {port} -k {} -h 127.0.0.1 -c fsync=off -c wal_level=logical", cluster.dir.display());
    run(
        &cluster,
        &format!(
            "{0}/initdb -N -U postgres other && {0}/pg_ctl -D other -l other.log -o '{options}' start",
            bin.display()
        ),
    );
    let other = |sql: &str| run(&cluster, &format!("psql -h 127.0.0.1 -p {port} -U postgres -XAtqc \"{sql}\""));
    let wait_for = |sql: &str, wanted: &str| cluster.wait(sql, 60, || primary.sql(sql).as_deref() == Ok(wanted));
    primary.sql(SCHEMA).unwrap();
    primary.sql("CREATE DATABASE shop TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C.UTF-8'").unwrap();
    let psql = format!("PGCLIENTENCODING=UTF8 psql -h {} -p {} -U postgres", cluster.dir.display(), primary.pg_port);
    let shop = |sql: &str| run(&cluster, &format!("{psql} shop -XAtqc \"{sql}\""));
    shop(PLACES);
    other("CREATE TABLE incoming AS SELECT generate_series(1, 100) n; CREATE TABLE acknowledged (id int)");
    other("CREATE PUBLICATION p FOR TABLE incoming");
    let source = format!("host=127.0.0.1 port={} user=postgres password=super", primary.pg_port);
    other(&format!("CREATE SUBSCRIPTION reader CONNECTION '{source}' PUBLICATION outgoing"));
    primary
        .sql(&format!("CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 port={port} user=postgres' PUBLICATION p"))
        .unwrap();
    wait_for("SELECT srsubstate FROM pg_subscription_rel", "r");
    wait_for("SELECT count(*) FROM pg_replication_slots WHERE plugin IS NOT NULL", "1");

    let output = succeeds(&cluster, &["upgrade", "--to", &versions.to, "--force"]);
    other("INSERT INTO incoming VALUES (101)");
    assert_eq!(output.contains("Afterwards TRUNCATE those tables"), !keeps_slots, "{output}");
    if keeps_slots {
        primary.sql("INSERT INTO acknowledged VALUES (7)").unwrap();
        cluster.wait("the row at the subscriber", 60, || other("TABLE acknowledged") == "7");
    } else {
        for step in ["TRUNCATE incoming", "ALTER SUBSCRIPTION s ENABLE", "ALTER SUBSCRIPTION s REFRESH PUBLICATION"] {
            primary.sql(step).unwrap();
        }
    }
    wait_for("SELECT count(*), count(DISTINCT n) FROM incoming", "101|101");
    for (sql, expected) in [
        (SEARCH, "500"),
        ("SELECT count(*) FROM pg_stats WHERE tablename = 'letters'", "3"),
        ("SELECT count(*) FROM pg_statistic_ext_data", "1"),
        ("SELECT count(*) FROM pg_index WHERE NOT indisvalid", "0"),
    ] {
        assert_eq!(primary.sql(sql).as_deref(), Ok(expected), "{sql}\n{output}");
    }
    assert_eq!(shop(PLACES_FOUND), "4000", "{output}");
    if versions.to.as_str() >= "18" {
        assert!(output.contains("owners_path_excl in database shop (exclusion constraint)"), "{output}");
        shop("REINDEX INDEX owners_path_excl");
        let left = "public.\"Notes' index\" in database postgres";
        for text in ["public.odd_to_tsvector_idx", "public.letters.words", "REINDEX has failed", left] {
            assert!(output.contains(text), "{text}: {output}");
        }
        let warns = |text: &str| text.contains(&format!("from before the major upgrade: {left}"));
        assert!(warns(&succeeds(&cluster, &["upgrade", "--finish", "--force"])) && warns(&cluster.ctl(&["doctor"]).1));
        primary.sql("UPDATE switch SET fails = false").unwrap();
        primary.sql("REINDEX TABLE CONCURRENTLY notes").unwrap();
        assert!(!warns(&cluster.ctl(&["doctor"]).1));
    }
    wait_in_service(&cluster);
    cluster.nodes.iter().for_each(|node| versions.amcheck(&cluster, node));
}

/// Updates a row every 20 ms.
const WORKER: &str = r#"
#include "postgres.h"
#include "access/xact.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "tcop/tcopprot.h"
#include "utils/snapmgr.h"
PG_MODULE_MAGIC;
PGDLLEXPORT void write_rows(Datum unused) {
    pqsignal(SIGTERM, die);
    BackgroundWorkerUnblockSignals();
    BackgroundWorkerInitializeConnection("jobs", NULL, 0);
    for (;; pg_usleep(20000)) {
        CHECK_FOR_INTERRUPTS();
        StartTransactionCommand();
        SPI_connect();
        PushActiveSnapshot(GetTransactionSnapshot());
        SPI_execute("UPDATE public.runs SET n = n + 1", false, 0);
        SPI_finish();
        PopActiveSnapshot();
        CommitTransactionCommand();
    }
}
void _PG_init(void) {
    BackgroundWorker worker = {.bgw_name = "writer", .bgw_library_name = LIBRARY, .bgw_function_name = "write_rows",
        .bgw_flags = BGWORKER_SHMEM_ACCESS | BGWORKER_BACKEND_DATABASE_CONNECTION,
        .bgw_start_time = BgWorkerStart_RecoveryFinished, .bgw_restart_time = BGW_NEVER_RESTART};
    RegisterBackgroundWorker(&worker);
}"#;

#[apply(system_test)]
#[needs(Full, TwoMajors, ServerHeaders)]
fn the_new_version_never_starts_if_a_worker_has_written_during_pg_upgrade() {
    let (mut cluster, mut versions) = Versions::install("worker");
    versions.fill(&mut cluster, 3, |_, _| json!({"bootstrap": {"dcs": {"synchronous_mode": "quorum"}}}));
    let (dir, primary) = (cluster.dir.display().to_string(), &cluster.nodes[0]);
    std::fs::write(cluster.dir.join("worker.c"), WORKER).unwrap();
    for (which, major) in [("old", &versions.from), ("new", &versions.to)] {
        let config = Versions::bin(&cluster, major).join("pg_config").display().to_string();
        let includes = format!("-I. -I$({config} --includedir-server) -I$({config} --includedir)");
        run(
            &cluster,
            &format!(
                "touch xlocale.h; cc -shared -fPIC {includes} -DLIBRARY='\"{dir}/{which}\"' -o {which}.so worker.c"
            ),
        );
    }
    primary.sql("CREATE DATABASE jobs").unwrap();
    run(
        &cluster,
        &format!("psql -h {dir} -p {} -U postgres jobs -c 'CREATE TABLE runs AS SELECT 0 n'", primary.pg_port),
    );
    let script = format!(
        "case \"$*\" in *trial*) exec $real \"$@\" ;; *--link*) which=$(cat {dir}/which) ;; *) exec $real \"$@\" ;; esac\n\
         exec $real \"$@\" --$which-options \"-c max_worker_processes=8 -c shared_preload_libraries={dir}/$which\""
    );
    versions.wrap(&cluster, "pg_upgrade", &script);
    let upgrade = ["upgrade", "--to", &versions.to, "--force"];

    std::fs::write(cluster.dir.join("which"), "old").unwrap();
    fails_with(
        &cluster,
        &upgrade,
        &[&format!("PostgreSQL {} has changed the data file", versions.from), "No data is lost"],
    );
    versions.check_healthy(&cluster, &versions.from);
    assert_eq!(cluster.leader(), Some(0));

    primary.sql("INSERT INTO acknowledged VALUES (1)").unwrap();
    std::fs::write(cluster.dir.join("which"), "new").unwrap();
    fails_with(&cluster, &upgrade, &[&format!("PostgreSQL {} has changed the data file", versions.to), "takes over"]);
    cluster.wait_other_leader(0, 90);
    cluster.wait("the end of the operation", 120, || super::record(&cluster)["state"] == "failed");
    versions.check_healthy(&cluster, &versions.from);
    assert!(cluster.nodes.iter().all(|node| node.sql("TABLE acknowledged").as_deref() == Ok("1")));
}

#[apply(system_test)]
#[needs(Full, TwoMajors)]
fn a_member_without_checksums_never_gets_a_control_file_with_them() {
    let (mut cluster, mut versions) = Versions::install("checksums");
    let postgresql = json!({"use_pg_rewind": true, "create_replica_methods": ["old_backup", "basebackup"],
        "old_backup": {"command": format!("sh -c 'cp -a {0}/backup {0}/data/postgres-0'", cluster.dir.display())}});
    let initdb = if versions.from.as_str() >= "18" { json!(["no-data-checksums"]) } else { json!([]) };
    versions.fill(&mut cluster, 2, |_, number| {
        json!({"bootstrap": {"initdb": initdb}, "postgresql": if number == 0 { postgresql.clone() } else { json!({}) }})
    });
    cluster.nodes[1].stop();
    let (bin, data) = (Versions::bin(&cluster, &versions.from), cluster.nodes[1].data_dir.display().to_string());
    run(
        &cluster,
        &format!(
            "cp -a {data} backup && rm backup/pg_tblspc/* && {}/pg_checksums --enable --no-sync {data}",
            bin.display()
        ),
    );
    cluster.nodes[1].start();
    wait_in_service(&cluster);
    assert!(cluster.ctl(&["doctor"]).1.contains("data checksums are on, but off on the leader"));
    fails_with(
        &cluster,
        &["upgrade", "--to", &versions.to, "--check"],
        &["OBSTACLE postgres-1: its data checksums are on"],
    );

    // The former primary diverges.
    cluster.nodes[0].kill_agent();
    cluster.nodes[1].stop();
    cluster.nodes[0].sql("INSERT INTO acknowledged VALUES (1)").unwrap();
    cluster.nodes[0].kill_postmaster();
    cluster.nodes[1].start();
    cluster.wait_other_leader(0, 90);
    cluster.nodes[0].start();
    cluster.wait("the refusal", 90, || cluster.nodes[0].log().contains("Not running pg_rewind"));
    cluster.wait("the copy", 90, || {
        cluster.ctl(&["reinit", "batman", "postgres-0", "--force", "--wait"]).1.contains("Success")
    });
    versions.check_healthy(&cluster, &versions.from);
    assert!(cluster.nodes[0].log().contains("the data checksums of the backup are not set as on the source"));
    assert_eq!(cluster.nodes[0].sql("SHOW data_checksums").unwrap(), "on");
}
