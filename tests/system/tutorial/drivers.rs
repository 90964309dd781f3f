//! Real drivers on db5 use the strings of `patronictl dsn` for a cluster on db1 to db3.

use super::page::token_in;
use super::testbed::{TIMEOUT, Testbed};
use std::time::{Duration, Instant};

/// Each command inserts rows in one session.
const WRITERS: [(&str, &str); 4] = [
    ("psql", "psql -Xq -f writer.sql"),
    ("psycopg", "/usr/bin/python3 writer.py psycopg"),
    ("asyncpg", "/usr/bin/python3 writer.py asyncpg"),
    ("jdbc", "java -cp .:/usr/share/java/postgresql.jar Writer"),
];
const FILES: [(&str, &str); 3] = [
    ("writer.sql", "INSERT INTO t VALUES ('psql') \\watch 0.2\n"),
    ("writer.py", include_str!("drivers/writer.py")),
    ("Writer.java", include_str!("drivers/Writer.java")),
];
/// What `systemctl restart` does.
const RESTART: &str =
    "kill -s $(sed -n 's/^RestartKillSignal=//p' /etc/systemd/system/patroni.service) $(cat /run/patroni.pid)
    while systemctl is-active patroni >/dev/null; do sleep 0.1; done; systemctl start patroni";

fn ok(testbed: &Testbed, host: &str, command: &str) -> String {
    let (succeeded, output) = testbed.run(host, "root", command);
    assert!(succeeded, "{host}: {command}\n{output}{}", testbed.logs());
    output.trim().to_owned()
}

fn until(testbed: &Testbed, host: &str, command: &str) {
    let end = Instant::now() + TIMEOUT;
    while let (false, output) = testbed.run(host, "root", command) {
        assert!(
            Instant::now() < end,
            "{host}: {command}\n{output}{}{}",
            ok(testbed, "db5", "tail *.log"),
            testbed.logs()
        );
        std::thread::sleep(Duration::from_millis(300));
    }
}

fn sql(text: &str) -> String {
    format!(
        "cd /; runuser -u postgres -- psql -p $(sed -n 4p /var/lib/postgresql/prod/data/postmaster.pid) -Atc \"{text}\""
    )
}

/// Waits until every driver has written again, and checks how many errors each has had in all.
fn all_write(testbed: &Testbed, leader: &str, errors: usize) {
    ok(testbed, leader, &sql("DELETE FROM t"));
    until(testbed, leader, &format!("{} | grep -x {}", sql("SELECT count(DISTINCT driver) FROM t"), WRITERS.len()));
    for (driver, _) in WRITERS {
        let log = ok(testbed, "db5", &format!("cat {driver}.log"));
        assert_eq!(log.matches("FAILED").count(), errors, "{driver}: {log}{}", testbed.logs());
    }
}

fn start_writers(testbed: &Testbed) {
    ok(
        testbed,
        "db1",
        &sql("CREATE ROLE app LOGIN PASSWORD 'secret'; CREATE TABLE t (driver text); GRANT ALL ON t TO app"),
    );
    let authority = ok(testbed, "db1", "cat /var/lib/postgresql/patroni/ca.crt") + "\n";
    for (name, content) in FILES.into_iter().chain([(".postgresql/root.crt", authority.as_str())]) {
        ok(testbed, "db5", &format!("mkdir -p .postgresql; cat >{name} <<'EOF'\n{content}EOF"));
    }
    ok(testbed, "db5", "javac Writer.java; export PGUSER=app PGPASSWORD=secret");
    ok(testbed, "db5", "export PYTHONPATH=/var/cache/patroni-test/drivers");
    for (driver, command) in WRITERS {
        let string = ok(testbed, "db1", &format!("patronictl dsn --driver {driver} 2>/dev/null"));
        let repeat = format!("while :; do {command} '{string}' >/dev/null; echo FAILED; sleep 0.2; done");
        ok(testbed, "db5", &format!("setsid bash -c \"{repeat}\" >{driver}.log 2>&1 &"));
    }
}

#[apply(system_test)]
#[needs(Full, Hosts)]
#[real_time]
fn drivers_continue_through_a_switchover_restarts_and_a_lost_host() {
    rules_hold_or_are_named(&switch_over_restart_and_lose_a_host(""));
}

#[apply(system_test)]
#[needs(Full, Hosts)]
#[real_time]
fn drivers_continue_at_a_virtual_ip_address() {
    let testbed = switch_over_restart_and_lose_a_host("--vip 10.0.0.100");
    assert!(ok(&testbed, "db2", "patronictl dsn --uri 2>/dev/null").starts_with("postgresql://10.0.0.100:5000/"));
}

