//! The playbooks on an existing cluster.

use super::lab::{Lab, TIMEOUT};
use super::membership::{start_load, writes};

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
fn play(lab: &Lab, arguments: &str, succeeds: bool) {
    let command = format!("ansible-playbook -i inventory deploy/ansible/{arguments}");
    let (succeeded, output) = lab.run_within("db4", "root", &command, TIMEOUT * 5);
    assert_eq!(succeeded, succeeds, "{output}{}", lab.logs());
}

fn cluster() -> Lab {
    let mut lab = Lab::with_package();
    for host in HOSTS {
        lab.ok(host, &format!("pg_dropcluster --stop {} main", lab.major));
    }
    lab.ok("db4", &format!("echo '{INVENTORY}' >inventory; echo '{REBOOT}' >/mnt/reboot; chmod 755 /mnt/reboot"));
    play(&lab, "cluster.yml", true);
    lab.leader("db1", "", 2);
    lab
}

#[apply(system_test)]
#[needs(Full, Hosts)]
fn patching_switches_over_once_and_stops_at_a_host_that_does_not_return() {
    let lab = &mut cluster();
    lab.ok("db2", NEWER_PYTHON);
    start_load(lab);
    play(lab, "patch.yml --check", true);
    play(lab, "patch.yml", true);
    lab.ok("db2", "apt-cache madison patroni | grep 99.0; dpkg-query -W patroni | grep +rust");
    writes(lab);
    assert_eq!(lab.ok("db4", "cat /mnt/rebooted; rm /mnt/rebooted"), "db2\ndb3\ndb1\n");
    lab.until("db5", "touch stop; test -e stopped");
    assert_eq!(lab.ok("db5", r#"psql "$URI" -Atc 'TABLE t' | sort >found; sort written | comm -23 - found"#), "");
    let primary = lab.leader("db1", "db1", 2);
    assert_eq!(lab.sql(&primary, "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)"), "00000002");

    lab.ok("db4", "touch /mnt/broken");
    // db1 is promoted while it upgrades its packages.
    let hook = r#"APT::Update::Pre-Invoke {"patronictl switchover --force --candidate db1 >/mnt/promoted";};"#;
    lab.ok("db1", &format!("echo '{hook}' >/etc/apt/apt.conf.d/promote"));
    play(lab, "patch.yml -e patroni_heal_timeout=10", false);
    assert_eq!(lab.ok("db4", "cat /mnt/rebooted"), "db1\n");
    lab.ok("db4", "grep Successfully /mnt/promoted");
    assert_eq!(lab.ok("db4", "cat /mnt/in_recovery"), "t\n".repeat(4));
    lab.ok("db2", "apt-get remove -y patroni; apt-get install -y patroni; dpkg-query -W patroni | grep 99.0");
}

#[apply(system_test)]
#[needs(Full, Hosts)]
fn the_first_host_is_replaced_and_backups_and_the_webhook_are_added() {
    let lab = &mut cluster();
    lab.ok("db2", "patronictl edit-config --force -s ttl=25; patronictl member remove db1 --force");
    lab.ok("db1", "systemctl stop patroni; rm -r /etc/patroni/* ~postgres/{patroni,prod}");
    let variables =
        "patroni_backup_options: --repo /mnt/backups\npatroni_backup_secrets: repo1-cipher-pass=a-long-passphrase
patroni_webhook: {url: \"http://10.0.0.4:9/\"}";
    lab.ok("db4", &format!("install -d -o postgres /mnt/backups; echo '{variables}' >more.yml"));
    let server = format!("postgresql-{}", lab.major);
    lab.ok("db2", &format!("apt-mark auto {server}"));
    play(lab, "cluster.yml -e @more.yml -vvv | tee log; ! grep a-long-passphrase log", true);
    lab.leader("db1", "", 2);
    lab.until("db1", "patronictl backup list | grep -i full");
    for host in HOSTS {
        lab.refused(host, "patroni test-webhook", "refused");
    }
    assert_eq!(lab.ok("db2", &format!("apt-mark showauto {server}")), "");
    lab.ok("db4", &format!("echo 'patroni_postgresql_packages: {server}=1.0, pgbackrest' >>more.yml"));
    play(lab, "cluster.yml -e @more.yml | tee log; test $(grep -c 'changed=0 ' log) = 3", true);
}
