//! What the databases need from each host: locales, and the libraries of widely used extensions.

use crate::tutorial::page::token_in;
use crate::tutorial::testbed::Testbed;

const PSQL: &str = "cd /; runuser -u postgres -- psql -Atc";
const ADD_LOCALE: &str = "mkdir /tmp/locale; for name in C xx_XX yy_YY; do cp -a /usr/lib/locale/C.utf8 /tmp/locale/$name.utf8; done; \
                          mount --bind /tmp/locale /usr/lib/locale";

/// Returns the command that joins the cluster.
fn init(testbed: &mut Testbed, hosts: &[&str]) -> String {
    for host in hosts {
        testbed.install(host);
        testbed.ok(host, &format!("pg_dropcluster --stop {} main", testbed.major));
    }
    format!("patroni join db1 {}", token_in(&testbed.ok("db1", "patroni init --name prod --ttl 20")).unwrap())
}

fn finding(testbed: &Testbed, pattern: &str) {
    testbed.until(
        "db1",
        &format!("patronictl doctor >/tmp/doctor || true; cat /tmp/doctor; grep -qE '{pattern}' /tmp/doctor"),
    );
}

#[apply(system_test)]
#[needs(Hosts)]
fn what_a_standby_lacks_is_reported_before_it_leads() {
    let testbed = &mut Testbed::new();
    let join = init(testbed, &["db1", "db2"]);
    testbed.ok("db1", ADD_LOCALE);
    let database = "CREATE DATABASE shop TEMPLATE template0 LOCALE 'xx_XX.UTF-8'";
    testbed.sql("db1", database);
    testbed.refused("db2", &join, "the locale xx_XX.UTF-8 is not installed");
    testbed.sql("db1", "DROP DATABASE shop");
    testbed.ok("db1", &format!("cp /usr/lib/postgresql/{}/lib/autoinc.so ~postgres/own.so", testbed.major));
    testbed.sql(
        "db1",
        "CREATE FUNCTION autoinc() RETURNS trigger LANGUAGE c AS '/var/lib/postgresql/own'; CREATE EXTENSION citext; \
         CREATE COLLATION rare (locale = 'yy_YY.UTF-8'); \
         CREATE COLLATION old (provider = icu, locale = 'de', version = '1'); \
         CREATE TABLE t (a text COLLATE rare, b text COLLATE public.old)",
    );
    let output = testbed.ok("db2", &join);
    for text in
        ["postgresql/own is not installed", "public.rare in database postgres cannot be used", "with version 1,"]
    {
        assert!(output.contains(text) && !output.contains("citext"), "{text}: {output}");
    }
    testbed.sql("db1", database);
    testbed.sql("db1", "ALTER SYSTEM SET work_mem = '7MB'");
    finding(testbed, "^CRITICAL +host of db2: database shop cannot be opened");
    finding(testbed, "^CRITICAL +host of db2: the library");
    let output = testbed.until("db1", "patronictl switchover --candidate db2 --dry-run");
    assert!(output.contains("on db2, database shop") && output.contains("the leader's: work_mem"), "{output}");
    testbed.sql("db1", "ALTER SYSTEM SET shared_preload_libraries = '$libdir/auto_explain', pg_stat_statement");
    finding(testbed, "host of db1: the library pg_stat_statement is not installed");
    testbed.ok("db1", "! { patronictl doctor || true; } | grep auto_explain");
}

#[apply(system_test)]
#[needs(Full, Hosts)]
fn extensions_work_after_a_failover_a_verification_and_a_restore() {
    let testbed = &mut Testbed::new();
    let join = init(testbed, &["db1", "db2", "db3"]);
    testbed.ok(
        "db1",
        "patronictl edit-config --force -p shared_preload_libraries=pg_cron,pgaudit,pg_stat_statements -p pgaudit.log=ddl \
         -s 'postgresql.pg_hba=[local all all peer, host postgres postgres localhost trust]'",
    );
    testbed.ok("db1", "patronictl restart prod --rolling --pending --force");
    for name in ["pg_cron", "postgis", "pgaudit", "pg_stat_statements"] {
        // PostGIS refuses an audited installation.
        testbed.sql("db1", &format!("SET pgaudit.log = none; CREATE EXTENSION {name}"));
    }
    testbed.sql(
        "db1",
        "CREATE TABLE places AS SELECT ST_Point(3, 4) AS place; CREATE INDEX ON places USING gist (place); \
         CREATE TABLE runs (); SELECT cron.schedule('* * * * *', 'INSERT INTO runs DEFAULT VALUES')",
    );
    for host in ["db2", "db3"] {
        assert!(!testbed.ok(host, &join).contains("WARNING: on"));
    }
    testbed.ok("db1", "install -d -o postgres /mnt/backups; patronictl backup enable --repo /mnt/backups");
    testbed.until("db1", "test $(patronictl list | grep -c 'Quorum Standby.*streaming') = 2");

    testbed.power_off("db1");
    let leader = testbed.leader("db2", "db1", 1);
    testbed.power_on("db1");
    use_extensions(testbed, &leader, "after_failover");
    testbed.leader("db2", "", 2);
    testbed.until(&leader, "patronictl backup verify");

    testbed.sql(&leader, "SELECT pg_create_restore_point('complete')");
    testbed.sql(&leader, "DROP TABLE places");
    testbed.ok(&leader, "patronictl restore --to-name complete --force");
    let leader = testbed.leader("db2", "", 2);
    use_extensions(testbed, &leader, "after_restore");
    for host in ["db1", "db2", "db3"] {
        finding(testbed, &format!("^OK +host of {host}: it has"));
    }
}

fn use_extensions(testbed: &mut Testbed, primary: &str, table: &str) {
    testbed.until(primary, &format!("{PSQL} 'TRUNCATE runs; CREATE TABLE {table} ()'"));
    testbed.until(primary, &format!("grep 'AUDIT:.*{table}' /var/log/patroni.log"));
    assert_eq!(testbed.sql(primary, "SELECT ST_Distance(place, ST_Point(0, 0)) FROM places"), "5");
    assert_ne!(
        testbed.sql(primary, "SELECT count(*) FROM pg_stat_statements WHERE query LIKE 'SELECT ST_Distance%'"),
        "0"
    );
    testbed.until(primary, &format!("{PSQL} 'SELECT count(*) > 0 FROM runs' | grep t"));
}
