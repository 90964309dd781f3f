//! The commands of docs/operating/backups.md on three hosts, with the distribution's pgBackRest.

use super::lab::{Lab, TIMEOUT};
use super::page::token_in;
use serde_json::Value;
use std::time::{Duration, Instant};

const HOSTS: [&str; 3] = ["db1", "db2", "db3"];
const BEFORE_DROP: &str = "patronictl restore --before-drop postgres.public.orders";

#[track_caller]
fn run(lab: &Lab, host: &str, command: &str) -> String {
    let (succeeded, output) = lab.run(host, "root", &format!("cd /; {command}"));
    eprint!("{host}# {command}\n{output}");
    assert!(succeeded, "{host}: {command}\n{output}{}", lab.logs());
    output.trim().to_owned()
}

/// Repeats a command until it prints this.
#[track_caller]
pub fn wait(lab: &Lab, host: &str, command: &str, expected: &str) {
    let end = Instant::now() + TIMEOUT;
    loop {
        let (_, output) = lab.run(host, "postgres", command);
        if output.trim() == expected {
            return;
        }
        assert!(Instant::now() < end, "{host}: {command}\nexpected {expected}:\n{output}{}", lab.logs());
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// Runs SQL on the primary, as soon as db2 knows one.
#[track_caller]
fn write(lab: &Lab, sql: &str) -> String {
    let psql = "PGPASSWORD=app psql -qAt 'host=db2 port=5000 user=app dbname=postgres connect_timeout=5'";
    wait(lab, "db2", &format!("{psql} -c 'SHOW transaction_read_only'"), "off");
    run(lab, "db2", &format!("{psql} -c '{sql}'"))
}

#[track_caller]
fn expect_rows(lab: &Lab, hosts: &[&str], rows: &str) {
    for host in hosts {
        wait(lab, host, "psql -AtR ' ' -c 'TABLE orders ORDER BY 1'", rows);
    }
}

fn line_after<'a>(output: &'a str, start: &str) -> &'a str {
    output.lines().skip_while(|line| !line.starts_with(start)).nth(1).expect(start)
}

#[apply(system_test)]
#[needs(Hosts)]
fn a_table_and_the_cluster_are_restored_and_survive_all_hosts() {
    let mut lab = Lab::new();
    let secret = create(&mut lab);
    write(&lab, "INSERT INTO orders VALUES (2)");
    lab.power_off("db1");
    write(&lab, "INSERT INTO orders VALUES (3)");
    lab.power_on("db1");
    expect_rows(&lab, &HOSTS, "1 2 3");
    let time = write(&lab, "SELECT now()");
    write(&lab, "INSERT INTO orders VALUES (4)");

    write(&lab, "DROP TABLE orders");
    let output = run(&lab, "db1", &format!("{BEFORE_DROP} --copy /var/lib/postgresql/rescue"));
    run(&lab, "db1", line_after(&output, "Copy the table back"));
    run(&lab, "db1", line_after(&output, "Remove it"));
    write(&lab, "INSERT INTO orders VALUES (5)");
    expect_rows(&lab, &HOSTS, "1 2 3 4 5");

    restore_and_roll_back(&lab, &time);
    run(&lab, "db1", "patronictl backup now");
    write(&lab, "INSERT INTO orders VALUES (7)");
    // This row is in the archive, and need not be in any backup.
    let segment = write(&lab, "SELECT pg_walfile_name(pg_switch_wal())");
    wait(&lab, "db2", &format!("find /mnt/backups -name '{segment}-*.zst' | wc -l"), "1");

    let passphrase = secret.split_once('=').unwrap().1;
    for host in HOSTS {
        let search = format!("grep -rlF {passphrase} --exclude-dir=pgbackrest /var/log /etc/patroni ~postgres/patroni");
        assert_eq!(lab.run(host, "root", &search), (false, String::new()));
    }
    lab.power_off("db1");
    lab.power_off("db3");
    lab.replace("db2");
    run(&lab, "db2", &format!("pg_dropcluster --stop {} main; echo {secret} >/root/secrets", lab.major));
    let init = "patroni init --name prod --ttl 20 --from-backup /mnt/backups";
    assert!(run(&lab, "db2", &format!("! {init}")).contains("passphrase"));
    // A promotion by mistake leaves such a file.
    run(&lab, "db2", "cd /mnt/backups/archive/prod/*/ && cp -p 00000002.history 00000020.history");
    assert!(run(&lab, "db2", &format!("! {init} --secrets-file /root/secrets")).contains(" or --timeline 32 "));
    run(&lab, "db2", "rm /mnt/backups/archive/prod/*/00000020.history");
    assert!(!run(&lab, "db2", &format!("{init} --secrets-file /root/secrets")).contains("could not be checked"));
    write(&lab, "INSERT INTO orders VALUES (8)");
    expect_rows(&lab, &["db2"], "1 2 3 4 5 7 8");
}

/// Backups are enabled before db3 joins. Returns the line for a secrets file.
fn create(lab: &mut Lab) -> String {
    for host in HOSTS {
        lab.install(host);
        run(lab, host, &format!("pg_dropcluster --stop {} main", lab.major));
    }
    let join = format!("patroni join db1 {}", token_in(&run(lab, "db1", "patroni init --name prod --ttl 20")).unwrap());
    run(lab, "db2", &join);
    run(lab, "db1", "sudo -u postgres psql -c \"CREATE USER app SUPERUSER PASSWORD 'app'\"");
    write(lab, "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)");
    wait(lab, "db1", "patronictl doctor | grep -c '^WARNING .*has no backups'", "1");
    assert!(run(lab, "db1", "patroni init --name prod").contains("The cluster has no backups yet"));
    assert!(run(lab, "db1", "! patronictl backup enable --repo /var/lib/postgresql/own").contains("is not shared"));
    let output = run(lab, "db1", "install -d -o postgres /mnt/backups; patronictl backup enable --repo /mnt/backups");
    assert!(!run(lab, "db1", "patroni init --name prod").contains("no backups"));
    run(lab, "db3", &join);
    run(lab, "db3", "grep 'created using the backup repository' /var/log/patroni.log");
    wait(lab, "db1", "patronictl list | grep -c 'Quorum Standby.*streaming'", "2");
    output.split_whitespace().find(|word| word.starts_with("repo1-cipher-pass=")).unwrap().to_owned()
}

fn restore_and_roll_back(lab: &Lab, time: &str) {
    let config = run(lab, "db1", "patronictl show-config");
    assert!(run(lab, "db1", &format!("echo y | patronictl restore --to '{time}'")).contains("DISCARDS"));
    write(lab, "INSERT INTO orders VALUES (6)");
    expect_rows(lab, &HOSTS, "1 2 3 6");
    assert!(run(lab, "db1", "! patronictl doctor").contains("WARNING   restore: restore to "));
    assert!(run(lab, "db1", "patronictl explain").contains("Operation: restore to "));

    run(lab, "db1", "patronictl restore --rollback --force");
    expect_rows(lab, &HOSTS, "1 2 3 4 5");
    assert_eq!(run(lab, "db1", "patronictl show-config"), config);
    let incidents: Vec<Value> = serde_json::from_str(&run(lab, "db1", "patronictl incidents -f json")).unwrap();
    assert_eq!(incidents.iter().map(|it| &it["cause"]).collect::<Vec<_>>(), ["leader_lost", "restore", "restore"]);
    assert!(incidents[1..].iter().all(|it| it["planned"] == true && it["wal_lost"]["text"] == "all after the target"));
}
