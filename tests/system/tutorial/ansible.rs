//! The playbooks on an existing cluster.

use super::membership::{start_load, writes};
use super::testbed::{TIMEOUT, Testbed};

const HOSTS: [&str; 3] = ["db1", "db2", "db3"];
const INVENTORY: &str = "[patroni]\ndb[1:3]\n[patroni:vars]\nansible_user=root\npatroni_cluster=prod
patroni_init_options=--ttl 30\npatroni_reboot_command=/mnt/reboot";
/// Ansible takes a new boot ID for the end of a reboot.
const REBOOT: &str = "#!/bin/sh -e\nsudo -u postgres psql -Atc \"SELECT pg_is_in_recovery()\" >>/mnt/in_recovery
hostname >>/mnt/rebooted; systemctl stop patroni; id=$(mktemp); chmod 644 $id
cd /proc/sys/kernel/random; cat uuid >$id; mount --bind $id boot_id; [ -e /mnt/broken ] || systemctl start patroni";
/// A repository that offers Python Patroni's package with a higher version.
const NEWER_PYTHON: &str = r"mkdir -p /mnt/apt/python/DEBIAN; cd /mnt/apt
printf 'Package: patroni\nVersion: 99.0-1\nArchitecture: all\n' >python/DEBIAN/control; dpkg-deb --build python
dpkg-scanpackages . >Packages; echo 'deb [trusted=yes] file:/mnt/apt ./' >/etc/apt/sources.list";

/// Runs a playbook on db4.
fn run_playbook(testbed: &Testbed, arguments: &str, succeeds: bool) {
    let command = format!("ansible-playbook -i inventory deploy/ansible/{arguments}");
    let (succeeded, output) = testbed.run_within("db4", "root", &command, TIMEOUT * 5);
    assert_eq!(succeeded, succeeds, "{output}{}", testbed.logs());
}

fn cluster() -> Testbed {
    let mut testbed = Testbed::with_package();
    for host in HOSTS {
        testbed.ok(host, &format!("pg_dropcluster --stop {} main", testbed.major));
    }
    testbed.ok("db4", &format!("echo '{INVENTORY}' >inventory; echo '{REBOOT}' >/mnt/reboot; chmod 755 /mnt/reboot"));
    run_playbook(&testbed, "cluster.yml", true);
    testbed.leader("db1", "", 2);
    testbed
}

#[apply(system_test)]
#[needs(Full, Hosts)]
fn patching_switches_over_once_and_stops_at_a_host_that_does_not_return() {
    let testbed = &mut cluster();
    testbed.ok("db2", NEWER_PYTHON);
    start_load(testbed);
    run_playbook(testbed, "patch.yml --check", true);
    run_playbook(testbed, "patch.yml", true);
    testbed.ok("db2", "apt-cache madison patroni | grep 99.0; dpkg-query -W patroni | grep +rust");
    writes(testbed);
    assert_eq!(testbed.ok("db4", "cat /mnt/rebooted; rm /mnt/rebooted"), "db2\ndb3\ndb1\n");
    testbed.until("db5", "touch stop; test -e stopped");
    assert_eq!(testbed.ok("db5", r#"psql "$URI" -Atc 'TABLE t' | sort >found; sort written | comm -23 - found"#), "");
    let primary = testbed.leader("db1", "db1", 2);
    assert_eq!(testbed.sql(&primary, "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)"), "00000002");

    testbed.ok("db4", "touch /mnt/broken");
    // db1 is promoted while it upgrades its packages.
    let hook = r#"APT::Update::Pre-Invoke {"patronictl switchover --force --candidate db1 >/mnt/promoted";};"#;
    testbed.ok("db1", &format!("echo '{hook}' >/etc/apt/apt.conf.d/promote"));
    run_playbook(testbed, "patch.yml -e patroni_heal_timeout=10", false);
    assert_eq!(testbed.ok("db4", "cat /mnt/rebooted"), "db1\n");
    testbed.ok("db4", "grep Successfully /mnt/promoted");
    assert_eq!(testbed.ok("db4", "cat /mnt/in_recovery"), "t\n".repeat(4));
    testbed.ok("db2", "apt-get remove -y patroni; apt-get install -y patroni; dpkg-query -W patroni | grep 99.0");
}

#[apply(system_test)]
#[needs(Full, Hosts)]
fn the_first_host_is_replaced_and_backups_and_the_webhook_are_added() {
    let testbed = &mut cluster();
    testbed.ok("db2", "patronictl edit-config --force -s ttl=25; patronictl member remove db1 --force");
    testbed.ok("db1", "systemctl stop patroni; rm -r /etc/patroni/* ~postgres/{patroni,prod}");
    let variables =
        "patroni_backup_options: --repo /mnt/backups\npatroni_backup_secrets: repo1-cipher-pass=a-long-passphrase
patroni_webhook: {url: \"http://10.0.0.4:9/\"}";
    testbed.ok("db4", &format!("install -d -o postgres /mnt/backups; echo '{variables}' >more.yml"));
    let server = format!("postgresql-{}", testbed.major);
    testbed.ok("db2", &format!("apt-mark auto {server}"));
    run_playbook(testbed, "cluster.yml -e @more.yml -vvv | tee log; ! grep a-long-passphrase log", true);
    testbed.leader("db1", "", 2);
    testbed.until("db1", "patronictl backup list | grep -i full");
    for host in HOSTS {
        testbed.refused(host, "patroni test-webhook", "refused");
    }
    assert_eq!(testbed.ok("db2", &format!("apt-mark showauto {server}")), "");
    testbed.ok("db4", &format!("echo 'patroni_postgresql_packages: {server}=1.0, pgbackrest' >>more.yml"));
    run_playbook(testbed, "cluster.yml -e @more.yml | tee log; test $(grep -c 'changed=0 ' log) = 3", true);
}