fn switch_over_restart_and_lose_a_host(options: &str) -> Testbed {
    let mut testbed = Testbed::new();
    ["db1", "db2", "db3", "db5"].into_iter().for_each(|host| testbed.install(host));
    // On a busy machine, a short lease can expire while the embedded store elects a leader.
    let token = token_in(&ok(&testbed, "db1", &format!("patroni init --name prod --ttl 20 {options}"))).unwrap();
    for host in ["db2", "db3"] {
        ok(&testbed, host, &format!("patroni join db1 {token}"));
    }
    start_writers(&testbed);
    all_write(&testbed, "db1", 0);

    // The sessions end, and the next connections wait at the proxy of db1.
    let is_complete = "test $(patronictl list | grep -c 'Quorum Standby.*streaming') = 2";
    until(&testbed, "db1", "patronictl switchover --candidate db2 --force | grep Successfully");
    until(&testbed, "db2", is_complete);
    all_write(&testbed, "db2", 1);
    let sources = sql("SELECT DISTINCT client_addr FROM pg_stat_activity WHERE usename = 'app'");
    assert_eq!(ok(&testbed, "db2", &sources), "10.0.0.1");

    ok(&testbed, "db1", RESTART);
    until(&testbed, "db1", &format!("patroni health /etc/patroni/patroni.yml; {is_complete}"));
    all_write(&testbed, "db2", 1);

    // The manual's upgrade of the agents.
    ok(&testbed, "db2", "patronictl pause --wait");
    for host in ["db2", "db1"] {
        ok(
            &testbed,
            host,
            &format!(
                "cp --remove-destination /opt/built/patroni /usr/local/bin/
            sed -i s,/opt/built,/usr/local/bin, /etc/systemd/system/patroni.service; {RESTART}"
            ),
        );
        until(&testbed, host, &format!("patroni health /etc/patroni/patroni.yml; {is_complete}"));
    }
    until(&testbed, "db1", "grep 'exits with its last session' /var/log/patroni.log");
    ok(&testbed, "db2", "patronictl resume --wait");
    all_write(&testbed, "db2", 1);

    let uri = ok(&testbed, "db2", "patronictl dsn --uri");
    let lost_at = Instant::now();
    testbed.power_off("db1");
    until(&testbed, "db5", &format!("psql '{uri}&connect_timeout=2' -c ''"));
    println!("A new connection has succeeded after {:.1} s", lost_at.elapsed().as_secs_f64());
    for (driver, _) in WRITERS {
        until(&testbed, "db5", &format!("test $(grep -c FAILED {driver}.log) -ge 2"));
        println!("{driver} has noticed the lost host after {:.1} s", lost_at.elapsed().as_secs_f64());
        // With TLS, JDBC takes twice its socketTimeout.
        assert!(lost_at.elapsed() < Duration::from_secs(if driver == "jdbc" { 40 } else { 25 }));
    }
    all_write(&testbed, "db2", 2);
    testbed
}

fn rules_hold_or_are_named(testbed: &Testbed) {
    let edit = |rule: &str| {
        let rules = format!("[local all all peer, {rule}, hostssl all all all scram-sha-256]");
        ok(testbed, "db2", &format!("patronictl edit-config -q --force --set 'postgresql.pg_hba={rules}'"))
    };
    let login = "psql 'host=db3 port=5000 dbname=postgres' -c ''";
    let is_refused = format!("({login} 2>&1 || true) | grep 'Patroni proxy: pg_hba.conf rejects'");
    // The output can also mention the lost host.
    let output = edit("host all all 10.0.0.5/32 reject");
    assert!(output.ends_with("Configuration changed") && !output.contains("pg_hba"), "{output}");
    until(testbed, "db5", &format!("export PGSSLMODE=require; {is_refused}"));
    // db3 has the strict proxy of the member that it has joined.
    assert!(edit("host all app 10.0.0.5/32 reject").contains("can log in directly, but not through the proxy"));
    until(testbed, "db5", &format!("({login} 2>&1 || true) | grep 'pg_hba.conf may reject'"));
    let output = ok(testbed, "db3", "patroni set-unlisted-clients auto --force");
    assert!(output.contains("from 10.0.0.5/32 will gain access through the proxy"), "{output}");
    until(testbed, "db5", login);
    edit("host all postgres 10.0.0.5/32 reject, host all all all scram-sha-256");
    until(
        testbed,
        "db3",
        "(patroni set-unlisted-clients strict --dry-run 2>&1 || true) | grep 'run this command again'",
    );
    for (rule, result) in
        [("host all postgres 10.0.0.5/32 reject", login), ("host all all 10.0.0.0/30 trust", &is_refused)]
    {
        assert!(edit(rule).contains(rule));
        until(testbed, "db2", &format!("(patronictl doctor || true) | grep 'WARNING.*pg_hba of db3.*{rule}'"));
        until(testbed, "db5", result);
    }
}
