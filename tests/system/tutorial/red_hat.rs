//! The results of `make dist`, on hosts with the layout of PostgreSQL's RPM packages.

use super::page::token_in;
use super::testbed::Testbed;

/// Debian's rpm has no record of the libraries.
const RPM: &str = "rpm --force-debian --nodeps";

fn imitate_layout(testbed: &mut Testbed, host: &str) {
    let major = testbed.major;
    let script = format!(
        "pg_dropcluster --stop {major} main
        mkdir /usr/pgsql-{major}; mount --bind /usr/lib/postgresql/{major} /usr/pgsql-{major}
        for hidden in /usr/lib/postgresql /usr/share/postgresql-common /var/lib/postgresql; do mount -t tmpfs -o ro tmpfs $hidden; done
        rm -r /etc/postgresql{{,-common}} /usr/bin/pg_*; ln -sf /usr/pgsql-{major}/bin/psql /usr/bin/
        install -d -m 700 -o postgres -g postgres /var/lib/pgsql; sed -i 's,:/var/lib/postgresql:,:/var/lib/pgsql:,' /etc/passwd
        touch /lib/systemd/system/postgresql-{major}.service; cd target/dist; sha256sum -c SHA256SUMS"
    );
    testbed.ok(host, &script);
}

#[apply(system_test)]
#[needs(Hosts)]
fn the_rpm_and_the_tarball_give_a_cluster() {
    let testbed = &mut Testbed::with_result_of("dist");
    let major = testbed.major;
    ["db1", "db2"].into_iter().for_each(|host| imitate_layout(testbed, host));
    testbed.ok("db1", &format!("{RPM} -i target/dist/*.rpm; systemctl enable postgresql-{major}"));
    testbed.ok("db2", "tar -xf target/dist/*.tar.gz && cp -Pf patroni-*/usr/bin/* /usr/local/bin/");
    let init = testbed.ok("db1", "patroni init --name prod --ttl 30");
    assert!(init.contains(&format!("run `systemctl disable postgresql-{major}`")), "{init}");
    let join = testbed.ok("db2", &format!("patroni join db1 {}", token_in(&init).unwrap()));
    assert!(!join.contains("systemctl disable"), "{join}");
    assert_eq!(testbed.leader("db2", "", 1), "db1");
    for host in ["db1", "db2"] {
        testbed.ok(host, &format!("grep -q ^/usr/pgsql-{major}/bin/postgres /var/lib/pgsql/prod/data/postmaster.opts"));
    }

    let processes =
        "systemctl is-active patroni; cat /run/patroni.pid; head -1 /var/lib/pgsql/prod/data/postmaster.pid";
    let before = testbed.ok("db1", processes);
    // As an upgrade does, this runs the scripts of the new package and then those of the old one.
    assert!(testbed.ok("db1", &format!("{RPM} --reinstall target/dist/*.rpm")).contains("runs the previous version"));
    assert_eq!(testbed.ok("db1", processes), before);
    testbed.ok("db1", &format!("{RPM} -e patroni-rust; ! systemctl is-enabled patroni"));
    testbed.ok("db1", "test ! -e /usr/bin/patroni -a -e /etc/patroni/patroni.yml");
    testbed.ok("db1", "cd /var/lib/pgsql/prod/data; test -e global/pg_control -a ! -e postmaster.pid");
}
