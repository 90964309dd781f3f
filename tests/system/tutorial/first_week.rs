//! unattended.md with real Ansible, and first-week.md on the resulting cluster.

use super::follow;
use super::page::token_in;
use super::testbed::{TIMEOUT, Testbed};
use serde_json::{Value, json};

const HOSTS: [&str; 3] = ["db1", "db2", "db3"];
const SUPERUSER_LOGIN: &str = "patronictl --strict query -c 'SELECT 1'";

#[apply(system_test)]
#[needs(Hosts)]
fn ansible_creates_a_cluster_on_which_the_procedures_work() {
    let testbed = &mut Testbed::with_package();
    for host in HOSTS {
        // The hosts boot with this cluster. On a fresh host, the playbook prevents its creation.
        testbed.ok(host, &format!("pg_dropcluster --stop {} main", testbed.major));
    }
    // At this verbosity, the log has the arguments and the result of each task.
    testbed.ok("db4", "export ANSIBLE_LOG_PATH=/root/ansible.log ANSIBLE_VERBOSITY=3");
    follow(testbed, "docs/getting-started/unattended.md", &HOSTS);
    testbed.ok("db4", r"grep -q module_args ansible.log; ! grep -E '\w{8}\.\w{32}\.\w{32}' ansible.log");
    assert_eq!(testbed.ok("db1", "patronictl token list | grep -c 'patroni init'"), "1\n", "the playbook left a token");
    assert_eq!(needrestart_skips(testbed, "db2"), SERVICES);

    prepare_old_server(testbed);
    follow(testbed, "docs/getting-started/first-week.md", &HOSTS);
    testbed.ok("db1", SUPERUSER_LOGIN);
    assert_eq!(testbed.ok("db4", "PGPASSWORD=crm-secret psql -h db2 -U crm -Atc 'TABLE customers'"), "42\n");
    testbed.ok("db4", "ip address add 10.0.0.99/24 dev eth0; ip route add 10.0.0.2 dev eth0 src 10.0.0.99");
    testbed.refused("db4", "psql -h db2 -U shop -c ''", "no pg_hba.conf entry for host \"10.0.0.99\"");
    testbed.ok("db4", "ip route delete 10.0.0.2");
    repair_unfiltered_import(testbed);

    // A reinstalled first host tries to join, instead of creating a second cluster.
    testbed.ok("db1", "systemctl stop patroni; rm -r /etc/patroni/* ~postgres/{patroni,prod}");
    testbed.leader("db2", "db1", 1);
    let playbook = "ANSIBLE_VERBOSITY=0 ansible-playbook -i inventory deploy/ansible/cluster.yml";
    testbed.refused("db4", playbook, "run `patronictl member remove db1`");
}

fn prepare_old_server(testbed: &mut Testbed) {
    let major = testbed.major;
    testbed.sql("db4", "ALTER ROLE postgres PASSWORD 'old-secret'; CREATE USER crm PASSWORD 'crm-secret'");
    testbed.sql("db4", "CREATE DATABASE crm OWNER crm");
    let script = format!(
        "cd /; sudo -u postgres psql crm -c 'SET ROLE crm; CREATE TABLE customers AS SELECT 42 AS id'
        echo 'host all all all md5' >>/etc/postgresql/{major}/main/pg_hba.conf
        pg_conftool set listen_addresses '*'; pg_ctlcluster {major} main restart"
    );
    testbed.ok("db4", &script);
}

fn repair_unfiltered_import(testbed: &mut Testbed) {
    let old_login = "PGPASSWORD=old-secret psql -h db2 -U postgres -c ''";
    testbed.refused("db4", old_login, "password authentication failed");
    testbed.is_healthy("db1");
    let primary = testbed.leader("db1", "", 2);
    testbed.ok(&primary, "cd /; PGPASSWORD=old-secret pg_dumpall -h 10.0.0.4 -U postgres | sudo -u postgres psql -q");
    testbed.ok("db4", old_login);
    let finding = testbed.until("db1", "(patronictl doctor || true) | grep -A1 '^WARNING *passwords.*superuser'");
    testbed.ok("db1", &format!("{} --force", finding.split('`').nth(1).unwrap()));
    testbed.refused("db4", old_login, "password authentication failed");
    testbed.ok("db1", SUPERUSER_LOGIN);
    testbed.is_healthy("db1");
}

const SERVICES: &str = "patroni patroni-vip patroni@15-main";

/// Evaluates the override as needrestart does.
fn needrestart_skips(testbed: &mut Testbed, host: &str) -> String {
    let program = r#"use strict; my %nrconf; eval join "", <STDIN>; die $@ if $@; my %rules = %{$nrconf{override_rc}};
        print join " ", grep { my $unit = "$_.service"; grep { $unit =~ /$_/ && !$rules{$_} } keys %rules } @ARGV"#;
    testbed.ok(
        host,
        &format!("perl -e '{program}' {SERVICES} cron patroni-exporter </etc/needrestart/conf.d/patroni.conf"),
    )
}

fn result(testbed: &mut Testbed, host: &str, command: &str) -> Value {
    let output = testbed.ok(host, &format!("{command} --format json 2>progress || {{ cat progress; false; }}"));
    assert_eq!(token_in(&testbed.ok(host, "grep . progress")), None);
    serde_json::from_str(&output).unwrap()
}

#[apply(system_test)]
#[needs(Hosts)]
fn init_and_join_report_changes_and_join_waits_for_its_peer() {
    let testbed = &mut Testbed::new();
    ["db1", "db2"].into_iter().for_each(|host| testbed.install(host));
    testbed.ok("db1", "mkdir -p /etc/needrestart/conf.d");
    let init = "patroni init --name prod --ttl 20";
    assert_eq!(result(testbed, "db1", &format!("{init} --dry-run"))["changed"], false);
    let first = result(testbed, "db1", init);
    assert_eq!(first["changed"], true);
    assert_eq!(needrestart_skips(testbed, "db1"), SERVICES);
    for changed in [true, false] {
        assert_eq!(result(testbed, "db1", &format!("{init} --alt-name db.example.com"))["changed"], changed);
    }

    let join = format!("patroni join {} {}", first["peer"], first["token"]);
    testbed.ok("db1", "systemctl stop patroni");
    testbed.refused("db2", &format!("{join} --wait 2 -f json >result"), "is not ready after 2 s");
    testbed.ok("db2", "test ! -s result -a ! -e /etc/patroni");
    let waiting = testbed.start("db2", "root", &format!("{join} --wait 100 -f json 2>/root/progress"), TIMEOUT * 2);
    testbed.until("db2", "grep 'Waiting for 10.0.0.1' progress");
    assert_eq!(result(testbed, "db1", init)["changed"], true, "it has started the service");
    let (succeeded, output) = waiting.wait();
    assert!(succeeded, "{}", testbed.ok("db2", "cat progress"));
    let joined =
        json!({"changed": true, "cluster": "prod", "member": "db2", "ca_file": "/var/lib/postgresql/patroni/ca.crt"});
    assert_eq!(serde_json::from_str::<Value>(&output).unwrap(), joined);
    testbed.ok("db2", "systemctl disable patroni");
    for changed in [true, false] {
        assert_eq!(result(testbed, "db2", &join)["changed"], changed);
    }
}
