//! The defaults of `patroni init`.

mod extensions;
mod strict;

use crate::tutorial::testbed::Testbed;

#[apply(system_test)]
#[needs(Hosts)]
fn doctor_prints_the_commands_that_give_an_older_cluster_the_defaults() {
    let testbed = &mut Testbed::new();
    testbed.install("db1");
    assert!(testbed.ok("db1", "patroni init --name prod --ttl 20").contains("  shared_buffers = "));
    assert_eq!(testbed.sql("db1", "SHOW cluster_name"), "prod", "psql reaches Debian's empty server");
    let names = "patronictl show-config | cut -d: -f1 | sort";
    let complete = testbed.ok("db1", names);
    testbed.ok(
        "db1",
        "patronictl edit-config --force --set={short_leases,failsafe_mode,maximum_wal_on_crash_recovery}=null \
        --pg={shared_buffers,work_mem,max_wal_size,tcp_keepalives_{idle,interval,count}}=null",
    );
    assert_ne!(testbed.ok("db1", names), complete);
    let advice = "(patronictl doctor || true) | grep -o 'patronictl edit-config -[^`]*' | sort -u";
    testbed.until("db1", &format!("{advice} >/tmp/advice; grep shared_buffers /tmp/advice"));
    testbed.ok("db1", "sed 's/$/ --force/' /tmp/advice | sh -e");
    assert_eq!(testbed.ok("db1", names), complete);
    operate_alone(testbed);
    testbed.ok("db1", "patroni leave --force");
    assert!(testbed.sql("db1", "SHOW cluster_name").ends_with("/main"));
}

fn operate_alone(testbed: &mut Testbed) {
    assert!(testbed.ok("db1", "patronictl --strict query -c 'SELECT 40 + 2'").contains("\n42\n"));
    testbed.refused("db1", "patronictl --strict query -U other -c 'SELECT 1'", "password");
    testbed.refused("db1", "patroni init --name prod --ttl 33", "--ttl: use `patronictl edit-config`");
    testbed.refused("db1", "patroni init --name prod --proxy-port 6000", "--proxy-port: edit");
    testbed.ok("db1", "patroni init --name prod --ttl 20 --alt-name db.example.com");
    assert!(testbed.ok("db1", "openssl x509 -in ~postgres/patroni/member.pem -noout -text").contains("db.example.com"));
    let restart = testbed.ok(
        "db1",
        "for _ in 1 2; do patronictl restart prod --rolling --pending --force >/tmp/out; done; cat /tmp/out",
    );
    assert!(restart.contains("No member was restarted") && !restart.contains("restarting"), "{restart}");

    testbed.ok("db1", "patronictl edit-config --force -s synchronous_mode_strict=true");
    testbed.until("db1", "(patronictl doctor || true) | grep '^CRITICAL *commits'");
    testbed.ok("db1", "timeout 55 patronictl rotate passwords --force");
    let log = testbed.ok("db1", "cat /var/log/patroni.log");
    assert!(!log.contains("SCRAM-SHA-256$"));
    let lines: Vec<&str> = log.lines().collect();
    assert!(!lines.windows(2).any(|pair| pair.iter().all(|line| line.ends_with("the leader with the lock"))), "{log}");
}

#[apply(system_test)]
#[needs(Full, Hosts)]
fn a_host_without_its_address_names_the_remedy_with_a_priority_for_the_journal() {
    let testbed = &mut Testbed::new();
    super::membership::follow_readme(testbed);
    assert!(!testbed.ok("db1", "cat /var/log/patroni.log").contains("too long for watchdog"));
    testbed
        .ok("db3", "systemctl stop patroni; ip address del 10.0.0.3/24 dev eth0; ip address add 10.0.0.7/24 dev eth0");
    let agent = "cd /; : >/tmp/out; JOURNAL_STREAM=$(stat -c %d:%i /tmp/out) timeout 50 runuser -u postgres -- \
                 patroni /etc/patroni/patroni.yml 2>>/tmp/out || cat /tmp/out";
    let log = testbed.ok("db3", agent);
    assert!(log.lines().any(|line| line.starts_with("<3>") && line.contains("patroni set-address")), "{log}");
    assert!(log.contains("\n<2>") && !log.contains("A bug in"), "{log}");
}
