//! An adopted cluster with few defaults goes through every operation that copies or replaces its data.

use super::backups::wait;
use super::page::token_in;
use super::testbed::{TIMEOUT, Testbed};
use crate::common::installed;

const HOSTS: [&str; 3] = ["db1", "db2", "db3"];
const SETTINGS: &str = "listen_addresses = '*'
unix_socket_directories = '/run/postgresql'
wal_level = logical
wal_compression = on
track_commit_timestamp = on
max_prepared_transactions = 5
max_locks_per_transaction = 256
max_replication_slots = 20
shared_preload_libraries = 'pg_stat_statements'
DateStyle = German
timezone = 'Asia/Kolkata'
bytea_output = escape
archive_mode = on
archive_command = '/bin/true'
logging_collector = on
log_destination = csvlog
include_dir = 'conf.d'
";
const CONTENTS: &str = r#"for name in postgres "caf\"é 'x'=1" ascii latin frozen; do
    PGDATABASE=$name psql -Atc 'SELECT md5(string_agg(v, $$$$ ORDER BY n)) FROM "Odd table"'; done
    psql -Atc 'SELECT md5(lo_get(4711)), count(*) FROM pg_subscription'
    psql -Atc 'SELECT evtenabled FROM pg_event_trigger' latin"#;

#[track_caller]
fn run(testbed: &Testbed, host: &str, user: &str, command: &str) -> String {
    let (succeeded, output) = testbed.run_within(host, user, &format!("cd ~postgres; {command}"), TIMEOUT * 4);
    eprint!("{host}# {command}\n{output}");
    assert!(succeeded, "{host}: {command}\n{output}{}", testbed.logs());
    output.trim().to_owned()
}

#[track_caller]
fn ctl(testbed: &Testbed, arguments: &str) -> String {
    run(testbed, "db2", "root", &format!("patronictl {arguments}"))
}

#[track_caller]
fn write(testbed: &Testbed, sql: &str) {
    let is_primary =
        |host: &&str| testbed.run(host, "postgres", "psql -Atc 'SELECT pg_is_in_recovery()'").1.trim() == "f";
    run(testbed, HOSTS.into_iter().find(is_primary).unwrap(), "postgres", &format!("psql -c \"{sql}\""));
}

#[track_caller]
fn expect(testbed: &Testbed, contents: &str, marks: &str) {
    wait(testbed, "db2", "patronictl list | grep -c 'Quorum Standby.*streaming'", "2");
    for host in HOSTS {
        wait(testbed, host, CONTENTS, contents);
        wait(testbed, host, "psql -AtR ' ' -c 'TABLE marks ORDER BY 1'", marks);
    }
}

fn prepare_host(testbed: &Testbed, host: &str) {
    let pgbackrest = installed::newest_pgbackrest().unwrap();
    let script = format!(
        "pg_dropcluster --stop {} main; ln -s '{}' /usr/local/bin/pgbackrest
        install -d -o postgres -m 700 'fast disk' /mnt/backups",
        testbed.major,
        pgbackrest.display()
    );
    run(testbed, host, "root", &script);
}

