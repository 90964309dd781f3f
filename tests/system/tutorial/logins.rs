//! docs/operating/logins.md on three members, and a fourth host that reaches only their REST ports.

use super::page::token_in;
use super::testbed::Testbed;

const MEMBERS: [&str; 3] = ["db1", "db2", "db3"];
const LAPTOP: &str = "db9";
const REMOTE: &str = "patronictl --strict --url db1,db2,db3 --ca-file /mnt/ca.crt";

/// The start of a command with this login, whose password is in a file.
fn as_login(name: &str) -> String {
    format!("{REMOTE} --login {name} --password-file /mnt/{name}")
}

fn create(testbed: &mut Testbed) {
    for host in MEMBERS.into_iter().chain([LAPTOP]) {
        testbed.install(host);
        testbed.ok(host, &format!("pg_dropcluster --stop {} main", testbed.major));
    }
    let token = token_in(&testbed.ok("db1", "patroni init --name prod --ttl 20")).unwrap();
    for host in ["db2", "db3"] {
        testbed.ok(host, &format!("patroni join db1 {token}"));
    }
    testbed.ok("db1", "install -d -o postgres /mnt/backups; patronictl backup enable --repo /mnt/backups");
    testbed.ok("db1", "cp ~postgres/patroni/ca.crt /mnt/");
    for (name, role) in [("ci", "operator"), ("eyes", "viewer"), ("boss", "admin")] {
        testbed
            .ok("db1", &format!("patronictl login create {name} --role {role} --expires 90d | tail -1 >/mnt/{name}"));
    }
    let rules = "add table inet t; add chain inet t out { type filter hook output priority 0; }; \
                 add rule inet t out tcp dport != 8008 reject with tcp reset";
    testbed.ok(LAPTOP, &format!("nft '{rules}'; ! pg_isready -h db1"));
}

#[apply(system_test)]
#[needs(Hosts)]
fn a_laptop_with_a_login_runs_the_listed_commands() {
    let testbed = &mut Testbed::new();
    create(testbed);
    reads(testbed);
    refusals(testbed);
    changes(testbed);

    // The record outlives the hosts on which it began.
    testbed.ok("db1", "SUDO_USER=deploy patronictl edit-config -p work_mem=16MB --force");
    testbed.until("db3", "grep -q 'work_mem' ~postgres/*/.*.patroni.audit");
    testbed.power_off("db1");
    testbed.until(LAPTOP, &format!("{REMOTE} list | grep -E 'db[23].*Leader.*running'"));
    let record = testbed.ok(LAPTOP, &format!("{} audit --since 1h | tr -s ' '", as_login("eyes")));
    for line in [
        " join db2 (10.0.0.2) done",
        " root on db1 backup enable ",
        " root on db1 login create ci as operator until ",
        " ci from 10.0.0.9 switchover db1 -> db2 done",
        " ci from 10.0.0.9 reinit db3 force=true refused: reinit needs the role admin",
        " ci from 10.0.0.9 backup verify accepted",
        " boss from 10.0.0.9 reinit db3 force=true done",
        " 10.0.0.9 login refused",
        " deploy (sudo) on db1 edit-config work_mem: ",
        " -> 16MB done",
    ] {
        assert!(record.contains(line), "{line}\n{record}");
    }
    assert!(!record.contains("unknown"), "{record}");
    testbed.power_on("db1");

    testbed.ok("db2", "patronictl login revoke boss | grep 'rotate passwords'");
    testbed.refused(LAPTOP, &format!("{} audit", as_login("boss")), "not authenticated");
    testbed.ok(LAPTOP, &format!("{REMOTE} wait"));
    testbed.ok("db2", "patronictl rotate certificates --authority --force >/tmp/out; head -1 /tmp/out | grep 'revokes all named logins (ci, eyes)'");
    assert_eq!(testbed.ok("db2", "cp ~postgres/patroni/ca.crt /mnt/; patronictl login list -f json").trim(), "[]");
    testbed.refused(LAPTOP, &format!("{} pause", as_login("ci")), "not authenticated");
}

/// Without a login, and with the output that a member has.
fn reads(testbed: &mut Testbed) {
    testbed.ok(LAPTOP, &format!("{REMOTE} wait | grep 'a failover is possible'"));
    for command in ["history", "incidents", "dsn", "dsn --uri", "version prod", "operation", "list -f tsv | cut -f1-6"]
    {
        let there = testbed.ok("db2", &format!("patronictl {command}"));
        assert_eq!(testbed.ok(LAPTOP, &format!("{REMOTE} {command}")), there, "{command}");
    }
    testbed.ok(LAPTOP, &format!("{REMOTE} topology | grep -c db | grep 3"));
    testbed.ok(LAPTOP, &format!("{REMOTE} explain db2 | grep db2"));
    testbed.ok(LAPTOP, &format!("{REMOTE} show-config | grep \"archive_command: '\\*\\*\\*\""));
    let file = "mkdir -p ~/.config/patroni; cd ~/.config/patroni; \
                echo 'ctl: {url: [db2], cacert: /mnt/ca.crt, login: eyes}' >patronictl.yaml";
    testbed
        .ok(LAPTOP, &format!("{file}; patronictl list; (PATRONICTL_PASSWORD=$(cat /mnt/eyes) patronictl audit); rm *"));
}

fn refusals(testbed: &mut Testbed) {
    let (ci, eyes) = (as_login("ci"), as_login("eyes"));
    for (command, reason) in [
        (format!("{ci} edit-config -s ttl=30 --force"), "must run on a member"),
        (format!("{ci} backup disable --force"), "must run on a member"),
        (format!("{ci} reinit prod db3 --force"), "needs the role admin"),
        (format!("{ci} restart prod db1 --timeout 1 --force"), "needs the role admin"),
        (format!("{ci} backup now --keep x"), "needs the role admin"),
        (format!("{eyes} pause"), "needs the role operator"),
        (format!("{REMOTE} pause"), "give --login"),
        (format!("{REMOTE} list other"), "is a member of prod, not of other"),
        (format!("{REMOTE} --login ci pause"), "set PATRONICTL_PASSWORD"),
        (format!("{REMOTE} --login ci --password-file /mnt/eyes pause"), "not authenticated"),
        (format!("{ci} --url http://db1 pause"), "the password is not sent"),
        ("patronictl --url https://db1 --login ci --password-file /mnt/ci pause".to_owned(), "TLS with db1"),
    ] {
        testbed.refused(LAPTOP, &command, reason);
    }
}

fn changes(testbed: &mut Testbed) {
    let (ci, boss) = (as_login("ci"), as_login("boss"));
    for command in
        ["pause --wait", "resume --wait", "reload prod --force", "backup now", "backup verify", "backup list"]
    {
        testbed.ok(LAPTOP, &format!("{ci} {command}"));
    }
    for command in [
        format!("{ci} restart prod db3 --force"),
        format!("{ci} switchover --candidate db2 --force"),
        format!("{boss} reinit prod db3 --force --wait"),
        format!("{boss} failover --candidate db1 --force"),
        format!("{ci} restart prod --rolling --force"),
    ] {
        testbed.ok(LAPTOP, &format!("{REMOTE} wait; {command}"));
    }
    testbed.ok(LAPTOP, &format!("{REMOTE} wait; {REMOTE} operation | grep 'Requested by ci from 10.0.0.9'"));
}
