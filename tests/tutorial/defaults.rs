//! The defaults of `patroni init`.

use crate::tutorial::lab::Lab;

#[apply(system_test)]
#[needs(Hosts)]
fn doctor_prints_the_commands_that_give_an_older_cluster_the_defaults() {
    let lab = &mut Lab::new();
    lab.install("db1");
    assert!(lab.ok("db1", "patroni init --name prod --ttl 20").contains("  shared_buffers = "));
    assert_eq!(lab.sql("db1", "SHOW cluster_name"), "prod", "psql reaches Debian's empty server");
    let names = "patronictl show-config | cut -d: -f1 | sort";
    let complete = lab.ok("db1", names);
    lab.ok(
        "db1",
        "patronictl edit-config --force --set={short_leases,failsafe_mode,maximum_wal_on_crash_recovery}=null \
        --pg={shared_buffers,work_mem,max_wal_size,tcp_keepalives_{idle,interval,count}}=null",
    );
    assert_ne!(lab.ok("db1", names), complete);
    let advice = "(patronictl doctor || true) | grep -o 'patronictl edit-config -[^`]*' | sort -u";
    lab.until("db1", &format!("{advice} >/tmp/advice; grep shared_buffers /tmp/advice"));
    lab.ok("db1", "sed 's/$/ --force/' /tmp/advice | sh -e");
    assert_eq!(lab.ok("db1", names), complete);
    lab.ok("db1", "patroni leave --force");
    assert!(lab.sql("db1", "SHOW cluster_name").ends_with("/main"));
}
