//! `patroni init`, `patroni join`, and the commands that change the members and their secrets.

use crate::tutorial::page::{token_in, with_token};
use crate::tutorial::testbed::{TIMEOUT, Testbed};
use std::time::{Duration, Instant};

const DIR: &str = "/var/lib/postgresql/patroni";
/// Everything that `init` and `join` can change on a host.
const FILES: &str =
    "find /etc/patroni /etc/systemd /var/lib/postgresql -path '*/main' -prune -o -print 2>/dev/null | sort || true";

impl Testbed {
    /// Runs a command as root, and returns its output.
    pub(super) fn ok(&mut self, host: &str, command: &str) -> String {
        self.power_on(host);
        let (succeeded, output) = self.run(host, "root", command);
        eprint!("{host}# {command}\n{output}");
        assert!(succeeded, "{host}: {command}\n{output}{}", self.logs());
        output
    }

    pub(super) fn refused(&mut self, host: &str, command: &str, reason: &str) {
        self.power_on(host);
        let (succeeded, output) = self.run(host, "root", command);
        eprint!("{host}# {command}\n{output}");
        assert!(!succeeded && output.contains(reason), "{host}: {command}\nexpected '{reason}':\n{output}");
    }

    /// Repeats a command until it succeeds.
    pub(super) fn until(&self, host: &str, command: &str) -> String {
        let end = Instant::now() + TIMEOUT;
        loop {
            match self.run(host, "root", command) {
                (true, output) => return output,
                (false, output) => assert!(Instant::now() < end, "{host}: {command}\n{output}{}", self.logs()),
            }
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// Waits for a leader other than `except`, with this many streaming standbys.
    pub(super) fn leader(&self, host: &str, except: &str, standbys: usize) -> String {
        let script = format!(
            "patronictl list -f tsv 2>/dev/null >/tmp/list; test $(grep -c streaming /tmp/list) = {standbys}
            grep -P '\\tLeader\\trunning' /tmp/list | cut -f2 | grep -vx '{except}'"
        );
        self.until(host, &script).trim().to_owned()
    }

    pub(super) fn copy(&mut self, from: &str, file: &str, to: &str, target: &str) {
        let (succeeded, content) = self.run(from, "root", &format!("cat {file}"));
        assert!(succeeded, "{content}");
        self.power_on(to);
        assert!(self.run(to, "root", &format!("umask 077; cat >{target} <<'EOF'\n{content}EOF")).0);
    }

    /// Runs SQL as the superuser on a member's own server.
    pub(super) fn sql(&mut self, host: &str, sql: &str) -> String {
        self.ok(host, &format!("cd /; runuser -u postgres -- psql -Atc \"{sql}\"")).trim().to_owned()
    }

    fn join_command(&mut self, member: &str) -> String {
        let output = self.ok(member, "patronictl token create");
        let (command, token) = (output.lines().nth(1).unwrap().trim(), token_in(&output).unwrap());
        assert!(command.starts_with("sudo patroni join ") && !command.contains(&token), "{output}");
        with_token(command, &token)
    }

    /// Waits until `doctor` has no finding. The findings of a busy or nearly full test machine do not count,
    /// nor does the lack of backups.
    pub(super) fn is_healthy(&self, host: &str) {
        let own = "a DCS read takes|free of|has no backups";
        let script = format!(
            "patronictl doctor >/tmp/doctor || true; cat /tmp/doctor; grep -q '^OK .*certificate' /tmp/doctor
            ! grep -E '^(WARNING|CRITICAL|UNKNOWN) ' /tmp/doctor | grep -vE '{own}'"
        );
        eprint!("{}", self.until(host, &script));
    }
}

/// Runs the commands of README.md for the database hosts as they are printed.
pub(super) fn follow_readme(testbed: &mut Testbed) {
    let readme = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/README.md")).unwrap();
    let commands = readme.lines().filter_map(|line| line.trim().split_once("$ sudo patroni "));
    let commands: Vec<_> = commands.filter(|(host, _)| host.starts_with("db")).collect();
    assert_eq!(commands.len(), 3);
    commands.iter().for_each(|(host, _)| testbed.install(host));
    let (started, mut token) = (Instant::now(), String::new());
    for (host, command) in commands {
        let output = testbed.ok(host, &with_token(&format!("sudo patroni {command}"), &token));
        token = token_in(&output).unwrap_or(token);
        assert_eq!(output.contains("Add a third member, or a witness"), host == "db2", "{output}");
    }
    println!("Three members after {:.1} s", started.elapsed().as_secs_f64());
}

#[apply(system_test)]
#[needs(Request, Hosts)]
fn benchmark() {
    for _ in 0..3 {
        follow_readme(&mut Testbed::new());
    }
}

/// Inserts rows from db5 through the proxies, and notes which were acknowledged.
pub(super) fn start_load(testbed: &mut Testbed) {
    testbed.sql("db1", "CREATE ROLE app LOGIN PASSWORD 'secret'; CREATE TABLE t (n int); GRANT ALL ON t TO app");
    testbed.copy("db1", &format!("{DIR}/ca.crt"), "db5", "ca.crt");
    let uri = testbed.ok("db1", "patronictl dsn --uri");
    assert!(uri.contains("10.0.0.1:5000,10.0.0.2:5000,10.0.0.3:5000/") && uri.contains("sslmode=verify-full"));
    testbed.ok("db5", &format!("export URI='{}' PGUSER=app PGPASSWORD=secret PGSSLROOTCERT=/root/ca.crt", uri.trim()));
    for host in ["db1", "db2", "10.0.0.3"] {
        let recovery = "sslmode=verify-full dbname=postgres' -Atc 'SELECT pg_is_in_recovery()'";
        assert_eq!(testbed.ok("db5", &format!("psql 'host={host} port=5000 {recovery}")), "f\n");
        assert_eq!(testbed.until("db5", &format!("psql 'host={host} port=5001 {recovery}")), "t\n");
    }
    testbed.refused("db5", "psql 'host=db1 port=5000 sslmode=disable dbname=postgres' -c ''", "no pg_hba.conf entry");
    let load = r#"n=0; until [ -e stop ]; do n=$((n + 1)); sleep 0.2
        if timeout 30 psql "$URI" -qc "INSERT INTO t VALUES ($n)" 2>>errors; then echo $n >>written; else echo $n >>failed; fi
        done; touch stopped"#;
    testbed.ok("db5", &format!("touch failed written; setsid bash -c '{load}' </dev/null >/dev/null 2>&1 &"));
    writes(testbed);
}

/// Waits for further acknowledged rows, and returns the number of failures so far.
pub(super) fn writes(testbed: &Testbed) -> String {
    let before: usize = testbed.until("db5", "wc -l <written").trim().parse().unwrap();
    testbed.until("db5", &format!("test $(wc -l <written) -gt {}; wc -l <failed", before + 2))
}

/// Whether a certificate of another host opens PostgreSQL and the embedded store of `member`.
fn opens(testbed: &mut Testbed, member: &str, file: &str) -> (bool, bool) {
    let (address, port) = (member.replace("db", "10.0.0."), testbed.sql(member, "SHOW port"));
    let login = format!("host={address} port={port} user=patroni_rewind sslcert={file} sslkey={file} dbname=postgres");
    let raft = format!(
        "scope: prod\nretry_timeout: 5\nraft: {{partner_addrs: ['{address}:2222'], cacert: now.crt, cert: {file}}}"
    );
    testbed.copy(member, &format!("{DIR}/ca.crt"), "db5", "now.crt");
    let works = |command: String| testbed.run("db5", "root", &command).0;
    (works(format!("psql '{login}' -c ''")), works(format!("echo \"{raft}\" >old.yml; patronictl -c old.yml list")))
}

fn setting(testbed: &mut Testbed, host: &str, pattern: &str) -> String {
    testbed.ok(host, &format!("grep -A1 '{pattern}' {DIR}/settings.yml | sed -n 's/.*password: //p' | tr -d \"'\\n\""))
}

/// Whether these passwords open the REST API and PostgreSQL.
fn log_in(testbed: &Testbed, (api, superuser): &(String, String)) -> (bool, bool) {
    let login = format!("PATRONI_CTL_USERNAME=patroni PATRONI_CTL_PASSWORD={api} patronictl reload prod --force");
    let (_, reloads) = testbed.run("db1", "root", &login);
    let connects = testbed.run("db5", "root", &format!("PGUSER=postgres PGPASSWORD={superuser} psql \"$URI\" -c ''")).0;
    (reloads.contains("Reload request received") && !reloads.contains("401"), connects)
}

fn rotate_everything(testbed: &mut Testbed) {
    let passwords = |testbed: &mut Testbed| {
        (setting(testbed, "db2", "username: patroni$"), setting(testbed, "db2", "username: postgres"))
    };
    let (old, failures) = (passwords(testbed), writes(testbed));
    assert_eq!(log_in(testbed, &old), (true, true));
    testbed.ok("db1", "patronictl rotate passwords --force");
    let new = passwords(testbed);
    assert_eq!((log_in(testbed, &old), log_in(testbed, &new)), ((false, false), (true, true)));
    for option in ["", "--authority"] {
        testbed.copy("db2", &format!("{DIR}/member.pem"), "db5", "before.pem");
        assert_eq!(opens(testbed, "db3", "before.pem"), (true, true));
        let output = testbed.ok("db2", &format!("patronictl rotate certificates {option} --force"));
        assert!(!output.contains("raft.cacert") && !output.contains("revoked"), "patronictl was rejected: {output}");
        assert_eq!(opens(testbed, "db3", "before.pem"), (false, false));
        testbed.ok("db5", &format!("{} cmp -s ca.crt now.crt", if option.is_empty() { "" } else { "!" }));
    }
    assert_eq!(writes(testbed), failures, "{}", testbed.ok("db5", "cat errors"));
}

#[apply(system_test)]
#[needs(Hosts)]
#[real_time]
fn three_commands_give_a_cluster_whose_hosts_and_secrets_can_be_replaced_under_load() {
    let mut testbed = Testbed::new();
    let testbed = &mut testbed;
    testbed.install("db5");
    follow_readme(testbed);
    testbed.is_healthy("db3");
    testbed.until("db1", "patronictl list | grep -c 'Quorum Standby' | grep -qx 2");
    assert_eq!(testbed.sql("db1", "SHOW data_checksums"), "on");
    assert_eq!(
        testbed.ok(
            "db2",
            &format!(
                "patroni --validate-config -i /etc/patroni/patroni.yml; find {DIR} /etc/patroni -type f ! -perm 600"
            )
        ),
        ""
    );
    start_load(testbed);

    testbed.copy("db1", &format!("{DIR}/member.pem"), "db5", "lost.pem");
    assert_eq!(opens(testbed, "db2", "lost.pem"), (true, true));
    testbed.replace("db1");
    let leader = testbed.leader("db2", "db1", 1);
    writes(testbed);
    let join = testbed.join_command("db2");
    let doctor = testbed.ok("db2", "patronictl doctor || true");
    assert!(doctor.contains("member remove db1") && !doctor.contains("raft remove") && !doctor.contains("on purpose"));
    testbed.refused("db1", &join, "run `patronictl member remove db1`");
    testbed.refused("db2", "patronictl rotate passwords --force", "the agent of db1 is not running");
    testbed.refused("db2", "patronictl member remove db3 --force", "would have no majority");
    testbed.ok("db2", "patronictl member remove db1 --force");
    assert_eq!(opens(testbed, "db2", "lost.pem"), (false, false));
    testbed.until("db2", "! patronictl raft | grep 10.0.0.1");
    testbed.until(&leader, "test ! -e /var/lib/postgresql/prod/data/pg_replslot/db1");
    testbed.ok("db1", &join);
    let exposed = "(patronictl doctor || true) | grep -c 'may still be on the disk of a removed host: db1'";
    assert_eq!(testbed.until("db1", exposed), "2\n");

    rotate_everything(testbed);
    testbed.is_healthy("db1");

    // The leader leaves.
    let leader = testbed.leader("db1", "", 2);
    testbed.refused(
        &leader,
        &format!("patronictl member remove {leader} --force"),
        "run the command on another member",
    );
    let password = setting(testbed, "db1", "username: postgres");
    let output = testbed.ok("db1", &format!("patronictl member remove {leader} --force"));
    assert!(output.contains("or a witness") && output.contains("It has erased"), "{output}");
    testbed.ok(
        &leader,
        &format!("test -z \"$(grep -rl {password} {DIR})\"; grep '\"authority_key\": null' {DIR}/state.json"),
    );
    testbed.until(&leader, "! systemctl is-active patroni && test ! -e /var/lib/postgresql/prod/data/postmaster.pid");
    assert!(testbed.ok(&leader, "runuser -u postgres -- patroni /etc/patroni/patroni.yml").contains("was removed"));
    writes(testbed);
    testbed.until("db5", "touch stop; test -e stopped");
    let missing = testbed.ok("db5", "psql \"$URI\" -Atc 'SELECT n FROM t' | sort | comm -13 - <(sort written)");
    assert_eq!(missing, "", "acknowledged rows are lost");
}

#[apply(system_test)]
#[needs(Full, Hosts)]
fn bad_input_changes_nothing_and_names_the_remedy() {
    let mut testbed = Testbed::new();
    let testbed = &mut testbed;
    ["db1", "db2"].into_iter().for_each(|host| testbed.install(host));
    let untouched = testbed.ok("db1", FILES);
    testbed.ok("db1", "ip address add 10.0.1.1/24 dev eth0");
    for (options, reason) in [
        ("", "10.0.0.1, 10.0.1.1; choose one with --address"),
        ("--address 10.0.0.2", "not an address of this host"),
        ("--address 10.0.0.1 --port 5432", "port 5432 is in use"),
        ("--address 10.0.0.1 --data-dir /etc", "must be outside the data directory"),
        ("--address 10.0.0.1 --data-dir /var/lib/postgresql", "must be outside the data directory"),
        ("--address 10.0.0.1 --data-dir /usr", "is not empty"),
        ("--address 10.0.0.1 --dir /usr", "is not empty"),
        ("--address 10.0.0.1 --config /etc/hosts", "exists and is not overwritten"),
        ("--address 10.0.0.1 --bin-dir /bin", "has no postgres"),
        ("--address 10.0.0.1 --dcs-url etcd3://10.0.0.1", "the DCS cannot be read"),
        ("--address 10.0.0.1 --locale xx_XX", "is not installed"),
        ("--address 10.0.0.1 --dcs-url consul://10.0.0.1 --ttl 6", "choose 20 or more"),
        ("--member 'a b'", "use up to 63 letters"),
    ] {
        testbed.refused("db1", &format!("patroni init --name prod {options}"), reason);
    }
    assert!(
        testbed.ok("db1", "patroni init --name prod --address 10.0.0.1 --dry-run").contains("synchronous_mode: quorum")
    );
    assert_eq!(testbed.ok("db1", FILES), untouched);
    // A run that was interrupted before its last file.
    testbed.ok("db1", "umask 077; patroni init --name prod --address 10.0.0.1 --no-start; rm /etc/patroni/patroni.yml");
    let token = token_in(&testbed.ok("db1", "patroni init --name prod --address 10.0.0.1 --ttl 20")).unwrap();
    assert!(testbed.ok("db1", "patroni init --name prod").contains("already"));
    testbed.refused("db1", "patroni init --name other", "is a member of prod");
    testbed.ok("db1", &format!("! grep -r {} {DIR}", token.split('.').nth(1).unwrap()));

    let (untouched, members) =
        (testbed.ok("db2", FILES), testbed.ok("db1", "patronictl member list; patronictl raft -f tsv | cut -f1"));
    let expired = token_in(&testbed.ok("db1", "patronictl token create --ttl 1s")).unwrap();
    let revoked = token_in(&testbed.ok("db1", "patronictl token create")).unwrap();
    testbed
        .ok("db1", &format!("patronictl token revoke {}; sleep 1; ! patronictl token list | grep {0}", &revoked[..8]));
    testbed.ok(
        "db2",
        "mkdir /tmp/16; for p in postgres initdb pg_ctl pg_basebackup pg_controldata pg_rewind; do
        printf '#!/bin/sh\\necho postgres \\\\(PostgreSQL\\\\) 99.1\\n' >/tmp/16/$p; done; chmod -R 755 /tmp/16",
    );
    let zeros = "0".repeat(32);
    let wrong = format!("{}.{zeros}.{}", &token[..8], &token[42..]);
    for (arguments, reason) in [
        (format!("db1 {}", &token[1..]), "incomplete or mistyped"),
        (format!("db1 {}.{zeros}", &token[..41]), "the token was not sent"),
        (format!("db1 {wrong}"), "the token is wrong"),
        (format!("db1 {expired}"), "has expired"),
        (format!("db1 {revoked}"), "was revoked"),
        (format!("db3 {token}"), "check that the agent runs there"),
        (format!("db1:5000 {token}"), "is not the port of its REST API"),
        (format!("db1 {token} --member DB1"), "the name db1 is in use"),
        (format!("db1 {token} --bin-dir /tmp/16"), "but this host has 99"),
        (format!("db1 {token} --data-dir /usr"), "is not empty"),
    ] {
        testbed.refused("db2", &format!("patroni join {arguments}"), reason);
    }
    for (host, port, reason) in [
        ("db2", 2222, "db1 cannot connect to 10.0.0.2:2222"),
        ("db1", 5433, "this host cannot connect to 10.0.0.1:5433"),
    ] {
        testbed.ok(host, &format!("nft 'add table ip t; add chain t c {{ type filter hook input priority 0; }}; add rule t c iif eth0 tcp dport {port} drop'"));
        testbed.refused("db2", &format!("patroni join db1 {token}"), reason);
        testbed.ok(host, "nft delete table ip t");
    }
    assert!(testbed.ok("db2", &format!("patroni join db1 {token} --dry-run")).contains("Nothing was changed"));
    assert_eq!(
        (testbed.ok("db2", FILES), testbed.ok("db1", "patronictl member list; patronictl raft -f tsv | cut -f1")),
        (untouched, members)
    );
    testbed.install("db4");
    testbed.refused(
        "db4",
        &format!("for n in 1 2 3 4 5; do ! patroni join db1 {wrong}; done; patroni join db1 {wrong}"),
        "too many failed",
    );
    assert!(testbed.logs().contains("Refused the join request from 10.0.0.4: the token is wrong"));

    // Interrupted ever later, until one run gets through.
    let script = format!(
        "n=20; until timeout -s KILL ${{n}}e-3 patroni join db1 {token} --no-start; do n=$((n * 6 / 5)); sleep 0.1; done"
    );
    testbed.ok("db2", &format!("({script}) >/dev/null 2>&1; echo ' {}' | patroni join db1 -", token.to_uppercase()));
    assert_eq!(testbed.leader("db2", "", 1), "db1");

    repair_two_hosts(testbed);
}

fn repair_two_hosts(testbed: &mut Testbed) {
    testbed.sql("db1", "CREATE TABLE t AS SELECT 7");
    testbed.until("db2", "cd /; runuser -u postgres -- psql -p 5433 -c 'TABLE t'");
    testbed.ok("db2", "ip address add 10.0.0.7/24 dev eth0");
    for (command, reason) in [
        ("recover --force", "a majority of the hosts responds"),
        ("leave --force", "run `patronictl member remove db2`"),
        ("set-address 10.0.0.8 --force", "not an address of this host"),
        ("set-address 10.0.0.1 --force", "db1 has the address"),
        ("set-address 10.0.0.7", "nothing was changed"),
    ] {
        testbed.refused("db2", &format!("patroni {command}"), reason);
    }
    testbed.ok(
        "db2",
        "systemctl is-active patroni; systemctl stop patroni; sed -i s/10.0.0.2/10.0.0.7/ /etc/patroni/patroni.yml",
    );
    testbed.refused("db2", "runuser -u postgres -- patroni /etc/patroni/patroni.yml", "patroni set-address");
    testbed.ok("db2", "echo y | patroni set-address 10.0.0.7");
    assert_eq!(testbed.ok("db1", "patronictl raft -f tsv | cut -f1"), "Node\n10.0.0.1:2222\n10.0.0.7:2222\n");

    testbed.power_off("db1");
    testbed.refused("db2", "patronictl list", "patroni recover");
    assert!(testbed.ok("db2", "patroni recover --force").contains("Commits that may be missing"));
    assert!(testbed.ok("db2", "patroni recover --force").contains("already"));
    testbed.sql("db2", "INSERT INTO t VALUES (8)");
    let join = testbed.join_command("db2");
    testbed.refused("db1", &join, "this host was removed");
    testbed.until("db1", "grep 'patroni leave' /var/log/patroni.log");
    let marker = testbed.until("db1", &format!("ls {DIR}/raft/revoked-* | grep -E 'revoked-[0-9a-f]+$'"));
    testbed.refused("db1", "patroni recover --force", &format!("`rm {}`", marker.trim()));
    testbed.ok("db1", "patroni leave --force; patroni leave; test -e /var/lib/postgresql/prod/data.left-*/PG_VERSION");
    testbed.ok("db1", &join);
    assert_eq!(testbed.sql("db1", "TABLE t"), "7\n8");
}

#[apply(system_test)]
#[needs(Full, Full, Hosts)]
#[real_time]
fn a_distant_cluster_survives_a_new_authority_and_a_standby_that_returns_too_late() {
    let testbed = &mut Testbed::new();
    follow_readme(testbed);
    testbed.ok("db1", "patronictl edit-config --force -s ttl=20 -s loop_wait=5 -s retry_timeout=7");
    testbed.ok("db1", "patronictl edit-config --force -p max_slot_wal_keep_size=32MB -p wal_keep_size=16MB");
    testbed.ok("db3", "systemctl stop patroni");
    for number in 0..6 {
        testbed.sql("db1", &format!("CREATE TABLE t{number} AS SELECT 7; SELECT pg_switch_wal(); CHECKPOINT"));
    }
    testbed.ok("db3", "systemctl start patroni");
    testbed.until(
        "db3",
        "cd /; runuser -u postgres -- psql -p 5433 -c 'TABLE t5'; grep 'missing WAL' /var/log/patroni.log",
    );
    testbed.leader("db1", "", 2);

    let started = testbed.sql("db1", "SELECT pg_postmaster_start_time()");
    for host in ["db1", "db2", "db3"] {
        let (address, relay) = (host.replace("db", "10.0.0."), include_str!("delay.py"));
        testbed.ok(host, &format!("setsid python3 -c '{relay}' {address} </dev/null >/dev/null 2>&1 &"));
        testbed.until(host, "ss -ltn | grep :2223");
        testbed.ok(host, "nft 'add table ip t; add chain t c { type nat hook prerouting priority 0; }; add rule t c iif eth0 tcp dport 2222 redirect to 2223'");
    }
    testbed.until("db1", "patronictl raft | grep -c running | grep -qx 3");
    testbed.ok("db1", "patronictl rotate certificates --authority --force");
    assert_eq!(testbed.sql("db1", "SELECT pg_postmaster_start_time()"), started);
}

#[apply(system_test)]
#[needs(Hosts)]
fn an_adopted_server_keeps_running_and_a_witness_allows_a_failover() {
    let mut testbed = Testbed::new();
    let testbed = &mut testbed;
    ["db1", "db2", "db3"].into_iter().for_each(|host| testbed.install(host));
    let psql = |sql: &str| format!("cd /; runuser -u postgres -- psql -Atc \"{sql}\"");
    let (major, kept) = (
        testbed.major,
        "SELECT pg_postmaster_start_time(), slot_name FROM pg_replication_slots WHERE slot_name = 'backup'",
    );
    testbed.ok(
        "db1",
        &format!(
            "pg_conftool set work_mem 9MB; pg_conftool set listen_addresses '*'; pg_ctlcluster {major} main restart"
        ),
    );
    testbed.ok("db1", &psql("CREATE TABLE t AS SELECT 7; SELECT pg_create_physical_replication_slot('backup')"));
    let before = testbed.ok("db1", &psql(kept));
    let output = testbed.ok("db1", "patroni init --name prod --adopt --ttl 20");
    assert!(output.contains("pg_hba needs rules") && output.contains("keep connecting to 10.0.0.1:5432"));
    let token = token_in(&output).unwrap();
    assert!(testbed.ok("db1", "runuser -u nobody -- patronictl list").contains("try sudo"));
    testbed.ok("db1", &format!("grep -qx manual /etc/postgresql/patroni-{major}-main/start.conf"));
    // A purge drops the clusters that have this file.
    testbed.ok("db1", &format!("! ls /etc/postgresql/{major}/*/postgresql.conf"));
    testbed.ok("db1", &format!("! pg_ctlcluster {major} main stop && ! pg_dropcluster --stop {major} main"));
    testbed.ok("db1", &format!("grep -qx KillMode=none /run/systemd/system/postgresql@{major}-main.service.d/*"));
    testbed.ok("db2", &format!("patroni join db1 {token}"));
    testbed.ok("db3", &format!("pg_dropcluster --stop {major} main; sed -i /^postgres:/d /etc/passwd /etc/shadow /etc/group /etc/gshadow; chown root: /var/lib/postgresql"));
    assert!(!testbed.ok("db3", &format!("patroni join db2 {token} --witness")).contains("Add a third member"));
    testbed.ok(
        "db3",
        &format!("grep -c 'PRIVATE KEY' {DIR}/state.json | grep -qx 1; ! grep -E 'password\": \"' {DIR}/state.json"),
    );
    assert_eq!(testbed.ok("db1", &psql(kept)), before);

    // The witness cannot write its state file, so the rotation stays in its first phase while the leader changes.
    testbed.ok("db3", &format!("mount --bind -o ro {DIR}/state.json {DIR}/state.json"));
    let rotate = "patronictl rotate certificates --authority --force >/dev/null 2>&1 &";
    testbed.until("db2", &format!("{rotate} sleep 3; grep -c BEGIN {DIR}/ca.crt | grep -qx 2"));
    testbed.until("db3", "grep -i 'read-only file system' /var/log/patroni.log");
    testbed.ok("db2", "patronictl operation --abort");
    testbed.refused(
        "db2",
        "patronictl rotate passwords --force",
        "run patronictl rotate certificates --authority first",
    );
    testbed.until("db2", "patronictl member list | grep 'witness | running'");
    testbed.power_off("db3");
    testbed.until("db2", "patronictl member list | grep 'witness | not running'");
    testbed.refused("db2", "patronictl rotate certificates --authority --force", "cannot take part");
    testbed.power_on("db3");
    testbed.until("db2", "patronictl raft | grep -c running | grep -qx 3 && patronictl list | grep 'Quorum Standby'");
    testbed.power_off("db1");
    assert_eq!(testbed.leader("db2", "db1", 0), "db2");
    // `list` shows the holder of the lock as the leader before its promotion has ended.
    let port = "$(sed -n 4p /var/lib/postgresql/prod/data/postmaster.pid)";
    testbed.until("db2", &format!("cd /; runuser -u postgres -- psql -p {port} -c 'SELECT pg_current_wal_lsn()'"));
    assert_eq!(
        testbed.sql("db2", "INSERT INTO t VALUES (8); SELECT count(*), current_setting('work_mem') FROM t"),
        "INSERT 0 1\n2|9MB"
    );
    testbed.power_on("db1");
    testbed.leader("db2", "", 1);
    testbed.ok("db1", &format!("test ! -L /etc/postgresql/{major}/main"));
    testbed.ok("db3", "patronictl list");
    testbed.ok("db1", "patronictl rotate certificates --authority --force; patronictl rotate passwords --force");
    testbed.is_healthy("db1");
    testbed.ok("db1", "patronictl member remove db3 --force");
    testbed.until("db3", "! systemctl is-active patroni");
    let purge = "rm /etc/systemd/system/patroni.service; deploy/debian/maintainer/postrm purge";
    assert_eq!(testbed.ok("db3", &format!("{purge}; find /etc/systemd /etc/patroni -xtype l")), "");
}

#[apply(system_test)]
#[needs(Full, Hosts)]
fn an_existing_dcs_and_own_certificates_are_used() {
    let mut testbed = Testbed::new();
    let testbed = &mut testbed;
    testbed.start_etcd();
    ["db1", "db2"].into_iter().for_each(|host| testbed.install(host));
    testbed.ok(
        "db1",
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt -days 99 2>/dev/null",
    );
    testbed.copy("db1", "ca.key ca.crt", "db2", "ca.pem");
    testbed.ok("db1", "cat ca.key ca.crt >ca.pem");
    let issue = |address: &str| {
        format!(
            "install -d -o postgres /etc/own; openssl x509 -in ca.pem >/etc/own/ca.crt
            openssl req -x509 -CA ca.pem -newkey rsa:2048 -nodes -subj \"/CN=$HOSTNAME host\" -days 99 \
                -addext subjectAltName=IP:{address} -addext basicConstraints=CA:false -keyout /etc/own/key -out /etc/own/crt 2>/dev/null
            chown postgres /etc/own/*"
        )
    };
    let own = "--cert-file /etc/own/crt --key-file /etc/own/key --ca-file /etc/own/ca.crt";
    let init = format!("patroni init --name prod --dcs-url etcd3://10.0.0.11,10.0.0.12 --ttl 20 {own}");
    testbed.refused(
        "db1",
        &format!("{}\n{init}", issue("10.0.0.9")),
        "must be issued by the cluster's CA for 10.0.0.1",
    );
    let token = token_in(&testbed.ok("db1", &format!("{}\n{init}", issue("10.0.0.1")))).unwrap();
    testbed.ok("db2", &issue("10.0.0.2"));
    testbed.refused("db2", &init, "has a cluster named prod already");
    testbed.refused("db2", &format!("patroni join 10.0.0.1 {token}"), "add --cert-file");
    testbed.refused("db2", &format!("patroni join 10.0.0.1 {token} {own} --witness"), "needs no witness");
    assert!(!testbed.ok("db2", &format!("patroni join 10.0.0.1 {token} {own}")).contains("witness"));
    testbed.refused("db2", "patronictl rotate certificates --force", "your own certificates");
    testbed.ok("db2", "patronictl rotate passwords --force");
    testbed.is_healthy("db2");
    testbed.ok("db2", "patronictl member remove db1 --force");
    assert_eq!(testbed.leader("db2", "", 0), "db2");
}
