//! The commands of docs/operating/backups.md and restore.md on three hosts, with the distribution's pgBackRest.

use super::page::token_in;
use super::testbed::{TIMEOUT, Testbed};
use serde_json::Value;
use std::time::{Duration, Instant};

const HOSTS: [&str; 3] = ["db1", "db2", "db3"];
const BEFORE_DROP: &str = "patronictl restore --before-drop postgres.public.orders";

#[track_caller]
fn run(testbed: &Testbed, host: &str, command: &str) -> String {
    let (succeeded, output) = testbed.run(host, "root", &format!("cd /; {command}"));
    eprint!("{host}# {command}\n{output}");
    assert!(succeeded, "{host}: {command}\n{output}{}", testbed.logs());
    output.trim().to_owned()
}

/// Repeats a command until it prints this.
#[track_caller]
pub fn wait(testbed: &Testbed, host: &str, command: &str, expected: &str) {
    let end = Instant::now() + TIMEOUT;
    loop {
        let (_, output) = testbed.run(host, "postgres", command);
        if output.trim() == expected {
            return;
        }
        assert!(Instant::now() < end, "{host}: {command}\nexpected {expected}:\n{output}{}", testbed.logs());
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// Runs SQL on the primary, as soon as db2 knows one.
#[track_caller]
fn write(testbed: &Testbed, sql: &str) -> String {
    let psql = "PGPASSWORD=app psql -qAt 'host=db2 port=5000 user=app dbname=postgres connect_timeout=5'";
    wait(testbed, "db2", &format!("{psql} -c 'SHOW transaction_read_only'"), "off");
    run(testbed, "db2", &format!("{psql} -c '{sql}'"))
}

#[track_caller]
fn expect_rows(testbed: &Testbed, hosts: &[&str], rows: &str) {
    for host in hosts {
        wait(testbed, host, "psql -AtR ' ' -c 'TABLE orders ORDER BY 1'", rows);
    }
}

fn line_after<'a>(output: &'a str, start: &str) -> &'a str {
    output.lines().skip_while(|line| !line.starts_with(start)).nth(1).expect(start)
}

#[apply(system_test)]
#[needs(Hosts)]
fn a_table_and_the_cluster_are_restored_and_survive_all_hosts() {
    let mut testbed = Testbed::new();
    let secret = create(&mut testbed);
    write(&testbed, "INSERT INTO orders VALUES (2)");
    testbed.power_off("db1");
    write(&testbed, "INSERT INTO orders VALUES (3)");
    testbed.power_on("db1");
    expect_rows(&testbed, &HOSTS, "1 2 3");
    let time = write(&testbed, "SELECT now()");
    write(&testbed, "INSERT INTO orders VALUES (4)");

    write(
        &testbed,
        "CREATE VIEW v AS TABLE orders; CREATE VIEW w AS TABLE v; CREATE TABLE lines (id int REFERENCES orders)",
    );
    write(&testbed, "DROP TABLE orders CASCADE");
    let output = run(&testbed, "db1", &format!("{BEFORE_DROP} --copy /var/lib/postgresql/rescue"));
    assert!(output.ends_with("foreign key lines_id_fkey of public.lines\n  view public.v\n  view public.w"));
    run(&testbed, "db1", line_after(&output, "Copy the table back"));
    run(&testbed, "db1", line_after(&output, "Remove it"));
    write(&testbed, "INSERT INTO orders VALUES (5)");
    expect_rows(&testbed, &HOSTS, "1 2 3 4 5");

    restore_and_roll_back(&testbed, &time);
    run(&testbed, "db1", "patronictl backup now --keep year-end");
    write(&testbed, "INSERT INTO orders VALUES (7)");
    // This row is in the archive, and need not be in any backup.
    let segment = write(&testbed, "SELECT pg_walfile_name(pg_switch_wal())");
    wait(&testbed, "db2", &format!("find /mnt/backups -name '{segment}-*.zst' | wc -l"), "1");

    let passphrase = secret.split_once('=').unwrap().1;
    for host in HOSTS {
        let search = format!("grep -rlF {passphrase} --exclude-dir=pgbackrest /var/log /etc/patroni ~postgres/patroni");
        assert_eq!(testbed.run(host, "root", &search), (false, String::new()));
    }
    assert!(run(&testbed, "db1", "patronictl member remove db3 --force").contains("It has erased"));
    wait(&testbed, "db3", &format!("grep -rlF {passphrase} ~postgres/patroni | wc -l"), "0");
    testbed.power_off("db1");
    testbed.power_off("db3");
    testbed.replace("db2");
    run(&testbed, "db2", &format!("pg_dropcluster --stop {} main; echo {secret} >/root/secrets", testbed.major));
    let init = "patroni init --name prod --ttl 20 --from-backup /mnt/backups";
    assert!(run(&testbed, "db2", &format!("! {init}")).contains("passphrase"));
    // A promotion by mistake leaves such a file.
    run(&testbed, "db2", "cd /mnt/backups/archive/prod/*/ && cp -p 00000002.history 00000020.history");
    assert!(run(&testbed, "db2", &format!("! {init} --secrets-file /root/secrets")).contains(" or --timeline 32 "));
    run(&testbed, "db2", "rm /mnt/backups/archive/prod/*/00000020.history");
    // WAL of a later timeline whose history file is lost.
    let segment = "0000002000000000/000000200000000000000040-0a.zst";
    run(&testbed, "db2", &format!("cd /mnt/backups/archive/prod/*/ && install -D /dev/null {segment}"));
    assert!(run(&testbed, "db2", &format!("! {init} --secrets-file /root/secrets")).contains("lacks its history file"));
    run(&testbed, "db2", "rm -r /mnt/backups/archive/prod/*/0000002000000000");
    let output = run(&testbed, "db2", &format!("{init} --secrets-file /root/secrets"));
    assert!(!output.contains("could not be checked") && output.contains("stay in the stanza prod: year-end"));
    write(&testbed, "INSERT INTO orders VALUES (8)");
    expect_rows(&testbed, &["db2"], "1 2 3 4 5 7 8");

    run(&testbed, "db2", line_after(&output, "This cluster has no backups of its own"));
    assert!(run(&testbed, "db2", "patronictl backup list").contains("restore --stanza prod"));
    let copy = run(&testbed, "db2", "patronictl restore --stanza prod --backup year-end --copy /tmp/audit");
    assert_eq!(
        run(&testbed, "db2", &format!("{} -Atc 'SELECT max(id) FROM orders'", line_after(&copy, "Connect to it"))),
        "5"
    );
    run(&testbed, "db2", line_after(&copy, "Remove it"));

    // The procedure for a staging copy.
    let refresh = format!("{init} --secrets-file /root/secrets --stanza prod --backup year-end");
    assert!(run(&testbed, "db2", &refresh).contains("Nothing is restored"));
    run(&testbed, "db2", &format!("patroni leave --force && {refresh}"));
    expect_rows(&testbed, &["db2"], "1 2 3 4 5");
}