/// Returns the line for a secrets file. db2 is copied from the primary, and db3 from the repository.
fn create(testbed: &Testbed, bin: &str) -> String {
    std::fs::write(testbed.shared().join("settings"), SETTINGS).unwrap();
    std::fs::write(testbed.shared().join("unusual.sql"), include_str!("unusual.sql")).unwrap();
    let script = format!(
        "{bin}/initdb -N -k -g -D 'my data' -X ~/wal --wal-segsize=64 --auth-local=peer --auth-host=scram-sha-256
        cd 'my data'; cat /mnt/settings >>postgresql.conf; mkdir conf.d; echo 'work_mem = 9MB' >conf.d/site.conf
        setsid {bin}/pg_ctl -D \"$PWD\" -l /tmp/log start; psql -q -v ON_ERROR_STOP=1 -f /mnt/unusual.sql"
    );
    run(testbed, "db1", "postgres", &script);
    let output = run(testbed, "db1", "root", "patroni init --name prod --adopt");
    let join = format!("patroni join db1 {} --bin-dir {bin}", token_in(&output).unwrap());
    run(testbed, "db2", "root", &join);
    let output = ctl(testbed, "backup enable --repo /mnt/backups");
    run(testbed, "db3", "root", &join);
    for host in HOSTS {
        let edit = r"sed -i 's|^postgresql:|&\n  bin_dir_template: /mnt/{version}|' /etc/patroni/*.yml";
        run(testbed, host, "root", &format!("{edit}; systemctl reload patroni"));
    }
    output.split_whitespace().find(|word| word.starts_with("repo1-cipher-pass=")).unwrap().to_owned()
}

/// The primary writes a row that no standby receives, and is lost.
fn rewind(testbed: &mut Testbed) {
    let script = "kill -STOP $(psql -Atc 'SELECT pid FROM pg_stat_replication')
        psql -c 'SET synchronous_commit = local' -c 'INSERT INTO marks VALUES (0)'";
    run(testbed, "db1", "postgres", script);
    testbed.power_off("db1");
    wait(testbed, "db2", "patronictl list 2>&1 | grep -c 'db[23] .*Leader.*running'", "1");
    testbed.power_on("db1");
    wait(testbed, "db2", "patronictl list | grep -c 'db1 .*streaming'", "1");
    run(testbed, "db1", "root", "grep 'pg_rewind exit code=0' /var/log/patroni.log");
}

#[apply(system_test)]
#[needs(Full, Hosts, TwoMajors, NewestPgBackRest)]
fn an_unusual_cluster_is_joined_rewound_restored_and_upgraded() {
    let (testbed, (old, new)) = (&mut Testbed::new(), installed::upgrade_versions().unwrap());
    for host in HOSTS {
        testbed.install(host);
        prepare_host(testbed, host);
    }
    let [from, to] = [&old, &new].map(|bin| {
        let major = installed::major_of(bin);
        std::os::unix::fs::symlink(bin, testbed.shared().join(major.to_string())).unwrap();
        major
    });
    let secret = create(testbed, old.to_str().unwrap());
    let contents = &run(testbed, "db1", "postgres", CONTENTS);
    expect(testbed, contents, "");
    ctl(testbed, "backup verify");
    rewind(testbed);
    expect(testbed, contents, "");

    write(testbed, "SELECT pg_create_restore_point('good')");
    write(testbed, "COMMIT PREPARED 'open'");
    ctl(testbed, "restore --to-name good --force");
    expect(testbed, contents, "");
    ctl(testbed, "restore --rollback --force");
    expect(testbed, contents, "1");

    if from == 17 {
        let output = run(testbed, "db2", "root", &format!("! patronictl upgrade prod --to {to} --force"));
        let remedy = output.split_once("11 subscriptions; run patronictl ").unwrap().1.lines().next().unwrap();
        ctl(testbed, &format!("{remedy} --force"));
    }
    ctl(testbed, &format!("upgrade prod --to {to} --force"));
    ctl(testbed, "upgrade prod --finish --force");
    expect(testbed, contents, "1");
    ctl(testbed, "backup now");
    ctl(testbed, "backup verify");

    testbed.power_off("db1");
    testbed.power_off("db3");
    testbed.replace("db2");
    prepare_host(testbed, "db2");
    let init =
        format!("patroni init --name prod --from-backup /mnt/backups --bin-dir /mnt/{to} --secrets-file - <<<{secret}");
    let output = run(testbed, "db2", "root", &format!("! {init} --scratch-parameter min_wal_size=80MB"));
    assert!(output.contains("min_wal_size") && output.contains("--scratch-parameter"));
    run(testbed, "db2", "root", &init);
    wait(testbed, "db2", CONTENTS, contents);
}
