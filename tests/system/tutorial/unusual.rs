//! An adopted cluster with few defaults goes through every operation that copies or replaces its data.

use super::backups::wait;
use super::lab::{Lab, TIMEOUT};
use super::page::token_in;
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
fn run(lab: &Lab, host: &str, user: &str, command: &str) -> String {
    let (succeeded, output) = lab.run_within(host, user, &format!("cd ~postgres; {command}"), TIMEOUT * 4);
    eprint!("{host}# {command}\n{output}");
    assert!(succeeded, "{host}: {command}\n{output}{}", lab.logs());
    output.trim().to_owned()
}

#[track_caller]
fn ctl(lab: &Lab, arguments: &str) -> String {
    run(lab, "db2", "root", &format!("patronictl {arguments}"))
}

#[track_caller]
fn write(lab: &Lab, sql: &str) {
    let is_primary = |host: &&str| lab.run(host, "postgres", "psql -Atc 'SELECT pg_is_in_recovery()'").1.trim() == "f";
    run(lab, HOSTS.into_iter().find(is_primary).unwrap(), "postgres", &format!("psql -c \"{sql}\""));
}

#[track_caller]
fn expect(lab: &Lab, contents: &str, marks: &str) {
    wait(lab, "db2", "patronictl list | grep -c 'Quorum Standby.*streaming'", "2");
    for host in HOSTS {
        wait(lab, host, CONTENTS, contents);
        wait(lab, host, "psql -AtR ' ' -c 'TABLE marks ORDER BY 1'", marks);
    }
}

fn prepare_host(lab: &Lab, host: &str) {
    let pgbackrest = installed::newest_pgbackrest().unwrap();
    let script = format!(
        "pg_dropcluster --stop {} main; ln -s '{}' /usr/local/bin/pgbackrest
        install -d -o postgres -m 700 'fast disk' /mnt/backups",
        lab.major,
        pgbackrest.display()
    );
    run(lab, host, "root", &script);
}

/// Returns the line for a secrets file. db2 is copied from the primary, and db3 from the repository.
fn create(lab: &Lab, bin: &str) -> String {
    std::fs::write(lab.shared().join("settings"), SETTINGS).unwrap();
    std::fs::write(lab.shared().join("unusual.sql"), include_str!("unusual.sql")).unwrap();
    let script = format!(
        "{bin}/initdb -N -k -g -D 'my data' -X ~/wal --wal-segsize=64 --auth-local=peer --auth-host=scram-sha-256
        cd 'my data'; cat /mnt/settings >>postgresql.conf; mkdir conf.d; echo 'work_mem = 9MB' >conf.d/site.conf
        setsid {bin}/pg_ctl -D \"$PWD\" -l /tmp/log start; psql -q -v ON_ERROR_STOP=1 -f /mnt/unusual.sql"
    );
    run(lab, "db1", "postgres", &script);
    let output = run(lab, "db1", "root", "patroni init --name prod --adopt");
    let join = format!("patroni join db1 {} --bin-dir {bin}", token_in(&output).unwrap());
    run(lab, "db2", "root", &join);
    let output = ctl(lab, "backup enable --repo /mnt/backups");
    run(lab, "db3", "root", &join);
    for host in HOSTS {
        let edit = r"sed -i 's|^postgresql:|&\n  bin_dir_template: /mnt/{version}|' /etc/patroni/*.yml";
        run(lab, host, "root", &format!("{edit}; systemctl reload patroni"));
    }
    output.split_whitespace().find(|word| word.starts_with("repo1-cipher-pass=")).unwrap().to_owned()
}

/// The primary writes a row that no standby receives, and is lost.
fn rewind(lab: &mut Lab) {
    let script = "kill -STOP $(psql -Atc 'SELECT pid FROM pg_stat_replication')
        psql -c 'SET synchronous_commit = local' -c 'INSERT INTO marks VALUES (0)'";
    run(lab, "db1", "postgres", script);
    lab.power_off("db1");
    wait(lab, "db2", "patronictl list 2>&1 | grep -c 'db[23] .*Leader.*running'", "1");
    lab.power_on("db1");
    wait(lab, "db2", "patronictl list | grep -c 'db1 .*streaming'", "1");
    run(lab, "db1", "root", "grep 'pg_rewind exit code=0' /var/log/patroni.log");
}

#[apply(system_test)]
#[needs(Full, Hosts, TwoMajors, NewestPgBackRest)]
fn an_unusual_cluster_is_joined_rewound_restored_and_upgraded() {
    let (lab, (old, new)) = (&mut Lab::new(), installed::upgrade_versions().unwrap());
    for host in HOSTS {
        lab.install(host);
        prepare_host(lab, host);
    }
    let [from, to] = [&old, &new].map(|bin| {
        let major = installed::major_of(bin);
        std::os::unix::fs::symlink(bin, lab.shared().join(major.to_string())).unwrap();
        major
    });
    let secret = create(lab, old.to_str().unwrap());
    let contents = &run(lab, "db1", "postgres", CONTENTS);
    expect(lab, contents, "");
    ctl(lab, "backup verify");
    rewind(lab);
    expect(lab, contents, "");

    write(lab, "SELECT pg_create_restore_point('good')");
    write(lab, "COMMIT PREPARED 'open'");
    ctl(lab, "restore --to-name good --force");
    expect(lab, contents, "");
    ctl(lab, "restore --rollback --force");
    expect(lab, contents, "1");

    if from == 17 {
        let output = run(lab, "db2", "root", &format!("! patronictl upgrade prod --to {to} --force"));
        let remedy = output.split_once("11 subscriptions; run patronictl ").unwrap().1.lines().next().unwrap();
        ctl(lab, &format!("{remedy} --force"));
    }
    ctl(lab, &format!("upgrade prod --to {to} --force"));
    ctl(lab, "upgrade prod --finish --force");
    expect(lab, contents, "1");
    ctl(lab, "backup now");
    ctl(lab, "backup verify");

    lab.power_off("db1");
    lab.power_off("db3");
    lab.replace("db2");
    prepare_host(lab, "db2");
    let init =
        format!("patroni init --name prod --from-backup /mnt/backups --bin-dir /mnt/{to} --secrets-file - <<<{secret}");
    let output = run(lab, "db2", "root", &format!("! {init} --scratch-parameter min_wal_size=80MB"));
    assert!(output.contains("min_wal_size") && output.contains("--scratch-parameter"));
    run(lab, "db2", "root", &init);
    wait(lab, "db2", CONTENTS, contents);
}