/// Backups are enabled before db3 joins. Returns the line for a secrets file.
fn create(testbed: &mut Testbed) -> String {
    for host in HOSTS {
        testbed.install(host);
        run(testbed, host, &format!("pg_dropcluster --stop {} main", testbed.major));
    }
    let join =
        format!("patroni join db1 {}", token_in(&run(testbed, "db1", "patroni init --name prod --ttl 20")).unwrap());
    run(testbed, "db2", &join);
    run(testbed, "db1", "sudo -u postgres psql -c \"CREATE USER app SUPERUSER PASSWORD 'app'\"");
    write(testbed, "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)");
    wait(testbed, "db1", "patronictl doctor | grep -c '^WARNING .*has no backups'", "1");
    assert!(run(testbed, "db1", "patroni init --name prod").contains("The cluster has no backups yet"));
    assert!(run(testbed, "db1", "! patronictl backup enable --repo /var/lib/postgresql/own").contains("is not shared"));
    let output =
        run(testbed, "db1", "install -d -o postgres /mnt/backups; patronictl backup enable --repo /mnt/backups");
    assert!(!run(testbed, "db1", "patroni init --name prod").contains("no backups"));
    run(testbed, "db3", &join);
    run(testbed, "db3", "grep 'created using the backup repository' /var/log/patroni.log");
    wait(testbed, "db1", "patronictl list | grep -c 'Quorum Standby.*streaming'", "2");
    output.split_whitespace().find(|word| word.starts_with("repo1-cipher-pass=")).unwrap().to_owned()
}

fn restore_and_roll_back(testbed: &Testbed, time: &str) {
    let config = run(testbed, "db1", "patronictl show-config");
    assert!(run(testbed, "db1", &format!("echo y | patronictl restore --to '{time}'")).contains("DISCARDS"));
    write(testbed, "INSERT INTO orders VALUES (6)");
    expect_rows(testbed, &HOSTS, "1 2 3 6");
    assert!(run(testbed, "db1", "! patronictl doctor").contains("WARNING   restore: restore to "));
    assert!(run(testbed, "db1", "patronictl explain").contains("Operation: restore to "));

    run(testbed, "db1", "patronictl restore --rollback --force");
    expect_rows(testbed, &HOSTS, "1 2 3 4 5");
    assert_eq!(run(testbed, "db1", "patronictl show-config"), config);
    let incidents: Vec<Value> = serde_json::from_str(&run(testbed, "db1", "patronictl incidents -f json")).unwrap();
    assert_eq!(incidents.iter().map(|it| &it["cause"]).collect::<Vec<_>>(), ["leader_lost", "restore", "restore"]);
    assert!(incidents[1..].iter().all(|it| it["planned"] == true && it["wal_lost"]["text"] == "all after the target"));
}
